//! Decides when the shards hand over the calls of an address group, and when its addresses may go.
//!
//! ```text
//!        asked           hand-over rounds, disconnect             another holder
//! Here ────────▶ Leaving ───────────────────────────▶ Released ────────────────▶ Moving ─▶ Elsewhere
//!   └─ no lease ─▶ Vacant                     (from any state, back to Here if the group is held again)
//! ```
//!
//! Call [`GroupMoves::handle`] with what the tables say, then drain [`GroupMoves::poll`]. Call it again
//! within milliseconds while [`GroupMoves::is_busy`].

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use sbc_cluster::Timing;
use sbc_contract::HandOverRound;

/// The longest wait for calls with an exchange or a look-up under way. It covers the default
/// `commit-wait` and one repeated 2xx.
const PATIENCE: Duration = Duration::from_secs(1);
/// The wait for calls once a cloud has moved their address: a commit can still end, but no message of
/// a peer arrives.
const CLOUD_PATIENCE: Duration = Duration::from_millis(25);
/// The longest wait for the shards in each of the last two steps.
const STEP_WITHIN: Duration = Duration::from_secs(1);
/// The time that the next holder gets to probe and take the addresses and to adopt the calls, before their
/// waiting messages go to it. Without the address it could not connect to a caller.
const SETTLE: Duration = Duration::from_millis(200);
/// The time without a holder after which another node may have the group without our knowing.
const OVERDUE: Duration = Duration::from_millis(500);

/// This node's right to an address group, by the tables and the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tenure {
    Held,
    /// This node holds the group, and a move or a drain requests its release.
    Asked,
    /// No node holds it, or this node has no lease.
    Vacant,
    Elsewhere,
}

/// Whether the peers still reach this node while it hands a group over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeReachability {
    Reachable,
    MovedByCloud,
    LinkLost,
}

impl NodeReachability {
    fn patience(self) -> Duration {
        match self {
            NodeReachability::Reachable => PATIENCE,
            NodeReachability::MovedByCloud => CLOUD_PATIENCE,
            // Without a link, no exchange that is under way can end.
            NodeReachability::LinkLost => Duration::ZERO,
        }
    }

    fn last_round(self) -> HandOverRound {
        match self {
            NodeReachability::Reachable => HandOverRound::Last,
            NodeReachability::MovedByCloud | NodeReachability::LinkLost => HandOverRound::CutOff,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GroupState {
    Here,
    Leaving,
    Released,
    /// `overdue_at` is `None` once that time has passed.
    Vacant {
        overdue_at: Option<Instant>,
    },
    Moving {
        until: Instant,
    },
    Elsewhere,
}

/// Something to do for the shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GroupCommand {
    Held(u32),
    Lost(u32),
    Moved(u32),
    /// The group was at another node, and is back before `Moved` was due. `Held` follows.
    Returned(u32),
    /// The group has not come back, so the peers that wait at its connections must be told.
    Overdue(u32),
    /// Answered with the number of calls that need another round.
    HandOver(Vec<u32>, HandOverRound),
    /// Close the connections of these groups. Answered with any number.
    Disconnect(Vec<u32>),
}

/// The step of the leaving groups whose answer is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    HandOver(HandOverRound),
    Disconnect,
}

/// The address groups as this node's shards know them.
#[derive(Debug, Default)]
pub(super) struct GroupMoves {
    /// The time by which the hand-over delay is shorter than the default. A group is overdue so much
    /// later, because a short lease must not cost connections that the usual one would keep.
    shortened: Duration,
    states: BTreeMap<u32, GroupState>,
    epoch: u64,
    /// The groups whose calls the shards still have. True if another node may have held the group since.
    forfeited: BTreeMap<u32, bool>,
    /// The current step and its deadline. Groups that are asked for meanwhile wait for their turn.
    step: Option<(Step, Instant)>,
    commands: VecDeque<GroupCommand>,
}

impl GroupMoves {
    pub(super) fn new(handover: Duration) -> GroupMoves {
        let shortened = Timing::DEFAULT.handover.saturating_sub(handover);
        GroupMoves { shortened, ..GroupMoves::default() }
    }

    /// Takes the node's epoch. A node that was cut off may get a group back without having seen its
    /// other holder.
    pub(super) fn note_epoch(&mut self, epoch: u64) {
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.forfeited.values_mut().for_each(|is_forfeited| *is_forfeited = true);
        }
    }

    /// `answer` is the shards' combined answer to the last command that expects one, once all have
    /// replied.
    pub(super) fn handle(
        &mut self,
        now: Instant,
        tenures: &BTreeMap<u32, Tenure>,
        answer: Option<usize>,
        reachability: NodeReachability,
    ) {
        for (group, tenure) in tenures {
            self.follow(now, *group, *tenure);
        }
        let leaving = self.states.iter().filter(|(_, state)| **state == GroupState::Leaving);
        let groups: Vec<u32> = leaving.map(|(group, _)| *group).collect();
        if groups.is_empty() {
            self.step = None;
            return;
        }
        let patient = Step::HandOver(HandOverRound::Patient);
        let next = match self.step {
            None => (patient, now + reachability.patience()),
            Some((_, until)) if answer.is_none() && now < until => return,
            Some((step, until)) if step == patient && answer != Some(0) && now < until => {
                (patient, until)
            }
            Some((Step::HandOver(HandOverRound::Patient), _)) => {
                (Step::HandOver(reachability.last_round()), now + STEP_WITHIN)
            }
            Some((Step::HandOver(_), _)) => (Step::Disconnect, now + STEP_WITHIN),
            Some((Step::Disconnect, _)) => {
                self.step = None;
                return self
                    .states
                    .extend(groups.iter().map(|group| (*group, GroupState::Released)));
            }
        };
        self.step = Some(next);
        self.commands.push_back(match next.0 {
            Step::HandOver(round) => GroupCommand::HandOver(groups, round),
            Step::Disconnect => GroupCommand::Disconnect(groups),
        });
    }

    fn follow(&mut self, now: Instant, group: u32, tenure: Tenure) {
        let before = self.states.get(&group).copied();
        let (state, command) = match (tenure, before) {
            (Tenure::Vacant, Some(GroupState::Vacant { overdue_at: Some(at) })) if now >= at => {
                // Addresses that a former process has left on the devices go on accepting connections.
                let overdue_at = (!self.forfeited.contains_key(&group)).then(|| now + OVERDUE);
                (GroupState::Vacant { overdue_at }, Some(GroupCommand::Overdue(group)))
            }
            (Tenure::Held, Some(GroupState::Here))
            | (Tenure::Asked, Some(GroupState::Leaving | GroupState::Released))
            | (Tenure::Vacant, Some(GroupState::Vacant { .. }))
            | (Tenure::Elsewhere, Some(GroupState::Elsewhere)) => return,
            (Tenure::Held, _) => (GroupState::Here, Some(GroupCommand::Held(group))),
            (Tenure::Asked, _) if self.step.is_some() => return,
            (Tenure::Asked, _) => (GroupState::Leaving, None),
            (Tenure::Vacant, _) => {
                let overdue_at = Some(now + OVERDUE + self.shortened);
                (GroupState::Vacant { overdue_at }, Some(GroupCommand::Lost(group)))
            }
            (Tenure::Elsewhere, Some(GroupState::Moving { until })) if now < until => return,
            (Tenure::Elsewhere, Some(GroupState::Moving { .. })) => {
                (GroupState::Elsewhere, Some(GroupCommand::Moved(group)))
            }
            (Tenure::Elsewhere, _) => {
                (GroupState::Moving { until: now + SETTLE }, Some(GroupCommand::Lost(group)))
            }
        };
        match state {
            GroupState::Here => {
                let was_away = self.forfeited.insert(group, false) == Some(true);
                self.commands.extend(was_away.then_some(GroupCommand::Returned(group)));
            }
            GroupState::Moving { .. } => {
                _ = self.forfeited.entry(group).and_modify(|is| *is = true)
            }
            GroupState::Elsewhere => _ = self.forfeited.remove(&group),
            GroupState::Leaving | GroupState::Released | GroupState::Vacant { .. } => {}
        }
        self.states.insert(group, state);
        self.commands.extend(command);
    }

    pub(super) fn poll(&mut self) -> Option<GroupCommand> {
        self.commands.pop_front()
    }

    /// Whether calls are being handed over.
    pub(super) fn is_busy(&self) -> bool {
        self.step.is_some()
    }

    /// Whether the last round of a hand-over has begun, and its groups are not released yet.
    pub(super) fn is_closing(&self) -> bool {
        self.step.is_some_and(|(step, _)| step != Step::HandOver(HandOverRound::Patient))
    }

    /// Whether the addresses of a group may be gone, and the shards still wait for its next holder.
    pub(super) fn is_in_transit(&self, group: u32) -> bool {
        let state = self.states.get(&group);
        matches!(
            state,
            Some(GroupState::Vacant { .. } | GroupState::Released | GroupState::Moving { .. })
        )
    }

    /// Whether no call needs the addresses of a group on this node any more.
    pub(super) fn may_release(&self, group: u32) -> bool {
        !matches!(self.states.get(&group), Some(GroupState::Here | GroupState::Leaving))
    }
}

#[cfg(test)]
mod tests {
    use HandOverRound::{CutOff, Last, Patient};
    use Tenure::{Asked, Elsewhere, Held, Vacant};

    use super::*;

    struct Bench {
        moves: GroupMoves,
        now: Instant,
    }

    impl Bench {
        /// A node that holds the groups 1 and 2.
        fn new() -> Bench {
            let mut bench = Bench { moves: GroupMoves::default(), now: Instant::now() };
            assert_eq!(
                bench.see([Held, Held], None),
                [GroupCommand::Held(1), GroupCommand::Held(2)]
            );
            bench
        }

        fn see(&mut self, tenures: [Tenure; 2], answer: Option<usize>) -> Vec<GroupCommand> {
            self.moves.handle(
                self.now,
                &(1..).zip(tenures).collect(),
                answer,
                NodeReachability::Reachable,
            );
            std::iter::from_fn(|| self.moves.poll()).collect()
        }
    }

    #[test]
    fn addresses_go_only_after_their_calls_and_connections() {
        let mut b = Bench::new();
        for (answer, commands) in [
            (None, vec![GroupCommand::HandOver(vec![1], Patient)]),
            (None, vec![]),
            (Some(3), vec![GroupCommand::HandOver(vec![1], Patient)]),
            (Some(0), vec![GroupCommand::HandOver(vec![1], Last)]),
            (Some(0), vec![GroupCommand::Disconnect(vec![1])]),
        ] {
            assert_eq!(b.see([Asked, Held], answer), commands);
            assert!(b.moves.is_busy() && !b.moves.may_release(1));
        }
        assert_eq!(b.see([Asked, Held], Some(0)), []);
        assert!(!b.moves.is_busy() && b.moves.may_release(1) && !b.moves.may_release(2));
        assert_eq!(b.see([Elsewhere, Held], None), [GroupCommand::Lost(1)]);
        assert_eq!(b.see([Elsewhere, Held], None), []);
        b.now += SETTLE;
        assert_eq!(b.see([Elsewhere, Held], None), [GroupCommand::Moved(1)]);
        assert_eq!(b.see([Elsewhere, Held], None), []);
    }

    #[test]
    fn neither_calls_nor_a_silent_shard_hold_a_move_up_for_long() {
        for answer in [None, Some(1)] {
            let mut b = Bench::new();
            b.see([Asked, Asked], None);
            b.now += PATIENCE;
            assert_eq!(b.see([Asked, Asked], answer), [GroupCommand::HandOver(vec![1, 2], Last)]);
            b.now += STEP_WITHIN;
            assert_eq!(b.see([Asked, Asked], answer), [GroupCommand::Disconnect(vec![1, 2])]);
            b.now += STEP_WITHIN;
            b.see([Asked, Asked], answer);
            assert!(b.moves.may_release(1) && b.moves.may_release(2));
        }
    }

    #[test]
    fn the_shards_learn_that_their_peers_no_longer_reach_them() {
        let mut b = Bench::new();
        for round in [Patient, CutOff] {
            b.moves.handle(
                b.now,
                &[(1, Asked), (2, Held)].into(),
                Some(1),
                NodeReachability::LinkLost,
            );
            assert_eq!(b.moves.poll(), Some(GroupCommand::HandOver(vec![1], round)));
        }
    }

    #[test]
    fn a_move_that_is_called_off_at_any_step_gives_the_calls_back() {
        for steps in 1..=4 {
            let mut b = Bench::new();
            for _ in 0..steps {
                b.see([Asked, Held], Some(0));
            }
            assert_eq!(b.see([Held, Held], Some(0)), [GroupCommand::Held(1)]);
            assert!(!b.moves.is_busy() && !b.moves.may_release(1));
        }
    }

    #[test]
    fn a_group_that_is_asked_for_later_gets_all_steps() {
        let mut b = Bench::new();
        b.see([Asked, Held], None);
        for _ in 0..3 {
            b.see([Asked, Asked], Some(0));
            assert!(!b.moves.may_release(2));
        }
        assert_eq!(b.see([Asked, Asked], None), [GroupCommand::HandOver(vec![2], Patient)]);
    }

    #[test]
    fn a_group_that_another_node_has_had_does_not_come_back_unnoticed() {
        let mut b = Bench::new();
        b.see([Elsewhere, Vacant], None);
        assert_eq!(
            b.see([Held, Held], None),
            [GroupCommand::Returned(1), GroupCommand::Held(1), GroupCommand::Held(2)]
        );

        b.see([Vacant, Elsewhere], None);
        b.moves.note_epoch(1);
        b.now += SETTLE;
        assert_eq!(b.see([Vacant, Elsewhere], None), [GroupCommand::Moved(2)]);
        assert_eq!(
            b.see([Held, Held], None),
            [GroupCommand::Returned(1), GroupCommand::Held(1), GroupCommand::Held(2)]
        );
    }

    #[test]
    fn a_group_that_stays_away_is_overdue_once() {
        let mut b = Bench::new();
        b.see([Vacant, Vacant], None);
        assert_eq!(b.see([Vacant, Held], None), [GroupCommand::Held(2)]);
        b.now += OVERDUE;
        assert_eq!(b.see([Vacant, Held], None), [GroupCommand::Overdue(1)]);
        b.now += OVERDUE;
        assert_eq!(b.see([Vacant, Held], None), []);
    }

    #[test]
    fn a_group_that_this_process_has_not_held_is_overdue_again_and_again() {
        let mut b = Bench { moves: GroupMoves::default(), now: Instant::now() };
        b.see([Vacant, Held], None);
        for _ in 0..3 {
            b.now += OVERDUE;
            assert_eq!(b.see([Vacant, Held], None), [GroupCommand::Overdue(1)]);
        }
    }

    #[test]
    fn a_short_lease_keeps_connections_as_long_as_the_usual_one() {
        let mut b = Bench { moves: GroupMoves::new(Duration::from_millis(280)), ..Bench::new() };
        b.see([Vacant, Vacant], None);
        b.now += Duration::from_millis(1_499);
        assert_eq!(b.see([Vacant, Held], None), [GroupCommand::Held(2)]);
        b.now += Duration::from_millis(1);
        assert_eq!(b.see([Vacant, Held], None), [GroupCommand::Overdue(1)]);
    }

    #[test]
    fn a_lost_lease_ends_no_call_until_another_node_has_the_group() {
        let mut b = Bench::new();
        assert_eq!(b.see([Vacant, Vacant], None), [GroupCommand::Lost(1), GroupCommand::Lost(2)]);
        b.now += PATIENCE;
        assert_eq!(b.see([Held, Elsewhere], None), [GroupCommand::Held(1), GroupCommand::Lost(2)]);
        b.now += SETTLE;
        assert_eq!(b.see([Held, Elsewhere], None), [GroupCommand::Moved(2)]);
    }
}
