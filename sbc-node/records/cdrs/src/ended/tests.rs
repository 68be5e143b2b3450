//! Ledgers of three nodes on a model of the tables, with faults at every step.

use std::collections::BTreeMap;

use proptest::prelude::*;
use sbc_cluster::Rejection;

use super::*;

const CALL: CallId = CallId(7);
const NODES: usize = 3;

/// The tables, with the dialog of one call.
#[derive(Default)]
struct Tables {
    owner: Option<usize>,
    items: BTreeMap<u64, HeldCdr>,
    removed: Option<usize>,
}

struct View<'a> {
    tables: &'a Tables,
    node: usize,
    has_lease: bool,
}

impl Replica for View<'_> {
    fn has_lease(&self) -> bool {
        self.has_lease
    }

    fn owner(&self, _: CallId) -> DialogOwner {
        match self.tables.owner {
            Some(owner) if owner == self.node => DialogOwner::ThisNode,
            Some(_) => DialogOwner::OtherNode,
            None => DialogOwner::Nobody,
        }
    }

    fn held(&self) -> Vec<HeldCdr> {
        self.tables.items.values().cloned().collect()
    }

    fn held_by(&self, _: CallId, holder: u64) -> Option<HeldCdr> {
        self.tables.items.get(&holder).cloned()
    }

    fn members_if_successor(&self) -> Option<Vec<u64>> {
        let members = (0..NODES).filter(|node| Some(*node) != self.tables.removed);
        let members: Vec<u64> = members.map(|node| node as u64).collect();
        (members.first() == Some(&(self.node as u64))).then_some(members)
    }
}

struct Node {
    ledger: Ledger,
    is_cut_off: bool,
    /// Proposals and searches that are under way.
    pending: VecDeque<Output>,
    /// Proposals of earlier runs, which are committed before those of this one.
    orphans: VecDeque<Output>,
    answers: VecDeque<CommandResult>,
    note: Option<End>,
    /// CDRs that a power cut would lose, and the last mark.
    unsynced: Vec<Bytes>,
    mark: u64,
    safe_mark: u64,
    file: Vec<Bytes>,
    has_dropped_call: bool,
}

impl Node {
    fn new(node: usize) -> Node {
        Node {
            ledger: Ledger::new(node as u64),
            is_cut_off: false,
            pending: VecDeque::new(),
            orphans: VecDeque::new(),
            answers: VecDeque::new(),
            note: None,
            unsynced: Vec::new(),
            mark: 0,
            safe_mark: 0,
            file: Vec::new(),
            has_dropped_call: false,
        }
    }

    fn drain(&mut self) {
        while let Some(output) = self.ledger.poll() {
            match output {
                Output::Propose(..) | Output::Search(_) => self.pending.push_back(output),
                Output::Write { line, mark, .. } => {
                    self.unsynced.push(line);
                    self.mark = mark;
                }
                Output::Note(end) => self.note = Some(end),
                Output::Unnote(_) => self.note = None,
                Output::Forget { .. } => self.has_dropped_call = true,
                Output::Ended(_) | Output::Elsewhere(_) | Output::Settled(_) => {}
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Commit,
    Answer,
    Tick,
    Sync,
    PowerCut,
    /// A power cut after the node's proposals have left it.
    PowerCutAfterSending,
    /// The dialog moves to the node.
    Move,
    /// The node ends the call if it has it.
    End,
}

struct World {
    now: Instant,
    tables: Tables,
    nodes: Vec<Node>,
}

impl World {
    /// Node 0 has the call.
    fn new() -> World {
        let tables = Tables { owner: Some(0), ..Tables::default() };
        World { now: Instant::now(), tables, nodes: (0..NODES).map(Node::new).collect() }
    }

    fn end(&mut self, at: usize, is_final: bool, doubt: Doubt) {
        let node = &mut self.nodes[at];
        let view = View { tables: &self.tables, node: at, has_lease: !node.is_cut_off };
        let end = End { call: CALL, line: format!("n{at}").into(), is_final, doubt };
        node.ledger.ended(self.now, &view, end);
        node.drain();
    }

    fn step(&mut self, at: usize, event: Event) {
        let mut reachable = self.nodes.iter().filter(|node| !node.is_cut_off);
        let has_cdr = reachable.any(|node| node.file.len() + node.unsynced.len() > 0);
        let members = (0..NODES).filter(|node| Some(*node) != self.tables.removed);
        let unread = members.filter(|node| self.nodes[*node].is_cut_off).count();
        let node = &mut self.nodes[at];
        let view = View { tables: &self.tables, node: at, has_lease: !node.is_cut_off };
        match event {
            Event::Commit if node.is_cut_off => {}
            Event::Commit if !node.orphans.is_empty() => {
                if let Some(Output::Propose(_, proposal)) = node.orphans.pop_front() {
                    self.tables.apply(at, proposal);
                }
            }
            Event::Commit => match node.pending.pop_front() {
                Some(Output::Propose(_, proposal)) => {
                    node.answers.push_back(self.tables.apply(at, proposal));
                }
                Some(_) => {
                    let found = Vec::from_iter(has_cdr.then_some(CALL));
                    node.ledger.searched(self.now, &view, &found, unread);
                    // Reading a file syncs it.
                    (0..NODES).for_each(|node| self.step(node, Event::Sync));
                }
                None => {}
            },
            Event::Answer => {
                if let Some(result) = node.answers.pop_front() {
                    node.ledger.answered(self.now, &view, CALL, Ok(result));
                }
            }
            Event::Tick => node.ledger.tick(self.now, &view, node.safe_mark),
            Event::Sync => {
                node.file.append(&mut node.unsynced);
                node.safe_mark = node.mark;
            }
            Event::PowerCut | Event::PowerCutAfterSending => {
                let (file, note) = (std::mem::take(&mut node.file), node.note.take());
                let mut orphans = std::mem::take(&mut node.orphans);
                if matches!(event, Event::PowerCutAfterSending) {
                    orphans.append(&mut node.pending);
                }
                *node = Node { file, note: note.clone(), orphans, ..Node::new(at) };
                note.into_iter().for_each(|end| node.ledger.restore(self.now, end));
            }
            Event::Move => self.tables.owner = self.tables.owner.and(Some(at)),
            Event::End if self.tables.owner == Some(at) => self.end(at, true, Doubt::Never),
            Event::End => {}
        }
        self.nodes[at].drain();
    }

    fn steps(&mut self, at: usize, events: &[Event]) {
        events.iter().for_each(|event| self.step(at, *event));
    }

    /// Runs without faults for five minutes, and returns the CDRs in all files.
    fn settle(&mut self) -> Vec<Bytes> {
        self.run_for(300)
    }

    fn run_for(&mut self, seconds: u32) -> Vec<Bytes> {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            for at in 0..NODES {
                self.steps(at, &[Event::Tick, Event::Commit, Event::Answer, Event::Sync]);
            }
        }
        self.nodes.iter().flat_map(|node| node.file.clone()).collect()
    }

    fn is_clean(&self) -> bool {
        let is_idle = |node: &Node| node.ledger.unsettled() == 0 && node.note.is_none();
        self.tables.owner.is_none()
            && self.tables.items.is_empty()
            && self.nodes.iter().all(is_idle)
    }
}

impl Tables {
    fn apply(&mut self, node: usize, proposal: Proposal) -> CommandResult {
        let changed = match proposal {
            Proposal::Hold(cdr) => self.items.insert(cdr.holder, cdr).is_none(),
            Proposal::Release(holder) => self.items.remove(&holder).is_some(),
            Proposal::DeleteDialog if self.owner.is_some_and(|owner| owner != node) => {
                return CommandResult::Rejected(Rejection::Fenced);
            }
            Proposal::DeleteDialog => self.owner.take().is_some(),
        };
        CommandResult::Done { changed }
    }
}

/// From the end of a call until its CDR is written.
const UNTIL_WRITTEN: [Event; 4] = [Event::Commit, Event::Answer, Event::Commit, Event::Answer];

#[test]
fn a_cdr_stays_in_the_tables_until_it_is_safe() {
    let mut world = World::new();
    world.end(0, true, Doubt::Never);
    world.steps(0, &UNTIL_WRITTEN);
    world.steps(0, &[Event::Tick, Event::Commit]);
    assert_eq!((world.tables.owner, world.tables.items.len()), (None, 1));
    world.step(0, Event::PowerCut);
    assert_eq!(world.settle(), ["n0"]);
    assert!(world.is_clean());
}

#[test]
fn a_call_that_ends_again_after_a_restart_has_a_cdr_though_the_earlier_delete_comes_late() {
    let mut world = World::new();
    world.end(0, true, Doubt::Never);
    world.steps(0, &[Event::Commit, Event::Answer, Event::PowerCutAfterSending, Event::End]);
    assert_eq!(world.settle(), ["n0"]);
    assert!(world.is_clean());
}

#[test]
fn a_final_end_replaces_the_tentative_one_of_an_earlier_run() {
    let mut world = World::new();
    world.tables.items.insert(0, HeldCdr::new(CALL, 0, false, "too short".into()));
    world.end(0, true, Doubt::Never);
    assert_eq!(world.settle(), ["n0"]);
    assert!(world.is_clean());
}

#[test]
fn the_node_that_took_a_call_over_writes_the_end_that_a_cut_off_node_saw() {
    let mut world = World::new();
    world.nodes[0].is_cut_off = true;
    world.end(0, true, Doubt::Never);
    world.step(1, Event::Move);
    assert!(world.settle().is_empty());
    world.step(0, Event::PowerCut);
    assert_eq!(world.settle(), ["n0"]);
    assert!(world.nodes[1].has_dropped_call && world.is_clean());
}

#[test]
fn an_end_that_the_peers_did_not_see_leaves_the_call_to_its_new_node() {
    let mut world = World::new();
    world.end(0, false, Doubt::WithoutDialog);
    world.step(1, Event::Move);
    assert!(world.settle().is_empty());
    assert!(!world.nodes[1].has_dropped_call);
    world.step(1, Event::End);
    assert_eq!(world.settle(), ["n1"]);
}

#[test]
fn an_overruled_end_leaves_the_call_alone_when_it_comes_back() {
    // The news comes before the CDR, while the node has no lease, or while it writes the item.
    for (is_first, is_cut_off) in [(true, true), (false, true), (false, false)] {
        let mut world = World::new();
        let overrule = |world: &mut World| {
            let view = View { tables: &world.tables, node: 0, has_lease: !is_cut_off };
            world.nodes[0].ledger.overruled(world.now, &view, CALL);
        };
        world.nodes[0].is_cut_off = is_cut_off;
        if is_first {
            overrule(&mut world);
        }
        world.end(0, false, Doubt::Never);
        if !is_first {
            overrule(&mut world);
        }
        world.nodes[0].is_cut_off = false;
        assert!(world.settle().is_empty());
        world.step(0, Event::End);
        assert_eq!(world.settle(), ["n0"]);
        assert!(world.is_clean());
    }
}

#[test]
fn an_end_is_not_overruled_once_its_delete_is_under_way() {
    let mut world = World::new();
    world.end(0, false, Doubt::Never);
    world.steps(0, &[Event::Commit, Event::Answer]);
    let view = View { tables: &world.tables, node: 0, has_lease: true };
    world.nodes[0].ledger.overruled(world.now, &view, CALL);
    world.step(0, Event::Commit);
    let view = View { tables: &world.tables, node: 0, has_lease: true };
    let node = &mut world.nodes[0];
    node.answers.clear();
    node.ledger.answered(world.now, &view, CALL, Err(ProposeError::Timeout));
    assert_eq!(world.settle(), ["n0"]);
}

#[test]
fn without_a_lease_only_a_peer_ends_a_call_for_all_nodes() {
    assert!(is_final(EndedBy::Callee, false));
    for cause in [EndCause::Operator, EndCause::MediaTimeout] {
        let by = EndedBy::Sbc(cause);
        assert_eq!([true, false].map(|has_lease| is_final(by, has_lease)), [true, false]);
    }
}

#[test]
fn a_call_whose_commit_is_unknown_has_one_cdr_whether_or_not_another_node_ended_it() {
    for (owner, wanted) in [(None, "n0"), (Some(1), "n1")] {
        let mut world = World::new();
        world.tables.owner = owner;
        world.nodes[0].is_cut_off = true;
        world.end(0, false, Doubt::WithoutDialog);
        world.step(1, Event::End);
        world.settle();
        world.nodes[0].is_cut_off = false;
        assert_eq!(world.settle(), [wanted]);
    }
}

#[test]
fn an_old_last_record_may_come_from_a_restored_copy() {
    let mut cdr = Cdr { written: Written::Committed, ..*crate::tests::cdr(CALL.0) };
    for by in [EndedBy::Caller, EndedBy::Callee, EndedBy::Sbc(EndCause::Transferred)] {
        cdr.ended_by = by;
        assert_eq!(doubt(&cdr, cdr.ended_ms + 5_000), Doubt::Never);
        assert_eq!(doubt(&cdr, cdr.ended_ms + 3_600_000), Doubt::Always);
    }
}

#[test]
fn a_call_from_a_restored_copy_is_not_billed_again() {
    let mut world = World::new();
    world.nodes[2].file.push("before".into());
    world.end(0, true, Doubt::Always);
    assert_eq!(world.settle(), ["before"]);
    assert!(world.is_clean());
}

#[test]
fn the_cdr_of_a_node_is_inherited_only_after_its_removal() {
    let mut world = World::new();
    world.end(0, true, Doubt::Never);
    world.steps(0, &UNTIL_WRITTEN);
    world.nodes[0] = Node { is_cut_off: true, ..Node::new(0) };
    assert!(world.settle().is_empty());
    world.tables.removed = Some(0);
    assert_eq!(world.settle(), ["n0"]);
    assert!(world.is_clean());
}

#[test]
fn the_item_of_a_removed_node_goes_as_soon_as_a_member_shows_its_cdr() {
    for absent_s in [0, 20] {
        let mut world = World::new();
        world.end(0, true, Doubt::Never);
        world.steps(0, &UNTIL_WRITTEN);
        world.nodes[0] = Node { is_cut_off: true, ..Node::new(0) };
        world.nodes[2] = Node { is_cut_off: true, file: vec!["n0".into()], ..Node::new(2) };
        world.tables.removed = Some(0);
        world.run_for(absent_s);
        world.nodes[2].is_cut_off = false;
        assert_eq!(world.run_for(10), ["n0"]);
        assert!(world.is_clean(), "{absent_s}");
    }
}

#[test]
fn a_node_that_has_lost_its_disk_waits_for_the_one_with_the_copy_but_not_forever() {
    for (absent_s, wanted) in [(100, vec!["copy"]), (130, vec!["n0", "copy"])] {
        let mut world = World::new();
        world.end(0, true, Doubt::Never);
        world.steps(0, &UNTIL_WRITTEN);
        world.nodes[0] = Node::new(0);
        world.nodes[2] = Node { is_cut_off: true, file: vec!["copy".into()], ..Node::new(2) };
        world.run_for(absent_s);
        world.nodes[2].is_cut_off = false;
        assert_eq!(world.settle(), wanted);
        assert!(world.is_clean());
    }
}

#[test]
fn a_node_in_doubt_waits_while_both_nodes_with_a_copy_are_away() {
    let mut world = World::new();
    world.tables.owner = None;
    for at in [1, 2] {
        world.nodes[at] = Node { is_cut_off: true, file: vec!["copy".into()], ..Node::new(at) };
    }
    world.end(0, true, Doubt::Always);
    world.run_for(10);
    world.nodes[2].is_cut_off = false;
    assert_eq!(world.settle(), ["copy", "copy"]);
    assert!(world.is_clean());
}

#[test]
fn a_node_that_has_only_seen_the_call_begin_writes_the_end_that_another_one_holds() {
    let mut world = World::new();
    world.tables.owner = Some(1);
    world.end(1, true, Doubt::Never);
    world.steps(1, &UNTIL_WRITTEN[..3]);
    world.nodes[1] = Node { is_cut_off: true, ..Node::new(1) };
    world.end(0, false, Doubt::WithoutDialog);
    world.run_for(70);
    world.nodes[1].is_cut_off = false;
    assert_eq!(world.settle(), ["n1"]);
}

#[test]
fn a_restarted_node_carries_on_a_call_whose_end_was_not_final() {
    for is_held in [false, true] {
        let mut world = World::new();
        world.nodes[0].is_cut_off = !is_held;
        world.end(0, false, Doubt::Never);
        world.steps(0, &[Event::Commit, Event::PowerCut]);
        world.nodes[0].is_cut_off = false;
        world.run_for(5);
        assert_eq!((world.tables.owner, world.nodes[0].has_dropped_call), (Some(0), false));
        world.end(0, true, Doubt::Never);
        assert_eq!(world.settle(), ["n0"]);
        assert!(world.is_clean());
    }
}

#[test]
fn a_noted_end_is_passed_to_the_shards_after_a_restart() {
    let mut ledger = Ledger::new(0);
    let end = End { call: CALL, line: "n0".into(), is_final: true, doubt: Doubt::Never };
    ledger.restore(Instant::now(), end);
    let outputs: Vec<Output> = std::iter::from_fn(|| ledger.poll()).collect();
    assert_eq!(outputs, [Output::Ended(CALL), Output::Forget { call: CALL, is_final: true }]);
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => Just(Event::Commit),
        4 => Just(Event::Answer),
        4 => Just(Event::Tick),
        1 => Just(Event::Sync),
        1 => Just(Event::PowerCut),
        1 => Just(Event::PowerCutAfterSending),
        1 => Just(Event::Move),
        1 => Just(Event::End),
    ]
}

proptest! {
    #[test]
    fn a_held_end_has_one_cdr_after_any_power_cuts_and_moves(
        events in prop::collection::vec((0..NODES, event()), 0..150),
    ) {
        let mut world = World::new();
        world.end(0, true, Doubt::Never);
        world.step(0, Event::Commit);
        for (at, event) in events {
            world.step(at, event);
        }
        prop_assert_eq!(world.settle().len(), 1);
        prop_assert!(world.is_clean());
    }
}
