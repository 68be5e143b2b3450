//! The commands that put CDRs into the items of `held.rs`, and that release them.
//!
//! Usually all CDRs of a bundle are released together, and its item is deleted. If one has to stay, the
//! bundle is written again without the others. So only one release is under way at a time: a second one would
//! begin with the same bundle, and bring back what the first has released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use sbc_cluster::{BATCHES, Command, NodeId, ROWS_MAX, RowWrite, Tables, VERSIONS};
use sbc_contract::call_id::CallId;

use super::bundle::{self, Bundle, HEAD_BYTES};
use super::held::{HeldCdr, bundles_of, single_name};

/// The most bytes of CDRs that share a command. So a CDR that is too large for an item fails alone.
const JOINED_BYTES_MAX: usize = 56 * 1024;

/// A command, and the calls whose proposals its result answers.
pub(super) type Write = (Vec<CallId>, Command);

/// The id and the boot number of a process. They only rise, also when a holder joins again.
pub(super) type Run = (NodeId, u64);

/// Makes the commands of one process.
#[derive(Default)]
pub(super) struct ItemWriter {
    last_bundle: u64,
    /// The calls that wait for their release, by holder.
    releases: BTreeMap<u64, BTreeSet<CallId>>,
    is_releasing: bool,
}

/// The items that a release has to change.
pub(super) struct Release {
    calls: Vec<CallId>,
    deleted: Vec<Bytes>,
    shortened: Vec<Shortened>,
    format: u32,
}

/// A bundle of which some CDRs stay.
struct Shortened {
    name: Bytes,
    value: Arc<[u8]>,
    kept: Vec<CallId>,
}

impl ItemWriter {
    /// The commands that hold CDRs of one holder, in the cluster's `format`.
    pub(super) fn hold(&mut self, format: u32, run: Run, cdrs: &[HeldCdr]) -> Vec<Write> {
        let mut writes = Vec::new();
        let mut rest = cdrs;
        while let Some(joined) = rest.split_off(..joined(format, rest)) {
            let rows = if format >= BATCHES { self.bundle(run, joined) } else { singles(joined) };
            writes.push((joined.iter().map(|cdr| cdr.call).collect(), command(rows)));
        }
        writes
    }

    fn bundle(&mut self, (node, boot): Run, cdrs: &[HeldCdr]) -> Vec<RowWrite> {
        let Some(first) = cdrs.first() else { return Vec::new() };
        self.last_bundle += 1;
        let (prefix, number) = (bundles_of(first.holder), self.last_bundle);
        let name = format!("{prefix}{:08x}{boot:08x}{number:012x}", node.0);
        let value = bundle::encode(cdrs.iter().map(|cdr| (cdr.call, cdr.is_final(), cdr.line())));
        vec![RowWrite::new(name.into(), Some(value))]
    }

    /// Notes a CDR for [`ItemWriter::next_release`].
    pub(super) fn release(&mut self, call: CallId, holder: u64) {
        self.releases.entry(holder).or_default().insert(call);
    }

    pub(super) fn has_release(&self) -> bool {
        !self.is_releasing && !self.releases.is_empty()
    }

    /// Begins the release of as many CDRs as one command takes. [`ItemWriter::released`] must follow.
    pub(super) fn next_release(&mut self, tables: &Tables) -> Option<Release> {
        if self.is_releasing {
            return None;
        }
        let mut waiting = self.releases.first_entry()?;
        let holder = *waiting.key();
        let format = tables.format();
        let mut release =
            Release { calls: Vec::new(), deleted: Vec::new(), shortened: Vec::new(), format };
        let mut later = release.add_bundles(tables, holder, waiting.get());
        for call in waiting.get() {
            let name = single_name(*call, holder);
            if tables.item(name.as_bytes()).is_none() {
                continue;
            }
            if release.is_full() {
                later.insert(*call);
            } else {
                release.deleted.push(name.into());
            }
        }
        release.calls = waiting.get().difference(&later).copied().collect();
        if later.is_empty() {
            waiting.remove();
        } else {
            waiting.insert(later);
        }
        self.is_releasing = true;
        Some(release)
    }

    /// The command of the last release has its result.
    pub(super) fn released(&mut self) {
        self.is_releasing = false;
    }
}

impl Release {
    fn is_full(&self) -> bool {
        let rows_max = if self.format >= VERSIONS { ROWS_MAX } else { 1 };
        let bytes: usize = self.shortened.iter().map(|bundle| bundle.value.len()).sum();
        self.deleted.len() + self.shortened.len() >= rows_max || bytes >= JOINED_BYTES_MAX
    }

    /// Takes the bundles that have one of `calls`. Returns the calls in those for which it has no room.
    fn add_bundles(
        &mut self,
        tables: &Tables,
        holder: u64,
        calls: &BTreeSet<CallId>,
    ) -> BTreeSet<CallId> {
        let mut later = BTreeSet::new();
        for (name, item) in tables.items(bundles_of(holder).as_bytes()) {
            let held = bundle::heads(&item.value).map(|head| head.call);
            let (released, kept): (Vec<_>, Vec<_>) = held.partition(|call| calls.contains(call));
            if released.is_empty() {
                continue;
            }
            let name = Bytes::copy_from_slice(name);
            if self.is_full() {
                later.extend(released);
            } else if kept.is_empty() {
                self.deleted.push(name);
            } else {
                self.shortened.push(Shortened { name, value: Arc::clone(&item.value), kept });
            }
        }
        later
    }

    /// The released calls, and the command unless they have no item. It compresses, so it must not be
    /// called under the lock of the tables.
    pub(super) fn finish(self) -> (Vec<CallId>, Option<Command>) {
        let deleted = self.deleted.into_iter().map(|name| RowWrite::new(name, None));
        let shortened = self.shortened.into_iter().map(|Shortened { name, value, kept }| {
            let bundle = Bundle::new(&value);
            let heads = bundle.heads().filter(|head| kept.contains(&head.call));
            let cdrs = heads.map(|head| (head.call, head.is_final, bundle.line(&head)));
            RowWrite::new(name, Some(bundle::encode(cdrs)))
        });
        let rows: Vec<RowWrite> = deleted.chain(shortened).collect();
        (self.calls, (!rows.is_empty()).then(|| command(rows)))
    }
}

/// The number of CDRs at the start of `cdrs` that share a command; at least 1.
fn joined(format: u32, cdrs: &[HeldCdr]) -> usize {
    if format < VERSIONS {
        return 1;
    }
    let mut bytes = 0;
    let fits = |cdr: &&HeldCdr| {
        bytes += HEAD_BYTES + cdr.line().len();
        bytes <= JOINED_BYTES_MAX
    };
    cdrs.iter().take(ROWS_MAX).take_while(fits).count().max(1)
}

fn singles(cdrs: &[HeldCdr]) -> Vec<RowWrite> {
    let name = |cdr: &HeldCdr| single_name(cdr.call, cdr.holder).into();
    cdrs.iter().map(|cdr| RowWrite::new(name(cdr), Some(cdr.single_value()))).collect()
}

/// Several rows need format 6.
fn command(rows: Vec<RowWrite>) -> Command {
    match <[RowWrite; 1]>::try_from(rows) {
        Ok([RowWrite { name, value: Some(value), .. }]) => Command::put_item(&name, None, value),
        Ok([RowWrite { name, value: None, .. }]) => Command::delete_item(&name),
        Err(rows) => Command::write_rows(None, rows),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sbc_cluster::{Table, TestTables};
    use sbc_kit::noise;

    use super::*;

    const NODE: NodeId = NodeId(1);

    struct World {
        tables: TestTables,
        writer: ItemWriter,
        boot: u64,
    }

    fn cdr(call: u64, holder: u64, line: impl Into<Bytes>) -> HeldCdr {
        HeldCdr::new(CallId(call), holder, call.is_multiple_of(2), line.into())
    }

    impl World {
        fn new() -> World {
            World { tables: TestTables::new(1), writer: ItemWriter::default(), boot: 1 }
        }

        /// The number of calls of each command, and whether it was applied.
        fn hold(&mut self, format: u32, cdrs: &[HeldCdr]) -> Vec<(usize, bool)> {
            let writes = self.writer.hold(format, (NODE, self.boot), cdrs).into_iter();
            writes
                .map(|(calls, it)| (calls.len(), self.tables.write(NODE, it).is_applied()))
                .collect()
        }

        /// The calls of each round.
        fn release(&mut self, holder: u64, calls: impl IntoIterator<Item = u64>) -> Vec<usize> {
            calls.into_iter().for_each(|call| self.writer.release(CallId(call), holder));
            let mut rounds = Vec::new();
            while let Some(release) = self.writer.next_release(self.tables.tables()) {
                assert!(!self.writer.has_release(), "one at a time");
                let (calls, command) = release.finish();
                assert!(command.is_none_or(|it| self.tables.write(NODE, it).is_applied()));
                assert!(calls.iter().all(|call| self.find(call.0, holder).is_none()));
                self.writer.released();
                rounds.push(calls.len());
            }
            rounds
        }

        fn find(&self, call: u64, holder: u64) -> Option<Vec<u8>> {
            HeldCdr::find(self.tables.tables(), CallId(call), holder).map(|cdr| cdr.line().to_vec())
        }

        fn items(&self) -> usize {
            self.tables.tables().len(Table::Items)
        }
    }

    #[test]
    fn a_cdr_that_is_too_large_fails_alone() {
        let cdrs = [900, 900, 70_000, 900, 900].into_iter().zip(1..);
        let cdrs: Vec<HeldCdr> =
            cdrs.map(|(bytes, call)| cdr(call, 1, noise(call, bytes))).collect();
        for format in [VERSIONS, BATCHES] {
            assert_eq!(World::new().hold(format, &cdrs), [(2, true), (1, false), (2, true)]);
        }
        assert_eq!(World::new().hold(VERSIONS - 1, &cdrs).len(), 5);
    }

    #[test]
    fn a_backlog_is_held_and_released_within_the_limits_of_commands() {
        for (format, bytes, items) in [(VERSIONS, 0, 3_000), (BATCHES, 2_000, 108)] {
            let mut world = World::new();
            let cdrs: Vec<HeldCdr> =
                (0..3_000).map(|call| cdr(call, 1, noise(call, bytes))).collect();
            assert!(world.hold(format, &cdrs).iter().all(|(_, is_applied)| *is_applied));
            assert_eq!(world.items(), items);
            assert_eq!(world.release(1, (0..3_000).step_by(2)).iter().sum::<usize>(), 1_500);
            assert_eq!(world.find(2_999, 1).as_deref(), Some(cdrs[2_999].line()));
            world.release(1, (1..3_000).step_by(2));
            assert_eq!(world.items(), 0);
        }
    }

    #[test]
    fn a_call_without_an_item_is_released_without_a_command() {
        let mut world = World::new();
        world.writer.release(CallId(7), 1);
        let release = world.writer.next_release(world.tables.tables()).unwrap();
        assert_eq!(release.finish(), (vec![CallId(7)], None));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Hold(u64, BTreeSet<u64>),
        Release(u64, BTreeSet<u64>),
        Restart,
    }

    fn step() -> impl Strategy<Value = Step> {
        let calls = || (1..3u64, prop::collection::btree_set(0..8u64, 1..5));
        prop_oneof![
            3 => calls().prop_map(|(holder, calls)| Step::Hold(holder, calls)),
            2 => calls().prop_map(|(holder, calls)| Step::Release(holder, calls)),
            1 => Just(Step::Restart),
        ]
    }

    proptest! {
        #[test]
        fn bundles_and_earlier_items_behave_like_one_item_for_each_call(
            steps in prop::collection::vec(step(), 0..30),
            updated_at in 0..10usize,
        ) {
            let mut world = World::new();
            let mut model = BTreeMap::new();
            for (n, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Hold(holder, calls) => {
                        let cdrs: Vec<_> = calls.iter().map(|call| cdr(*call, holder, format!("{call} at {n}"))).collect();
                        world.hold(if n < updated_at { BATCHES - 1 } else { BATCHES }, &cdrs);
                        model.extend(cdrs.into_iter().map(|cdr| ((cdr.call.0, holder), cdr)));
                    }
                    Step::Release(holder, calls) => {
                        model.retain(|key, _| key.1 != holder || !calls.contains(&key.0));
                        world.release(holder, calls);
                    }
                    Step::Restart => (world.writer, world.boot) = (ItemWriter::default(), world.boot + 1),
                }
                let plain = |cdr: &HeldCdr| (cdr.call, cdr.holder, cdr.is_final(), cdr.line().to_vec());
                let all: Vec<_> = HeldCdr::all(world.tables.tables()).iter().map(plain).collect();
                prop_assert_eq!(all, model.values().map(plain).collect::<Vec<_>>());
                for ((call, holder), cdr) in &model {
                    prop_assert_eq!(world.find(*call, *holder), Some(cdr.line().to_vec()));
                }
                prop_assert_eq!(world.items() == 0, model.is_empty());
            }
        }
    }
}
