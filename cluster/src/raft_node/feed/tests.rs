//! Three nodes under load, with a perfect network and instant disks.

use protobuf::Message as _;
use raft::eraftpb::HardState;

use super::*;
use crate::command::Command;
use crate::raft_node::gather::WAIT;
use crate::raft_node::tests::config;
use crate::raft_node::{Input, LeaseCell, Output, RaftNodeConfig, Recovered, ReplyId};
use crate::state::{FORMAT_VERSION, Node, Position, Tables};

const MS: Duration = Duration::from_millis(1);

struct Cluster {
    nodes: Vec<RaftNode>,
    now: Time,
    /// The node that receives nothing.
    deaf: Option<usize>,
    /// The appends that each node has received.
    appends: [u32; 3],
    proposed_at: Vec<Time>,
    /// The time that each answered proposal took.
    delays: Vec<Duration>,
}

impl Cluster {
    /// A cluster that has settled, with the places of its leader and of the two followers.
    fn new() -> (Cluster, [usize; 3]) {
        let ids: Vec<NodeId> = (1..=3).map(NodeId).collect();
        let row = |id: &NodeId| Node::founder(format!("n{id}"), format!("n{id}:1"), FORMAT_VERSION);
        let members: Vec<(NodeId, Node)> = ids.iter().map(|id| (*id, row(id))).collect();
        let start = |id: &NodeId| {
            let recovered = Recovered {
                tables: Tables::genesis(b"0123456789abcdef", &members),
                snapshot: Position::genesis(&ids),
                hard_state: HardState::default(),
                entries: Vec::new(),
            };
            let config = RaftNodeConfig { id: *id, pending_max: 1_000, ..config() };
            RaftNode::new(config, recovered, LeaseCell::default(), Time::ZERO).expect("a node")
        };
        let mut cluster = Cluster {
            nodes: ids.iter().map(start).collect(),
            now: Time::ZERO,
            deaf: None,
            appends: [0; 3],
            proposed_at: Vec::new(),
            delays: Vec::new(),
        };
        cluster.run(5_000, &[]);
        let leader = cluster.nodes.iter().position(RaftNode::is_leader).expect("a leader");
        (cluster, [leader, (leader + 1) % 3, (leader + 2) % 3])
    }

    /// Lets `ms` milliseconds pass, in each of which the `proposers` write once.
    fn run(&mut self, ms: u32, proposers: &[usize]) {
        (self.appends, self.delays) = Default::default();
        for _ in 0..ms {
            self.now += MS;
            let mut inputs: VecDeque<(usize, Input)> = VecDeque::new();
            for at in proposers {
                let id = ReplyId(self.proposed_at.len() as u64);
                self.proposed_at.push(self.now);
                let command = Command::put_item(b"item", None, "value".into()).0;
                inputs.push_back((*at, Input::Propose { id, command, timeout: 500 * MS }));
            }
            let due = (0..3).filter(|at| self.nodes[*at].deadline() <= self.now);
            inputs.extend(due.map(|at| (at, Input::Tick)));
            while let Some((at, input)) = inputs.pop_front() {
                self.give(at, input, &mut inputs);
            }
        }
    }

    fn give(&mut self, at: usize, input: Input, inputs: &mut VecDeque<(usize, Input)>) {
        let node = &mut self.nodes[at];
        node.handle(self.now, input).expect("handled");
        node.flush().expect("flushed");
        while let Some(output) = node.poll() {
            match output {
                Output::Persist(persist) => {
                    inputs.push_back((at, Input::Persisted(persist.number)))
                }
                Output::Send { to, bytes } => {
                    let to = usize::try_from(to.0 - 1).expect("small");
                    let kind = Message::parse_from_bytes(&bytes).expect("a message").get_msg_type();
                    if self.deaf != Some(to) {
                        self.appends[to] += u32::from(kind == MessageType::MsgAppend);
                        inputs.push_back((to, Input::Message { from: node.config.id, bytes }));
                    }
                }
                Output::Reply { id, result } => {
                    assert!(result.is_ok(), "{result:?}");
                    let id = usize::try_from(id.0).expect("small");
                    self.delays.push(self.now - self.proposed_at[id]);
                }
                _ => {}
            }
        }
    }

    fn longest_delay(&self) -> Duration {
        self.delays.iter().copied().max().expect("an answer")
    }

    fn applied(&self) -> Vec<u64> {
        self.nodes.iter().map(RaftNode::applied).collect()
    }
}

#[test]
fn a_follower_that_is_not_needed_gets_few_messages_and_all_entries() {
    let (mut cluster, [leader, one, other]) = Cluster::new();
    for (active, idle) in [(one, other), (other, one)] {
        cluster.run(1_500, &[active]);
        cluster.run(1_000, &[active]);
        assert!(cluster.longest_delay() <= WAIT, "{:?}", cluster.longest_delay());
        assert!(cluster.appends[idle] <= 35, "{:?}", cluster.appends);
        let applied = cluster.applied();
        assert!(applied[leader] - applied[idle] <= 40, "{applied:?}");
    }
    cluster.run(40, &[]);
    assert_eq!(cluster.applied(), [cluster.applied()[leader]; 3]);
}

#[test]
fn every_proposer_learns_of_its_commit_at_once() {
    let (mut cluster, all) = Cluster::new();
    cluster.run(1_000, &all);
    assert!(cluster.delays.len() > 2_950);
    assert!(cluster.longest_delay() <= 3 * WAIT, "{:?}", cluster.longest_delay());
}

#[test]
fn the_other_follower_steps_in_for_one_that_falls_silent() {
    for silent in 1..3 {
        let (mut cluster, places) = Cluster::new();
        cluster.run(500, &places[..1]);
        cluster.deaf = Some(places[silent]);
        cluster.run(20, &places[..1]);
        assert!(cluster.longest_delay() <= PATIENCE + WAIT, "{:?}", cluster.longest_delay());
        cluster.run(500, &places[..1]);
        assert!(cluster.longest_delay() <= WAIT, "{:?}", cluster.longest_delay());
    }
}

#[test]
fn without_load_nothing_is_held() {
    let (mut cluster, [leader, ..]) = Cluster::new();
    cluster.run(1, &[leader]);
    assert_eq!(cluster.delays, [Duration::ZERO]);
    assert_eq!(cluster.applied(), [cluster.applied()[leader]; 3]);
}
