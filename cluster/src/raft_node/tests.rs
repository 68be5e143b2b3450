//! Rare cases that the simulation finds once in thousands of seeds, built by hand.

mod conditions;
mod votes;

use prost::Message as _;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, Entry, EntryType, HardState};
use sbc_kit::noise;

use super::*;
use crate::command::Command;
use crate::config::Timing;
use crate::state::{FORMAT_VERSION, Node};
use crate::types::{DialogKey, Rejection};

const TICK: Duration = Duration::from_millis(25);

pub(crate) fn config() -> RaftNodeConfig {
    RaftNodeConfig {
        id: NodeId(1),
        boot: 1,
        format: FORMAT_VERSION,
        tick: TICK,
        heartbeat_ticks: 4,
        election_ticks: 16,
        lease: Timing::DEFAULT.lease,
        handover: Timing::DEFAULT.handover,
        balance_after: None,
        wall_origin_ms: 0,
        snapshot_log_bytes: 1 << 20,
        keep_log_bytes: 1 << 20,
        pending_max: 16,
        batches_from: BATCHES_FROM,
    }
}

/// The log of a cluster of three. It is not known whether its last entry is committed.
fn recovered(last: Entry) -> Recovered {
    let ids: Vec<NodeId> = (1..=3).map(NodeId).collect();
    let row = |id: &NodeId| Node::founder(format!("n{id}"), format!("n{id}:1"), FORMAT_VERSION);
    let members: Vec<(NodeId, Node)> = ids.iter().map(|id| (*id, row(id))).collect();
    Recovered {
        tables: Tables::genesis(b"0123456789abcdef", &members),
        snapshot: Position::genesis(&ids),
        hard_state: HardState { term: 1, commit: 1, ..HardState::default() },
        entries: vec![last],
    }
}

/// The answer of a peer that has the same log and agrees to everything.
fn agreed(asked: &Message) -> Option<Message> {
    let kind = match asked.get_msg_type() {
        MessageType::MsgRequestPreVote => MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgRequestVote => MessageType::MsgRequestVoteResponse,
        MessageType::MsgAppend => MessageType::MsgAppendResponse,
        MessageType::MsgHeartbeat => MessageType::MsgHeartbeatResponse,
        _ => return None,
    };
    let mut answer = Message { from: asked.to, to: asked.from, ..Message::default() };
    answer.set_msg_type(kind);
    answer.term = asked.term;
    answer.context = asked.context.clone();
    answer.index = asked.index + asked.entries.len() as u64;
    Some(answer)
}

/// Exchanges messages between the core and its peers until there are none left. Returns the numbers
/// of the writes that it asked for meanwhile; none of them is durable yet.
fn talk(core: &mut RaftNode, now: Time) -> Vec<u64> {
    talk_and_note(core, now, &mut Vec::new())
}

/// Like [`talk`], and collects all other outputs in `noted`.
fn talk_and_note(core: &mut RaftNode, now: Time, noted: &mut Vec<Output>) -> Vec<u64> {
    let mut writes = Vec::new();
    core.flush().expect("flush");
    while let Some(output) = core.poll() {
        match output {
            Output::Persist(persist) => writes.push(persist.number),
            Output::Send { to, bytes } => {
                let asked = Message::parse_from_bytes(&bytes).expect("a message");
                if let Some(answer) = agreed(&asked) {
                    let bytes = answer.write_to_bytes().expect("bytes").into();
                    core.handle(now, Input::Message { from: to, bytes }).expect("handle");
                    core.flush().expect("flush");
                }
            }
            other => noted.push(other),
        }
    }
    writes
}

#[test]
fn a_leader_that_applies_its_own_removal_steps_down() {
    let mut change = ConfChangeV2::default();
    change.set_changes(vec![leadership::single(ConfChangeType::RemoveNode, NodeId(1))].into());
    let mut entry = Entry { index: 2, term: 1, ..Entry::default() };
    entry.set_entry_type(EntryType::EntryConfChangeV2);
    entry.data = change.write_to_bytes().expect("bytes").into();
    let mut now = Time::ZERO;
    let core = RaftNode::new(config(), recovered(entry), LeaseCell::default(), now);
    let mut core = core.expect("a core");
    let mut writes = Vec::new();
    for _ in 0..40 {
        now += TICK;
        core.handle(now, Input::Tick).expect("tick");
        // A vote for itself must be durable before it counts; its first entry as leader is not yet.
        for number in writes.drain(..) {
            core.handle(now, Input::Persisted(number)).expect("persisted");
        }
        writes = talk(&mut core, now);
        if core.applied() >= 2 {
            break;
        }
    }
    assert!(core.applied() >= 2, "it was elected, and the others hold its first entry");
    assert!(!core.progress().voters.contains(&NodeId(1)));
    assert!(!core.progress().is_leader);
    assert!(!writes.is_empty(), "the entry is not durable here yet");
    for number in writes {
        core.handle(now, Input::Persisted(number)).expect("persisted");
    }
    for _ in 0..80 {
        now += TICK;
        core.handle(now, Input::Tick).expect("tick");
        talk(&mut core, now);
    }
    assert!(!core.progress().is_leader, "it does not stand again");
}

/// Runs the core for a tenth of a second, with peers that agree and writes that are durable at
/// once. These peers never ask for a lease, so a leader declares them down after about ten calls.
fn settle(core: &mut RaftNode, now: &mut Time) {
    for _ in 0..4 {
        *now += TICK;
        core.handle(*now, Input::Tick).expect("tick");
        for number in talk(core, *now) {
            core.handle(*now, Input::Persisted(number)).expect("persisted");
        }
    }
}

#[test]
fn a_call_that_is_given_away_is_not_written_any_more() {
    let mut now = Time::ZERO;
    let none = Entry { index: 2, term: 1, ..Entry::default() };
    let core = RaftNode::new(config(), recovered(none), LeaseCell::default(), now);
    let mut core = core.expect("a core");
    while !core.progress().is_leader {
        settle(&mut core, &mut now);
    }
    let call = DialogKey([7; 16]);
    let put = || Command::put_dialog(call, 1, &[], Bytes::from_static(b"call"));
    let mut number = 0;
    let mut say = |core: &mut RaftNode, now: Time, command: Command| {
        number += 1;
        let timeout = Duration::from_secs(1);
        let said = Input::Propose { id: ReplyId(number), command: command.0, timeout };
        core.handle(now, said).expect("a proposal");
    };
    for command in [
        Command::put_address("sip", 1, Some(NodeId(1))),
        put(),
        Command::move_addresses(1, NodeId(2)),
    ] {
        say(&mut core, now, command);
        settle(&mut core, &mut now);
    }
    let tables = core.tables();
    let row = || tables.read().dialog(&call).map(|row| row.owner);
    assert_eq!(row(), Some(NodeId(1)), "until the address is released");
    let asked = tables.read().address("sip").and_then(|row| row.is_asked_of(NodeId(1)));
    let asked = asked.expect("it is asked of us");
    let release = pb::ReleaseAddresses { group: 1, node: 1, asked };
    say(&mut core, now, Command::new(pb::command::Op::ReleaseAddresses(release)));
    // Write the call right after the release is proposed, and again after it has moved.
    say(&mut core, now, put());
    let refused = |core: &mut RaftNode| {
        let fenced = CommandResult::Rejected(Rejection::Fenced);
        std::iter::from_fn(|| core.poll()).any(|output| match output {
            Output::Reply { result: Ok(committed), .. } => committed.outcome == fenced,
            _ => false,
        })
    };
    assert!(refused(&mut core), "it would be applied after the release");
    settle(&mut core, &mut now);
    assert_eq!(row(), Some(NodeId(2)));
    say(&mut core, now, put());
    assert!(refused(&mut core), "the other may have ended it by the time that this comes");
}

fn leader(now: &mut Time) -> RaftNode {
    let none = Entry { index: 2, term: 1, ..Entry::default() };
    let core = RaftNode::new(config(), recovered(none), LeaseCell::default(), *now);
    let mut core = core.expect("a core");
    while !core.progress().is_leader {
        settle(&mut core, now);
    }
    core
}

fn propose(core: &mut RaftNode, now: Time, number: u64, command: Command) {
    let timeout = Duration::from_secs(10);
    let said = Input::Propose { id: ReplyId(number), command: command.0, timeout };
    core.handle(now, said).expect("a proposal");
}

#[test]
fn a_renewal_waits_only_for_the_unapplied_entries_that_may_change_an_owner() {
    let mut now = Time::from_secs(1);
    let mut core = leader(&mut now);
    settle(&mut core, &mut now);
    let ban = |number: u64| Command::put_ban(&number.to_be_bytes(), TICK, Bytes::new());
    let first = core.raft.raft.raft_log.last_index() + 1;
    for number in 0..3_000 {
        let command = if number == 2_000 { Command::drain(NodeId(2), false) } else { ban(number) };
        let entry = pb::Proposal { command: Some(command.0), ..pb::Proposal::default() };
        core.raft.propose(Vec::new(), entry.encode_to_vec()).expect("appended");
    }
    talk(&mut core, now);
    let (drain, last) = (first + 2_000, first + 2_999);
    assert!(core.raft.raft.raft_log.committed >= last && core.applied < drain - 1, "it is behind");

    assert!(core.renewal_index(drain - 1) < first);
    assert_eq!(core.renewal_index(last), drain);
    assert_eq!(core.renewal_index(drain), drain);
    assert_eq!(core.renewal_index(last + 100), last + 100, "later entries are unknown");
    while core.is_behind {
        talk(&mut core, now);
    }
    assert_eq!(core.renewal_index(last), drain);
}

/// The caller may switch the removed node off at once, so this node must not count it as a member
/// after a restart.
#[test]
fn a_removal_is_answered_once_the_new_membership_is_on_disk() {
    let mut now = Time::ZERO;
    let mut core = leader(&mut now);
    let gone = NodeId(3);
    let tables = core.tables();
    while tables.read().node(gone).is_some_and(|row| row.state.is_live()) {
        settle(&mut core, &mut now);
    }
    propose(&mut core, now, 1, Command::remove_node(gone));
    let mut noted = Vec::new();
    let replies = |noted: &[Output]| -> Vec<ReplyId> {
        let reply = |output: &Output| match output {
            Output::Reply { id, .. } => Some(*id),
            _ => None,
        };
        noted.iter().filter_map(reply).collect()
    };
    let mut writes = Vec::new();
    while core.is_member(gone) {
        for number in writes.drain(..) {
            core.handle(now, Input::Persisted(number)).expect("persisted");
        }
        now += TICK;
        core.handle(now, Input::Tick).expect("tick");
        writes = talk_and_note(&mut core, now, &mut noted);
    }
    assert!(!writes.is_empty(), "it writes the commit index");
    assert_eq!(replies(&noted), []);
    for number in writes {
        core.handle(now, Input::Persisted(number)).expect("persisted");
    }
    talk_and_note(&mut core, now, &mut noted);
    assert_eq!(replies(&noted), [ReplyId(1)]);
}

/// After a failure of the disk a process may carry calls that another node has taken over.
#[test]
fn lost_calls_are_reported_with_their_owner_before_the_first_lease_of_a_node_that_is_down() {
    let call = DialogKey([7; 16]);
    let put = Command::put_dialog(call, 0, &[], Bytes::from_static(b"call"));
    let written = pb::Proposal {
        version: FORMAT_VERSION,
        node: 3,
        boot: 1,
        seq: 1,
        epoch: 1,
        command: Some(put.0),
        ..pb::Proposal::default()
    };
    let command = Some(Command::new(pb::command::Op::NodeDown(pb::NodeDown { id: 1, epoch: 1 })).0);
    let down = pb::Proposal { version: FORMAT_VERSION, command, ..pb::Proposal::default() };
    let [written, down] = [(2, written), (3, down)].map(|(index, proposal)| Entry {
        index,
        term: 1,
        data: proposal.encode_to_vec().into(),
        ..Entry::default()
    });
    let mut log = recovered(written);
    log.entries.push(down);
    let mut now = Time::ZERO;
    let core = RaftNode::new(config(), log, LeaseCell::default(), now);
    let mut core = core.expect("a core");
    core.lease.carries([call].into(), 3);
    let mut noted = Vec::new();
    let mut writes = Vec::new();
    while !core.lease.is_resumed() {
        now += TICK;
        core.handle(now, Input::Tick).expect("tick");
        for number in writes.drain(..) {
            core.handle(now, Input::Persisted(number)).expect("persisted");
        }
        writes = talk_and_note(&mut core, now, &mut noted);
    }
    assert!(core.progress().is_leader);
    assert_eq!(core.tables().read().node(NodeId(1)).map(|node| node.epoch), Some(2));
    let has_no_lease = |output: &Output| !matches!(output, Output::Event(Event::QuorumRegained));
    let lost = noted.into_iter().take_while(has_no_lease).filter_map(|output| match output {
        Output::Event(Event::DialogsLost { to, dialogs }) => Some((to, dialogs)),
        _ => None,
    });
    assert_eq!(lost.collect::<Vec<_>>(), [(NodeId(3), vec![call])]);
}

/// The data of an entry by which node 1 writes a call.
fn write_of_call(key: DialogKey, index: u64) -> Bytes {
    let put = Command::put_dialog(key, 0, &[], Bytes::from_static(b"call"));
    let (version, command) = (FORMAT_VERSION, Some(put.0));
    let proposal = pb::Proposal {
        version,
        node: 1,
        boot: 1,
        seq: index,
        epoch: 1,
        command,
        ..Default::default()
    };
    Bytes::from(proposal.encode_to_vec())
}

#[test]
fn readers_keep_a_row_that_a_failed_disk_has_not_stored_as_committed() {
    let call = DialogKey([1; 16]);
    let start = |boot, commit| {
        let entry = Entry { index: 2, term: 1, data: write_of_call(call, 2), ..Entry::default() };
        let mut log = recovered(entry);
        log.hard_state.commit = commit;
        let config = RaftNodeConfig { boot, ..config() };
        RaftNode::new(config, log, LeaseCell::default(), Time::ZERO).expect("a core")
    };
    let (former, mut core) = (start(2, 2), start(3, 1));
    let shared = former.tables();
    core.continue_from(&former);
    let (mut now, mut writes) = (Time::ZERO, Vec::new());
    for _ in 0..100 {
        assert!(shared.read().dialog(&call).is_some());
        now += TICK;
        core.handle(now, Input::Tick).expect("tick");
        for number in writes.drain(..) {
            core.handle(now, Input::Persisted(number)).expect("persisted");
        }
        writes = talk(&mut core, now);
    }
    assert!(Arc::ptr_eq(&shared, &core.tables));
}

#[test]
fn a_member_whose_removal_a_failed_disk_has_not_stored_as_committed_still_counts_as_leaving() {
    let start = |tables: Option<Tables>| {
        let mut log = recovered(Entry { index: 2, term: 1, ..Entry::default() });
        if let Some(tables) = tables {
            (log.tables, log.hard_state.commit) = (tables, 2);
        }
        RaftNode::new(config(), log, LeaseCell::default(), Time::ZERO).expect("a core")
    };
    let row =
        |id| (NodeId(id), Node::founder(format!("n{id}"), format!("n{id}:1"), FORMAT_VERSION));
    let former = start(Some(Tables::genesis(b"0123456789abcdef", &[row(1), row(2)])));
    let mut core = start(None);
    core.continue_from(&former);
    assert_eq!(core.leaving(), [NodeId(3)].into());
}

/// Such a call is this node's again at its first lease, but the process has its state from before.
#[test]
fn a_carried_call_that_another_node_has_had_meanwhile_is_reported_as_lost() {
    let [old, moved, rewritten, unseen] = [1, 2, 3, 4].map(|byte| DialogKey([byte; 16]));
    let (own, other) = (NodeId(1), NodeId(3));
    let log =
        recovered(Entry { index: 2, term: 1, data: write_of_call(old, 2), ..Entry::default() });
    let mut core = RaftNode::new(config(), log, LeaseCell::default(), Time::ZERO).expect("a core");
    // A process that has just started has no calls to lose.
    core.note_moved(3, own, other, vec![old]);
    core.lease.carries([old, moved, rewritten].into(), 5);
    core.note_moved(4, own, other, vec![old]);
    core.note_moved(6, own, other, vec![moved, unseen]);
    core.tables().write().apply(7, write_of_call(rewritten, 7)).expect("a write");
    core.report_rewritten(&[], core.seen_index());
    let lost = core.outputs.drain(..).filter_map(|output| match output {
        Output::Event(Event::DialogsLost { dialogs, .. }) => Some(dialogs),
        _ => None,
    });
    assert_eq!(lost.collect::<Vec<_>>(), [vec![moved, unseen], vec![rewritten]]);
}

#[test]
fn a_call_that_has_moved_since_its_first_write_is_reported_as_lost_after_a_snapshot() {
    let [moved, reported, refused] = [1, 2, 3].map(|byte| DialogKey([byte; 16]));
    let log = recovered(Entry { index: 2, term: 1, ..Entry::default() });
    let config = RaftNodeConfig { id: NodeId(2), ..config() };
    let mut core = RaftNode::new(config, log, LeaseCell::default(), Time::ZERO).expect("a core");
    for (index, key) in [(2, moved), (3, reported)] {
        core.tables().write().apply(index, write_of_call(key, index)).expect("a write");
    }
    core.report_moved_since_first_write(&[moved, moved, reported, refused], &[reported]);
    let lost = core.outputs.drain(..).filter_map(|output| match output {
        Output::Event(Event::DialogsLost { to, dialogs }) => Some((to, dialogs)),
        _ => None,
    });
    assert_eq!(lost.collect::<Vec<_>>(), [(NodeId(1), vec![moved])]);
}

#[test]
fn a_lease_of_a_node_that_is_on_its_way_up_is_waited_for() {
    let (mut now, node) = (Time::ZERO, NodeId(2));
    let mut core = leader(&mut now);
    (0..30).for_each(|_| settle(&mut core, &mut now));
    assert!(!core.is_live(node));
    core.note_grant(node, false, Duration::ZERO);
    now += Duration::from_millis(200);
    core.now = now;
    core.note_grant(node, true, Duration::ZERO);
    let granted = now;
    settle(&mut core, &mut now);
    assert!(core.is_live(node));
    while core.is_live(node) && now < granted + Duration::from_secs(5) {
        settle(&mut core, &mut now);
    }
    assert!(!core.is_live(node) && now >= granted + Timing::DEFAULT.handover);
}

/// A cluster of one that takes snapshots as often as it may.
fn eager_for_snapshots() -> RaftNode {
    let row = Node::founder("n1".to_owned(), "n1:1".to_owned(), FORMAT_VERSION);
    let alone = Recovered {
        tables: Tables::genesis(b"0123456789abcdef", &[(NodeId(1), row)]),
        snapshot: Position::genesis(&[NodeId(1)]),
        hard_state: HardState { term: 1, commit: 1, ..HardState::default() },
        entries: Vec::new(),
    };
    let config = RaftNodeConfig { snapshot_log_bytes: 1, ..config() };
    RaftNode::new(config, alone, LeaseCell::default(), Time::ZERO).expect("a core")
}

#[test]
fn a_large_snapshot_puts_off_the_next_one_and_a_small_one_does_not() {
    let (mut core, mut now) = (eager_for_snapshots(), Time::ZERO);
    let mut sizes = [50_000, 0].into_iter();
    let mut taken_at = Vec::new();
    for write in 0..200 {
        now += TICK;
        let put = Command::put_dialog(DialogKey([1; 16]), 0, &[], noise(write, 10_000).into());
        let propose = Input::Propose { id: ReplyId(write), command: put.0, timeout: TICK };
        core.handle(now, propose).expect("propose");
        core.flush().expect("flush");
        while let Some(output) = core.poll() {
            let done = match output {
                Output::Persist(persist) => Input::Persisted(persist.number),
                Output::TakeSnapshot { position, .. } => {
                    taken_at.push(write);
                    Input::SnapshotTaken { position, bytes: sizes.next().unwrap_or(0) }
                }
                _ => continue,
            };
            core.handle(now, done).expect("handle");
            core.flush().expect("flush");
        }
    }
    let writes: Vec<u64> = taken_at.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(writes[0] >= 10 && writes[1] <= 2, "{writes:?}");
}

#[test]
fn a_snapshot_that_failed_is_tried_again_after_a_pause() {
    let (mut core, mut now) = (eager_for_snapshots(), Time::ZERO);
    let mut tried = Vec::new();
    while tried.len() < 3 {
        now += TICK;
        core.handle(now, Input::Tick).expect("tick");
        core.flush().expect("flush");
        while let Some(output) = core.poll() {
            let done = match output {
                Output::Persist(persist) => Input::Persisted(persist.number),
                Output::TakeSnapshot { .. } => {
                    tried.push(now);
                    Input::SnapshotFailed
                }
                _ => continue,
            };
            core.handle(now, done).expect("handle");
            core.flush().expect("flush");
        }
    }
    let pauses: Vec<Time> = tried.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert_eq!(pauses, [SNAPSHOT_AGAIN; 2]);
}

/// The node that was granted the slack may hang while the leader changes.
#[test]
fn a_vote_knows_the_slack_of_the_leases_that_its_voter_confirmed() {
    let now = Time::from_secs(1);
    let none = Entry { index: 2, term: 1, ..Entry::default() };
    let core = RaftNode::new(config(), recovered(none), LeaseCell::default(), now);
    let mut core = core.expect("a core");
    let mut receive = |kind, from: u64, term, context: Vec<u8>| {
        let mut message = Message { from, to: 1, term, ..Message::default() };
        message.set_msg_type(kind);
        (message.index, message.log_term) = (9, 9);
        message.context = context.into();
        let bytes = message.write_to_bytes().expect("bytes").into();
        core.handle(now, Input::Message { from: NodeId(from), bytes }).expect("handle");
        core.flush().expect("flush");
        let mut votes = Vec::new();
        while let Some(output) = core.poll() {
            match output {
                Output::Persist(persist) => {
                    core.handle(now, Input::Persisted(persist.number)).expect("persisted");
                    core.flush().expect("flush");
                }
                Output::Send { bytes, .. } => {
                    let sent = Message::parse_from_bytes(&bytes).expect("a message");
                    if sent.get_msg_type() == MessageType::MsgRequestVoteResponse {
                        assert!(!sent.reject);
                        votes.push(earlier_leases::decode_age(now, &sent.context));
                    }
                }
                _ => {}
            }
        }
        votes
    };
    // Node 3, its first start, its first request, with a slack of 200 ms.
    let asked = [3, 1, 200 << 48 | 1].iter().flat_map(|word: &u64| word.to_be_bytes()).collect();
    assert!(receive(MessageType::MsgHeartbeat, 2, 2, asked).is_empty());
    // The leader hands on the leadership.
    let votes = receive(MessageType::MsgRequestVote, 2, 3, b"CampaignTransfer".to_vec());
    assert_eq!(votes, [now + Duration::from_millis(200)]);
}

#[test]
fn an_address_that_is_declared_while_its_group_moves_goes_along() {
    let mut now = Time::ZERO;
    let mut core = leader(&mut now);
    let commands = [
        Command::put_address("a", 1, Some(NodeId(1))),
        Command::move_addresses(1, NodeId(2)),
        Command::put_address("b", 1, Some(NodeId(1))),
    ];
    for (number, command) in (1..).zip(commands) {
        propose(&mut core, now, number, command);
        settle(&mut core, &mut now);
    }
    let tables = core.tables();
    let rows = || {
        let tables = tables.read();
        ["a", "b"].map(|address| *tables.address(address).expect("declared"))
    };
    let asked = rows().map(|row| row.is_asked_of(NodeId(1)).expect("it moves"));
    assert_eq!(asked[0], asked[1]);
    let release = pb::ReleaseAddresses { group: 1, node: 1, asked: asked[0] };
    propose(&mut core, now, 4, Command::new(pb::command::Op::ReleaseAddresses(release)));
    settle(&mut core, &mut now);
    assert_eq!(rows().map(|row| row.holder), [Some(NodeId(2)); 2]);
}

/// The results of all proposals, and the number of entries and of their bytes.
fn commit_all(core: &mut RaftNode, commands: Vec<Command>) -> (Vec<CommandResult>, u64, u64) {
    let (now, first, bytes) = (core.now, core.applied, core.raft.store().bytes());
    (0..).zip(commands).for_each(|(number, command)| propose(core, now, number, command));
    let mut noted = Vec::new();
    while core.session.len() > 0 {
        talk_and_note(core, now, &mut noted);
    }
    let outcome = |output| match output {
        Output::Reply { result, .. } => Some(result.expect("committed").outcome),
        _ => None,
    };
    let outcomes = noted.into_iter().filter_map(outcome).collect();
    (outcomes, core.applied - first, core.raft.store().bytes() - bytes)
}

/// A write of 2,000 bytes that cannot be compressed, of which the middle one is `state`.
fn record(state: u8) -> Command {
    let mut value = noise(1, 2_000);
    value[1_000] = state;
    Command::put_dialog(DialogKey([7; 16]), 0, &[7], value.into())
}

fn state(core: &RaftNode) -> Option<u8> {
    Some(core.tables.read().dialog(&DialogKey([7; 16]))?.value()[1_000])
}

const DONE: CommandResult = CommandResult::Done { changed: true };

#[test]
fn the_writes_of_one_turn_share_an_entry_and_changes_of_a_call_are_small() {
    let mut core = leader(&mut Time::default());
    let (outcomes, entries, bytes) = commit_all(&mut core, (1..=3).map(record).collect());
    assert_eq!((outcomes, entries, state(&core)), (vec![DONE; 3], 1, Some(3)));
    assert!(bytes < 2_500, "{bytes}");
    let (outcomes, _, bytes) = commit_all(&mut core, vec![record(4)]);
    assert_eq!((outcomes, state(&core)), (vec![DONE], Some(4)));
    assert!(bytes < 250, "{bytes}");
    let again = vec![Command::delete_dialog(DialogKey([7; 16])), record(5)];
    let (outcomes, entries, _) = commit_all(&mut core, again);
    assert_eq!((outcomes, entries, state(&core)), (vec![DONE; 2], 1, Some(5)));
}

#[test]
fn a_leader_does_not_repeat_the_writes_that_wait_in_its_own_log() {
    let mut now = Time::default();
    let mut core = leader(&mut now);
    propose(&mut core, now, 1, record(1));
    core.flush().expect("flush");
    let last = core.progress().last;
    // The peers answer nothing, but not for as long as an election takes.
    for _ in 0..14 {
        now += TICK;
        core.handle(now, Input::Tick).expect("a tick");
        core.flush().expect("flush");
    }
    let status = core.progress();
    assert_eq!((status.is_leader, status.pending, status.last), (true, 1, last));
    assert_eq!(core.counters().resent, 0);
}

#[test]
fn a_write_whose_patch_misses_is_sent_again_whole() {
    let mut core = leader(&mut Time::default());
    let too_many_lookups = |state| {
        let Some(pb::command::Op::PutDialog(write)) = record(state).0.op else { panic!("a write") };
        Command::put_dialog(DialogKey([7; 16]), 0, &[7; 9], write.value)
    };
    let writes = vec![too_many_lookups(1), too_many_lookups(2), record(3), record(4)];
    let (outcomes, entries, _) = commit_all(&mut core, writes);
    let rejected = CommandResult::Rejected(Rejection::Malformed);
    assert_eq!(
        (outcomes, entries, state(&core)),
        (vec![rejected, rejected, DONE, DONE], 2, Some(4))
    );
}

#[test]
fn a_step_of_the_wall_clock_in_an_outage_that_the_node_has_seen_is_not_missed_time() {
    let mut core = eager_for_snapshots();
    let mut run = |seconds: std::ops::Range<u32>, wall_origin_ms| {
        for tick in seconds.start * 40..seconds.end * 40 {
            core.set_wall_origin(wall_origin_ms);
            core.handle(TICK * tick, Input::Tick).expect("tick");
            for number in talk(&mut core, TICK * tick) {
                core.handle(TICK * tick, Input::Persisted(number)).expect("persisted");
            }
        }
    };
    run(1..4, 0);
    run(14..17, 7_200_000);
    let tables = core.tables();
    let tables = tables.read();
    assert!(tables.outages().unserved_since(0, tables.clock_ms()).is_some());
    assert_eq!(tables.outages().corrections().count(), 0);
    assert!(tables.unix_ms() > 7_200_000, "the time of day follows the step");
}

fn clock_entry(index: u64, clock: pb::Clock) -> Entry {
    let command = Some(pb::Command { op: Some(pb::command::Op::Clock(clock)) });
    let proposal = pb::Proposal { version: FORMAT_VERSION, command, ..pb::Proposal::default() };
    Entry { index, term: 1, data: proposal.encode_to_vec().into(), ..Entry::default() }
}

#[test]
fn a_step_that_is_committed_only_after_an_outage_does_not_change_its_length() {
    const HOUR_MS: i64 = 3_600_000;
    const OFFSET_MS: i64 = 1_000 * HOUR_MS;
    let entry = |index: u64, offset_ms| {
        let nodes = (1..=3).map(|node| pb::WallClock { node, offset_ms }).collect();
        let wall_clocks = Some(pb::WallClocks { agreed_ms: offset_ms, nodes, is_complete: true });
        clock_entry(index, pb::Clock { now_ms: 100_000 + index, wall_clocks })
    };
    for step_ms in [-2 * HOUR_MS, 2 * HOUR_MS] {
        for outage_ms in [30_000, 3 * HOUR_MS] {
            let mut log = recovered(entry(2, OFFSET_MS));
            log.hard_state.commit = 2;
            log.entries.push(entry(3, OFFSET_MS + step_ms));
            let mut now = Time::ZERO;
            let mut core = RaftNode::new(config(), log, LeaseCell::default(), now).expect("a core");
            core.set_wall_origin(OFFSET_MS + step_ms + 100_000 + outage_ms);
            (0..12).for_each(|_| settle(&mut core, &mut now));
            let tables = core.tables();
            let tables = tables.read();
            let since_start_ms = tables.clock_ms().cast_signed() - 100_000 - outage_ms;
            assert!(
                (0..=2_000).contains(&since_start_ms),
                "{step_ms} {outage_ms}: {since_start_ms}"
            );
            assert_eq!(tables.outages().corrections().count(), 0, "{step_ms} {outage_ms}");
            assert_eq!(tables.wall_clocks().map(|it| it.agreed_ms), Some(OFFSET_MS + step_ms));
        }
    }
}

#[test]
fn an_outage_of_unknown_length_follows_the_last_entry_of_the_clock_that_is_not_applied_yet() {
    let entry = clock_entry(2, pb::Clock { now_ms: 100_000, wall_clocks: None });
    let mut now = Time::ZERO;
    let core = RaftNode::new(config(), recovered(entry), LeaseCell::default(), now);
    let mut core = core.expect("a core");
    (0..12).for_each(|_| settle(&mut core, &mut now));
    let tables = core.tables();
    let tables = tables.read();
    assert_eq!(tables.outages().unserved_since(0, tables.clock_ms()), Some(100_000));
}

#[test]
fn the_commit_index_of_a_quiet_log_is_written_once() {
    let mut now = Time::ZERO;
    let mut core = leader(&mut now);
    propose(&mut core, now, 1, record(1));
    let mut written = Vec::new();
    for _ in 0..16 {
        now += TICK;
        core.handle(now, Input::Tick).expect("tick");
        let alone = core.outputs.iter().filter_map(|output| match output {
            Output::Persist(write) if write.entries.is_empty() => Some(write.hard_state.commit),
            _ => None,
        });
        written.extend(alone);
        for number in talk(&mut core, now) {
            core.handle(now, Input::Persisted(number)).expect("persisted");
        }
    }
    assert_eq!(state(&core), Some(1));
    assert_eq!(written, [core.applied]);
}
