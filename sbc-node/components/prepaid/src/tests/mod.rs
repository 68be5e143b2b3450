//! One charger with its rows in memory. `simulation` has several under faults.

mod servers;
mod session;
mod simulation;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use sbc_config::interconnect::{OnFailure, PrepaidConfig};
use sbc_contract::call_id::CallId;
use sbc_contract::consult::{Charge, Payer};
use sbc_contract::{CallEnd, ChargedCall, ResolveId, WallClock};
use sbc_diameter::{
    CreditAnswer, CreditRequest, CreditStep, Failure, PeerConfig, PeerState, PeerStatus, SUCCESS,
    ServerRequest,
};
use sbc_store::table::{Memory, Write};

use crate::calls::Calls;
use crate::charger::Charger;
use crate::contract::{Cluster, Input, Output, Ticket};
use crate::parties::Parties;
use crate::route::Route;
use crate::session::{Session, key_of};
use CreditStep::{Initial, Termination, Update};

const BEGIN_MS: u64 = 1_800_000_000_000;

fn config() -> PrepaidConfig {
    let peers = PeerConfig {
        peers: Vec::new(),
        origin_host: "node".to_owned(),
        origin_realm: "realm".to_owned(),
        destination_realm: "realm".to_owned(),
        service_context: String::new(),
        timeout: Duration::from_secs(3),
        tls: None,
    };
    PrepaidConfig {
        peers,
        quota_s: 60,
        rating_group: None,
        on_failure: OnFailure::Terminate,
        charges_texts: true,
        text_rating_group: Some(9),
    }
}

/// The peers, which are the servers themselves.
const SERVERS: [&str; 2] = ["one", "two"];

fn peers(are_open: [bool; 2]) -> Input {
    let status = |(name, is_open): (&str, bool)| PeerStatus {
        name: name.to_owned(),
        host: name.to_owned(),
        is_relay: false,
        state: if is_open { PeerState::Open } else { PeerState::Down },
    };
    Input::Peers(SERVERS.into_iter().zip(are_open).map(status).collect())
}

fn route() -> Route {
    Route { peer: "one".to_owned(), server: None }
}

fn charge(call: u64) -> Charge {
    let (trunk, called) = ("phones".into(), "+4930123".into());
    Charge {
        id: CallId(call),
        trunk,
        payer: Payer::default(),
        is_forwarder: false,
        called,
        description: None,
    }
}

fn ticket(call: u64) -> Ticket {
    Ticket { shard: 0, id: ResolveId(call) }
}

fn answer_to(request: &CreditRequest, answer: Result<CreditAnswer, Failure>) -> Input {
    let answer = answer.map(|answer| CreditAnswer { server: request.peer.clone(), ..answer });
    Input::Answer { session: request.session.clone(), number: request.number, answer }
}

#[derive(Default)]
struct View {
    lacks_lease: bool,
    live_nodes: Vec<u64>,
    records: BTreeSet<CallId>,
}

impl Cluster for View {
    fn has_lease(&self) -> bool {
        !self.lacks_lease
    }

    fn live_nodes(&self) -> Vec<u64> {
        self.live_nodes.clone()
    }

    fn has_call(&self, call: CallId) -> bool {
        self.records.contains(&call)
    }

    fn unserved_since(&self, _: u64) -> Option<u64> {
        None
    }
}

/// Node 1 of the nodes 1 and 2, and the first of two servers. That answers at once, unless it has no answer.
struct Bench {
    charger: Charger,
    now: WallClock,
    view: View,
    memory: Memory,
    answer: Option<CreditAnswer>,
    requests: Vec<CreditRequest>,
    /// The replies and orders for the core.
    for_core: Vec<Output>,
    writes: usize,
    doubts: usize,
}

impl Bench {
    fn new() -> Bench {
        let now = WallClock { at: Instant::now(), unix_ms: BEGIN_MS, offset_ms: Some(0) };
        let mut bench = Bench {
            charger: Charger::new(1, now),
            now,
            view: View { live_nodes: vec![1, 2], ..View::default() },
            memory: Memory::default(),
            answer: Some(CreditAnswer { result: SUCCESS, granted_s: 60, ..Default::default() }),
            requests: Vec::new(),
            for_core: Vec::new(),
            writes: 0,
            doubts: 0,
        };
        bench.give([Input::Configure(Some(config())), peers([true, false])]);
        bench
    }

    fn give(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let mut inputs = Vec::from_iter(inputs);
        for _ in 0..20 {
            inputs.insert(0, Input::Rows(self.memory.updates(0)));
            self.charger.handle(self.now, &self.view, std::mem::take(&mut inputs));
            let writes = self.writes;
            while let Some(output) = self.charger.poll() {
                match output {
                    Output::Write(write) => {
                        self.writes += 1;
                        self.memory.write(0, write);
                    }
                    Output::Request(request) => {
                        inputs.extend(self.answer.clone().map(|it| answer_to(&request, Ok(it))));
                        self.requests.push(*request);
                    }
                    Output::Unsettled(..) => self.doubts += 1,
                    Output::Reply(..) | Output::NoCredit(_) | Output::Paid(..) => {
                        self.for_core.push(output)
                    }
                }
            }
            if inputs.is_empty() && writes == self.writes {
                return;
            }
        }
        panic!("it never comes to rest");
    }

    fn wait(&mut self, ms: u64) {
        let end = self.now.at + Duration::from_millis(ms);
        while self.now.at < end {
            let at = self.charger.deadline().unwrap_or(end).min(end);
            self.now = WallClock { at, unix_ms: self.now.unix_ms(at), ..self.now };
            self.give([]);
        }
    }

    fn report(&mut self, call: u64, report: &ChargedCall) {
        self.give([Input::Call(CallId(call), report.clone(), self.now)]);
    }

    /// The report of a call that is answered now.
    fn answered(&self, [a, b]: [&str; 2]) -> ChargedCall {
        let answered = Some((self.now.unix_ms, [a.into(), b.into()]));
        ChargedCall { answered, ..ChargedCall::default() }
    }

    fn ended(&self, up: &ChargedCall, may_go_on: bool) -> ChargedCall {
        let end = CallEnd { at_ms: self.now.unix_ms, may_go_on, ..CallEnd::default() };
        ChargedCall { end: Some(end), ..up.clone() }
    }

    fn transferred(&self, up: &ChargedCall) -> ChargedCall {
        let end = CallEnd { at_ms: self.now.unix_ms, is_transferred: true, ..CallEnd::default() };
        ChargedCall { end: Some(end), ..up.clone() }
    }

    fn begin(&mut self, call: u64) -> ChargedCall {
        self.give([Input::Credit(ticket(call), charge(call), 0)]);
        let up = self.answered([&format!("a{call}"), &format!("b{call}")]);
        self.report(call, &up);
        up
    }

    /// Writes the row of a call that node 2 has answered now.
    fn begin_elsewhere(&mut self, call: u64) -> Session {
        let key = format!("{};0", CallId(call));
        let mut session = Session::new(format!("realm;{key}"), 2, call, Parties::of(&charge(call)));
        session.open(0, &route());
        let answer = CreditAnswer { server: "one".to_owned(), ..self.answer.clone().unwrap() };
        session.take_answer(self.now.unix_ms, &config(), &route(), &answer);
        session.answered = Some((self.now.unix_ms, format!("b{call}")));
        self.memory.write(0, Write::put(&key, &session, None));
        session
    }

    fn sent(&mut self) -> Vec<(CreditStep, u64)> {
        self.requests.drain(..).map(|request| (request.step, request.used_s)).collect()
    }
}

#[test]
fn a_call_is_renewed_before_its_credit_ends_and_reported_at_its_end() {
    let mut b = Bench::new();
    let up = b.begin(7);
    assert_eq!(b.for_core, [Output::Reply(ticket(7), Ok(()))]);
    b.wait(70_300);
    b.report(7, &b.ended(&up, false));
    assert_eq!(b.sent(), [(Initial, 0), (Update, 55), (Termination, 16)]);
    b.wait(10_000);
    assert!(b.charger.is_idle() && !b.charger.has_calls());
    assert_eq!(b.charger.deadline(), None);
}

#[test]
fn the_last_report_of_a_call_is_enough_to_charge_it() {
    let mut b = Bench::new();
    b.give([Input::Credit(ticket(7), charge(7), 0)]);
    let up = b.answered(["a", "b"]);
    b.wait(40);
    b.report(7, &b.ended(&up, false));
    assert_eq!(b.sent(), [(Initial, 0), (Termination, 1)]);
}

#[test]
fn the_first_answer_decides_the_status_of_a_call() {
    let answer = |result, granted_s| Some(CreditAnswer { result, granted_s, ..Default::default() });
    for (answer, on_failure, reply) in [
        (answer(SUCCESS, 0), OnFailure::Continue, Err(402)),
        (answer(4012, 0), OnFailure::Continue, Err(402)),
        (answer(5030, 0), OnFailure::Continue, Err(403)),
        (answer(4011, 0), OnFailure::Terminate, Ok(())),
        (None, OnFailure::Terminate, Err(503)),
        (None, OnFailure::Continue, Ok(())),
    ] {
        let mut b = Bench { answer, ..Bench::new() };
        b.give([Input::Configure(Some(PrepaidConfig { on_failure, ..config() }))]);
        b.give([peers([b.answer.is_some(), false]), Input::Credit(ticket(7), charge(7), 0)]);
        assert_eq!(b.for_core, [Output::Reply(ticket(7), reply)]);
        b.report(7, &b.ended(&ChargedCall::default(), false));
        assert!(b.charger.is_idle());
    }
}

#[test]
fn a_party_pays_only_for_its_last_target() {
    let mut b = Bench::new();
    b.give([1, 2].map(|random| Input::Credit(ticket(7), charge(7), random)));
    assert_eq!(b.sent(), [(Initial, 0), (Initial, 0), (Termination, 0)]);
    b.give([Input::CreditUnused(ticket(7), charge(7))]);
    assert_eq!(b.sent(), [(Termination, 0)]);
}

#[test]
fn a_session_follows_its_leg_through_a_transfer_in_either_order_of_the_reports() {
    for is_end_first in [true, false] {
        let mut b = Bench::new();
        let up = b.begin(7);
        b.wait(5_000);
        let next = b.answered(["b7", "target"]);
        let mut reports = [(7, b.transferred(&up)), (8, next.clone())];
        reports.rotate_left(usize::from(!is_end_first));
        for (call, report) in reports {
            b.report(call, &report);
            b.wait(500);
        }
        b.wait(20_000);
        b.report(8, &b.ended(&next, false));
        assert_eq!(b.sent(), [(Initial, 0), (Termination, 26)]);
    }
}

#[test]
fn a_call_ends_with_its_credit_if_the_server_is_silent_or_withdraws_it() {
    let mut b = Bench::new();
    b.begin(7);
    b.answer = None;
    b.wait(59_999);
    assert_eq!(b.for_core.len(), 1);
    b.wait(1);
    assert_eq!(b.for_core.last(), Some(&Output::NoCredit(CallId(7))));
    assert_eq!(b.sent(), [(Initial, 0), (Update, 55)]);

    let mut b = Bench::new();
    b.begin(7);
    b.give([Input::Server(b.requests[0].session.clone(), ServerRequest::Abort)]);
    assert_eq!(b.for_core.last(), Some(&Output::NoCredit(CallId(7))));
}

#[test]
fn a_node_reports_the_calls_of_one_that_is_down_unless_they_go_on() {
    let mut b = Bench::new();
    (7..=8).for_each(|call| _ = b.begin_elsewhere(call));
    let up = b.answered(["a8", "b8"]);
    b.view.records.insert(CallId(8));
    b.wait(3_000);
    assert_eq!(b.charger.sessions(), 0);
    b.view.live_nodes.pop();
    b.give([]);
    b.wait(6_000);
    assert_eq!(b.sent(), [(Termination, 0)]);
    b.report(8, &up);
    b.wait(4_000);
    b.view.records.clear();
    b.report(8, &b.ended(&up, false));
    assert_eq!(b.sent(), [(Termination, 13)]);
}

#[test]
fn a_node_without_a_lease_renews_nothing_and_reports_the_time_later() {
    let mut b = Bench::new();
    let up = b.begin(7);
    b.view.lacks_lease = true;
    b.wait(100_000);
    b.report(7, &b.ended(&up, true));
    b.wait(100_000);
    assert_eq!((b.sent(), b.for_core.len()), (vec![(Initial, 0)], 1));
    b.view.lacks_lease = false;
    b.wait(2_000);
    assert_eq!(b.sent(), [(Termination, 100)]);
}

#[test]
fn a_stop_reports_the_calls_that_no_other_node_carries_on() {
    let mut b = Bench::new();
    (7..=8).for_each(|call| _ = b.begin(call));
    b.view.records.insert(CallId(8));
    b.wait(4_000);
    b.requests.clear();
    b.give([Input::Stop]);
    assert_eq!((b.sent(), b.charger.sessions()), (vec![(Termination, 4)], 1));
    assert!(b.charger.has_reported_all());
}

#[test]
fn a_stop_tries_a_failed_report_once_more() {
    let mut b = Bench::new();
    let up = b.begin(7);
    let answer = b.answer.take();
    b.wait(4_000);
    b.report(7, &b.ended(&up, false));
    b.give([answer_to(&b.requests[1], Err(Failure::NotTaken(String::new())))]);
    b.answer = answer;
    b.give([Input::Stop]);
    assert_eq!(b.sent(), [(Initial, 0), (Termination, 4), (Termination, 4)]);
    assert!(b.charger.is_idle());
}

#[test]
fn a_silent_call_is_charged_until_the_outage_unless_it_comes_back_to_life() {
    for (is_alive, reports) in [
        (false, vec![(Initial, 0), (Termination, 4)]),
        (true, vec![(Initial, 0), (Update, 60), (Update, 55), (Termination, 2)]),
    ] {
        let mut b = Bench::new();
        let up = b.begin(7);
        b.wait(4_000);
        let silent = ChargedCall { silent_since_ms: Some(b.now.unix_ms), ..up.clone() };
        b.report(7, &silent);
        b.wait(600_000);
        if is_alive {
            b.report(7, &up);
            b.wait(57_000);
        }
        b.report(7, &b.ended(if is_alive { &up } else { &silent }, false));
        assert_eq!(b.sent(), reports);
    }
}

#[test]
fn an_outage_that_a_bye_ends_uses_at_most_the_grant() {
    let mut b = Bench::new();
    let up = b.begin(7);
    b.wait(4_000);
    b.report(7, &ChargedCall { silent_since_ms: Some(b.now.unix_ms), ..up.clone() });
    b.wait(200_000);
    b.report(7, &b.ended(&up, false));
    assert_eq!((b.sent(), b.doubts), (vec![(Initial, 0), (Termination, 60)], 0));
}

#[test]
fn the_time_after_a_takeover_is_reported_only_once_the_call_has_had_media() {
    for (has_media, reports) in
        [(false, vec![(Termination, 50)]), (true, vec![(Update, 58), (Termination, 2)])]
    {
        let mut b = Bench::new();
        b.begin_elsewhere(7);
        let up = b.answered(["a7", "b7"]);
        b.wait(50_000);
        let unheard = ChargedCall { unheard_since_ms: Some(b.now.unix_ms), ..up.clone() };
        let mut ended = b.ended(&unheard, false);
        b.report(7, &unheard);
        b.wait(8_000);
        assert_eq!(b.sent(), []);
        if has_media {
            b.report(7, &up);
            b.wait(2_000);
            ended = b.ended(&up, false);
        }
        b.report(7, &ended);
        assert_eq!((b.sent(), &b.for_core[..]), (reports, &[][..]));
    }
}

#[test]
fn the_time_of_a_pending_end_is_reported_only_if_the_call_goes_on() {
    let pending = || {
        let mut b = Bench::new();
        b.begin_elsewhere(7);
        let up = b.answered(["a7", "b7"]);
        b.report(7, &up);
        b.wait(50_000);
        let transferred = b.transferred(&up);
        b.report(7, &ChargedCall { is_end_pending: true, ..up.clone() });
        b.wait(20_000);
        assert_eq!((b.sent(), &b.for_core[..]), (vec![], &[][..]));
        (b, up, transferred)
    };
    let (mut b, _, transferred) = pending();
    b.report(7, &transferred);
    b.wait(2_000);
    assert_eq!(b.sent(), [(Termination, 50)]);

    let (mut b, up, _) = pending();
    b.report(7, &up);
    assert_eq!((b.sent(), &b.for_core[..]), (vec![(Update, 70)], &[][..]));

    let (mut b, ..) = pending();
    b.wait(46_000);
    assert_eq!((b.sent(), &b.for_core[..]), (vec![(Update, 115)], &[][..]));
}

#[test]
fn an_unheard_call_costs_only_the_time_until_its_takeover_if_its_node_fails_after_the_end() {
    let nothing: fn(&mut Bench) = |_| ();
    let cut: fn(&mut Bench) = |b| {
        b.view.lacks_lease = true;
        b.wait(2_000);
        b.view.lacks_lease = false;
        b.give([]);
    };
    let death: fn(&mut Bench) = |b| {
        b.charger = Charger::new(2, b.now);
        b.view.live_nodes = vec![2];
        b.memory.rewind();
        b.give([Input::Configure(Some(config())), peers([true, false])]);
    };
    for (before, after, used_s, doubts) in [
        (nothing, nothing, 14, 0),
        (cut, nothing, 14, 0),
        (nothing, cut, 10, 1),
        (nothing, death, 10, 1),
    ] {
        let mut b = Bench::new();
        b.begin_elsewhere(7);
        b.view.records.insert(CallId(7));
        let up = b.answered(["a7", "b7"]);
        b.wait(10_000);
        let unheard = ChargedCall { unheard_since_ms: Some(b.now.unix_ms), ..up };
        b.report(7, &unheard);
        before(&mut b);
        b.wait(BEGIN_MS + 14_000 - b.now.unix_ms);
        b.report(7, &b.ended(&unheard, false));
        after(&mut b);
        b.view.records.clear();
        b.wait(8_000);
        assert_eq!((b.sent(), b.doubts), (vec![(Termination, used_s)], doubts));
    }
}

#[test]
fn an_end_without_a_lease_is_in_doubt_only_if_the_call_was_unheard_or_silent() {
    let since = Some(BEGIN_MS + 10_000);
    for (unheard_since_ms, silent_since_ms, used_s, doubts) in
        [(None, None, 100, 0), (since, None, 10, 1), (None, since, 10, 1)]
    {
        let mut b = Bench::new();
        b.begin_elsewhere(7);
        let up = ChargedCall { unheard_since_ms, ..b.answered(["a7", "b7"]) };
        b.wait(10_000);
        b.report(7, &ChargedCall { silent_since_ms, ..up.clone() });
        b.view.lacks_lease = true;
        b.wait(90_000);
        b.report(7, &b.ended(&up, true));
        b.view.lacks_lease = false;
        b.wait(8_000);
        assert_eq!((b.sent(), b.doubts), (vec![(Termination, used_s)], doubts));
    }
}

#[test]
fn a_call_that_is_transferred_before_its_row_is_claimed_is_charged_until_then() {
    let mut b = Bench::new();
    b.begin_elsewhere(7);
    let up = b.answered(["a7", "b7"]);
    b.wait(4_000);
    b.report(7, &b.transferred(&up));
    b.wait(2_000);
    assert_eq!((b.sent(), b.doubts), (vec![(Termination, 4)], 0));
}

#[test]
fn a_transfer_does_not_prolong_the_wait_for_the_open_request_of_the_former_node() {
    let mut b = Bench::new();
    let mut session = b.begin_elsewhere(7);
    let up = b.answered(["a7", "b7"]);
    b.wait(55_000);
    session.open(b.now.unix_ms, &route());
    let key = key_of(&session.id);
    b.memory.write(0, Write::put(key, &session, None));
    b.report(7, &up);
    b.wait(3_000);
    b.report(7, &b.transferred(&up));
    b.report(8, &b.answered(["b7", "target"]));
    assert_eq!(b.sent(), []);
    b.wait(1_000);
    assert_eq!((b.sent(), b.doubts), (vec![(Update, 3)], 1));
}

#[test]
fn a_call_that_its_next_node_answers_again_is_charged_from_then() {
    let mut b = Bench::new();
    b.begin_elsewhere(7);
    b.wait(4_000);
    let up = b.answered(["a7", "b7"]);
    b.report(7, &up);
    b.wait(2_000);
    b.report(7, &b.ended(&up, false));
    assert_eq!(b.sent(), [(Termination, 2)]);
}

#[test]
fn a_call_that_rings_again_at_its_next_node_and_fails_costs_nothing() {
    let mut b = Bench::new();
    b.begin_elsewhere(7);
    b.report(7, &ChargedCall::default());
    b.wait(70_000);
    let end = Some(CallEnd { at_ms: b.now.unix_ms, status: 487, ..CallEnd::default() });
    b.report(7, &ChargedCall { end, ..ChargedCall::default() });
    assert_eq!((b.sent(), &b.for_core[..]), (vec![(Termination, 0)], &[][..]));
}

#[test]
fn a_transferred_call_is_not_the_last_of_its_leg_when_the_next_one_is_forgotten() {
    let b = Bench::new();
    let mut calls = Calls::default();
    calls.take(CallId(7), b.transferred(&b.answered(["a7", "b7"])), b.now);
    calls.take(CallId(8), b.ended(&b.answered(["b7", "target"]), true), b.now);
    assert!(calls.get(CallId(7)).unwrap().was_last_here());
    calls.remove(CallId(8));
    assert!(!calls.get(CallId(7)).unwrap().was_last_here());
}

#[test]
fn a_renewal_that_was_due_before_a_takeover_waits_for_media() {
    let mut b = Bench::new();
    b.begin_elsewhere(7);
    let up = b.answered(["a7", "b7"]);
    b.wait(57_000);
    b.report(7, &ChargedCall { unheard_since_ms: Some(b.now.unix_ms), ..up.clone() });
    b.wait(5_000);
    assert_eq!(b.sent(), []);
    b.report(7, &up);
    assert_eq!((b.sent(), &b.for_core[..]), (vec![(Update, 62)], &[][..]));
}

#[test]
fn a_session_is_settled_for_every_call_that_has_had_its_leg() {
    let b = Bench::new();
    let mut calls = Calls::default();
    calls.take(CallId(7), b.transferred(&b.answered(["a7", "b7"])), b.now);
    calls.take(CallId(8), b.ended(&b.answered(["b7", "target"]), false), b.now);
    let mut session = Session::new(String::new(), 1, 8, Parties::default());
    session.answered = Some((BEGIN_MS, "b7".to_owned()));
    let key = "key".into();
    calls.settle(&key, &session);
    assert!([7, 8].iter().all(|id| calls.get(CallId(*id)).unwrap().has_settled(&key)));
}

#[test]
fn the_row_has_the_time_of_a_transferred_call_before_its_end_is_sure() {
    let mut b = Bench::new();
    let up = b.begin(7);
    b.wait(4_000);
    b.report(7, &b.transferred(&up));
    b.charger = Charger::new(2, b.now);
    b.view.live_nodes = vec![2];
    b.memory.rewind();
    b.give([Input::Configure(Some(config())), peers([true, false])]);
    b.wait(7_000);
    assert_eq!(b.sent(), [(Initial, 0), (Termination, 4)]);
}

#[test]
fn a_step_of_the_clock_between_a_report_and_its_turn_costs_nothing() {
    let mut b = Bench::new();
    let up = b.begin(7);
    b.wait(4_000);
    let report = Input::Call(CallId(7), b.ended(&up, false), b.now);
    b.now.unix_ms -= 3_600_000;
    b.give([report]);
    assert_eq!(b.sent(), [(Initial, 0), (Termination, 4)]);
}

#[test]
fn the_rows_of_a_node_end_with_its_configuration() {
    let mut b = Bench::new();
    b.begin(7);
    b.give([Input::Configure(None)]);
    assert!(b.charger.is_idle());
}

#[test]
fn a_call_and_a_second_cost_the_same_beside_100_and_100_000_others() {
    let work_beside = |others: u64| {
        let mut b = Bench::new();
        (0..others / 10).for_each(|call| _ = b.begin(call));
        (others / 10..others).for_each(|call| _ = b.begin_elsewhere(call));
        b.give([]);
        let (ticks, writes) = (b.charger.ticks, b.writes);
        (0..5).for_each(|_| b.wait(1_000));
        assert_eq!(b.charger.ticks, ticks);
        let up = b.begin(others);
        b.wait(1_000);
        b.report(others, &b.ended(&up, false));
        (b.charger.ticks - ticks, b.writes - writes)
    };
    assert_eq!(work_beside(100), work_beside(100_000));
}
