//! The rows of one SMSC, and all else that the parts of its gateway share.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use sbc_config::interconnect::SmscConfig;
use sbc_contract::{ClockStep, WallClock};
use sbc_table::item_kinds::*;
use sbc_table::{Claim, JsonRow, Kind, Row, RowUpdates, Table, Terms, Write};
use serde::{Deserialize, Serialize};

use crate::contract::{DeliveryCounts, Output};
use crate::matching::Base;
use crate::receipt::{Receipt, Tally};
use crate::short_message::{Incoming, Outgoing, Submitted};
use crate::turns::{Turns, recipient};
use crate::writes::{Batch, Writes};

/// The holder ends the wait of a text long before. This removes only the texts of an SMSC that is gone.
pub(crate) const WAITING_TTL: Option<Duration> = Some(Duration::from_secs(30 * 24 * 3_600));
/// The last slots of a queue are kept for the shares that have fewer than [`FEW`] messages in it.
const RESERVE: usize = 2_000;
const FEW: usize = 100;
/// The time for which a row waits for a receipt or a part.
pub(crate) const ROW_TTL: Option<Duration> = Some(Duration::from_secs(3 * 24 * 3_600));

macro_rules! rows {
    ($($row:ty => $kind:ident,)*) => {
        $(impl JsonRow for $row { const KIND: &'static Kind = &$kind; })*
        pub(crate) const ALL_KINDS: &[&Kind] = &[&SMS_BINDS, $(&$kind),*];
    };
}

rows! {
    Bases => SMS_BASES,
    Outgoing => SMS_OUTGOING,
    Incoming => SMS_INCOMING,
    Report => SMS_REPORTS,
    Parts => SMS_PARTS,
    Joined => SMS_JOINED,
    Submitted => SMS_SUBMITTED,
    Closed => SMS_CLOSED,
    Tally => SMS_TALLIES,
    Receipt => SMS_UNMATCHED,
}

/// The base that the SMSC has proved last, for each of [`Receipt::ids`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Bases(pub(crate) [Option<Base>; 2]);

/// A receipt on its way to the sender. It is apart from the texts, which a holder of an earlier release
/// routes by number.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report(pub(crate) Incoming);

/// A message that has had its receipt lately.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Closed(pub(crate) Submitted);

/// A long message that lacks parts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Parts {
    pub(crate) from: String,
    pub(crate) to: String,
    /// The time of the last part.
    pub(crate) since_ms: u64,
    /// The offset of the clock of that time. Earlier releases wrote none.
    pub(crate) clock_offset_ms: Option<i64>,
    /// That of the last part.
    pub(crate) coding: u8,
    /// The parts that may have another coding, by their numbers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) codings: BTreeMap<u8, u8>,
    pub(crate) total: u8,
    pub(crate) by_number: BTreeMap<u8, Vec<u8>>,
    /// The numbers in the order of their arrival, each with the milliseconds from then to `since_ms`.
    pub(crate) arrivals: Vec<(u8, u64)>,
    /// The coding and the data of a first part that either replaces the one in `by_number`, or begins the next text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_first: Option<(u8, Vec<u8>)>,
}

/// The fingerprints of the parts that were last delivered under the key of a [`Parts`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Joined(pub(crate) VecDeque<u64>);

/// The failures of a text at this SMSC, as far as this node has seen them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tries {
    pub(crate) errors: u32,
    pub(crate) full_queues: u32,
    /// The connections that have ended before the response.
    pub(crate) losses: u32,
}

/// A queue of messages that wait for their turn.
#[derive(Debug)]
pub(crate) struct Queue<R> {
    pub(crate) rows: Table<R>,
    pub(crate) turns: Turns,
}

impl<R: Row> Queue<R> {
    fn within(key_prefix: &str) -> Queue<R> {
        Queue { rows: Table::within(key_prefix), turns: Turns::default() }
    }

    /// Whether a share may add a message, beside some that are being written.
    pub(crate) fn has_room(&self, share: &str, unwritten: usize) -> bool {
        match self.rows.room().saturating_sub(unwritten) {
            0 => false,
            1..=RESERVE => self.turns.count(share) < FEW,
            _ => true,
        }
    }

    /// Returns the keys that have changed.
    fn take(&mut self, updates: &RowUpdates, share: fn(&Table<R>, &str) -> String) -> Vec<String> {
        let keys = Vec::from_iter(self.rows.take(updates).into_keys());
        for key in &keys {
            match self.rows.value(key) {
                Some(_) => self.turns.add(key, || share(&self.rows, key)),
                None => self.turns.remove(key),
            }
        }
        keys
    }
}

/// The two queues of messages for users.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ForUsers {
    Texts,
    Reports,
}

/// The purpose of a batch of writes.
#[derive(Debug)]
pub(crate) enum Step {
    /// A write of the row of the holder.
    Holder,
    /// The row of the MESSAGE with this branch.
    Accept(String),
    /// The deletion of a row whose MESSAGE was refused.
    Withdraw,
    /// The deletion of a message that a user has got, or never will.
    Finish(ForUsers, String),
    /// The result of a `submit_sm` for the message with this key.
    Submit(String),
    /// The task at the desk of the session.
    Desk,
}

/// The result of storing a message of the SMSC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Stored,
    /// The SMSC is to repeat it.
    Later,
    Never,
}

pub(crate) struct SharedState {
    pub(crate) config: SmscConfig,
    pub(crate) node: u64,
    pub(crate) now: WallClock,
    pub(crate) live_nodes: Vec<u64>,
    pub(crate) rng: StdRng,
    pub(crate) counts: DeliveryCounts,
    pub(crate) writes: Writes<Step>,
    pub(crate) out: VecDeque<Output>,
    /// The gateway's address, which stands for its trunk. It is the key of the claim and in `bases`, and
    /// the key prefix in all other tables.
    pub(crate) smsc: String,
    pub(crate) claim: Claim,
    pub(crate) bases: Table<Bases>,
    pub(crate) outgoing: Queue<Outgoing>,
    /// By the keys of `outgoing`.
    pub(crate) tries: BTreeMap<String, Tries>,
    /// The outgoing texts of each other SMSC, by their keys.
    elsewhere: BTreeMap<String, BTreeMap<String, Bytes>>,
    pub(crate) incoming: Queue<Incoming>,
    pub(crate) reports: Queue<Report>,
    pub(crate) parts: Table<Parts>,
    pub(crate) joined: Table<Joined>,
    /// Messages that wait for their receipt, by the SMSC's id.
    pub(crate) submitted: Table<Submitted>,
    pub(crate) closed: Table<Closed>,
    /// Long messages of which only some parts have had their receipt.
    pub(crate) tallies: Table<Tally>,
    /// Receipts of the SMSC that fit several messages, or have come long before a response.
    pub(crate) unmatched: Table<Receipt>,
    serial: u32,
}

impl SharedState {
    /// The time that has passed since one in a row, whose clock had this offset.
    pub(crate) fn since_ms(&self, mut time_ms: u64, offset_ms: Option<i64>) -> u64 {
        if let Some(step) = ClockStep::between(offset_ms, self.now.offset_ms) {
            step.apply(&mut time_ms);
        }
        self.now.unix_ms.saturating_sub(time_ms)
    }

    pub(crate) fn new(config: SmscConfig, node: u64, now: WallClock, seed: u64) -> SharedState {
        let smsc = config.peer.ip().to_string();
        let key_prefix = &format!("{smsc}/");
        SharedState {
            config,
            node,
            now,
            live_nodes: Vec::new(),
            rng: StdRng::seed_from_u64(seed),
            counts: DeliveryCounts::default(),
            writes: Writes::new(),
            out: VecDeque::new(),
            claim: Claim::new(&SMS_BINDS, &smsc, node),
            smsc,
            bases: Table::default(),
            outgoing: Queue::within(key_prefix),
            tries: BTreeMap::new(),
            elsewhere: BTreeMap::new(),
            incoming: Queue::within(key_prefix),
            reports: Queue::within(key_prefix),
            parts: Table::within(key_prefix),
            joined: Table::within(key_prefix),
            submitted: Table::within(key_prefix),
            closed: Table::within(key_prefix),
            tallies: Table::within(key_prefix),
            unmatched: Table::within(key_prefix),
            serial: 0,
        }
    }

    pub(crate) fn take(&mut self, updates: &RowUpdates) {
        self.claim.take(updates);
        self.bases.take(updates);
        let of_sender = |rows: &Table<Outgoing>, key: &str| {
            rows.get(key).map(|message| message.share().to_owned()).unwrap_or_default()
        };
        for key in self.outgoing.take(updates, of_sender) {
            self.tries.remove(&key);
        }
        self.take_elsewhere(updates);
        self.incoming.take(updates, |_, key| recipient(key).to_owned());
        self.reports.take(updates, |_, key| recipient(key).to_owned());
        self.joined.take(updates);
        self.parts.take(updates);
        self.submitted.take(updates);
        self.closed.take(updates);
        self.tallies.take(updates);
        self.unmatched.take(updates);
        for (name, is_applied) in &updates.written {
            self.writes.written(name, *is_applied);
        }
    }

    fn take_elsewhere(&mut self, updates: &RowUpdates) {
        if updates.are_all {
            self.elsewhere.clear();
        }
        for (name, value) in &updates.changes {
            let location = SMS_OUTGOING.key(name.as_bytes()).and_then(|rest| rest.split_once('/'));
            let Some((smsc, key)) = location.filter(|(smsc, _)| *smsc != self.smsc) else {
                continue;
            };
            let keys = self.elsewhere.entry(smsc.to_owned()).or_default();
            match value {
                Some(value) => keys.insert(key.to_owned(), value.clone()),
                None => keys.remove(key),
            };
        }
    }

    /// Whether another SMSC has a later form of a text, because a holder has died within its move.
    pub(crate) fn has_moved(&self, key: &str, message: &Outgoing) -> bool {
        let others = self.elsewhere.values().filter_map(|texts| Outgoing::decode(texts.get(key)?));
        others.map(|other| other.move_count()).any(|count| count > message.move_count())
    }

    /// The deletion of the row that a text has left behind at its former SMSC. The text must not leave before
    /// it, or the next holder there would find no sign of the move.
    pub(crate) fn end_of_move(&self, key: &str, message: &Outgoing) -> Option<Write> {
        self.elsewhere.iter().find_map(|(smsc, texts)| {
            let value = texts.get(key)?;
            let other = Outgoing::decode(value)?;
            let is_left = other.parts_sent == 0 && other.move_count() < message.move_count();
            let name = SMS_OUTGOING.name(&format!("{smsc}/{key}"));
            is_left.then(|| Write { name, value: None, terms: Terms::InPlaceOf(value.clone()) })
        })
    }

    /// Whether a live node is bound to an SMSC.
    pub(crate) fn is_bound(&self, smsc: &str) -> bool {
        self.claim.bound_node(smsc, &self.live_nodes).is_some()
    }

    /// Whether another SMSC can take over a text now.
    pub(crate) fn is_open(&self, smsc: &str) -> bool {
        let waiting = self.elsewhere.get(smsc).map_or(0, BTreeMap::len);
        smsc != self.smsc && self.is_bound(smsc) && waiting + RESERVE < SMS_OUTGOING.rows_max
    }

    pub(crate) fn begin(&mut self, step: Step, write: Write) {
        self.writes.begin(step, Batch::of(write));
    }

    /// The key for a new message. Keys sort by time, and end with the recipient, whose messages keep
    /// their order. If the clock's offset is known, it follows the node's id, after an `@`.
    pub(crate) fn next_key(&mut self, to: &str) -> String {
        let SharedState { node, serial, now, .. } = *self;
        self.serial = (serial + 1) % 1_000_000;
        let clock = now.offset_ms.map(|offset_ms| format!("@{offset_ms}")).unwrap_or_default();
        format!("{:013}-{serial:06}-{node}{clock} {to}", now.unix_ms)
    }

    /// The time for which the message of this key has waited.
    pub(crate) fn age_ms(&self, key: &str) -> Option<u64> {
        let stem = key.split(' ').next()?;
        let offset_ms = stem.split_once('@').and_then(|(_, offset)| offset.parse().ok());
        Some(self.since_ms(stem.split('-').next()?.parse().ok()?, offset_ms))
    }
}

/// Adds a row that expires to a batch, if its table has room.
pub(crate) fn add<R: Row>(batch: &mut Batch, table: &Table<R>, key: &str, row: &R) -> Verdict {
    if !table.has_room_for(key) {
        return Verdict::Later;
    }
    batch.push(table.put(key, row, ROW_TTL));
    Verdict::Stored
}
