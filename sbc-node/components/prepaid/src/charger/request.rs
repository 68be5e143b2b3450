//! The path of a session's requests: their routes, and the ways in which they end.

use std::time::Instant;

use sbc_diameter::{CreditAnswer, Failure, PeerState};

use super::entry::{Entry, Exchange};
use super::{Charger, Key};
use crate::contract::Output;
use crate::route::Route;
use crate::session::{Session, key_of};

impl Charger {
    /// Opens the request that is due, if a peer can take it. Returns the end of a pause.
    pub(super) fn open_request(&mut self, key: &Key, entry: &mut Entry) -> Option<Instant> {
        if !entry.session.has_due_request(self.now.unix_ms) {
            return None;
        }
        entry.paused_until.take_if(|until| *until <= self.now.at);
        if entry.paused_until.is_none() {
            match entry.session.home().route(&self.peers, &entry.tried) {
                Some(route) => {
                    entry.session.open(self.now.unix_ms, &route);
                    entry.exchange = Exchange::Opened(route);
                }
                None if entry.tried.is_empty() => _ = self.unrouted.insert(key.clone()),
                None => entry.pause(self.now.at),
            }
        }
        entry.paused_until
    }

    /// Sends the open request once the row has it, and gives up one whose slow answer would end a call that
    /// another server can continue. Returns the time at which the answer will be slow.
    pub(super) fn follow_request(
        &mut self,
        entry: &mut Entry,
        row: Option<&Session>,
    ) -> Option<Instant> {
        match entry.exchange.clone() {
            Exchange::None => {}
            Exchange::Opened(route) if !self.is_open(&route) => {
                entry.session.withdraw();
                entry.exchange = Exchange::None;
            }
            Exchange::Opened(route) => {
                row.filter(|row| row.owner == self.node && row.has_request_of(&entry.session))?;
                return self.send(entry, route);
            }
            Exchange::Sent { slow_at, .. } if self.now.at < slow_at => return Some(slow_at),
            Exchange::Sent { route, .. } => {
                let tried = [&entry.tried[..], &[route]].concat();
                let session = &mut entry.session;
                if session.is_renewing() && session.home().route(&self.peers, &tried).is_some() {
                    self.note_loss(session);
                    session.lose();
                    entry.tried = tried;
                    entry.exchange = Exchange::None;
                }
            }
        }
        None
    }

    /// The open request of a session is about to count as lost.
    pub(super) fn note_loss(&mut self, session: &Session) {
        if session.has_stake() {
            self.note_unsettled(session, "a request about it has had no answer");
        }
    }

    pub(super) fn note_unsettled(&mut self, session: &Session, reason: &'static str) {
        self.out.push_back(Output::Unsettled(session.parties.call.clone(), reason));
    }

    fn is_open(&self, route: &Route) -> bool {
        self.peers.iter().any(|peer| peer.name == route.peer && peer.state == PeerState::Open)
    }

    /// Returns the time at which the answer will be slow.
    pub(super) fn send(&mut self, entry: &mut Entry, route: Route) -> Option<Instant> {
        let config = self.config.as_ref()?;
        let request = entry.session.request(config, &route)?;
        let slow_at = self.now.at + config.peers.timeout;
        entry.exchange = Exchange::Sent { route, slow_at };
        self.out.push_back(Output::Request(Box::new(request)));
        Some(slow_at)
    }

    pub(super) fn take_answer(
        &mut self,
        id: &str,
        number: u32,
        answer: Result<CreditAnswer, Failure>,
    ) {
        let Some((key, mut entry)) = self.own.remove_entry(key_of(id)) else { return };
        // The session may have gone on without this answer.
        if entry.session.awaits(id, number)
            && let Exchange::Sent { route, .. } = entry.exchange.clone()
        {
            entry.exchange = Exchange::None;
            entry.follow_clock(self.now);
            self.end_request(&mut entry, route, answer);
            self.due.insert(key.clone());
        }
        self.own.insert(key, entry);
    }

    fn end_request(
        &mut self,
        entry: &mut Entry,
        route: Route,
        answer: Result<CreditAnswer, Failure>,
    ) {
        if answer.as_ref().is_ok_and(|it| entry.session.is_left_open_by(it, self.now.unix_ms)) {
            self.note_unsettled(&entry.session, "the server has refused a request about it");
        }
        let parts = entry.session.parts();
        match (answer, &self.config) {
            (Ok(answer), Some(config)) => {
                entry.is_behind &= !entry.session.is_renewing();
                entry.session.take_answer(self.now.unix_ms, config, &route, &answer);
                entry.end_failures();
                self.reply_with(entry, &answer, parts);
            }
            (Err(Failure::NotTaken(_)), _) => {
                entry.session.withdraw();
                entry.tried.push(route);
            }
            (Err(Failure::Lost(_)), _) | (Ok(_), None) => {
                self.note_loss(&entry.session);
                entry.session.lose();
                entry.tried.push(route);
                self.stop_waiting(entry);
            }
        }
    }
}
