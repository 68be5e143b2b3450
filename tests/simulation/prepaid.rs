//! A charging server without limits, and the checks that no second is charged twice.
//!
//! The carrier pays for its calls, and the PBX for its transfers. The server charges every report that
//! reaches it, also a repeated one. It is slow with some answers, sends some requests back, and loses others or
//! their answers, but none of the first ones of a session.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use sbc_diameter::{
    CreditAnswer, CreditRequest, CreditStep, Failure, OnRequest, PeerState, PeerStatus, SUCCESS,
    UNKNOWN_SESSION_ID,
};
use sbc_prepaid::{Connect, Server};
use serde_json::Value;
use tokio::time::sleep;

use crate::call::{CALLER, Call};
use crate::checks::is_of_caller;
use crate::clock::{Dice, ms};
use crate::report::{Kind, Mark};
use crate::world::World;

const QUOTA_S: u64 = 2;
const TIMEOUT_MS: u64 = 500;
/// The time of a slow answer, and of the loss of a connection.
const LATE: Duration = ms(700);

thread_local! {
    /// The server of this thread's run.
    static LEDGER: RefCell<Ledger> = const {
        RefCell::new(Ledger { sessions: BTreeMap::new(), dice: Dice(0) })
    };
}

struct Ledger {
    sessions: BTreeMap<String, Session>,
    dice: Dice,
}

#[derive(Debug)]
struct Session {
    call: String,
    /// The step and the used time of each request that the server has taken.
    requests: Vec<(CreditStep, u64)>,
    is_open: bool,
    /// The time of the requests that were lost on their way, which no node can know.
    lost_s: u64,
    has_slow_answer: bool,
}

impl Session {
    fn charged_s(&self) -> u64 {
        self.requests.iter().map(|(_, used_s)| used_s).sum()
    }

    fn serve(&mut self, request: &CreditRequest) -> CreditAnswer {
        if request.step != CreditStep::Initial && !self.is_open {
            return CreditAnswer { result: UNKNOWN_SESSION_ID, ..CreditAnswer::default() };
        }
        self.requests.push((request.step, request.used_s));
        self.is_open = request.step != CreditStep::Termination;
        let server = "ocs.test".to_owned();
        CreditAnswer { result: SUCCESS, server, granted_s: request.requested, ..<_>::default() }
    }
}

pub(crate) fn configuration() -> String {
    format!(
        "[prepaid]\nquota = \"{QUOTA_S}s\"\non-failure = \"continue\"\n[prepaid.diameter]\n\
         peers = [\"10.9.0.1:3868\"]\norigin-realm = \"sbc.test\"\ndestination-realm = \"ocs.test\"\n\
         timeout = \"{TIMEOUT_MS}ms\"\n"
    )
}

pub(crate) fn begin(dice: Dice) {
    LEDGER.with_borrow_mut(|ledger| ledger.dice = dice);
}

pub(crate) fn connect() -> Connect {
    Box::new(|_, _| Ok(Arc::new(Connection)))
}

impl Ledger {
    /// The end of a request, and the time until then.
    fn take(&mut self, request: &CreditRequest) -> (Result<CreditAnswer, Failure>, Duration) {
        // A session that a node begins again has the same books.
        let name: Vec<_> = request.session.split(';').skip(1).take(2).collect();
        let session = self.sessions.entry(name.join(";")).or_insert_with(|| Session {
            call: request.call.call.clone(),
            requests: Vec::new(),
            is_open: false,
            lost_s: 0,
            has_slow_answer: false,
        });
        let is_unlucky = request.number > 0 && self.dice.percent(12);
        let lost = Err(Failure::Lost(String::new()));
        match is_unlucky.then(|| self.dice.pick(&[0, 1, 2, 3])) {
            Some(0) => (Err(Failure::NotTaken(String::new())), self.dice.ms(0..30)),
            Some(1) => {
                session.lost_s += request.used_s;
                (lost, LATE)
            }
            Some(2) => {
                session.serve(request);
                (lost, LATE)
            }
            Some(_) => {
                session.has_slow_answer = true;
                (Ok(session.serve(request)), LATE)
            }
            None => (Ok(session.serve(request)), self.dice.ms(0..30)),
        }
    }
}

struct Connection;

type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

impl Server for Connection {
    fn run<'a>(&'a self, _: OnRequest<'a>) -> Pending<'a, ()> {
        Box::pin(std::future::pending())
    }

    fn credit<'a>(
        &'a self,
        request: &'a CreditRequest,
    ) -> Pending<'a, Result<CreditAnswer, Failure>> {
        let (answer, takes) = LEDGER.with_borrow_mut(|ledger| ledger.take(request));
        Box::pin(async move {
            sleep(takes).await;
            answer
        })
    }

    fn faults(&self) -> Vec<String> {
        Vec::new()
    }

    fn peers(&self) -> Vec<PeerStatus> {
        vec![PeerStatus { state: PeerState::Open, ..PeerStatus::default() }]
    }
}

/// The CDRs of the leg that a call has called: its own, and that of a call to which a transfer has moved the leg.
fn cdrs_of<'c>(call: &str, all: &'c [Value]) -> Vec<&'c Value> {
    let answered = || all.iter().filter(|cdr| cdr["answered"].is_string());
    let Some(first) = answered().find(|cdr| cdr["call"] == call) else { return Vec::new() };
    let leg = &first["b"]["call_id"];
    answered().filter(|cdr| cdr["a"]["call_id"] == *leg || cdr["b"]["call_id"] == *leg).collect()
}

impl World {
    /// Compares the sum that each session has been charged with the CDRs of its call.
    pub(crate) fn check_charges(&mut self, cdrs: &[Value]) {
        let sessions = LEDGER.with_borrow_mut(|ledger| std::mem::take(&mut ledger.sessions));
        let is_gentle = self.plan.is_gentle();
        for session in sessions.values() {
            let own = cdrs_of(&session.call, cdrs);
            let talked_ms: u64 = own.iter().filter_map(|cdr| cdr["duration_ms"].as_u64()).sum();
            let (charged_s, talked_s) = (session.charged_s(), talked_ms.div_ceil(1_000));
            let is_true = !session.is_open && (charged_s + session.lost_s).abs_diff(talked_s) <= 1;
            let text = format!("{charged_s} s are charged for {talked_ms} ms in {session:?}");
            let is_its =
                |call: &&Call| own.iter().any(|cdr| is_of_caller(cdr, &call.phones[CALLER]));
            let call = self.calls.iter().find(is_its);
            // The CDRs of a transferred leg lack the moment between its calls.
            if !own.is_empty() && charged_s > talked_s + 1 {
                self.report.violation(Kind::ChargedTwice, call, &text);
            } else if is_gentle && !is_true {
                self.report.violation(Kind::WrongCharge, call, &text);
            } else if is_true {
                let has_moved = own
                    .iter()
                    .any(|cdr| cdr["takeovers"].as_array().is_some_and(|all| !all.is_empty()));
                self.report.mark(if has_moved {
                    Mark::TrueChargeAfterMove
                } else {
                    Mark::TrueCharge
                });
            } else {
                self.report.mark(Mark::ChargeOfFault);
            }
            if session.has_slow_answer {
                self.report.mark(Mark::SlowCreditAnswer);
            }
        }
    }
}
