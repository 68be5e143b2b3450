//! A charging server without limits, and the checks that no second is charged twice.
//!
//! The carrier pays for its calls, and the PBX for its transfers. The server recognises a repetition by its
//! number. It loses some requests and some answers, but none of the first ones of a session.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use sbc_diameter::{CreditAnswer, CreditRequest, CreditStep, OnRequest, SUCCESS};
use sbc_prepaid::{Connect, Server};
use serde_json::Value;
use tokio::time::sleep;

use crate::clock::{self, Dice, ms, now};
use crate::report::{Kind, Mark};
use crate::world::World;

const QUOTA_S: u64 = 2;
const ANSWER_WITHIN: Duration = ms(700);

thread_local! {
    /// The server of this thread's run.
    static LEDGER: RefCell<Ledger> = const {
        RefCell::new(Ledger { sessions: BTreeMap::new(), faults: Vec::new(), dice: Dice(0) })
    };
}

struct Ledger {
    sessions: BTreeMap<String, Session>,
    faults: Vec<String>,
    dice: Dice,
}

#[derive(Debug)]
struct Session {
    call: String,
    began: Duration,
    /// The step and the used time of each request.
    requests: Vec<(CreditStep, u64)>,
    repetitions: u64,
}

impl Session {
    fn charged_s(&self) -> u64 {
        self.requests.iter().map(|(_, used_s)| used_s).sum()
    }

    fn is_closed(&self) -> bool {
        self.requests.last().is_some_and(|(step, _)| *step == CreditStep::Termination)
    }
}

pub(crate) fn configuration() -> String {
    format!(
        "[prepaid]\nquota = \"{QUOTA_S}s\"\non-failure = \"continue\"\n[prepaid.diameter]\n\
         peers = [\"10.9.0.1:3868\"]\norigin-realm = \"sbc.test\"\ndestination-realm = \"ocs.test\"\n"
    )
}

pub(crate) fn begin(dice: Dice) {
    LEDGER.with_borrow_mut(|ledger| ledger.dice = dice);
}

pub(crate) fn connect() -> Connect {
    Box::new(|_, _| Ok(Arc::new(Connection)))
}

impl Ledger {
    fn serve(&mut self, request: &CreditRequest) -> CreditAnswer {
        let true_now = now() + clock::skipped();
        let session = self.sessions.entry(request.session.clone()).or_insert_with(|| Session {
            call: request.call.call.clone(),
            began: true_now,
            requests: Vec::new(),
            repetitions: 0,
        });
        let content = (request.step, request.used_s);
        let is_sound = match session.requests.get(request.number as usize) {
            Some(known) if *known == content => {
                session.repetitions += 1;
                true
            }
            // A node that has missed the whole life of its row may begin it again.
            _ if session.is_closed() => return CreditAnswer { result: 5002, ..Default::default() },
            Some(_) => false,
            None => {
                session.requests.push(content);
                session.requests.len() == request.number as usize + 1
            }
        };
        if !is_sound {
            self.faults.push(format!("{request:?} does not follow in {session:?}"));
        }
        if session.charged_s() > (true_now - session.began).as_secs() + 2 {
            self.faults.push(format!("{session:?} has used more time than has passed"));
        }
        CreditAnswer { result: SUCCESS, granted_s: request.requested_s, ..CreditAnswer::default() }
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
    ) -> Pending<'a, Result<CreditAnswer, String>> {
        let (answer, takes) = LEDGER.with_borrow_mut(|ledger| {
            let is_lost = request.number > 0 && ledger.dice.percent(6);
            let answer = (!is_lost || ledger.dice.percent(50)).then(|| ledger.serve(request));
            match is_lost {
                true => (None, ANSWER_WITHIN),
                false => (answer, ledger.dice.ms(0..30)),
            }
        });
        Box::pin(async move {
            sleep(takes).await;
            answer.ok_or_else(|| "no answer".to_owned())
        })
    }

    fn faults(&self) -> Vec<String> {
        Vec::new()
    }

    fn is_connected(&self) -> bool {
        true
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
        let (sessions, faults) = LEDGER.with_borrow_mut(|ledger| {
            (std::mem::take(&mut ledger.sessions), std::mem::take(&mut ledger.faults))
        });
        for fault in faults {
            self.report.violation(Kind::ChargedTwice, None, &fault);
        }
        let is_gentle = self.plan.is_gentle();
        for session in sessions.values() {
            let own = cdrs_of(&session.call, cdrs);
            let talked_ms: u64 = own.iter().filter_map(|cdr| cdr["duration_ms"].as_u64()).sum();
            let charged_s = session.charged_s();
            let is_true = session.is_closed() && charged_s.abs_diff(talked_ms.div_ceil(1_000)) <= 1;
            let text = format!("{charged_s} s are charged for {talked_ms} ms in {session:?}");
            // A call whose end no living node has seen costs its last grant.
            if !own.is_empty() && charged_s > talked_ms.div_ceil(1_000) + QUOTA_S + 1 {
                self.report.violation(Kind::ChargedTwice, None, &text);
            } else if is_gentle && !is_true {
                self.report.violation(Kind::WrongCharge, None, &text);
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
            if session.repetitions > 0 {
                self.report.mark(Mark::RepeatedCreditRequest);
            }
        }
    }
}
