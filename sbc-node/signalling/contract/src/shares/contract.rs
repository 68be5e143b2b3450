//! The inputs and outputs of [`Shares`](super::Shares), and its view of the cluster.

use crate::ResolveId;
use crate::routing::CapacityRequest;

/// The replicated table in which each node has its share of a limit. A *row* is the `max-calls` or
/// the `max-cps` of one owner.
pub trait Log {
    /// The key of the row with this name.
    fn key(&self, name: &str) -> u64;
    /// The shares of a row as this node has applied them, all read at one moment.
    fn row(&self, key: u64) -> Holdings;
}

/// The shares of one row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    /// The sum of all shares, also of nodes that are down.
    pub total: u64,
    pub own: u32,
    /// The other live nodes that have a share, with its size.
    pub others: Vec<(u64, u32)>,
}

/// This node's membership in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareMembership {
    /// Whether a majority has confirmed this node lately.
    pub has_lease: bool,
    /// Whether the node is about to stop.
    pub is_draining: bool,
    /// Changes when the node is declared down. Shares of an earlier epoch expire.
    pub epoch: u64,
    /// The number of live nodes, at least 1.
    pub nodes: u32,
}

/// The call that waits for a [`CapacityRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requester {
    pub shard: usize,
    pub id: ResolveId,
}

/// A message between nodes. It may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks a node to give back what it does not use of the rows of calls and of the rate.
    Recall { id: u64, rows: [u64; 2] },
    /// The answer, once that is committed: the parts of both rows that the node uses.
    Kept { id: u64, calls_row: u64, amounts: [u32; 2] },
}

/// Sets this node's share of a row to `want`, or to what the others leave of `max` if that is less,
/// but at least to `least`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reservation {
    pub row: u64,
    pub max: u32,
    pub want: u32,
    pub least: u32,
}

/// Returns with the result of a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteId(pub(super) Writer);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    /// The limit with this row of calls.
    Limit(u64),
    /// The announcement that the node answers recalls.
    Announcement,
    /// Nothing waits for the result.
    Nobody,
}

#[derive(Debug)]
pub enum Input {
    Request(CapacityRequest, Requester),
    /// The result of an [`Output::Reserve`]. A committed one is in the [`Log`] by now; any other may
    /// still get there.
    Written {
        id: WriteId,
        is_committed: bool,
    },
    Message {
        from: u64,
        message: Message,
    },
    /// Due every [`TICK`](super::TICK).
    Tick,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// The request of this call is decided.
    Answer(Requester),
    /// The log must apply the reservations of a node in their order.
    Reserve {
        id: WriteId,
        reservation: Reservation,
    },
    Send {
        to: u64,
        message: Message,
    },
}
