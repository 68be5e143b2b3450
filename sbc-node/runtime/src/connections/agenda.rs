//! Decides, without I/O, which connections are tickled and which rows are written in a turn.

use std::collections::BTreeMap;
use std::net::IpAddr;

use sbc_edge::transport::open_connections::{ConnectionBucket, ConnectionEnds};

/// A new holder tickles in these turns. A packet may get lost, or the network may send the answer to the
/// former holder for some seconds.
const TICKLE_TURNS: [u8; 4] = [0, 2, 6, LAST_TURN];
const LAST_TURN: u8 = 14;
/// After this many tickles, the other buckets wait for the next turn. So the peers do not all reconnect at once.
const TICKLES_PER_TURN: usize = 1_000;

#[derive(Default)]
struct BucketState {
    /// The connections in the row, if another process has written it. They stay there until their last
    /// tickle, because this node may fail too.
    foreign: Vec<ConnectionEnds>,
    /// The turns for which this node has had both the address and the foreign row.
    turns: u8,
    /// The row's position in the queue of rows that may differ from this node's connections.
    outdated: Option<u64>,
}

/// The work that is due for each bucket once this node has its address.
#[derive(Default)]
pub(super) struct Agenda {
    buckets: BTreeMap<ConnectionBucket, BucketState>,
    last_position: u64,
}

impl Agenda {
    /// A row was written or removed. `foreign` is empty unless another process has written it.
    pub(super) fn row_changed(&mut self, bucket: ConnectionBucket, foreign: Vec<ConnectionEnds>) {
        self.outdate(bucket);
        let state = self.buckets.entry(bucket).or_default();
        state.foreign = foreign;
        state.turns = 0;
    }

    /// Counts all rows as removed.
    pub(super) fn forget_rows(&mut self) {
        for state in self.buckets.values_mut() {
            *state = BucketState { outdated: Some(self.last_position), ..BucketState::default() };
        }
    }

    pub(super) fn outdate(&mut self, bucket: ConnectionBucket) {
        self.last_position += 1;
        self.buckets.entry(bucket).or_default().outdated.get_or_insert(self.last_position);
    }

    /// Must be called once a turn, with the addresses that this node has.
    pub(super) fn take_tickles(
        &mut self,
        held: &[IpAddr],
    ) -> BTreeMap<IpAddr, Vec<ConnectionEnds>> {
        let mut waiting: Vec<_> =
            self.buckets.iter_mut().filter(|(_, state)| !state.foreign.is_empty()).collect();
        // First tickles go before repetitions.
        waiting.sort_by_key(|(_, state)| state.turns);
        let mut due = BTreeMap::<_, Vec<_>>::new();
        let mut count = 0;
        for (bucket, state) in waiting {
            if !held.contains(&bucket.address) {
                state.turns = 0;
                continue;
            }
            if TICKLE_TURNS.contains(&state.turns) {
                if count >= TICKLES_PER_TURN {
                    continue;
                }
                count += state.foreign.len();
                due.entry(bucket.address).or_default().extend_from_slice(&state.foreign);
            }
            if state.turns == LAST_TURN {
                state.foreign = Vec::new();
            }
            state.turns += 1;
        }
        due
    }

    /// The bucket at one of these addresses whose row has waited longest, and may be replaced.
    pub(super) fn take_outdated(&mut self, held: &[IpAddr]) -> Option<ConnectionBucket> {
        let due = self.buckets.iter_mut().filter(|(bucket, state)| {
            state.outdated.is_some() && state.foreign.is_empty() && held.contains(&bucket.address)
        });
        let (bucket, state) = due.min_by_key(|(_, state)| state.outdated)?;
        state.outdated = None;
        Some(*bucket)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use super::*;

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const ELSEWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
    const ORPHAN: ConnectionEnds = ConnectionEnds {
        local: SocketAddr::new(HERE, 5060),
        remote: SocketAddr::new(IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1)), 40_000),
    };

    fn bucket(number: u8) -> ConnectionBucket {
        ConnectionBucket { address: HERE, number }
    }

    fn tickles(agenda: &mut Agenda, held: IpAddr) -> Vec<ConnectionEnds> {
        agenda.take_tickles(&[held]).into_values().flatten().collect()
    }

    #[test]
    fn many_connections_get_their_first_tickles_in_turns_and_then_all_repetitions() {
        let mut agenda = Agenda::default();
        for number in 0..100 {
            let local = SocketAddr::new(HERE, number.into());
            agenda.row_changed(bucket(number), vec![ConnectionEnds { local, ..ORPHAN }; 100]);
        }
        let turns: Vec<_> = (0..100).map(|_| tickles(&mut agenda, HERE)).collect();
        assert_eq!(turns.iter().map(Vec::len).max(), Some(1_000));
        assert!(turns[..10].concat().iter().step_by(100).map(|ends| ends.local.port()).eq(0..100));
        assert_eq!(turns.concat().len(), 40_000);
    }

    #[test]
    fn the_row_of_a_former_holder_is_replaced_only_after_its_last_tickle() {
        let mut agenda = Agenda::default();
        agenda.row_changed(bucket(255), vec![ORPHAN]);
        assert_eq!(tickles(&mut agenda, HERE), [ORPHAN]);
        assert_eq!(tickles(&mut agenda, ELSEWHERE), [], "the tickles begin again with the address");
        let (mut tickled, mut replaced) = (Vec::new(), Vec::new());
        for turn in 0..300 {
            tickled.extend(tickles(&mut agenda, HERE).into_iter().map(|ends| (turn, ends)));
            replaced.extend(agenda.take_outdated(&[HERE]).map(|bucket| (turn, bucket)));
        }
        assert_eq!(tickled, [0, 2, 6, 14].map(|turn| (turn, ORPHAN)));
        assert_eq!(replaced, [(14, bucket(255))]);
        agenda.row_changed(bucket(255), vec![ORPHAN]);
        assert_eq!(tickles(&mut agenda, HERE), [ORPHAN], "a late write of that holder");
    }

    #[test]
    fn a_bucket_that_keeps_changing_lets_the_others_be_written() {
        let mut agenda = Agenda::default();
        [1, 3, 2, 1].into_iter().for_each(|number| agenda.outdate(bucket(number)));
        assert_eq!(agenda.take_outdated(&[ELSEWHERE]), None);
        for number in [1, 3, 2, 1] {
            assert_eq!(agenda.take_outdated(&[HERE]), Some(bucket(number)));
            agenda.outdate(bucket(1));
        }
    }

    #[test]
    fn a_row_that_a_snapshot_lacks_is_written_again_and_not_tickled() {
        let mut agenda = Agenda::default();
        agenda.row_changed(bucket(1), vec![ORPHAN]);
        agenda.forget_rows();
        assert_eq!(tickles(&mut agenda, HERE), []);
        assert_eq!(agenda.take_outdated(&[HERE]), Some(bucket(1)));
    }
}
