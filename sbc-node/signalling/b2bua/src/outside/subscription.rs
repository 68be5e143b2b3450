//! Subscriptions outside calls (RFC 6665), made by SUBSCRIBE or REFER (RFC 3515), and the requests
//! in their dialogs.
//!
//! Like a call with its two legs, a subscription has two dialogs: A with the subscriber and B with
//! the notifier, each with its own identifiers. SUBSCRIBE goes from A to B, NOTIFY from B to A.
//! `hide.rs` decides what may cross, and `relay.rs` finds the target of the first request.
//!
//! ```text
//! PendingRequest ── 2xx or NOTIFY ──▶ Active ── NOTIFY terminated, 481, time over ──▶ gone
//!   └── failure ──▶ gone
//! ```
//!
//! Several notifiers may answer one SUBSCRIBE (§4.4.1). Each NOTIFY with a new tag adds another
//! pair of dialogs.

mod lost;
mod replicate;
mod revocation;

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use smallvec::SmallVec;

use super::bodies::crossing_body;
use super::{own_contact, reg_event};
use crate::call::{CallKey, CallTimer, Leg, PeerPath, PendingRequest, Recipient, SubKey};
use crate::call_id::CallId;
use crate::contract::{ClockStep, ResolveError};
use crate::dialog::Dialog;
use crate::env::{
    Cx, Purpose, Refuse, ResolveFor, Sent, Subscription, SubscriptionRequest, Subscriptions,
};
use crate::ids::ShardHint;
use crate::inbound::demands;
use crate::inbound::originator::Originator;
use crate::media::Side;
use crate::message::body::{any_body, finish_with_body};
use crate::message::hide::{self, Crossing};
use crate::message::uas::uas_dialog;
use crate::message::wire;
use crate::net::{InterfaceId, Target};
use crate::registrar::PasswordId;
use crate::routing::Trunk;
use crate::setup::failure::relayed_status;
use crate::sip::{HeaderName, MAX_FORWARDS, Message, Method};

/// The time for which a subscription is kept after its expiry, for requests that are still under
/// way (64·T1, RFC 6665 timer N).
const LINGER: Duration = Duration::from_secs(32);
/// Lifetime of a REFER until its first NOTIFY, and of a SUBSCRIBE whose answer does not state one.
const REFER_S: u32 = 180;
const SUBSCRIBE_S: u32 = 3_600;
/// A longer lifetime is cut to this; a subscriber that renews in time keeps its subscription.
const LIFETIME_MAX_S: u32 = 7 * 24 * 3_600;
/// A subscription that was idle for this long is evicted from memory if it can be restored from its
/// row.
const REST: Duration = Duration::from_secs(30);
/// Requests that one subscription may have under way.
const EXCHANGES_MAX: usize = 8;

impl Subscription {
    fn leg(&self, side: Side) -> Option<&Leg> {
        match side {
            Side::A => Some(&self.a),
            Side::B => self.b.as_ref(),
        }
    }

    fn leg_mut(&mut self, side: Side) -> Option<&mut Leg> {
        match side {
            Side::A => Some(&mut self.a),
            Side::B => self.b.as_mut(),
        }
    }
}

impl Subscriptions {
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Corrects the times of all subscriptions after a step of the clock.
    pub fn step_clock(&mut self, step: ClockStep) {
        for (_, subscription) in &mut self.slots {
            let Subscription { renewed_ms, heard_ms, row_until_ms, .. } = &mut **subscription;
            step.apply_to_all([renewed_ms, heard_ms, row_until_ms]);
        }
    }

    /// Whether a subscription that was last made or renewed by `until_ms` (Unix milliseconds) has a
    /// dialog on an interface.
    pub fn uses(&self, interface: InterfaceId, until_ms: u64) -> bool {
        let on = |leg: &Leg| leg.hop.interface == interface;
        let used = |s: &Subscription| on(&s.a) || s.b.as_ref().is_some_and(on);
        self.slots.iter().any(|(_, s)| s.renewed_ms <= until_ms && used(s))
    }

    /// Begins a subscription for a SUBSCRIBE or REFER outside any dialog. Its target is
    /// not known yet. Also returns our tag for the dialog with the notifier.
    ///
    /// # Errors
    /// The refusal of a request that cannot make a subscription.
    pub(crate) fn begin(
        &mut self,
        cx: &mut Cx<'_>,
        pending: &PendingRequest,
        by: &Originator,
        password: Option<PasswordId>,
    ) -> Result<(SubKey, Arc<str>), Refuse> {
        let trunk = by.trunk();
        let message = &pending.request;
        let policy = &cx.env.config.calls;
        let user = user_of(cx, trunk, message.from().map_or("", |from| from.uri_str));
        let held = user.and_then(|user| self.by_user.get(&user)).copied().unwrap_or(0);
        if self.slots.len() >= policy.max_subscriptions || held >= policy.max_user_subscriptions {
            // All phones subscribe at once after a power cut. A random Retry-After spreads their
            // retries.
            let least = policy.retry_after_s;
            let most = least.saturating_mul(6);
            let retry = cx.ids().rng().random_range(least..=most).to_string();
            cx.env.stats.subscriptions_refused += 1;
            let reason = "Too Many Subscriptions";
            return Err(Refuse::with(503, reason, HeaderName::RetryAfter, retry));
        }
        if message.contact().ok().flatten().is_none_or(|c| c.uri().is_err()) {
            return Err(Refuse::new(400, "Bad Request: no usable Contact"));
        }
        let refers = message.method() == Some(&Method::Refer);
        if !refers && !message.has(HeaderName::Event) {
            return Err(Refuse::new(489, ""));
        }
        let hint = cx.ids().hints().of_call_id(message.call_id().unwrap_or("").as_bytes());
        let [tag, far_tag] = cx.ids().tag_pair(hint).map(|tag| Arc::<str>::from(tag.as_str()));
        let a = Leg::new(
            trunk.clone(),
            uas_dialog(message, &tag, &pending.flow),
            wire::hop_of_flow(&pending.flow),
        );
        let a = Leg { user: by.user().cloned(), ..a };
        let theirs = message.cseq().map_or(0, |c| c.number);
        let password = password.or_else(|| revocation::current_password(cx, &a));
        let key = self.insert(cx, hint, a, password, refers.then_some((theirs, 0)));
        self.tags.insert(tag, (key.index, Side::A));
        self.follow(cx, key.index, Side::A);
        Ok((key, far_tag))
    }

    fn insert(
        &mut self,
        cx: &mut Cx<'_>,
        hint: ShardHint,
        a: Leg,
        password: Option<PasswordId>,
        refer: Option<(u32, u32)>,
    ) -> SubKey {
        self.last = self.last.wrapping_add(1);
        if let Some(user) = user_of(cx, &a.trunk, wire::uri_of(&a.dialog.remote)) {
            *self.by_user.entry(user).or_default() += 1;
        }
        let subscription = Subscription {
            number: self.last,
            hint,
            a,
            b: None,
            password,
            refer,
            forks: SmallVec::new(),
            exchanges: SmallVec::new(),
            next_exchange: 1,
            timer: None,
            expires: cx.now,
            used: cx.now,
            over: false,
            renewed_ms: cx.unix_ms(),
            heard_ms: cx.unix_ms(),
            row_until_ms: 0,
            moved: false,
        };
        let index = self.slots.insert(Box::new(subscription));
        cx.env.stats.subscriptions = self.slots.len() as u64;
        SubKey { index: u32::try_from(index).unwrap_or(u32::MAX), number: self.last }
    }

    fn get(&mut self, index: u32) -> Option<&mut Subscription> {
        self.slots.get_mut(index as usize).map(|s| &mut **s)
    }

    /// The subscription with this key; `None` if it has ended, even if another one has reused its slot.
    fn checked(&mut self, key: SubKey) -> Option<&mut Subscription> {
        self.get(key.index).filter(|s| s.number == key.number)
    }

    /// The request was sent to a target, possibly after a failover.
    pub(crate) fn sent(&mut self, key: SubKey, trunk: Arc<Trunk>, dialog: Dialog, hop: PeerPath) {
        let tag = dialog.local_tag.clone();
        let seq = dialog.local_seq;
        let Some(subscription) = self.checked(key) else { return };
        if let Some((_, ours)) = &mut subscription.refer {
            *ours = seq;
        }
        let before = subscription.b.replace(Leg::new(trunk, dialog, hop));
        if let Some(before) = before {
            self.tags.remove(&before.dialog.local_tag);
        }
        self.tags.insert(tag, (key.index, Side::B));
    }

    /// The request was repeated with credentials in the same dialog.
    pub(crate) fn sent_again(&mut self, key: SubKey) {
        let Some(subscription) = self.checked(key) else { return };
        let seq = subscription.b.as_mut().map(|b| b.dialog.next_seq());
        if let (Some((_, ours)), Some(seq)) = (&mut subscription.refer, seq) {
            *ours = seq;
        }
    }

    /// The first request was accepted. Returns our tag in the subscriber's dialog, for the answer.
    pub(crate) fn accepted(
        &mut self,
        cx: &mut Cx<'_>,
        key: SubKey,
        message: &Message,
    ) -> Option<Arc<str>> {
        self.checked(key)?;
        let index = self.dialog_b(cx, key.index, message.to_tag().unwrap_or(""), message)?;
        let subscription = self.get(index)?;
        let tag = subscription.a.dialog.local_tag.clone();
        let silent = |m: &Message| {
            let said = m.header(HeaderName::ReferSub);
            said.is_some_and(|v| v.trim().eq_ignore_ascii_case("false"))
        };
        if subscription.refer.is_some() && silent(message) {
            // The notifier will send no NOTIFY (RFC 4488).
            self.remove(cx, index);
            return Some(tag);
        }
        let default = if subscription.refer.is_some() { REFER_S } else { SUBSCRIBE_S };
        let seconds = message.number(HeaderName::Expires).ok().flatten().unwrap_or(default);
        self.lives(cx, index, seconds);
        self.keep(cx, index, seconds);
        Some(tag)
    }

    /// Every target refused the first request.
    pub(crate) fn refused(&mut self, cx: &mut Cx<'_>, key: SubKey) {
        if self.checked(key).is_some_and(|s| s.b.is_none() || s.timer.is_none()) {
            self.remove(cx, key.index);
        }
    }

    /// The subscription whose dialog on B has the notifier's tag. The first notifier takes the
    /// existing one; a further one gets a new subscription.
    fn dialog_b(
        &mut self,
        cx: &mut Cx<'_>,
        base: u32,
        tag: &str,
        message: &Message,
    ) -> Option<u32> {
        let forks = self.get(base)?.forks.clone();
        for index in std::iter::once(base).chain(forks.iter().copied()) {
            let Some(b) = self.get(index).and_then(|s| s.b.as_mut()) else { continue };
            if b.dialog.remote_tag.is_empty() {
                b.dialog.establish(tag.into(), wire::route_set(message, !message.is_request()));
                wire::refresh_target(message, b);
                self.follow(cx, index, Side::B);
                return Some(index);
            }
            if *b.dialog.remote_tag == *tag {
                return Some(index);
            }
        }
        let fits = forks.len() < cx.env.config.calls.max_forks
            && self.slots.len() < cx.env.config.calls.max_subscriptions;
        if !fits {
            return None;
        }
        // RFC 6665 §4.1.4: a further notifier has answered a forked SUBSCRIBE. It gets a copy of both dialogs,
        // with a new tag towards the subscriber.
        let first = self.get(base)?;
        let hint = first.hint;
        let refer = first.refer;
        let password = first.password;
        let mut a = first.a.clone();
        let mut b = first.b.clone()?;
        let [a_tag, _] = cx.ids().tag_pair(hint).map(|tag| Arc::<str>::from(tag.as_str()));
        a.dialog =
            Dialog { local_tag: a_tag.clone(), local_seq: 0, ..Dialog::clone(&a.dialog) }.into();
        b.dialog = Dialog { remote_seq: None, ..Dialog::clone(&b.dialog) }.into();
        b.dialog.establish(tag.into(), wire::route_set(message, !message.is_request()));
        wire::refresh_target(message, &mut b);
        let key = self.insert(cx, hint, a, password, refer);
        if let Some(fork) = self.get(key.index) {
            fork.b = Some(b);
        }
        if let Some(first) = self.get(base) {
            first.forks.push(key.index);
        }
        self.tags.insert(a_tag, (key.index, Side::A));
        self.lives(cx, key.index, REFER_S);
        self.follow(cx, key.index, Side::B);
        Some(key.index)
    }

    /// Handles a request in one of our dialogs. `Err` returns it if it belongs to none.
    pub(crate) fn request(
        &mut self,
        cx: &mut Cx<'_>,
        pending: PendingRequest,
    ) -> Result<(), PendingRequest> {
        let message = pending.request.clone();
        let Some((base, side)) = message.to_tag().and_then(|t| self.tags.get(t)).copied() else {
            return Err(pending);
        };
        let ours = self.get(base).and_then(|s| s.leg(side));
        if ours.is_none_or(|l| message.call_id().is_ok_and(|id| *id != *l.dialog.call_id)) {
            return Err(pending);
        }
        let index = match side {
            Side::A => base,
            Side::B => match self.dialog_b(cx, base, message.from_tag(), &message) {
                Some(index) => index,
                None => return Err(pending),
            },
        };
        let Some(leg) = self.get(index).and_then(|s| s.leg_mut(side)) else { return Err(pending) };
        if *leg.dialog.remote_tag != *message.from_tag() {
            return Err(pending);
        }
        let wanted = match side {
            Side::A => Method::Subscribe,
            Side::B => Method::Notify,
        };
        if message.method() != Some(&wanted) {
            let allow = [(HeaderName::Allow, wanted.as_str().to_owned())];
            cx.answer_pending(Recipient::none(), &pending, 405, &allow);
            return Ok(());
        }
        let seq = message.cseq().map_or(0, |c| c.number);
        if leg.dialog.take_remote_seq(seq).is_err() {
            cx.answer_pending(Recipient::none(), &pending, 500, &[]);
            return Ok(());
        }
        if let Err(refuse) = demands::require(&message) {
            cx.answer_pending(Recipient::none(), &pending, refuse.status, &refuse.headers);
            return Ok(());
        }
        let mut moved = false;
        // A peer behind NAT is reached at the source of its latest request.
        if leg.trunk.config.symmetric {
            let before = leg.hop.target.addr;
            leg.move_to(wire::hop_of_flow(&pending.flow));
            moved = before != leg.hop.target.addr;
        }
        if side == Side::A && self.retired(cx, index) && renews(&message) {
            // The subscriber has to subscribe again (RFC 6665 §4.1.2.2), through a listener that is
            // still configured.
            cx.answer_pending(Recipient::none(), &pending, 481, &[]);
            self.ends(index);
            self.sweep(cx, index);
            return Ok(());
        }
        let Some(leg) = self.get(index).and_then(|s| s.leg_mut(side)) else { return Err(pending) };
        if wire::refresh_target(&message, leg) {
            moved = true;
            self.follow(cx, index, side);
        }
        if let Some(subscription) = self.get(index) {
            subscription.moved |= moved;
            if side == Side::A {
                subscription.heard_ms = cx.unix_ms();
            }
        }
        self.pass_on(cx, index, side, pending);
        if side == Side::B {
            self.keep_moved(cx, index);
        }
        Ok(())
    }

    /// Whether one of the dialogs uses an interface that is no longer configured. Such a
    /// subscription is not renewed, so that the interface can close.
    fn retired(&self, cx: &Cx<'_>, index: u32) -> bool {
        let Some(subscription) = self.slots.get(index as usize) else { return false };
        let legs = std::iter::once(&subscription.a).chain(&subscription.b);
        legs.filter_map(|leg| cx.listener(&leg.hop)).any(|listener| listener.retired)
    }

    /// Passes a request of one side to the other.
    fn pass_on(&mut self, cx: &mut Cx<'_>, index: u32, from: Side, pending: PendingRequest) {
        let Some(number) = self.get(index).map(|s| s.number) else { return };
        if let Some(pending) = self.seek(cx, SubKey { index, number }, from.other(), pending) {
            self.send_on(cx, index, from, pending, false);
        }
    }

    /// Writes a request of side `from` in the other side's dialog and sends it, or answers it with an error.
    /// With `again`, the request has already waited or failed once, and is not retried.
    fn send_on(
        &mut self,
        cx: &mut Cx<'_>,
        index: u32,
        from: Side,
        pending: PendingRequest,
        again: bool,
    ) {
        let message = pending.request.clone();
        let forwards = message.max_forwards().ok().flatten().unwrap_or(MAX_FORWARDS);
        let Some(forwards) = forwards.checked_sub(1) else {
            return cx.answer_pending(Recipient::none(), &pending, 483, &[]);
        };
        let retry = (HeaderName::RetryAfter, cx.env.config.calls.retry_after_s.to_string());
        let Some(subscription) = self.get(index) else { return };
        // A phone that has lost its connection will be back. The notifier repeats its NOTIFY
        // (RFC 6665 §4.2.2).
        if subscription.exchanges.len() >= EXCHANGES_MAX || !subscription.is_reachable(from.other())
        {
            return cx.answer_pending(Recipient::none(), &pending, 503, &[retry]);
        }
        let to = from.other();
        let event = refer_event(subscription.refer, from, &message);
        let number = subscription.next_exchange;
        let sub_number = subscription.number;
        let hint = subscription.hint;
        let writer = subscription.leg(from).map(|l| l.trunk.clone());
        let (Some(writer), Some(leg)) = (writer, subscription.leg_mut(to)) else {
            return cx.answer_pending(Recipient::none(), &pending, 481, &[]);
        };
        let Some(method) = message.method().cloned() else { return };
        let seq = leg.dialog.next_seq();
        let path = (Some(&leg.trunk.config), &leg.hop);
        let begun = wire::begin_request(cx, hint, &leg.dialog, path, &method, seq, forwards);
        let host = cx.listener(&leg.hop).map(|l| l.advertise_host.clone());
        let (Some((mut out, branch)), Some(host)) = (begun, host) else {
            return cx.answer_pending(Recipient::none(), &pending, 503, &[]);
        };
        let reader = leg.trunk.clone();
        let sender = (&message, &writer.config);
        own_contact::write(cx, &mut out, sender, (&reader.config, &leg.hop, &leg.dialog));
        let crossing = Crossing::new(&writer.config, &reader.config, &host);
        match &event {
            Some(event) => {
                hide::cross_but(&mut out, &message, &crossing, HeaderName::Event);
                out.header(HeaderName::Event, event);
            }
            None => hide::cross(&mut out, &message, &crossing),
        }
        let subscribed = (to == Side::A).then(|| wire::uri_of(&leg.dialog.local));
        let body = reg_event::notified(cx, &message, &writer.config, (leg, &host));
        let body = body.or_else(|| crossing_body(cx, &message, &host, subscribed));
        let data = finish_with_body(out, body);
        let dest = wire::destination(&leg.hop);
        let conn = leg.connection();
        let purpose = Purpose::Subscription { index, number: sub_number, exchange: number };
        let sent = Sent { method: method.clone(), branch, dest, data, purpose, timeout: None };
        if cx.send(Recipient::trunk(&reader), sent).is_none() {
            return cx.answer_pending(Recipient::none(), &pending, 503, &[]);
        }
        let Some(subscription) = self.get(index) else { return };
        subscription.next_exchange = number.checked_add(1).unwrap_or(1);
        subscription.used = cx.now;
        let exchange = SubscriptionRequest { number, to, method, pending, again, conn };
        subscription.exchanges.push(exchange);
        // A NOTIFY's Subscription-State ends the subscription, or states its remaining lifetime.
        if to == Side::A
            && let Some(state) = message.header(HeaderName::SubscriptionState)
        {
            let (state, params) = state.split_once(';').unwrap_or((state, ""));
            let left = crate::sip::Params(params).get("expires").and_then(|s| s.parse().ok());
            if state.trim().eq_ignore_ascii_case("terminated") {
                subscription.over = true;
            } else if let Some(left) = left {
                self.lives(cx, index, left);
                self.keep(cx, index, left);
            }
        }
    }

    /// A response to a request that was passed on.
    pub fn response(&mut self, cx: &mut Cx<'_>, key: SubKey, exchange: u16, message: &Message) {
        let status = message.status().unwrap_or(500);
        if status < 200 {
            return;
        }
        let Some(subscription) = self.checked(key) else { return };
        let Some(at) = subscription.exchanges.iter().position(|e| e.number == exchange) else {
            return;
        };
        let done = subscription.exchanges.swap_remove(at);
        if status < 300
            && let Some(leg) = subscription.leg_mut(done.to)
            && wire::refresh_target(message, leg)
        {
            subscription.moved = true;
            self.follow(cx, key.index, done.to);
        }
        self.relay_answer(cx, key.index, &done, status, message);
        match (&done.method, status) {
            (Method::Subscribe, 200..=299) => {
                let wanted = done.pending.request.number(HeaderName::Expires).ok().flatten();
                let said = message.number(HeaderName::Expires).ok().flatten();
                let seconds = said.or(wanted).unwrap_or(SUBSCRIBE_S);
                if let Some(subscription) = self.checked(key) {
                    subscription.renewed_ms = cx.unix_ms();
                }
                self.lives(cx, key.index, seconds);
                self.keep(cx, key.index, seconds);
            }
            // These statuses say that the other side does not know the subscription
            // (RFC 6665 §4.1.2.2, §4.2.2).
            (_, 481) | (Method::Notify, 404 | 405 | 410 | 489 | 501 | 604) => {
                self.ends(key.index);
            }
            (_, _) => {}
        }
        self.sweep(cx, key.index);
    }

    /// A request that was passed on has timed out, or could not be sent (`status` 503). After a lost connection
    /// it is sent once more; otherwise its sender gets an error.
    pub(crate) fn failed(&mut self, cx: &mut Cx<'_>, key: SubKey, exchange: u16, status: u16) {
        let Some(subscription) = self.checked(key) else { return };
        let Some(at) = subscription.exchanges.iter().position(|e| e.number == exchange) else {
            return;
        };
        let done = subscription.exchanges.swap_remove(at);
        // The peer has reconnected since the request was sent, so the failure concerns only the old connection.
        if subscription.leg_mut(done.to).is_some_and(|leg| leg.is_rebound_since(done.conn)) {
            if status == 503 && !done.again {
                return self.send_on(cx, key.index, done.to.other(), done.pending, true);
            }
        } else if status == 503
            && let Some(leg) = subscription.leg_mut(done.to)
        {
            // The connection is gone. Requests go to the Contact from now on, or by the connection by
            // which a phone comes back.
            let by = leg.hop.flow.take().filter(|flow| flow.conn.is_some());
            leg.hop.lost = by.map(|flow| flow.remote.ip()).or(leg.hop.lost);
            self.follow(cx, key.index, done.to);
            if by.is_some() && !done.again {
                let from = done.to.other();
                if let Some(pending) = self.seek(cx, key, done.to, done.pending) {
                    self.send_on(cx, key.index, from, pending, true);
                }
                return;
            }
        } else if done.method == Method::Notify {
            // RFC 6665 §4.2.2: a NOTIFY that times out ends the subscription.
            self.ends(key.index);
        }
        cx.answer_pending(
            Recipient::none(),
            &done.pending,
            done.pending.relayed_status(status),
            &[],
        );
        self.sweep(cx, key.index);
    }

    /// Relays the answer of one side to the other.
    fn relay_answer(
        &mut self,
        cx: &mut Cx<'_>,
        index: u32,
        done: &SubscriptionRequest,
        status: u16,
        message: &Message,
    ) {
        let Some(subscription) = self.get(index) else { return };
        let (Some(reader), Some(writer)) =
            (subscription.leg(done.to.other()), subscription.leg(done.to))
        else {
            return;
        };
        let pending = &done.pending;
        let status = relayed_status(status, &writer.trunk.config, &reader.trunk.config);
        let mut out = cx.response(&pending.request, &pending.flow, status, "", None);
        if let Some(listener) = cx.listener(&reader.hop) {
            if status < 300 {
                let secure = reader.dialog.secure;
                let to = (&reader.trunk.config, &reader.hop);
                wire::write_dialog_by(cx, &mut out, &pending.request, to, secure);
            }
            hide::cross(
                &mut out,
                message,
                &Crossing::new(
                    &writer.trunk.config,
                    &reader.trunk.config,
                    &listener.advertise_host,
                ),
            );
        }
        let data = finish_with_body(out, any_body(message));
        cx.respond(Recipient::trunk(&reader.trunk), pending.server, status, data);
    }

    /// Sets the lifetime of a subscription; [`LINGER`] is added to it.
    fn lives(&mut self, cx: &mut Cx<'_>, index: u32, seconds: u32) {
        let Some(subscription) = self.slots.get_mut(index as usize) else { return };
        let life = Duration::from_secs(seconds.min(LIFETIME_MAX_S).into()) + LINGER;
        subscription.expires = cx.now + life;
        self.wait(cx, index);
    }

    /// Arms the timer for the expiry of a subscription, or for its eviction from memory when idle.
    fn wait(&mut self, cx: &mut Cx<'_>, index: u32) {
        let Some(subscription) = self.slots.get_mut(index as usize) else { return };
        cx.disarm(&mut subscription.timer);
        let rests =
            if subscription.row_until_ms > 0 { cx.now + REST } else { subscription.expires };
        let at = subscription.expires.min(rests);
        let key = CallKey { index, id: CallId(u64::from(subscription.number)) };
        subscription.timer = Some(cx.arm(at, key, CallTimer::Subscription));
    }

    /// Marks a subscription as over. `sweep` removes it once no request is under way.
    fn ends(&mut self, index: u32) {
        if let Some(subscription) = self.get(index) {
            subscription.over = true;
        }
    }

    /// Handles the timer of a subscription: it has expired without a renewal, or it may be idle and can be
    /// evicted from memory.
    pub(crate) fn timer(&mut self, cx: &mut Cx<'_>, key: CallKey) {
        let Some(subscription) = self.get(key.index) else { return };
        if u64::from(subscription.number) != key.id.0 {
            return;
        }
        subscription.timer = None;
        if cx.now < subscription.expires && !subscription.over {
            return self.rest(cx, key.index);
        }
        // The row expires by itself: another node may have renewed the subscription.
        subscription.row_until_ms = 0;
        let expired = !std::mem::replace(&mut subscription.over, true);
        cx.env.stats.subscriptions_expired += u64::from(expired);
        self.sweep(cx, key.index);
        if let Some(subscription) = self.get(key.index).filter(|s| s.number as u64 == key.id.0) {
            // All transactions end by themselves within this time.
            subscription.timer = Some(cx.arm(cx.now + LINGER, key, CallTimer::Subscription));
        }
    }

    /// Removes a subscription that is over, once no request is under way.
    fn sweep(&mut self, cx: &mut Cx<'_>, index: u32) {
        if self.get(index).is_some_and(|s| s.over && s.exchanges.is_empty()) {
            self.remove(cx, index);
        }
    }

    /// Removes a subscription with its timer, its replicated row, its count for the user, and its tags.
    fn remove(&mut self, cx: &mut Cx<'_>, index: u32) {
        let Some(mut gone) = self.slots.try_remove(index as usize) else { return };
        cx.disarm(&mut gone.timer);
        if gone.row_until_ms > 0 {
            let key = CallKey { index, id: CallId(u64::from(gone.number)) };
            Self::delete_row(cx, key, &gone.a.dialog.local_tag);
        }
        if let Some(user) = user_of(cx, &gone.a.trunk, wire::uri_of(&gone.a.dialog.remote))
            && let Some(held) = self.by_user.get_mut(&user)
        {
            *held = held.saturating_sub(1);
            if *held == 0 {
                self.by_user.remove(&user);
            }
        }
        self.tags.remove(&gone.a.dialog.local_tag);
        if let Some(tag) = gone.b.as_ref().map(|b| &b.dialog.local_tag) {
            match self.tags.get(tag).copied() {
                // The tag stays in use by the remaining forks.
                Some((base, side)) if base == index => match gone.forks.split_first() {
                    Some((&successor, rest)) => {
                        let rest: SmallVec<u32, 0> = rest.iter().copied().collect();
                        if let Some(successor) = self.get(successor) {
                            successor.forks = rest;
                        }
                        self.tags.insert(tag.clone(), (successor, side));
                    }
                    None => drop(self.tags.remove(tag)),
                },
                Some((base, _)) => {
                    if let Some(base) = self.get(base) {
                        base.forks.retain(|f| *f != index);
                    }
                }
                None => {}
            }
        }
        cx.env.stats.subscriptions = self.slots.len() as u64;
    }

    /// Updates the next hop of a leg from its remote target.
    fn follow(&mut self, cx: &mut Cx<'_>, index: u32, side: Side) {
        let Some(subscription) = self.slots.get_mut(index as usize) else { return };
        let number = subscription.number;
        let Some(leg) = subscription.leg_mut(side) else { return };
        if let Some(query) = wire::follow_target(cx, leg) {
            let key = SubKey { index, number };
            cx.resolve(query, ResolveFor::Subscription { key, side });
        }
    }

    /// The name of a leg's next hop was resolved.
    pub(crate) fn resolved(
        &mut self,
        key: SubKey,
        side: Side,
        result: Result<Vec<Target>, ResolveError>,
    ) {
        if let Some(leg) = self.checked(key).and_then(|s| s.leg_mut(side)) {
            leg.hop_resolved(result);
        }
    }
}

/// The phone's user that subscribes, by a hash of its address; `None` for a trunk.
fn user_of(cx: &Cx<'_>, trunk: &Trunk, uri: &str) -> Option<ShardHint> {
    let address = uri.split([';', '?']).next().unwrap_or(uri).to_ascii_lowercase();
    trunk.config.users.then(|| cx.env.txn.ids_ref().hints().hash(address.as_bytes()))
}

/// Whether a SUBSCRIBE asks for more time. `Expires: 0` ends the subscription.
fn renews(message: &Message) -> bool {
    message.number(HeaderName::Expires).ok().flatten() != Some(0)
}

/// Maps `Event: refer;id=N`, where N is the CSeq of the REFER, which differs between the sides.
fn refer_event(refer: Option<(u32, u32)>, from: Side, message: &Message) -> Option<String> {
    let (a, b) = refer?;
    let (package, params) = message.header(HeaderName::Event)?.split_once(';')?;
    let id: u32 = crate::sip::Params(params).get("id")?.parse().ok()?;
    let (theirs, ours) = if from == Side::A { (a, b) } else { (b, a) };
    (package.trim().eq_ignore_ascii_case("refer") && id == theirs)
        .then(|| format!("refer;id={ours}"))
}
