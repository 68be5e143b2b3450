//! The operator's changes of the members, made as `docs/reference/membership.md` says, and the check that no
//! other member takes itself for removed.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use sbc_cluster::simulated::Volume;
use sbc_cluster::{Command, NodeId, NodeState};
use tokio::sync::oneshot;

use crate::clock::{self, ms, now};
use crate::faults::submit;
use crate::node::Duty;
use crate::plan::Fault;
use crate::process::Process;
use crate::report::{Kind, Mark};
use crate::story::tell;
use crate::world::World;

/// The time after which a node that joins asks again.
const JOIN_AGAIN: Duration = ms(1_200);
/// The time after which the operator repeats a command.
const ORDER_AGAIN: Duration = ms(300);
/// The lifetime of the certificates of members.
const CERTIFICATE_LASTS: Duration = Duration::from_secs(90 * 86_400);

/// A step of a rotation. Each but the last names a machine.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Join(usize),
    Leave(usize),
    /// The absent member's episode ends.
    Return(usize),
}

#[derive(Default)]
pub(crate) struct Membership {
    /// The answer to the request of the node that joins, and the time of that request.
    admission: Option<(oneshot::Receiver<Volume>, Duration)>,
    steps: VecDeque<Step>,
    /// The machine that the operator removes while it is switched off, and its id.
    doomed: Option<(usize, NodeId)>,
    /// The members whose removal the operator has ordered.
    dismissed: BTreeSet<NodeId>,
    order_at: Duration,
}

impl Membership {
    pub(crate) fn is_rotating(&self) -> bool {
        !self.steps.is_empty()
    }

    pub(crate) fn is_leaving(&self, node: usize) -> bool {
        self.steps.front() == Some(&Step::Leave(node))
    }

    /// The node that joins has lost its power, and with it the answer to its request.
    pub(crate) fn lose_admission(&mut self) {
        self.admission = None;
    }

    pub(crate) fn doom(&mut self, node: usize, id: Option<NodeId>) {
        self.doomed = id.map(|id| (node, id));
    }
}

impl World {
    pub(crate) fn begin_rotation(&mut self, episode: usize, absent: usize) {
        self.cut_power(absent);
        let pairs = (self.plan.founders..).zip(&self.plan.rotation.leavers);
        let steps = pairs.flat_map(|(spare, leaver)| [Step::Join(spare), Step::Leave(*leaver)]);
        self.membership.steps = steps.chain([Step::Return(episode)]).collect();
    }

    /// Whether some member has applied the removal of a machine, which may not know of it.
    pub(crate) fn has_lost_its_row(&self, node: usize) -> bool {
        let dismissed = self.nodes[node].id.filter(|id| self.membership.dismissed.contains(id));
        let mut processes = self.nodes.iter().filter_map(|other| other.process());
        dismissed.is_some_and(|id| {
            processes.any(|process| process.handle().read(|tables| tables.node(id).is_none()))
        })
    }

    pub(crate) fn change_members(&mut self) {
        self.follow_removals();
        if self.membership.steps.front().copied().is_some_and(|step| self.pursue(step)) {
            self.membership.steps.pop_front();
        }
        if let Some((node, id)) = self.membership.doomed
            && self.ailments.has(node, &[Fault::Remove])
        {
            let member = self.dice.index(self.nodes.len());
            self.membership.dismissed.insert(id);
            self.order(member, Command::remove_node(id));
        }
    }

    /// A removed node with a join key stops, and joins under a new id.
    fn follow_removals(&mut self) {
        for node in 0..self.nodes.len() {
            let removed = self.running(node).filter(|process| process.member().is_removed());
            let Some(id) = removed.map(|process| process.handle().id()) else { continue };
            if !self.membership.dismissed.contains(&id) {
                let text = format!("n{} takes itself for removed", node + 1);
                self.report.violation(Kind::Expelled, None, &text);
            } else if !self.membership.is_leaving(node) {
                tell(None, format!("=== n{} has learnt of its removal, and stops", node + 1));
                self.report.mark(Mark::RemovedNodeStops);
                self.nodes[node].exit();
                self.nodes[node].set_log_aside();
                self.send_frames(node);
                self.ailments.changed = now();
            }
        }
    }

    /// True when the step is done.
    fn pursue(&mut self, step: Step) -> bool {
        match step {
            Step::Join(node) => {
                self.nodes[node].duty = Duty::Member;
                let id = self.nodes[node].id;
                id.is_some_and(|id| self.majority_shows(|voters| voters.contains(&id)))
            }
            Step::Leave(node) => self.leave(node),
            Step::Return(episode) => {
                let is_last = self.plan.rotation.leavers.len() + 1 == self.plan.founders;
                self.report.mark(if is_last { Mark::ReturnToStrangers } else { Mark::Return });
                self.cure(episode);
                true
            }
        }
    }

    fn majority_shows(&self, is_so: impl Fn(&BTreeSet<NodeId>) -> bool) -> bool {
        let running = self.members().filter_map(|node| self.running(node));
        2 * running.filter(|it| is_so(&it.member().voters())).count() > self.members().count()
    }

    /// As `sbcctl cluster leave`. True when the machine is switched off.
    fn leave(&mut self, node: usize) -> bool {
        let Some(process) = self.running(node) else { return false };
        let id = process.handle().id();
        match process.state() {
            _ if process.member().is_removed() => return self.retire(node, id),
            NodeState::Up => self.order(node, Command::drain(id, false)),
            NodeState::Drained if process.shards.call_count() == 0 && process.is_settled() => {
                self.membership.dismissed.insert(id);
                self.order(node, Command::remove_node(id));
            }
            NodeState::Joining | NodeState::Draining | NodeState::Drained | NodeState::Down => {}
        }
        false
    }

    fn retire(&mut self, node: usize, id: NodeId) -> bool {
        self.nodes[node].duty = Duty::Retired;
        if !self.majority_shows(|voters| !voters.contains(&id)) {
            self.nodes[node].duty = Duty::Member;
            return false;
        }
        tell(None, format!("=== n{} has left", node + 1));
        self.nodes[node].exit();
        self.send_frames(node);
        self.ailments.changed = now();
        true
    }

    fn order(&mut self, node: usize, command: Command) {
        if now() >= self.membership.order_at && self.running(node).is_some() {
            self.membership.order_at = now() + ORDER_AGAIN;
            self.operate(node, |process| submit(process, command));
        }
    }

    /// Lets a node without data ask any member for its admission.
    pub(crate) fn join(&mut self, node: usize) {
        if self.nodes[node].has_lapsed() {
            tell(None, format!("=== the first certificate of n{} has ended", node + 1));
            self.nodes[node].set_log_aside();
        }
        if self.nodes[node].id.is_some() {
            return;
        }
        if let Some((answer, asked_at)) = &mut self.membership.admission {
            match answer.try_recv() {
                Ok(volume) => return self.admit(node, volume),
                Err(_) if now() < *asked_at + JOIN_AGAIN => return,
                Err(_) => {}
            }
        }
        let answering: Vec<usize> = self.connected(node).collect();
        if answering.is_empty() {
            return;
        }
        let (sender, answer) = oneshot::channel();
        self.membership.admission = Some((answer, now()));
        let (name, is_witness) = (self.nodes[node].name().to_owned(), self.nodes[node].is_witness);
        let token = [u8::try_from(node).expect("a few machines"); 32];
        let member = self.dice.pick(&answering);
        self.operate(member, |process: &mut Process| {
            let handle = process.handle().clone();
            process.spawn(async move {
                if let Some(volume) = Volume::of_joining(&handle, &name, is_witness, token).await {
                    drop(sender.send(volume));
                }
            });
        });
    }

    fn admit(&mut self, node: usize, volume: Volume) {
        tell(None, format!("=== n{} joins as node {}", node + 1, volume.id()));
        self.membership.admission = None;
        self.report.mark(Mark::Join);
        if self.members().any(|other| other != node && self.nodes[other].process().is_none()) {
            self.report.mark(Mark::JoinWhileDown);
        }
        self.nodes[node].admit(volume);
    }

    /// A node that joins needs a right clock, until its tables have the cluster's time. So does one that
    /// has been off for longer than a certificate lasts, and it must ask for that by its alarm.
    pub(crate) fn set_needed_clocks(&mut self) {
        for node in &mut self.nodes {
            let Some(process) = node.process() else { continue };
            let has_no_time = process.handle().read(|tables| tables.clock_ms()) == 0;
            let is_expired = clock::skipped() > CERTIFICATE_LASTS
                && process.member().certified_until_s() < clock::wall(0).as_secs().cast_signed()
                && process.member().has_certificate_fault();
            if (node.year_error_ms > 0 && has_no_time) || (node.year_error_ms < 0 && is_expired) {
                tell(None, format!("=== {} cannot get in, and gets the right year", node.name()));
                node.year_error_ms = 0;
                self.ailments.changed = now();
            }
        }
    }
}
