//! The tick of a session: claims it if it is this node's to continue, lets it follow its call, writes its row,
//! sends its open request, and finds the time of the next tick.

use std::time::{Duration, Instant};

use sbc_contract::call_id::CallId;
use sbc_store::table::Row;

use super::entry::Entry;
use super::{AGAIN, Charger, Key, Lease};
use crate::calls::Call;
use crate::contract::{Cluster, Output};
use crate::index::Link;
use crate::session::{Session, key_of};

/// A leg that a transfer moves belongs to no call for a moment.
const ABSENT_MAX: Duration = Duration::from_secs(1);
/// The node that has seen the end of a call gets this time to claim its row, which is more than a write may take.
const UNSEEN_AFTER: Duration = Duration::from_secs(6);
/// The time that a living owner gets to close a request, before the node with its call claims the row. It covers
/// the default timeout and a usual write. It counts from when this node first sees the request in the row, so no
/// further move or transfer prolongs it.
const HAND_OVER: Duration = Duration::from_millis(3_500);
/// The last report of a call is given up after this time.
const LAST_REPORT: Duration = Duration::from_secs(3_600);

fn links_of(session: &Session) -> Vec<Link> {
    let leg = session.answered.iter().map(|(_, tag)| Link::Leg(tag.as_str().into()));
    leg.chain([Link::Call(CallId(session.call)), Link::Owner(session.owner)]).collect()
}

impl Charger {
    pub(super) fn tick(&mut self, cluster: &dyn Cluster, key: &Key) {
        #[cfg(test)]
        {
            self.ticks += 1;
        }
        self.set_timer(key, None);
        self.parked.remove(key);
        self.unrouted.remove(key);
        let row = self.rows.get(key);
        self.follow_foreign_request(key, row.as_ref());
        self.follow_taken(key, row.as_ref());
        let entry = self.own.remove(key).or_else(|| self.claim(cluster, key, row.as_ref()?));
        let entry = entry.and_then(|entry| self.advance(cluster, key, entry, row.as_ref()));
        let taken = self.taken.get(key).map(|(_, entry)| entry);
        let session = entry.as_ref().or(taken).map(|entry| &entry.session).or(row.as_ref());
        self.sessions.set(key, session.map(links_of).unwrap_or_default());
        let has_ended = session.is_none_or(|session| session.ended_ms().is_some());
        let is_here = session.and_then(|session| self.calls.of(session)).is_some_and(Call::is_here);
        if has_ended || is_here || !self.timers.is_set(key) {
            self.absent_since.remove(key);
        }
        if let Some(entry) = entry {
            debug_assert_eq!(key_of(&entry.session.id), &**key, "a session has another's key");
            debug_assert_eq!(entry.session.owner, self.node, "it runs another node's session");
            debug_assert!(!self.taken.contains_key(key), "a session is both own and taken");
            self.own.insert(key.clone(), entry);
        }
    }

    /// Whether this node may act. If not, the session is visited again when it may.
    fn holds_lease_for(&mut self, key: &Key) -> bool {
        if self.lease != Lease::Held {
            self.parked.insert(key.clone());
        }
        self.lease == Lease::Held
    }

    fn follow_foreign_request(&mut self, key: &Key, row: Option<&Session>) {
        let known = self.foreign_requests.remove(key);
        if let Some(row) = row.filter(|row| row.is_open() && row.owner != self.node) {
            let same = known.filter(|(attempt, _)| *attempt == row.attempts);
            self.foreign_requests.insert(key.clone(), same.unwrap_or((row.attempts, self.now.at)));
        }
    }

    /// Begins a new session for a call that has stayed here while another node has closed its row. That node has
    /// taken the call for gone, and has reported no time of its own.
    fn follow_taken(&mut self, key: &Key, row: Option<&Session>) {
        let Some((since, _)) = self.taken.get(key) else { return };
        // The core may have yet to report that the call has moved.
        let sure_at = *since + ABSENT_MAX;
        if row.is_some_and(|row| row.ended_ms().is_none()) {
            self.taken.remove(key);
        } else if self.now.at < sure_at {
            self.set_timer(key, Some(sure_at));
        } else if self.holds_lease_for(key)
            && let Some((_, mut former)) = self.taken.remove(key)
            && self.calls.of(&former.session).is_some_and(Call::was_last_here)
        {
            former.follow_clock(self.now);
            self.calls.settle(key, &former.session);
            let id = self.next_session_id(former.session.call);
            let mut entry = Entry::new(former.session.resumed(id), self.now);
            entry.fall_behind();
            self.add(entry);
        }
    }

    /// Takes a row whose call has come here, or has ended with its node. The first write makes that known.
    fn claim(&mut self, cluster: &dyn Cluster, key: &Key, row: &Session) -> Option<Entry> {
        if self.config.is_none() || self.taken.contains_key(key) {
            return None;
        }
        let call = self.calls.of(row).filter(|call| !call.has_settled(key));
        let is_known = call.is_some_and(|call| !call.is_overruled && !call.has_moved());
        let has_come = call.is_some_and(Call::was_last_here) && row.ended_ms().is_none();
        // Only the owner can learn whether a server has taken its open request.
        let closed_by = self.foreign_requests.get(key).map(|(_, since)| *since + HAND_OVER);
        let has_owner = row.owner != self.node && self.live_nodes.contains(&row.owner);
        if (has_owner && !has_come) || !self.holds_lease_for(key) {
            return None;
        }
        if has_owner && closed_by.is_some_and(|at| self.now.at < at) {
            self.set_timer(key, closed_by);
            return None;
        }
        // A node that takes the call over will claim the row.
        let absent_for = if is_known { ABSENT_MAX } else { UNSEEN_AFTER };
        if !has_come
            && row.ended_ms().is_none()
            && let Some(look_at) = self.may_go_on(cluster, key, CallId(row.call), absent_for)
        {
            self.set_timer(key, Some(look_at));
            return None;
        }
        let mut session = row.clone();
        self.note_loss(&session);
        if session.owes_debit() && !session.is_open() {
            self.note_unsettled(&session, "its node has stopped before it was debited");
        }
        session.take_over(self.node);
        session.take_clock(self.now.offset_ms);
        let answered_ms = session.answered.as_ref().map_or(0, |(at_ms, _)| *at_ms);
        if let Some(since_ms) = cluster.unserved_since(answered_ms) {
            session.note_silence(Some(since_ms), self.now.unix_ms);
        }
        if !is_known {
            self.end_unseen(&mut session);
        }
        let mut entry = Entry::new(session, self.now);
        entry.is_claimed = true;
        entry.fall_behind();
        Some(entry)
    }

    /// Does all that is due for a session of this node. `None` if the node is done with it.
    fn advance(
        &mut self,
        cluster: &dyn Cluster,
        key: &Key,
        mut entry: Entry,
        row: Option<&Session>,
    ) -> Option<Entry> {
        entry.follow_clock(self.now);
        let look_at = self.follow_query(key, &mut entry);
        if entry.query.is_some() {
            self.set_timer(key, look_at);
            return Some(entry);
        }
        entry.has_row |= row.is_some_and(|row| row.owner == self.node);
        entry.follow_call(&self.calls, self.now);
        if !self.holds_lease_for(key) {
            entry.fall_behind();
            return Some(entry);
        }
        // The write that makes a row may be applied again later, so it has neither an end nor time to report.
        let look_at = row.and_then(|_| self.follow_end(cluster, key, &mut entry));
        let is_given_up = entry.gives_up_at.is_some_and(|at| at <= self.now.at);
        if entry.session.is_over() || is_given_up || self.config.is_none() {
            if is_given_up && !entry.session.is_over() && !self.writing.contains(key) {
                self.note_unsettled(&entry.session, "no server has answered for an hour");
            }
            self.calls.settle(key, &entry.session);
            self.write(key, None);
            return self.writing.contains(key).then_some(entry);
        }
        let slow_at = self.follow_request(&mut entry, row);
        // Nobody knows for how long a call that has left goes on.
        let is_here = self.calls.of(&entry.session).is_some_and(Call::is_here);
        let is_followed = is_here || entry.session.ended_ms().is_some();
        let may_open = is_followed && row.is_some();
        let retry_at = if may_open { self.open_request(key, &mut entry) } else { None };
        let credit_at = if is_here { self.follow_credit(&mut entry) } else { None };
        self.write(key, Some(&entry.session));
        let pending_until = entry.end_pending_until.filter(|at| self.now.at < *at);
        let times = [look_at, slow_at, retry_at, credit_at, entry.gives_up_at, pending_until];
        self.set_timer(key, times.into_iter().flatten().min());
        Some(entry)
    }

    fn end_unseen(&mut self, session: &mut Session) {
        if session.answered.is_some() && session.ended_ms().is_none() {
            self.note_unsettled(session, "no living node has seen its end");
        }
        session.end_unseen();
    }

    /// The time of the next look at a call, until no node has had it for this time.
    fn may_go_on(
        &mut self,
        cluster: &dyn Cluster,
        key: &Key,
        call: CallId,
        absent_for: Duration,
    ) -> Option<Instant> {
        if cluster.has_call(call) {
            self.absent_since.remove(key);
            return Some(self.now.at + ABSENT_MAX);
        }
        let since = *self.absent_since.entry(key.clone()).or_insert(self.now.at);
        Some(since + absent_for).filter(|sure_at| self.now.at < *sure_at)
    }

    /// Ends the session of a call that has gone on nowhere. Returns the time of the next look, until that is known.
    fn follow_end(
        &mut self,
        cluster: &dyn Cluster,
        key: &Key,
        entry: &mut Entry,
    ) -> Option<Instant> {
        let session = &mut entry.session;
        if session.ended_ms().is_none() {
            let known = self.calls.of(session)?;
            let report = known.report(self.now);
            let end = report.end?;
            let call = CallId(session.call);
            // The BYE of an unheard or silent call may repeat one that its former node has had. That node writes the
            // CDR, with the earlier time, if it gets the call back while this one is away.
            let sure_ms = session.heard_until_ms(end.at_ms);
            let was_away = self.lacked_lease_at.is_some_and(|at| known.reported_at() <= at);
            // The row gets the sure time now, because this node may stop before it is sure of the end.
            if !end.has_moved {
                session.note_alive(sure_ms);
            }
            let look_at = if end.has_moved {
                self.may_go_on(cluster, key, call, UNSEEN_AFTER)
            } else if end.may_go_on || end.is_transferred {
                self.may_go_on(cluster, key, call, ABSENT_MAX)
            } else {
                // The record is about to be deleted, unless another node has overruled the end.
                cluster.has_call(call).then(|| self.now.at + AGAIN)
            };
            if look_at.is_some() {
                return look_at;
            }
            session.status = end.status;
            if end.has_moved {
                self.end_unseen(session);
            } else if was_away && sure_ms < end.at_ms {
                self.note_unsettled(session, "another node may have seen an earlier end");
                session.end(sure_ms);
            } else {
                session.note_silence(report.silent_since_ms, end.at_ms);
                session.end(end.at_ms);
            }
        }
        entry.gives_up_at.get_or_insert(self.now.at + LAST_REPORT);
        None
    }

    /// Ends a call without credit. Returns the time at which to look again.
    fn follow_credit(&mut self, entry: &mut Entry) -> Option<Instant> {
        let config = self.config.as_ref()?;
        let now_ms = self.now.unix_ms;
        // A renewal that has failed is not tried again while the reports are held, so it gets one new wait.
        if entry.session.holds_reports() && !entry.session.is_open() && !entry.is_behind {
            entry.fall_behind();
        }
        let session = &mut entry.session;
        if let Some(margin) = session.renewal_margin(now_ms) {
            // A renewal that could not begin in time still gets its chance.
            let is_late = entry.is_behind || margin.is_zero();
            let wait =
                if is_late { config.peers.timeout } else { margin.min(config.peers.timeout) };
            entry.waits_until.get_or_insert(self.now.at + wait);
        } else if !session.holds_reports() {
            entry.is_behind = false;
        }
        let waits_until = entry.waits_until.filter(|_| !session.continues(config));
        if session.cut(now_ms, waits_until.is_some_and(|at| at <= self.now.at)) {
            self.out.push_back(Output::NoCredit(CallId(session.call)));
            return Some(self.now.at + 4 * AGAIN);
        }
        let due_at =
            session.due_ms(now_ms).map(|ms| self.now.at + Duration::from_millis(ms - now_ms));
        due_at.into_iter().chain(waits_until.filter(|at| self.now.at < *at)).min()
    }

    /// Brings the row up to date, unless an earlier write is open.
    fn write(&mut self, key: &Key, session: Option<&Session>) {
        if self.rows.value(key) != session.map(Row::encode).as_ref()
            && self.writing.insert(key.clone())
        {
            debug_assert_eq!(self.lease, Lease::Held, "it writes without a lease");
            self.out.push_back(Output::Write(self.rows.swap(key, session)));
        }
    }
}
