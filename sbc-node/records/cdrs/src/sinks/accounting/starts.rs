//! Sessions whose Start no server has confirmed yet.

use std::collections::VecDeque;

use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::packet::Report;

/// Maximum number of waiting Starts; the oldest is dropped first.
const STARTS_MAX: usize = 65_536;

impl State {
    fn put(&mut self, start: Report) {
        if self.waiting.len() >= STARTS_MAX {
            self.waiting.pop_front();
        }
        self.waiting.push_back(start);
    }
}

/// The Starts of a sink. They outlive a reload.
#[derive(Debug, Default)]
pub(in crate::sinks) struct Starts {
    state: Mutex<State>,
    settled: Notify,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<Report>,
    /// The Starts in flight, by session.
    sent: HashMap<String, Report>,
}

impl Starts {
    pub(super) fn add(&self, start: Report) {
        self.state.lock().put(start);
    }

    /// The next Start to send. [`Starts::settle`] must follow.
    pub(super) fn next(&self) -> Option<Report> {
        let mut state = self.state.lock();
        let start = state.waiting.pop_front()?;
        state.sent.insert(start.session.clone(), start.clone());
        Some(start)
    }

    /// The Start of a session that has ended, if no server has confirmed it. Waits while it is on
    /// its way: a Stop must not overtake it.
    pub(super) async fn of(&self, session: &str) -> Option<Report> {
        loop {
            let settled = self.settled.notified();
            {
                let mut state = self.state.lock();
                if !state.sent.contains_key(session) {
                    let at = state.waiting.iter().position(|start| start.session == session)?;
                    let start = state.waiting.remove(at)?;
                    state.sent.insert(session.to_owned(), start.clone());
                    return Some(start);
                }
            }
            settled.await;
        }
    }

    /// A Start was sent; an unconfirmed one waits again.
    pub(super) fn settle(&self, session: &str, confirmed: bool) {
        let mut state = self.state.lock();
        if let Some(start) = state.sent.remove(session)
            && !confirmed
        {
            state.put(start);
        }
        drop(state);
        self.settled.notify_waiters();
    }

    /// Queues the Starts in flight again, after their sender has stopped.
    pub(super) fn recover(&self) {
        let mut state = self.state.lock();
        let sent = std::mem::take(&mut state.sent);
        sent.into_values().for_each(|start| state.put(start));
        drop(state);
        self.settled.notify_waiters();
    }
}
