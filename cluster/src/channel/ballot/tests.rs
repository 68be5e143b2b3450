//! Nodes without data whose requests interleave at random, get lost, and meet restarts.

use proptest::prelude::*;

use super::*;

/// A round under way: its query, the next node to ask, and the answers so far.
struct Asking {
    before: SavedVote,
    candidacy: Option<Candidacy>,
    next: usize,
    round: Round,
}

enum Machine {
    Empty(Box<(Ballot, Option<Asking>)>),
    /// It has won, and its port is closed while it makes its directory.
    Founding,
    Member,
}

struct Site {
    machines: Vec<Machine>,
    begin: usize,
    /// Whether the first machine, whose name comes first too, is a witness.
    has_witness: bool,
    processes: u64,
    founders: usize,
}

impl Site {
    fn new(nodes: usize, begin: usize, has_witness: bool) -> Site {
        let mut site = Site { machines: Vec::new(), begin, has_witness, processes: 0, founders: 0 };
        for node in 0..nodes {
            let machine = site.process(node, SavedVote::Free);
            site.machines.push(machine);
        }
        site
    }

    fn process(&mut self, node: usize, saved_vote: SavedVote) -> Machine {
        self.processes += 1;
        Machine::Empty(Box::new((
            Ballot::new(
                format!("n{node}"),
                self.processes,
                self.has_witness && node == 0,
                saved_vote,
            ),
            None,
        )))
    }

    fn restart(&mut self, node: usize) {
        if let Machine::Empty(state) = &self.machines[node] {
            let saved = state.0.saved_vote().to_string();
            self.machines[node] = self.process(node, SavedVote::parse(&saved));
        }
    }

    /// Lets a node send its next request, or end its round.
    fn step(&mut self, node: usize, arrives: bool, returns: bool) {
        let mut asking = match &mut self.machines[node] {
            Machine::Empty(state) => state.1.take().unwrap_or_else(|| ask(&state.0, None)),
            Machine::Founding if arrives => return self.machines[node] = Machine::Member,
            Machine::Founding | Machine::Member => return,
        };
        let Some(asked) = self.machines.get_mut(asking.next) else {
            return self.end_round(node, &asking);
        };
        match asked {
            Machine::Empty(state) if arrives && returns => {
                asking.round.empty.push(state.0.answer(asking.candidacy.clone()));
            }
            Machine::Empty(state) if arrives => {
                state.0.answer(asking.candidacy.clone());
                asking.round.silent += 1;
            }
            Machine::Member if arrives && returns => {
                asking.round.member = Some(format!("n{}", asking.next));
            }
            Machine::Empty(_) | Machine::Founding | Machine::Member => asking.round.silent += 1,
        }
        asking.next += 1;
        if let Machine::Empty(state) = &mut self.machines[node] {
            state.1 = Some(asking);
        }
    }

    fn end_round(&mut self, node: usize, asking: &Asking) {
        let Machine::Empty(state) = &mut self.machines[node] else { return };
        let (ballot, next) = &mut **state;
        if asking.candidacy.is_none() {
            ballot.review(&asking.before, &asking.round);
            let candidacy = ballot.stand(&asking.round, self.begin).ok();
            *next = Some(ask(ballot, candidacy));
        } else if ballot.count(&asking.round, self.begin).is_ok() {
            assert!(!ballot.is_witness, "a witness has founded the cluster");
            self.founders += 1;
            self.machines[node] = Machine::Founding;
        }
    }

    fn run_without_faults(&mut self) {
        for step in 0..1_000 {
            self.step(step % self.machines.len(), true, true);
        }
    }
}

fn ask(ballot: &Ballot, candidacy: Option<Candidacy>) -> Asking {
    Asking { before: ballot.saved_vote().clone(), candidacy, next: 0, round: Round::default() }
}

proptest! {
    #[test]
    fn exactly_one_node_founds_whatever_is_lost_or_restarted(
        nodes in 2..6_usize,
        begin in 1..6_usize,
        has_witness: bool,
        loss in 0..60_u8,
        steps in prop::collection::vec((0..60_usize, 0..100_u8, 0..100_u8), 0..400),
    ) {
        let mut site = Site::new(nodes, begin.min(nodes), has_witness);
        for (node, there, back) in steps {
            if there == 99 {
                site.restart(node % nodes);
            } else {
                site.step(node % nodes, there >= loss, back >= loss / 2);
            }
        }
        site.run_without_faults();
        prop_assert_eq!(site.founders, 1);
    }

    #[test]
    fn any_stored_text_is_read(text in "(founder |member )?[0-9 ]{0,8}.{0,8}") {
        let saved_vote = SavedVote::parse(&text);
        prop_assert_eq!(SavedVote::parse(&saved_vote.to_string()), saved_vote);
    }
}

#[test]
fn a_member_that_has_answered_vetoes_until_it_answers_without_data() {
    let mut site = Site::new(3, 2, false);
    site.machines[2] = Machine::Member;
    site.run_without_faults();
    // The member falls silent, and the others restart.
    site.machines[2] = Machine::Founding;
    site.restart(0);
    site.restart(1);
    for step in 0..100 {
        site.step(step % 2, true, true);
    }
    // Discovery no longer lists it.
    site.machines.pop();
    site.run_without_faults();
    assert_eq!(site.founders, 0);
    let without_data = site.process(2, SavedVote::Free);
    site.machines.push(without_data);
    site.run_without_faults();
    assert_eq!(site.founders, 1);
}

#[test]
fn two_processes_with_one_name_are_noticed() {
    let ballot =
        |name: &str, process| Ballot::new(name.to_owned(), process, false, SavedVote::Free);
    let mut round = Round::default();
    round.empty.extend([ballot("a", 1).answer(None), ballot("b", 2).answer(None)]);
    assert_eq!(ballot("a", 1).shared_name(&round), None);
    assert_eq!(ballot("b", 3).shared_name(&round), Some("b"));
    round.empty.push(ballot("b", 3).answer(None));
    assert_eq!(ballot("a", 1).shared_name(&round), Some("b"));
}

#[test]
fn ordinals_are_numbers() {
    let mut names = ["sbc-10", "sbc-2", "sbc-0", "a"].map(Name::of);
    names.sort();
    assert_eq!(names.map(|n| n.text), ["a", "sbc-0", "sbc-2", "sbc-10"]);
}
