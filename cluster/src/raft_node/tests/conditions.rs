//! Three connected cores: conditions on their way to the leader, and proposals that time out.

use super::*;
use crate::condition::{Admission, Condition, Impairment};
use crate::state::NodeState;

const NO_LINK: Option<Impairment> = Some(Impairment::LinkLost);

pub(super) struct Trio {
    cores: Vec<RaftNode>,
    pub(super) cells: Vec<LeaseCell>,
    pub(super) now: Time,
    /// The members that send and receive nothing.
    pub(super) absent: BTreeSet<NodeId>,
    is_cut: bool,
    /// Whether the leader keeps no condition and returns each request unchanged, as earlier releases do.
    has_earlier_leader: bool,
    /// A follower whose requests have no condition, as those of earlier releases.
    earlier_follower: Option<NodeId>,
}

impl Trio {
    /// Returns the cluster, its leader and a follower.
    fn new() -> (Trio, NodeId, NodeId) {
        let trio = Trio::with_witness(None);
        let leader = trio.cores[0].leader.expect("a leader");
        (trio, leader, NodeId(leader.0 % 3 + 1))
    }

    pub(super) fn with_witness(witness: Option<NodeId>) -> Trio {
        let cells: Vec<LeaseCell> = (0..3).map(|_| LeaseCell::default()).collect();
        let start = |(id, cell): (u64, &LeaseCell)| {
            let mut log = recovered(Entry { index: 2, term: 1, ..Entry::default() });
            let row = |(id, node): (NodeId, &Node)| {
                (id, Node { witness: Some(id) == witness, ..node.clone() })
            };
            let members: Vec<_> = log.tables.members().map(row).collect();
            log.tables = Tables::genesis(log.tables.cluster_id(), &members);
            let config = RaftNodeConfig { id: NodeId(id), ..config() };
            RaftNode::new(config, log, cell.clone(), Time::ZERO).expect("a core")
        };
        let cores = (1..).zip(&cells).map(start).collect();
        let mut trio = Trio {
            cores,
            cells,
            now: Time::ZERO,
            absent: BTreeSet::new(),
            is_cut: false,
            has_earlier_leader: false,
            earlier_follower: None,
        };
        trio.run_ms(1_500);
        trio
    }

    pub(super) fn index(id: NodeId) -> usize {
        usize::try_from(id.0 - 1).expect("small")
    }

    pub(super) fn core(&mut self, id: NodeId) -> &mut RaftNode {
        &mut self.cores[Trio::index(id)]
    }

    fn report(&self, id: NodeId, impairment: Option<Impairment>) {
        let impairments = impairment.map(Into::into).unwrap_or_default();
        self.cells[Trio::index(id)].set_condition(Condition { impairments, ..Default::default() });
    }

    /// The state of a node, and whether its drain is automatic.
    fn state(&self, id: NodeId) -> (NodeState, bool) {
        let tables = self.cores[Trio::index(id)].tables.read();
        (tables.node(id).expect("a member").state, tables.automatic_drain(id).is_some())
    }

    pub(super) fn run_ms(&mut self, ms: u64) {
        let until = self.now + Duration::from_millis(ms);
        while self.now < until {
            self.now += TICK;
            for core in &mut self.cores {
                core.handle(self.now, Input::Tick).expect("tick");
            }
            while (1..=3).any(|id| self.carry_out(NodeId(id))) {}
        }
    }

    /// Carries out the outputs of a core. False if it had none.
    fn carry_out(&mut self, from: NodeId) -> bool {
        let now = self.now;
        let core = self.core(from);
        core.flush().expect("flush");
        let outputs: Vec<Output> = std::iter::from_fn(|| core.poll()).collect();
        for output in &outputs {
            let (to, input) = match output {
                Output::Persist(write) => (from, Input::Persisted(write.number)),
                Output::Send { to, .. }
                    if self.absent.contains(&from) || self.absent.contains(to) =>
                {
                    continue;
                }
                Output::Send { to, bytes } if !self.is_cut => {
                    (*to, Input::Message { from, bytes: self.received(from, bytes) })
                }
                _ => continue,
            };
            self.core(to).handle(now, input).expect("handle");
            if self.has_earlier_leader && self.core(to).is_leader() {
                self.core(to).begin_reviews();
            }
        }
        !outputs.is_empty()
    }

    fn received(&self, from: NodeId, bytes: &Bytes) -> Bytes {
        const UNREAD: u64 = 1 << 45;
        let mut message = Message::parse_from_bytes(bytes).expect("a message");
        let unread = match message.get_msg_type() {
            MessageType::MsgReadIndexResp if self.has_earlier_leader => UNREAD,
            MessageType::MsgReadIndex if self.earlier_follower == Some(from) => 0,
            _ => return bytes.clone(),
        };
        let entry = &mut message.entries[0];
        let (sender, word) = entry.data.split_last_chunk().expect("a lease request");
        let word = (u64::from_be_bytes(*word) & !UNREAD) | unread;
        entry.data = [sender, &word.to_be_bytes()].concat().into();
        message.write_to_bytes().expect("bytes").into()
    }
}

#[test]
fn a_node_is_drained_while_it_reports_an_impairment() {
    for is_leader in [true, false] {
        let (mut trio, leader, follower) = Trio::new();
        let id = if is_leader { leader } else { follower };
        trio.report(id, NO_LINK);
        trio.run_ms(50);
        assert_eq!(trio.state(id), (NodeState::Draining, true));
        trio.report(id, None);
        trio.run_ms(400);
        assert_eq!(trio.state(id), (NodeState::Up, false));
    }
}

#[test]
fn a_follower_drains_itself_if_its_leader_ignores_conditions() {
    let (mut trio, _, follower) = Trio::new();
    trio.has_earlier_leader = true;
    trio.run_ms(200);
    trio.report(follower, NO_LINK);
    trio.run_ms(100);
    assert_eq!(trio.state(follower), (NodeState::Draining, true));
    trio.report(follower, None);
    trio.run_ms(1_100);
    assert_eq!(trio.state(follower), (NodeState::Up, false));
}

#[test]
fn a_follower_leaves_the_decision_to_a_leader_that_reads_conditions() {
    let (mut trio, _, follower) = Trio::new();
    (1..=3).for_each(|id| trio.report(NodeId(id), NO_LINK));
    trio.run_ms(2_000);
    assert_eq!(trio.core(follower).tables.read().node(follower).map(|node| node.drains), Some(0));
}

#[test]
fn a_drained_follower_of_an_earlier_release_is_no_last_resort() {
    for (is_earlier, wanted) in [(false, NodeState::Up), (true, NodeState::Draining)] {
        let (mut trio, _, follower) = Trio::new();
        trio.earlier_follower = is_earlier.then_some(follower);
        let now = trio.now;
        propose(trio.core(follower), now, 1, Command::drain(follower, false));
        trio.run_ms(500);
        (1..=3).map(NodeId).filter(|id| *id != follower).for_each(|id| trio.report(id, NO_LINK));
        trio.run_ms(500);
        assert_eq!(trio.state(follower), (wanted, false));
    }
}

#[test]
fn no_node_is_drained_in_favour_of_nodes_that_stop() {
    let (mut trio, _, follower) = Trio::new();
    for cell in &trio.cells {
        cell.set_condition(Condition { admission: Admission::Stopping, ..Default::default() });
    }
    trio.run_ms(100);
    trio.report(follower, NO_LINK);
    trio.run_ms(500);
    assert_eq!(trio.state(follower), (NodeState::Up, false));
}

#[test]
fn the_drain_of_a_closed_node_becomes_the_operators_when_its_link_is_back() {
    let (mut trio, _, follower) = Trio::new();
    trio.report(follower, NO_LINK);
    trio.run_ms(100);
    assert_eq!(trio.state(follower), (NodeState::Draining, true));
    let closed = Condition { admission: Admission::Closed, ..Default::default() };
    trio.cells[Trio::index(follower)].set_condition(closed);
    trio.run_ms(500);
    assert_eq!(trio.state(follower), (NodeState::Draining, false));
}

#[test]
fn no_node_stays_drained_after_all_links_were_lost_at_once() {
    for blocked_ms in [0, 500, 3_000] {
        let (mut trio, _, follower) = Trio::new();
        trio.is_cut = true;
        trio.report(follower, NO_LINK);
        trio.run_ms(50);
        (1..=3).for_each(|id| trio.report(NodeId(id), NO_LINK));
        trio.run_ms(3_000);
        (1..=3).for_each(|id| trio.report(NodeId(id), None));
        trio.run_ms(blocked_ms);
        trio.is_cut = false;
        trio.run_ms(3_000);
        for id in (1..=3).map(NodeId) {
            assert_eq!(trio.state(id), (NodeState::Up, false), "{blocked_ms} ms");
        }
    }
}

#[test]
fn nodes_that_recover_one_after_the_other_are_not_drained() {
    let (mut trio, leader, _) = Trio::new();
    (1..=3).for_each(|id| trio.report(NodeId(id), NO_LINK));
    trio.run_ms(500);
    let drains = |trio: &mut Trio| -> u64 {
        trio.core(leader).tables.read().nodes().map(|(_, node)| node.drains).sum()
    };
    let before = drains(&mut trio);
    for id in 1..=3 {
        trio.report(NodeId(id), None);
        trio.run_ms(100);
    }
    trio.run_ms(500);
    assert_eq!(drains(&mut trio), before);
}

#[test]
fn the_next_leader_ends_an_automatic_drain() {
    let (mut trio, leader, follower) = Trio::new();
    trio.report(leader, NO_LINK);
    trio.run_ms(50);
    trio.core(leader).raft.transfer_leader(follower.0);
    trio.run_ms(500);
    assert!(trio.core(follower).is_leader());
    assert_eq!(trio.state(leader), (NodeState::Draining, true));
    trio.report(leader, None);
    trio.run_ms(400);
    assert_eq!(trio.state(leader), (NodeState::Up, false));
}

#[test]
fn an_operators_drain_that_is_not_committed_yet_is_not_marked_as_automatic() {
    let (mut trio, leader, _) = Trio::new();
    let now = trio.now;
    trio.is_cut = true;
    propose(trio.core(leader), now, 1, Command::drain(leader, false));
    trio.run_ms(25);
    trio.report(leader, NO_LINK);
    trio.run_ms(100);
    trio.is_cut = false;
    trio.run_ms(500);
    trio.report(leader, None);
    trio.run_ms(500);
    assert_eq!(trio.state(leader), (NodeState::Draining, false));
}

#[test]
fn a_drain_that_has_timed_out_is_not_sent_again_but_other_writes_are() {
    let (mut trio, _, follower) = Trio::new();
    let now = trio.now;
    trio.is_cut = true;
    let commands = [Command::drain(follower, false), Command::put_setting("later", Bytes::new())];
    for (number, command) in (1..).zip(commands) {
        let input = Input::Propose { id: ReplyId(number), command: command.0, timeout: TICK };
        trio.core(follower).handle(now, input).expect("a proposal");
    }
    trio.run_ms(100);
    trio.is_cut = false;
    trio.run_ms(2_000);
    assert_eq!(trio.state(follower), (NodeState::Up, false));
    assert!(trio.core(follower).tables.read().setting("later").is_some());
}

#[test]
fn a_withdrawn_write_does_not_overwrite_the_one_that_was_made_at_another_node_since() {
    let (mut trio, leader, follower) = Trio::new();
    let put = |value: &'static str| Command::put_setting("password", value.into()).0;
    let propose = |value| Input::Propose { id: ReplyId(1), command: put(value), timeout: TICK };
    let now = trio.now;
    trio.is_cut = true;
    trio.core(follower).handle(now, propose("first")).expect("a proposal");
    trio.run_ms(100);
    trio.is_cut = false;
    let now = trio.now;
    trio.core(follower).handle(now, Input::Withdraw(put("first"))).expect("a withdrawal");
    trio.core(leader).handle(now, propose("second")).expect("a proposal");
    trio.run_ms(2_000);
    assert_eq!(trio.core(leader).tables.read().setting("password"), Some(&b"second"[..]));
}
