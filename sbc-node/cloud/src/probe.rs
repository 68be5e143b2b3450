//! The provider `probe`: a load balancer asks each node whether it wants the packets of a group.
//!
//! `GET /groups/N` is answered with 200 by the node that should get them, and with 503 by the others.
//! The balancer never says what it has decided, so its questions are the only sign of that.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use sbc_listen::Limits;
use sbc_listen::http::Server;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use crate::provider::{Failure, Group, IsWanted, Operation, Place, Provider};

/// The answers of 200 in a row after which a balancer delivers. The usual thresholds are 1 and 2.
const ANSWERS_TO_DELIVER: u32 = 3;
/// A balancer that has not asked for this time has forgotten this node.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The time that a check waits for a question, so that a node that has just started passes.
const CHECK_TIME: Duration = Duration::from_secs(8);
const LIMITS: Limits =
    Limits { server: "probe", connections_max: 256, wait_max: Duration::from_secs(5) };
const HEAD_BYTES_MAX: usize = 8_192;

/// The questions about one group.
#[derive(Clone, Copy, Default)]
struct Questions {
    last: Option<Instant>,
    /// The answers of 200 since the last other one.
    accepted: u32,
}

impl Questions {
    fn are_recent(&self, now: Instant) -> bool {
        self.last.is_some_and(|last| now.saturating_duration_since(last) < SILENCE_MAX)
    }

    fn answer(&mut self, now: Instant, is_wanted: bool) {
        let before = if self.are_recent(now) { self.accepted } else { 0 };
        self.accepted = if is_wanted { before.saturating_add(1) } else { 0 };
        self.last = Some(now);
    }

    fn place(&self, now: Instant, group: u32) -> Result<Place, Failure> {
        if !self.are_recent(now) {
            return Err(not_asked(group));
        }
        Ok(if self.accepted >= ANSWERS_TO_DELIVER {
            Place::Here
        } else {
            Place::elsewhere("the former machine")
        })
    }
}

fn not_asked(group: u32) -> Failure {
    Failure::new(format!("no load balancer asks this node for /groups/{group}"))
}

struct Answers {
    is_wanted: IsWanted,
    /// It has the configured groups only.
    questions: watch::Sender<BTreeMap<u32, Questions>>,
}

/// See the [module](self).
pub(crate) struct Probe {
    answers: Arc<Answers>,
    server: AbortHandle,
}

impl Probe {
    pub(crate) fn open(
        listen: SocketAddr,
        groups: &[Group],
        is_wanted: IsWanted,
    ) -> Result<Probe, Failure> {
        let listener = std::net::TcpListener::bind(listen);
        let probe = listener.and_then(|listener| Probe::serve(listener, groups, is_wanted));
        probe.map_err(|error| Failure::new(format!("cannot listen on {listen}: {error}")))
    }

    fn serve(
        listener: std::net::TcpListener,
        groups: &[Group],
        is_wanted: IsWanted,
    ) -> std::io::Result<Probe> {
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let questions = groups.iter().map(|group| (group.number, Questions::default())).collect();
        let answers = Arc::new(Answers { is_wanted, questions: watch::Sender::new(questions) });
        let router =
            Router::new().route("/groups/{group}", get(answer)).with_state(Arc::clone(&answers));
        let server = Server {
            limits: LIMITS,
            head_bytes_max: HEAD_BYTES_MAX,
            keep_alive: false,
            tls: None,
            router,
        };
        let server = tokio::spawn(sbc_listen::http::serve(listener, server)).abort_handle();
        Ok(Probe { answers, server })
    }

    async fn wait_for_questions(&self, groups: &[Group]) -> Result<(), Failure> {
        let unasked = |all: &BTreeMap<u32, Questions>| {
            let is_asked =
                |number: &u32| all.get(number).is_some_and(|one| one.are_recent(Instant::now()));
            groups.iter().map(|group| group.number).find(|number| !is_asked(number))
        };
        let mut questions = self.answers.questions.subscribe();
        // The result is read from the table.
        let _ = timeout(CHECK_TIME, questions.wait_for(|all| unasked(all).is_none())).await;
        unasked(&questions.borrow()).map_or(Ok(()), |group| Err(not_asked(group)))
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn answer(State(answers): State<Arc<Answers>>, Path(group): Path<u32>) -> StatusCode {
    if !answers.questions.borrow().contains_key(&group) {
        return StatusCode::NOT_FOUND;
    }
    let is_wanted = (answers.is_wanted)(group);
    answers
        .questions
        .send_modify(|all| all.entry(group).or_default().answer(Instant::now(), is_wanted));
    if is_wanted { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

impl Provider for Probe {
    /// The next question of the balancer gets the new answer.
    fn assign<'a>(&'a self, _: &'a Group, _: u64) -> Operation<'a, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn locate<'a>(&'a self, group: &'a Group) -> Operation<'a, Place> {
        let questions = self.answers.questions.borrow().get(&group.number).copied();
        Box::pin(std::future::ready(
            questions.unwrap_or_default().place(Instant::now(), group.number),
        ))
    }

    fn check<'a>(&'a self, groups: &'a [Group]) -> Operation<'a, ()> {
        Box::pin(self.wait_for_questions(groups))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use sbc_http::{Client, Url};

    use super::*;

    #[test]
    fn a_group_is_here_while_the_balancer_keeps_getting_200() {
        let (mut questions, now) = (Questions::default(), Instant::now());
        assert_eq!(questions.place(now, 1), Err(not_asked(1)));
        for (is_wanted, is_here) in
            [(true, false), (true, false), (true, true), (false, false), (true, false)]
        {
            questions.answer(now, is_wanted);
            assert_eq!(questions.place(now, 1) == Ok(Place::Here), is_here);
        }
        questions.answer(now, true);
        assert_eq!(questions.place(now + SILENCE_MAX, 1), Err(not_asked(1)));
        questions.answer(now + SILENCE_MAX, true);
        assert_ne!(questions.place(now + SILENCE_MAX, 1), Ok(Place::Here));
    }

    #[tokio::test]
    async fn only_the_node_that_wants_a_group_answers_200() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let holds = Arc::new(AtomicBool::new(false));
        let wants = Arc::clone(&holds);
        let is_wanted: IsWanted =
            Arc::new(move |group| group == 1 && wants.load(Ordering::Relaxed));
        let groups = [1, 2].map(|number| Group { number, addresses: Vec::new() });
        let probe = Probe::serve(listener, &groups, Arc::clone(&is_wanted)).unwrap();
        let client = Client::new(None, 1_024).unwrap();
        let ask = async |path: &str| {
            let url = Url::parse(&format!("http://{address}{path}")).unwrap();
            client.send(client.get(url)).await.unwrap().status
        };
        assert_eq!(ask("/groups/1").await, 503);
        holds.store(true, Ordering::Relaxed);
        for (path, status) in [
            ("/groups/1", 200),
            ("/groups/2", 503),
            ("/groups/3", 404),
            ("/groups/x", 400),
            ("/", 404),
        ] {
            assert_eq!(ask(path).await, status, "{path}");
        }
        assert_eq!(probe.check(&groups).await, Ok(()));
        let taken = Probe::open(address, &groups, is_wanted).err().unwrap();
        assert!(taken.to_string().starts_with("cannot listen on 127.0.0.1:"));
    }
}
