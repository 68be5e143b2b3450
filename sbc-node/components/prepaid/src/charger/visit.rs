//! The visit of a session: claims it if it is this node's to continue, lets it follow its call, writes its row,
//! sends its open request, and finds the time of the next visit.

use std::time::{Duration, Instant};

use sbc_config::interconnect::OnFailure;
use sbc_core::call_id::CallId;
use sbc_store::table::Row;

use super::entry::{Entry, Exchange};
use super::{AGAIN, Charger, Key, Lease};
use crate::calls::Call;
use crate::contract::{Cluster, Output};
use crate::index::Link;
use crate::session::Session;

/// A leg that a transfer moves belongs to no call for a moment, and a call that moves may have no record yet. If it
/// ends soon after the move, its last node needs this time to claim the row.
const ABSENT_MAX: Duration = Duration::from_secs(1);
/// The last report of a call is given up after this time.
const LAST_REPORT: Duration = Duration::from_secs(3_600);

fn links_of(session: &Session) -> Vec<Link> {
    let leg = session.answered.iter().map(|(_, tag)| Link::Leg(tag.as_str().into()));
    leg.chain([Link::Call(CallId(session.call)), Link::Owner(session.owner)]).collect()
}

impl Charger {
    pub(super) fn visit(&mut self, cluster: &dyn Cluster, key: &Key) {
        #[cfg(test)]
        {
            self.visits += 1;
        }
        self.set_timer(key, None);
        self.parked.remove(key);
        let row = self.rows.get(key);
        let entry = self.own.remove(key).or_else(|| self.claim(cluster, key, row.as_ref()?));
        let entry = entry.and_then(|entry| self.advance(cluster, key, entry, row.as_ref()));
        let session = entry.as_ref().map(|entry| &entry.session).or(row.as_ref());
        self.sessions.set(key, session.map(links_of).unwrap_or_default());
        let has_ended = session.is_none_or(|session| session.ended_ms().is_some());
        let is_here = session.and_then(|session| self.calls.of(session)).is_some_and(Call::is_here);
        if has_ended || is_here || !self.timer_of.contains_key(key) {
            self.absent_since.remove(key);
        }
        if let Some(entry) = entry {
            debug_assert!(entry.session.ended_ms().is_none() || self.will_be_visited(key, &entry));
            self.own.insert(key.clone(), entry);
        }
    }

    fn will_be_visited(&self, key: &Key, entry: &Entry) -> bool {
        matches!(entry.exchange, Exchange::Initial(_) | Exchange::Sent { .. })
            || self.timer_of.contains_key(key)
            || self.writing.contains(key)
            || self.parked.contains(key)
    }

    /// Whether this node may act. If not, the session is visited again when it may.
    fn holds_lease_for(&mut self, key: &Key) -> bool {
        if self.lease != Lease::Held {
            self.parked.insert(key.clone());
        }
        self.lease == Lease::Held
    }

    /// Takes a row whose call has come here, or has ended with its node. The first write makes that known.
    fn claim(&mut self, cluster: &dyn Cluster, key: &Key, row: &Session) -> Option<Entry> {
        self.config.as_ref()?;
        let call = self.calls.of(row);
        let is_known = call.is_some_and(|call| !call.is_overruled);
        let has_come = call.is_some_and(Call::was_last_here) && row.ended_ms().is_none();
        let has_owner = row.owner != self.node && self.live_nodes.contains(&row.owner);
        if (has_owner && !has_come) || !self.holds_lease_for(key) {
            return None;
        }
        let mut gone_at = self.now.at;
        if !has_come && row.ended_ms().is_none() {
            // A node that takes the call over will claim the row.
            let gone = self.gone_at(cluster, key, CallId(row.call));
            gone_at = gone.inspect_err(|at| self.set_timer(key, Some(*at))).ok()?;
        }
        let mut session = row.clone();
        session.owner = self.node;
        session.take_clock(self.now.offset_ms);
        let answered_ms = session.answered.as_ref().map_or(0, |(at_ms, _)| *at_ms);
        if let Some(since_ms) = cluster.unserved_since(answered_ms) {
            session.note_silence(Some(since_ms), self.now.unix_ms);
        }
        if !is_known {
            session.end_unseen(self.now.unix_ms(gone_at));
        }
        let is_open = session.open_number().is_some();
        let exchange = if is_open { Exchange::Unsure } else { Exchange::None };
        Some(Entry::new(session, exchange, self.now))
    }

    /// Does all that is due for a session of this node. `None` if the node is done with it.
    fn advance(
        &mut self,
        cluster: &dyn Cluster,
        key: &Key,
        mut entry: Entry,
        row: Option<&Session>,
    ) -> Option<Entry> {
        if matches!(entry.exchange, Exchange::Initial(_)) {
            return Some(entry);
        }
        entry.has_row |= row.is_some_and(|row| row.owner == self.node);
        entry.follow_clock(self.now);
        entry.follow_call(&self.calls, self.now);
        if !self.holds_lease_for(key) {
            return Some(entry);
        }
        let look_at = self.follow_end(cluster, key, &mut entry);
        let is_given_up = entry.gives_up_at.is_some_and(|at| at <= self.now.at);
        if entry.session.is_over() || is_given_up || self.config.is_none() {
            self.write(key, None);
            return self.writing.contains(key).then_some(entry);
        }
        let credit_at = self.follow_credit(&mut entry);
        self.write(key, Some(&entry.session));
        let retry_at = self.send(&mut entry, row);
        self.set_timer(key, [look_at, credit_at, retry_at].into_iter().flatten().min());
        Some(entry)
    }

    /// The time since which no node has had a call. The error is the time of the next look, until that is sure.
    fn gone_at(
        &mut self,
        cluster: &dyn Cluster,
        key: &Key,
        call: CallId,
    ) -> Result<Instant, Instant> {
        if cluster.has_call(call) {
            self.absent_since.remove(key);
            return Err(self.now.at + ABSENT_MAX);
        }
        let since = *self.absent_since.entry(key.clone()).or_insert(self.now.at);
        if self.now.at < since + ABSENT_MAX {
            return Err(since + ABSENT_MAX);
        }
        Ok(since)
    }

    /// Ends the session of a call that has gone on nowhere. Returns the time of the next look, until that is known.
    fn follow_end(
        &mut self,
        cluster: &dyn Cluster,
        key: &Key,
        entry: &mut Entry,
    ) -> Option<Instant> {
        if entry.session.ended_ms().is_none() {
            let end = self.calls.of(&entry.session)?.report(self.now).end?;
            let call = CallId(entry.session.call);
            if end.may_go_on {
                if let Err(look_at) = self.gone_at(cluster, key, call) {
                    return Some(look_at);
                }
            } else if cluster.has_call(call) {
                // The record is about to be deleted, unless another node has overruled the end.
                return Some(self.now.at + AGAIN);
            }
            entry.session.end(end.at_ms);
        }
        entry.gives_up_at.get_or_insert(self.now.at + LAST_REPORT);
        None
    }

    /// Opens the request that is due, and ends a call without credit. Returns the time at which to do it again.
    fn follow_credit(&mut self, entry: &mut Entry) -> Option<Instant> {
        let Entry { session, exchange, .. } = entry;
        // Nobody knows for how long a call that has left goes on.
        let is_here = self.calls.of(session).is_some_and(Call::is_here);
        if !is_here && session.ended_ms().is_none() {
            return None;
        }
        let now_ms = self.now.unix_ms;
        session.advance(now_ms);
        let gives_up =
            exchange.is_failing() && self.config.as_ref()?.on_failure == OnFailure::Terminate;
        if session.is_spent(now_ms, gives_up) {
            self.out.push_back(Output::NoCredit(CallId(session.call)));
            return Some(self.now.at + 4 * AGAIN);
        }
        let due_ms = session.due_ms(gives_up)?;
        debug_assert!(due_ms > now_ms, "{session:?} has work at {now_ms}");
        Some(self.now.at + Duration::from_millis(due_ms.saturating_sub(now_ms).max(1)))
    }

    /// Brings the row up to date, unless an earlier write is open.
    fn write(&mut self, key: &Key, session: Option<&Session>) {
        if self.rows.value(key) != session.map(Row::encode).as_ref()
            && self.writing.insert(key.clone())
        {
            self.out.push_back(Output::Write(self.rows.swap(key, session)));
        }
    }

    /// Sends the open request once the row has it. Returns the time of a repetition that has to wait.
    fn send(&mut self, entry: &mut Entry, row: Option<&Session>) -> Option<Instant> {
        let is_repeated = match entry.exchange {
            Exchange::None => false,
            Exchange::Failed { again_at } if self.now.at < again_at => return Some(again_at),
            Exchange::Unsure | Exchange::Failed { .. } => true,
            Exchange::Initial(_) | Exchange::Sent { .. } => return None,
        };
        row.filter(|row| row.owner == self.node && row.has_request_of(&entry.session))?;
        let request = entry.session.request(self.config.as_ref()?, is_repeated)?;
        entry.exchange = Exchange::Sent { has_failed: entry.exchange.is_failing() };
        self.out.push_back(Output::Request(Box::new(request)));
        None
    }
}
