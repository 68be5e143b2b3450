//! A node's copy of the rows of calls with scripts. They let a script go on after a takeover, and let each
//! node serve the Calls resource. Each row has one writer at a time, so none needs a compare-and-set.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use parking_lot::Mutex;
use sbc_table::item_kinds::{BOT_CALLS, BOT_DELEGATIONS, BOT_UPDATES};
use sbc_table::{Kind, RowUpdates, Write};
use tokio::sync::{Notify, watch};

use super::row::{CallRow, Delegation, Update, parts_of};
use super::shares::Shared;

/// A session writes its row again in half of this time.
pub(crate) const LIVE_FOR: Duration = Duration::from_secs(2 * 3_600);
/// The time for which an ended call can be fetched.
const ENDED_FOR: Duration = Duration::from_secs(3_600);
/// The same without room. It outlasts the request that has ended the call.
const ENDED_BRIEFLY_FOR: Duration = Duration::from_secs(15);
/// Ended calls leave this many rows to those that are up.
const ROOM_FOR_LIVE: usize = 50_000;
/// An update outlasts a takeover that is under way.
const UPDATE_TTL: Duration = Duration::from_secs(120);
/// A change of the leader fails a write.
const TRIES: u8 = 3;

/// Give it the updates of a feed of [`Ledger::KINDS`], pass [`Ledger::writes`] to that feed, and wait for the
/// feed or for [`Ledger::has_writes`].
#[derive(Default)]
pub struct Ledger {
    node: u64,
    state: Mutex<State>,
    has_writes: Notify,
    has_updates: watch::Sender<()>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) calls: Shared<CallRow>,
    pub(crate) updates: Shared<Update>,
    pub(crate) delegations: Shared<Delegation>,
    /// The node of each call that has not ended.
    live: BTreeMap<String, u64>,
    /// The calls that had no node at the last sweep.
    suspects: BTreeSet<String>,
    /// The last write of each call in `live` that has ended here, and the node that its row named then.
    ends: BTreeMap<String, (u64, Write)>,
    sessions: HashMap<String, Attached>,
    /// By name, each with the tries that are left. A later write replaces one that waits.
    waiting: BTreeMap<String, (Write, u8)>,
    open: BTreeMap<String, (Write, u8)>,
    has_all_rows: bool,
}

/// A session of this node.
struct Attached {
    updates: watch::Sender<Option<Update>>,
    /// The last write of its row, while its call is up on this node.
    saved: Option<Write>,
    is_outgoing: bool,
}

impl State {
    pub(crate) fn has_session(&self, key: &str) -> bool {
        self.sessions.get(key).is_some_and(|session| !session.updates.is_closed())
    }

    fn is_being_saved(&self, key: &str) -> bool {
        let name = self.calls.name(key);
        self.waiting.contains_key(&name) || self.open.contains_key(&name)
    }

    /// The id under which the cluster has the call of a row.
    fn call_of(&self, key: &str) -> Option<String> {
        self.calls.get(key)?.moved_to.or_else(|| Some(parts_of(key)?.0.to_owned()))
    }
}

impl Ledger {
    pub const KINDS: &'static [&'static Kind] = &[&BOT_CALLS, &BOT_UPDATES, &BOT_DELEGATIONS];

    /// `node` is the id of this node in its cluster.
    pub fn new(node: u64) -> Ledger {
        Ledger { node, ..Ledger::default() }
    }

    /// Returns the new delegations for this node, with their keys.
    pub(crate) fn take(&self, updates: &RowUpdates) -> Vec<(String, Delegation)> {
        if updates.is_empty() {
            return Vec::new();
        }
        let state = &mut *self.state.lock();
        for (name, is_applied) in &updates.written {
            if let (Some((write, tries @ 2..)), false) = (state.open.remove(name), is_applied) {
                state.waiting.entry(name.clone()).or_insert((write, tries - 1));
            }
        }
        for (key, row) in state.calls.take(updates) {
            match row.filter(|row| !row.status.is_final()) {
                Some(row) => state.live.insert(key, row.node),
                None => state.live.remove(&key),
            };
        }
        for (key, update) in state.updates.take(updates) {
            if let Some(session) = state.sessions.get(&key) {
                session.updates.send_replace(update);
            }
        }
        let changed = state.delegations.take(updates).into_iter();
        let delegations = changed.filter_map(|(key, delegation)| Some((key, delegation?)));
        let delegations = delegations.filter(|(_, it)| it.node == self.node && it.reply.is_none());
        // The former process of this node may have begun the delegations in the first updates.
        let delegations = if state.has_all_rows { delegations.collect() } else { Vec::new() };
        state.has_all_rows = true;
        self.has_updates.send_replace(());
        delegations
    }

    pub fn writes(&self) -> Vec<Write> {
        let State { waiting, open, .. } = &mut *self.state.lock();
        let due: Vec<_> = waiting.extract_if(.., |name, _| !open.contains_key(name)).collect();
        let writes = due.iter().map(|(_, (write, _))| write.clone()).collect();
        open.extend(due);
        writes
    }

    /// It is safe to cancel.
    pub async fn has_writes(&self) {
        self.has_writes.notified().await;
    }

    fn write(&self, state: &mut State, write: Write, tries: u8) {
        state.waiting.insert(write.name.clone(), (write, tries));
        self.has_writes.notify_one();
    }

    /// Enters the session of a call. Returns the row of its former node, and its updates.
    pub(crate) fn attach(&self, key: &str) -> (Option<CallRow>, watch::Receiver<Option<Update>>) {
        let mut state = self.state.lock();
        let (sender, mut updates) = watch::channel(state.updates.get(key));
        updates.mark_changed();
        state
            .sessions
            .insert(key.to_owned(), Attached { updates: sender, saved: None, is_outgoing: false });
        (state.calls.get(key), updates)
    }

    /// Marks an attached session as the caller of its call.
    pub(crate) fn note_outgoing(&self, key: &str) {
        if let Some(session) = self.state.lock().sessions.get_mut(key) {
            session.is_outgoing = true;
        }
    }

    pub(crate) fn is_outgoing(&self, key: &str) -> bool {
        self.state.lock().sessions.get(key).is_some_and(|session| session.is_outgoing)
    }

    /// The call has left this node, so a late write would hide the row of the next one.
    pub(crate) fn abandon(&self, key: &str) {
        let mut state = self.state.lock();
        let name = state.calls.name(key);
        state.waiting.remove(&name);
        if let Some(session) = state.sessions.get_mut(key) {
            session.saved = None;
        }
        if let Some((_, tries)) = state.open.get_mut(&name) {
            *tries = 1;
        }
    }

    pub(crate) fn save(&self, key: &str, mut row: CallRow) {
        row.node = self.node;
        let state = &mut *self.state.lock();
        let trunk = parts_of(key).map_or("", |(_, trunk)| trunk);
        let lifetime = match row.status.is_final() {
            false => LIVE_FOR,
            true if state.calls.has_share(trunk, ROOM_FOR_LIVE) => ENDED_FOR,
            true => ENDED_BRIEFLY_FOR,
        };
        let write = state.calls.put(key, &row, Some(lifetime));
        if let Some(session) = state.sessions.get_mut(key) {
            session.saved = (!row.status.is_final()).then(|| write.clone());
        }
        if let Some(node) = state.live.get(key).filter(|_| row.status.is_final()) {
            state.ends.insert(key.to_owned(), (*node, write.clone()));
        }
        // A call goes on without a row. After a takeover its script then begins again.
        if state.calls.admits(key) || state.is_being_saved(key) {
            self.write(state, write, TRIES);
        }
    }

    /// Writes the rows of this node's calls again that have found no room, have failed or have expired.
    fn save_missing(&self, state: &mut State) {
        // The sweep would report the end of such a call a second time.
        state.ends.retain(|key, (node, _)| state.live.get(key) == Some(node));
        let ends = state.ends.iter().filter(|(key, _)| !state.is_being_saved(key));
        let missing = state.sessions.iter().filter_map(|(key, session)| {
            let write = session.saved.as_ref()?;
            let is_stored = state.calls.value(key) == write.value.as_ref();
            if is_stored || state.is_being_saved(key) || !state.calls.admits(key) {
                return None;
            }
            // The call may have moved before its session here knows it.
            state.calls.get(key).is_none_or(|row| row.node == self.node).then(|| write.clone())
        });
        for write in Vec::from_iter(missing.chain(ends.map(|(_, (_, write))| write.clone()))) {
            self.write(state, write, TRIES);
        }
    }

    pub(crate) fn look<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.state.lock())
    }

    /// False if there is no room.
    pub(crate) fn request_update(&self, key: &str, update: &Update) -> bool {
        let state = &mut *self.state.lock();
        let has_room = state.updates.admits(key);
        if has_room {
            let write = state.updates.put(key, update, Some(UPDATE_TTL));
            self.write(state, write, 1);
        }
        has_room
    }

    /// False if there is no room.
    pub(crate) fn put_delegation(&self, key: &str, delegation: &Delegation) -> bool {
        let state = &mut *self.state.lock();
        let has_room = state.delegations.admits(key);
        if has_room {
            let write = state.delegations.put(key, delegation, Some(UPDATE_TTL));
            self.write(state, write, 1);
        }
        has_room
    }

    /// The row of a call. A bot may ask for a state of which it has just learnt, so a write of this node that is
    /// under way is waited for.
    pub(crate) async fn latest(&self, key: &str, within: Duration) -> Option<CallRow> {
        let written = |rows: &State| rows.calls.get(key).filter(|_| !rows.is_being_saved(key));
        self.wait_for(within, written).await.or_else(|| self.look(|rows| rows.calls.get(key)))
    }

    /// Waits until `look` finds something in the rows.
    pub(crate) async fn wait_for<T>(
        &self,
        within: Duration,
        look: impl Fn(&State) -> Option<T>,
    ) -> Option<T> {
        let mut updates = self.has_updates.subscribe();
        let waiting = async {
            loop {
                let found = self.look(&look);
                if found.is_some() || updates.changed().await.is_err() {
                    return found;
                }
            }
        };
        tokio::time::timeout(within, waiting).await.ok()?
    }

    /// The calls that have had no node at two sweeps in a row, such as one that rang when its node died.
    /// A living node finds its own, and the first of `nodes` those of the others. `is_up` says whether the
    /// cluster has the call with an id. It also writes the rows that are missing.
    pub(crate) fn sweep(
        &self,
        nodes: &[u64],
        is_up: impl Fn(&str) -> bool,
    ) -> Vec<(String, CallRow)> {
        let is_first = nodes.iter().all(|node| *node >= self.node);
        let is_ours = |node: &u64| *node == self.node || is_first && !nodes.contains(node);
        let state = &mut *self.state.lock();
        state.sessions.retain(|_, session| !session.updates.is_closed());
        self.save_missing(state);
        let suspects = state.live.iter().filter(|(key, node)| {
            let is_alone = is_ours(node) && !state.has_session(key) && !state.is_being_saved(key);
            is_alone && !state.call_of(key).is_some_and(|call| is_up(&call))
        });
        let suspects: BTreeSet<String> = suspects.map(|(key, _)| key.clone()).collect();
        let former = std::mem::replace(&mut state.suspects, suspects);
        let lost = state.suspects.intersection(&former);
        lost.filter_map(|key| Some((key.clone(), state.calls.get(key)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use sbc_table::{Memory, Terms};

    use super::*;
    use crate::script::row::Status;

    /// Applies the writes of all nodes, and returns the delegations that they get.
    fn turn(log: &mut Memory, nodes: &[Ledger]) -> Vec<usize> {
        nodes.iter().flat_map(Ledger::writes).for_each(|write| log.write(0, write));
        let updates = RowUpdates { are_all: true, ..log.updates(0) };
        let changes = log.rows().map(|(name, value)| (name.to_owned(), Some(value.clone())));
        let updates = RowUpdates { changes: changes.collect(), ..updates };
        nodes.iter().map(|node| node.take(&updates).len()).collect()
    }

    #[test]
    fn an_update_reaches_the_session_on_any_node_and_waits_for_a_takeover() {
        let (mut log, nodes) = (Memory::default(), [1, 2, 3].map(Ledger::new));
        let (_, first) = nodes[0].attach("c/bot");
        nodes[0].save("c/bot", CallRow::default());
        let update = Update { id: 7, ..Update::default() };
        assert!(nodes[1].request_update("c/bot", &update));
        turn(&mut log, &nodes);
        assert_eq!(*first.borrow(), Some(update.clone()));
        let (row, next) = nodes[2].attach("c/bot");
        assert!(next.has_changed().unwrap());
        assert_eq!((row.unwrap().node, next.borrow().clone()), (1, Some(update)));
        assert_eq!(nodes[2].attach("c/other").0, None);
    }

    #[tokio::test]
    async fn a_fetch_waits_for_the_write_of_its_own_node_but_not_for_ever() {
        let (mut log, nodes) = (Memory::default(), [Ledger::new(1)]);
        nodes[0].save("c/bot", CallRow::default());
        turn(&mut log, &nodes);
        nodes[0].save("c/bot", CallRow { status: Status::InProgress, ..CallRow::default() });
        assert_eq!(nodes[0].latest("c/bot", Duration::ZERO).await.unwrap().status, Status::Queued);
        let written = async { turn(&mut log, &nodes) };
        let (row, _) = tokio::join!(nodes[0].latest("c/bot", LIVE_FOR), written);
        assert_eq!(row.unwrap().status, Status::InProgress);
    }

    #[test]
    fn a_failed_write_is_repeated_unless_its_call_has_left() {
        let ledger = Ledger::new(1);
        let fail = || {
            let written: Vec<_> = ledger.writes().into_iter().map(|it| (it.name, false)).collect();
            ledger.take(&RowUpdates { written: written.clone(), ..RowUpdates::default() });
            written.len()
        };
        ledger.save("c/bot", CallRow::default());
        assert_eq!([(); 4].map(|()| fail()), [1, 1, 1, 0]);
        ledger.save("c/bot", CallRow::default());
        assert_eq!(fail(), 1);
        ledger.abandon("c/bot");
        assert_eq!(fail(), 0);
    }

    #[test]
    fn an_end_that_could_not_be_written_is_written_later_and_not_reported_again() {
        let (mut log, nodes) = (Memory::default(), [Ledger::new(1)]);
        nodes[0].save("c/bot", CallRow::default());
        turn(&mut log, &nodes);
        nodes[0].save("c/bot", CallRow { status: Status::Completed, ..CallRow::default() });
        for _ in 0..TRIES {
            let written = nodes[0].writes().into_iter().map(|it| (it.name, false)).collect();
            nodes[0].take(&RowUpdates { written, ..RowUpdates::default() });
        }
        for _ in 0..2 {
            assert!(nodes[0].sweep(&[1], |_| false).is_empty());
            turn(&mut log, &nodes);
        }
        assert!(nodes[0].look(|rows| rows.live.is_empty() && rows.ends.is_empty()));
    }

    /// The updates of so many rows of a trunk, whose ids count from 0.
    fn flood(kind: &Kind, trunk: &str, rows: usize) -> RowUpdates {
        let value = bytes::Bytes::from_static(br#"{"node":9,"until_ms":0}"#);
        let row = |id| (kind.name(&format!("{id}/{trunk}")), Some(value.clone()));
        RowUpdates { changes: (0..rows).map(row).collect(), ..RowUpdates::default() }
    }

    #[test]
    fn a_trunk_that_has_used_its_share_leaves_room_for_the_others() {
        let ledger = Ledger::new(1);
        let delegation = Delegation { node: 2, until_ms: 0, call: None, reply: None };
        let admits = |key| {
            [
                ledger.request_update(key, &Update::default()),
                ledger.put_delegation(key, &delegation),
            ]
        };
        ledger.take(&flood(&BOT_UPDATES, "a", 16_000));
        ledger.take(&flood(&BOT_DELEGATIONS, "a", 16_000));
        assert_eq!(["new/a", "0/a", "new/b"].map(admits), [[false; 2], [true; 2], [true; 2]]);
        ledger.take(&RowUpdates { are_all: true, ..RowUpdates::default() });
        assert_eq!(admits("new/a"), [true; 2]);
    }

    #[test]
    fn an_ended_call_beyond_the_share_of_its_trunk_keeps_its_row_briefly() {
        let ledger = Ledger::new(1);
        ledger.take(&flood(&BOT_CALLS, "a", 80_000));
        for (key, status, lifetime) in [
            ("new/a", Status::InProgress, LIVE_FOR),
            ("0/a", Status::Completed, ENDED_BRIEFLY_FOR),
            ("new/b", Status::Completed, ENDED_FOR),
        ] {
            ledger.save(key, CallRow { status, ..CallRow::default() });
            assert_eq!(ledger.writes()[0].terms, Terms::Always { lifetime: Some(lifetime) });
        }
    }

    #[test]
    fn a_sweep_brings_back_the_row_of_a_call_that_is_still_on_this_node() {
        let (mut log, nodes) = (Memory::default(), [1, 2].map(Ledger::new));
        let keys = ["held/bot", "left/bot", "moved/bot"];
        let _sessions = keys.map(|key| nodes[0].attach(key));
        keys.iter().for_each(|key| nodes[0].save(key, CallRow::default()));
        turn(&mut log, &nodes);
        nodes[0].sweep(&[1, 2], |_| true);
        assert!(nodes[0].writes().is_empty());

        let mut log = Memory::default();
        nodes[0].abandon("left/bot");
        nodes[1].save("moved/bot", CallRow::default());
        turn(&mut log, &nodes);
        nodes[0].sweep(&[1, 2], |_| true);
        turn(&mut log, &nodes);
        let owners = keys.map(|key| nodes[1].look(|rows| Some(rows.calls.get(key)?.node)));
        assert_eq!(owners, [Some(1), None, Some(2)]);
    }

    #[test]
    fn one_node_finds_a_call_that_no_node_has_at_the_second_sweep() {
        let (mut log, nodes) = (Memory::default(), [1, 2, 3].map(Ledger::new));
        let _session = nodes[2].attach("held/bot");
        nodes[2].save("held/bot", CallRow::default());
        nodes[2].save("left/bot", CallRow::default());
        nodes[0].save("rang/bot", CallRow::default());
        nodes[0].save("up/bot", CallRow::default());
        nodes[0]
            .save("moved/bot", CallRow { moved_to: Some("up".to_owned()), ..CallRow::default() });
        nodes[0].save("ended/bot", CallRow { status: Status::Busy, ..CallRow::default() });
        turn(&mut log, &nodes);
        let sweep = |node: &Ledger| -> Vec<String> {
            node.sweep(&[2, 3], |call| call == "up").into_iter().map(|(key, _)| key).collect()
        };
        assert!(sweep(&nodes[1]).is_empty() && sweep(&nodes[2]).is_empty());
        assert_eq!([sweep(&nodes[1]), sweep(&nodes[2])], [["rang/bot"], ["left/bot"]]);
    }

    #[test]
    fn only_its_node_runs_a_delegation_and_not_again_after_a_restart() {
        let (mut log, nodes) = (Memory::default(), [1, 2].map(Ledger::new));
        turn(&mut log, &nodes);
        let delegation = Delegation { node: 2, until_ms: 0, call: None, reply: None };
        assert!(nodes[0].put_delegation("e", &delegation));
        assert_eq!(turn(&mut log, &nodes), [0, 1]);
        assert_eq!(turn(&mut log, &nodes), [0, 0]);
        assert_eq!(turn(&mut log, &[Ledger::new(2)]), [0]);
    }
}
