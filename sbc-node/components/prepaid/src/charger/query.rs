//! The first request of a session, for whose answer a call or a text waits.
//!
//! The wait for one peer ends when its answer is slow. The session stays, so that credit which is granted too
//! late is given back.

use std::time::Instant;

use sbc_config::interconnect::OnFailure;
use sbc_contract::call_id::CallId;
use sbc_contract::consult::Charge;
use sbc_diameter::{CreditAnswer, PeerState, SUCCESS};
use sbc_runtime::text_credit::{TextCharge, TextDebit};
use sbc_store::table::Row;

use super::entry::{Asker, CreditQuery, Entry, Exchange};
use super::{Charger, Key};
use crate::contract::{Output, Ticket};
use crate::index::Link;
use crate::parties::Parties;
use crate::session::{CREDIT_LIMIT_REACHED, NOT_APPLICABLE, Session, key_of};

impl Charger {
    pub(super) fn ask_for_call(&mut self, ticket: Ticket, charge: &Charge, random: u32) {
        self.random ^= random;
        let id = self.session_id(charge.id, u64::from(random));
        let session = Session::new(id, self.node, charge.id.0, Parties::of(charge));
        self.ask(Asker::Core(ticket), session);
    }

    pub(super) fn ask_for_text(&mut self, random: u64, text: &TextCharge) {
        if self.config.as_ref().is_none_or(|config| !config.charges_texts) {
            return self.reply(Asker::Gateway(random), Ok(None));
        }
        let id = self.session_id("text", random);
        let session = Session::of_text(id, self.node, Parties::of_text(text), text.parts);
        self.ask(Asker::Gateway(random), session);
    }

    pub(super) fn refund(&mut self, random: u64, debit: TextDebit) {
        let session = Session::of_refund(self.session_id("text", random), self.node, debit);
        if !self.has_room() {
            return self.note_unsettled(&session, "its refund has found no room");
        }
        self.add(Entry::new(session, self.now));
    }

    fn ask(&mut self, asker: Asker, mut session: Session) {
        if !self.has_room() {
            let result = self.without_answer();
            if result.is_ok() {
                self.note_unsettled(&session, "its session has found no room");
            }
            return self.reply(asker, result.map(|()| None));
        }
        session.take_clock(self.now.offset_ms);
        let mut entry = Entry::new(session, self.now);
        entry.query = Some(CreditQuery { asker, asked_at: self.now.at });
        self.add(entry);
    }

    fn has_room(&self) -> bool {
        self.config.is_some() && self.own.len() < Session::KIND.rows_max
    }

    pub(super) fn add(&mut self, entry: Entry) {
        let key = Key::from(key_of(&entry.session.id));
        self.own.insert(key.clone(), entry);
        self.due.insert(key);
    }

    /// RFC 6733 §8.8: it begins with the name of this node.
    fn session_id(&self, subject: impl std::fmt::Display, random: u64) -> String {
        let host = self.config.as_ref().map_or("", |config| &config.peers.origin_host);
        format!("{host};{subject};{random}")
    }

    /// The id of a further session for a call.
    pub(super) fn next_session_id(&mut self, call: u64) -> String {
        // A linear congruential generator, whose numbers come again only after 2^32.
        self.random = self.random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        self.session_id(CallId(call), u64::from(self.random))
    }

    /// Sends the first request, or stops waiting for its answer. Returns the time at which to look again.
    pub(super) fn follow_query(&mut self, key: &Key, entry: &mut Entry) -> Option<Instant> {
        let asked_at = entry.query?.asked_at;
        if let Exchange::Sent { route, slow_at } = &entry.exchange {
            if self.now.at < *slow_at {
                return Some(*slow_at);
            }
            entry.tried.push(route.clone());
            self.stop_waiting(entry);
            return None;
        }
        let config = self.config.as_ref();
        let route = config.and_then(|_| entry.session.home().route(&self.peers, &entry.tried));
        if let Some(route) = route {
            entry.session.open(self.now.unix_ms, &route);
            return self.send(entry, route);
        }
        // A call that comes right after a start or a reload must not fail because the client is new.
        let until = config.map_or(asked_at, |config| asked_at + config.peers.timeout);
        if self.now.at < until && self.peers.iter().any(|peer| peer.state == PeerState::New) {
            self.unrouted.insert(key.clone());
            return Some(until);
        }
        self.unsent += u64::from(entry.tried.is_empty());
        self.reply_without_answer(entry);
        None
    }

    /// The first request is slow or lost. A call asks the next peer in a session of its own. A text does not,
    /// because it could be debited twice.
    pub(super) fn stop_waiting(&mut self, entry: &mut Entry) {
        let Some(CreditQuery { asker: Asker::Core(_), .. }) = entry.query else {
            return self.reply_without_answer(entry);
        };
        let Session { call, parties, .. } = &entry.session;
        let mut next = Session::new(self.next_session_id(*call), self.node, *call, parties.clone());
        if next.home().route(&self.peers, &entry.tried).is_none() {
            return self.reply_without_answer(entry);
        }
        next.take_clock(self.now.offset_ms);
        let mut next = Entry::new(next, self.now);
        next.query = entry.query.take();
        next.tried = std::mem::take(&mut entry.tried);
        entry.session.end(0);
        self.add(next);
    }

    fn without_answer(&self) -> Result<(), u16> {
        match self.config.as_ref().map(|config| config.on_failure) {
            Some(OnFailure::Continue) => Ok(()),
            Some(OnFailure::Terminate) | None => Err(503),
        }
    }

    /// A call or a text that goes on without an answer keeps its session, and is charged when a server is back.
    fn reply_without_answer(&mut self, entry: &mut Entry) {
        self.settle_query(entry, self.without_answer());
    }

    /// Replies by the answer that the session has just taken. A text has asked for so many parts.
    pub(super) fn reply_with(
        &mut self,
        entry: &mut Entry,
        answer: &CreditAnswer,
        parts: Option<u32>,
    ) {
        let is_enough = parts.map_or(answer.granted_s > 0, |_| entry.session.parts() == parts);
        let result = match answer.result {
            SUCCESS if is_enough => Ok(()),
            NOT_APPLICABLE => Ok(()),
            SUCCESS | CREDIT_LIMIT_REACHED => Err(402),
            _ => Err(403),
        };
        self.settle_query(entry, result);
    }

    fn settle_query(&mut self, entry: &mut Entry, result: Result<(), u16>) {
        let Some(CreditQuery { asker, .. }) = entry.query.take() else { return };
        let session = &mut entry.session;
        if let Asker::Core(_) = asker {
            // A party pays only for its last target.
            self.end_unused(CallId(session.call), &session.parties);
        }
        if let Err(status) = result {
            session.status = status;
            session.end(0);
        }
        self.reply(asker, result.map(|()| session.release_text()));
    }

    fn reply(&mut self, asker: Asker, result: Result<Option<TextDebit>, u16>) {
        self.out.push_back(match asker {
            Asker::Core(ticket) => Output::Reply(ticket, result.map(drop)),
            Asker::Gateway(id) => Output::Paid(id, result.map(|debit| debit.map(Box::new))),
        });
    }

    /// Ends this payer's earlier sessions for the call, with no time used.
    pub(super) fn end_unused(&mut self, call: CallId, payer: &Parties) {
        for key in self.sessions.find(Link::Call(call)) {
            let Some(entry) = self.own.get_mut(key) else { continue };
            if entry.query.is_none() && entry.session.parties.has_payer_of(payer) {
                entry.session.end(0);
                self.due.insert(key.clone());
            }
        }
    }
}
