//! The journal of recent changes, by which an operator takes one back.
//!
//! An entry is written before its change is proposed, so no change lacks one, whenever a node dies. A
//! step has both values, and so the present state shows whether its change is in effect.
//!
//! An entry consists of items: `undo/SHELF/ORDER-ID/head`, and `…/PART.CHUNK` with its steps.

mod step;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message as _;
use sbc_cluster::{Command, Handle, PART_BYTES, Rejection};
use sbc_proto::record::v1::JournalHead;

pub use self::step::{Step, Subject, UnknownSubject};
use crate::items::{ClusterItems, ItemError};

const LIFETIME: Duration = Duration::from_secs(30 * 86_400);
/// The limits of each shelf. Its latest entry is kept whatever it weighs.
const ENTRIES_MAX: usize = 1_000;
const BYTES_MAX: usize = 32 * 1024 * 1024;
const MESSAGE_BYTES_MAX: usize = 512;
/// The chunks whose writes are under way at a time.
const CHUNKS_AT_ONCE: usize = 4;
const HEAD: &str = "head";
/// A portal has a shelf of its own, so that its traffic displaces no change of an operator.
const SHELVES: [&str; 2] = ["undo/operator/", "undo/portal/"];

/// The source of a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    #[default]
    Operator,
    /// The holder of the `provision-token`.
    Portal,
    /// An operator, who takes another change back.
    Undo,
}

/// The author of a change, and its description.
#[derive(Clone, Debug, Default)]
pub struct Authorship {
    pub origin: Origin,
    pub author: String,
    pub message: String,
}

/// A change in the journal.
#[derive(Clone, Debug)]
pub struct Recorded {
    pub id: String,
    pub head: JournalHead,
    /// The beginning of the names of its items.
    prefix: String,
}

/// The items of one entry, head last, each with its size.
type Items = Vec<(String, usize)>;

/// Reads and writes the journal. Cheap to clone.
#[derive(Clone)]
pub struct Journal {
    handle: Handle,
    items: ClusterItems,
}

impl Journal {
    pub fn new(handle: Handle, items: ClusterItems) -> Journal {
        Journal { handle, items }
    }

    /// An entry for a change. It is written with its first steps.
    pub fn begin(&self, authorship: &Authorship) -> Entry {
        let Authorship { origin, author, message } = authorship;
        let head = JournalHead {
            at_ms: self.handle.unix_ms(),
            author: author.clone(),
            message: message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned(),
            is_undo: *origin == Origin::Undo,
        };
        let shelf = SHELVES[usize::from(*origin == Origin::Portal)];
        // The index of the log orders the changes of all nodes, whatever their clocks say.
        let order = self.handle.status().core.applied;
        let id = format!("{:08x}", rand::random::<u32>());
        let recorded = Recorded { prefix: format!("{shelf}{order:016x}-{id}/"), id, head };
        Entry { journal: self.clone(), recorded, parts: 0, has_head: false, last: Vec::new() }
    }

    /// Opens an entry again, for the next part of its change.
    pub fn resume(&self, recorded: Recorded) -> Entry {
        let parts = self.parts(&recorded).keys().next_back().map_or(0, |last| last + 1);
        Entry { journal: self.clone(), recorded, parts, has_head: true, last: Vec::new() }
    }

    /// Newest first.
    pub fn list(&self) -> Vec<Recorded> {
        let mut all = Vec::new();
        for shelf in SHELVES {
            for (name, value) in self.items.list(shelf.as_bytes()) {
                let prefix = str::from_utf8(&name.0).ok().and_then(|name| name.strip_suffix(HEAD));
                let Some(prefix) = prefix else { continue };
                let position = prefix[shelf.len()..].trim_end_matches('/').split_once('-');
                if let (Some((order, id)), Ok(head)) = (position, JournalHead::decode(&*value)) {
                    let recorded = Recorded { id: id.to_owned(), head, prefix: prefix.to_owned() };
                    all.push(((order.to_owned(), recorded.head.at_ms), recorded));
                }
            }
        }
        all.sort_by(|(one, _), (other, _)| other.cmp(one));
        all.into_iter().map(|(_, recorded)| recorded).collect()
    }

    /// The steps of a change, by subject and key. Blocks.
    ///
    /// # Errors
    /// A later release has written them.
    pub fn steps(&self, recorded: &Recorded) -> Result<Vec<Step>, UnknownSubject> {
        let mut steps = Vec::new();
        for chunks in self.parts(recorded).into_values().rev() {
            steps.append(&mut step::unpack(&chunks.concat())?);
        }
        // A write that has lost a race is recorded again, and its later part counts.
        steps.sort_by(|one, other| (one.subject, &one.key).cmp(&(other.subject, &other.key)));
        steps.dedup_by(|one, other| one.subject == other.subject && one.key == other.key);
        Ok(steps)
    }

    fn parts(&self, recorded: &Recorded) -> BTreeMap<u32, Vec<Arc<[u8]>>> {
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in self.items.list(recorded.prefix.as_bytes()) {
            let rest = str::from_utf8(&name.0[recorded.prefix.len()..]).unwrap_or_default();
            let part =
                rest.split_once('.').and_then(|(part, _)| u32::from_str_radix(part, 16).ok());
            if let Some(part) = part {
                parts.entry(part).or_default().push(value);
            }
        }
        parts
    }

    /// Deletes an entry.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub async fn forget(&self, recorded: &Recorded) -> Result<(), ItemError> {
        let head = format!("{}{HEAD}", recorded.prefix);
        self.items.write(Command::delete_item(head.as_bytes())).await?;
        for (name, _) in self.items.list(recorded.prefix.as_bytes()) {
            self.items.delete(&name.0);
        }
        Ok(())
    }

    /// Deletes the oldest entries of a shelf beyond its limits, in the background.
    fn prune(&self, shelf: &str) {
        let items: Items = self.handle.read(|tables| {
            let named = tables.items(shelf.as_bytes());
            named.map(|(name, it)| (String::from_utf8_lossy(name).into(), it.value.len())).collect()
        });
        for name in beyond_limits(&items) {
            self.items.delete(name.as_bytes());
        }
    }
}

/// The names of the items that have to go, each head before its steps.
fn beyond_limits(items: &Items) -> Vec<&str> {
    fn entry_of(name: &str) -> Option<&str> {
        name.rsplit_once('/').map(|(entry, _)| entry)
    }
    let entries = items.chunk_by(|(one, _), (other, _)| entry_of(one) == entry_of(other));
    let (mut bytes, mut names) = (0, Vec::new());
    for (age, entry) in entries.rev().enumerate() {
        bytes += entry.iter().map(|(_, size)| size).sum::<usize>();
        if age >= ENTRIES_MAX || (age > 0 && bytes > BYTES_MAX) {
            names.extend(entry.iter().rev().map(|(name, _)| name.as_str()));
        }
    }
    names
}

/// The entry of a change that is being made.
pub struct Entry {
    journal: Journal,
    recorded: Recorded,
    parts: u32,
    has_head: bool,
    /// The items that the last [`Entry::record`] has added.
    last: Vec<String>,
}

impl Entry {
    /// `None` while nothing is recorded.
    pub fn id(&self) -> Option<&str> {
        self.has_head.then_some(&self.recorded.id)
    }

    /// Writes steps that are about to be made. While a member reads no items, there is no journal.
    ///
    /// # Errors
    /// The steps must not be made.
    pub async fn record(&mut self, steps: &[Step]) -> Result<(), ItemError> {
        self.last.clear();
        if steps.is_empty() {
            return Ok(());
        }
        let packed = step::pack(steps).map_err(|_| ItemError::Refused(Rejection::Malformed))?;
        let Recorded { prefix, head, .. } = &self.recorded;
        let mut items: Vec<(String, Bytes)> = Vec::new();
        if !self.has_head {
            items.push((format!("{prefix}{HEAD}"), head.encode_to_vec().into()));
        }
        for (index, chunk) in packed.chunks(PART_BYTES as usize).enumerate() {
            let name = format!("{prefix}{:06x}.{index:04x}", self.parts);
            items.push((name, packed.slice_ref(chunk)));
        }
        self.parts += 1;
        self.has_head = true;
        self.last = items.iter().map(|(name, _)| name.clone()).collect();
        match self.write(&items).await {
            Ok(()) => Ok(()),
            Err(error) => {
                self.retract();
                if error == ItemError::NotYet { Ok(()) } else { Err(error) }
            }
        }
    }

    async fn write(&self, items: &[(String, Bytes)]) -> Result<(), ItemError> {
        for window in items.chunks(CHUNKS_AT_ONCE) {
            let writes = window.iter().map(|(name, value)| {
                let command = Command::put_item(name.as_bytes(), Some(LIFETIME), value.clone());
                self.journal.items.write(command)
            });
            join_all(writes).await.into_iter().collect::<Result<(), _>>()?;
        }
        let shelves = SHELVES.into_iter().filter(|shelf| self.recorded.prefix.starts_with(shelf));
        shelves.for_each(|shelf| self.journal.prune(shelf));
        Ok(())
    }

    /// Deletes the steps that were recorded last, because the cluster has certainly not made them.
    pub fn retract(&mut self) {
        for name in self.last.drain(..) {
            self.has_head &= !name.ends_with(HEAD);
            self.journal.items.delete(name.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lone_member::LoneMember;

    fn step(key: &str, old: &str) -> Step {
        Step::of(Subject::Number, key, Some(old), None).expect("a difference")
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn entries_keep_their_order_and_the_last_steps_of_each_key() {
        let member = LoneMember::start().await;
        let journal = Journal::new(member.handle.clone(), ClusterItems::new(member.handle.clone()));
        let by = |origin, message: &str| Authorship {
            origin,
            author: "alice".to_owned(),
            message: message.to_owned(),
        };
        let mut first = journal.begin(&by(Origin::Portal, "first"));
        first.record(&[step("+492", "lost race"), step("+491", "a")]).await.expect("written");
        let noise: Vec<u8> = (0..200_000).map(|_| rand::random()).collect();
        let large = Step::of(Subject::Trunk, "acme", None, Some(noise)).expect("a difference");
        let mut resumed = journal.resume(journal.list().remove(0));
        resumed.record(&[step("+492", "b"), large.clone()]).await.expect("written");
        let mut refused = journal.begin(&by(Origin::Operator, "refused"));
        refused.record(&[step("+493", "c")]).await.expect("written");
        refused.retract();
        assert_eq!(refused.id(), None);
        let mut second = journal.begin(&by(Origin::Undo, "second"));
        second.record(&[step("+494", "d")]).await.expect("written");

        let all = journal.list();
        let heads: Vec<_> = all.iter().map(|it| (&*it.head.message, it.head.is_undo)).collect();
        assert_eq!(heads, [("second", true), ("first", false)]);
        assert_eq!(journal.steps(&all[1]), Ok(vec![large, step("+491", "a"), step("+492", "b")]));
        journal.forget(&all[0]).await.expect("deleted");
        assert_eq!(journal.list().len(), 1);
    }

    #[test]
    fn the_oldest_entries_go_when_there_are_too_many_or_they_weigh_too_much() {
        let shelf = |sizes: &[usize]| -> Items {
            let entry = |(order, size): (usize, &usize)| {
                [(format!("s/{order:04}/0.0"), *size), (format!("s/{order:04}/{HEAD}"), 0)]
            };
            sizes.iter().enumerate().flat_map(entry).collect()
        };
        let oldest = ["s/0000/head", "s/0000/0.0"];
        assert_eq!(beyond_limits(&shelf(&[1; ENTRIES_MAX])), [""; 0]);
        assert_eq!(beyond_limits(&shelf(&[1; ENTRIES_MAX + 1])), oldest);
        assert_eq!(beyond_limits(&shelf(&[1, 2 * BYTES_MAX])), oldest);
    }
}
