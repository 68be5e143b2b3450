//! Requests outside any dialog other than INVITE.
//!
//! MESSAGE, PUBLISH, SUBSCRIBE and REFER are routed like a call and written by us for each target.
//! SUBSCRIBE and REFER also make a subscription (`subscription.rs`). We answer OPTIONS, except for
//! a user behind us if the trunk has `route-options`. NOTIFY without a subscription is accepted
//! only from trunks with `unsolicited-notify`. A MESSAGE for a registered user goes to all devices,
//! and one for a ring group to all members.

use smallvec::SmallVec;

use super::bodies::crossing_body;
use super::return_path::ReturnPath;
use super::{own_contact, texts};
use crate::call::{Initiation, PeerPath, PendingRequest, Recipient, Referral};
use crate::contract::{RETURN_PATH_HEADER, ResolveError, TEXT_SENDER_HEADER};
use crate::dialog::Dialog;
use crate::env::{Cx, Incoming, Purpose, Refuse, Relay, Relays, ResolveFor, Sender, Sent};
use crate::inbound::originator::Originator;
use crate::inbound::{demands, refusal, tenancy};
use crate::message::body::{any_body, finish_with_body};
use crate::message::hide::{self, Crossing};
use crate::message::{auth, charging_vector, dialect, ims, refer_to, secure, wire};
use crate::net::{INTERNAL, NextHop, Target};
use crate::presence::WatcherRoute;
use crate::registrar::{LocatedContact, PushTarget};
use crate::routing::{Field, Plan, RouteQuery, Transfers, Trunk};
use crate::servers::{Precedence, Server};
use crate::setup::clearance::barring;
use crate::setup::failure::{held_back, mapped, relayed_status};
use crate::setup::outgoing::outgoing_dialog;
use crate::setup::{redirect, users};
use crate::sip::{HeaderName, MAX_FORWARDS, Message, Method, NameAddr, escape_user, parse};
use crate::user_id::UserId;
use crate::{hooks, served};

/// Answers OPTIONS inside a dialog, which is a question to us (RFC 3261 §11.2).
pub(crate) fn answer_options(cx: &mut Cx<'_>, to: Recipient<'_>, pending: &PendingRequest) {
    let mut out = cx.response(&pending.request, &pending.flow, 200, "", None);
    out.header(HeaderName::Allow, wire::ALLOW).header(HeaderName::Accept, "application/sdp");
    cx.respond(to, pending.server, 200, out.finish());
}

/// One of several receivers of a MESSAGE: a device, or without one the only target of the plan.
type Branch = (Plan, Option<(usize, LocatedContact)>);

impl Relay {
    /// Takes the contacts of the called user, best first.
    fn take_contacts(&mut self, cx: &Cx<'_>, mut found: Vec<LocatedContact>) {
        if self.request.wants_tls() {
            let all = found.len();
            found.retain(secure::may_be_given);
            if found.len() < all {
                self.insecure();
            }
        }
        let contacts = users::own_targets(cx, &mut self.plan, &mut self.next_hop, self.hop, found);
        self.contacts = contacts.into_iter().rev().collect();
    }

    /// The members of a ring group that are users of its domain. A queue or a slot has none.
    fn members(&self, cx: &Cx<'_>, name: &UserId) -> Vec<Branch> {
        let (Some(config), Some(hop)) = (&cx.env.config.registrar, self.plan.targets.get(self.hop))
        else {
            return Vec::new();
        };
        let is_user = |aor: &str| config.users.knows(aor) && !config.is_service_address(aor);
        // Each member gets a copy of the plan with itself as the only target.
        let branch = |member: &str| {
            let member = UserId::new(config.users.resolve(member));
            let mut plan = self.plan.clone();
            let mut hop = hop.clone();
            hop.numbers.ruri = escape_user(member.name());
            hop.plain = None;
            let callee = users::callee(cx, &self.request, &plan, &hop);
            if callee.as_ref() != Some(&member) {
                plan.tenant = Some(member.domain().into());
            }
            let is_found = users::callee(cx, &self.request, &plan, &hop).as_ref() == Some(&member);
            plan.targets = [hop].into_iter().collect();
            let is_own = is_user(member.aor()) && member.domain() == name.domain();
            (is_own && is_found).then_some((plan, None))
        };
        config.group_members(name.aor()).iter().filter_map(|member| branch(member)).collect()
    }

    /// Records that a target without TLS was left out of a request for a `sips:` URI.
    fn insecure(&mut self) {
        self.insecure = true;
        self.failure.get_or_insert(480);
    }
}

impl Relays {
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Handles a request outside any dialog that is not an INVITE.
    pub fn request(
        &mut self,
        cx: &mut Cx<'_>,
        incoming: &Incoming<'_>,
        referral: Option<Referral>,
    ) {
        let sender = match users::sender(cx, incoming) {
            Ok(sender) => sender,
            Err(refuse) => return refusal::refuse(cx, incoming, &refuse),
        };
        let trunk = &sender.trunk;
        let mut message = incoming.message.clone();
        cx.apply_inbound_rules(trunk, &mut message);
        if message.method() == Some(&Method::Message) {
            dialect::read_dialled(&mut message, &trunk.config);
        }
        let originator = Originator::of_sender(&sender, &message, None);
        tenancy::name_tenant(cx, &originator, &mut message);
        let referral = referral.map(|referral| originator.confine(cx, referral));
        let incoming = &Incoming { message: &message, ..*incoming };
        let refusal = match incoming.message.method() {
            Some(Method::Options) if !routes_options(incoming.message, trunk) => {
                match demands::require(incoming.message) {
                    Ok(()) => return options(cx, incoming),
                    Err(refuse) => refuse,
                }
            }
            Some(Method::Notify) if !trunk.config.unsolicited_notify => Refuse::new(481, ""),
            Some(
                Method::Options
                | Method::Message
                | Method::Publish
                | Method::Subscribe
                | Method::Refer
                | Method::Notify,
            ) => match self.relay(cx, incoming, &sender, referral) {
                Ok(()) => return,
                Err(refuse) => refuse,
            },
            Some(Method::Other(_)) => Refuse::new(501, ""),
            Some(
                Method::Bye
                | Method::Prack
                | Method::Update
                | Method::Info
                | Method::Cancel
                | Method::Ack,
            ) => Refuse::new(481, ""),
            Some(Method::Invite | Method::Register) | None => Refuse::new(405, ""),
        };
        refusal::refuse(cx, incoming, &refusal);
    }

    /// Checks and routes a request, stores its state, and sends it to its first target.
    fn relay(
        &mut self,
        cx: &mut Cx<'_>,
        incoming: &Incoming<'_>,
        sender: &Sender,
        referral: Option<Referral>,
    ) -> Result<(), Refuse> {
        let message = incoming.message;
        let from = sender.trunk.clone();
        let retry = || cx.env.config.calls.retry_after_s.to_string();
        if cx.env.node.is_draining || self.slots.len() >= cx.env.config.calls.max_relays {
            return Err(Refuse::with(503, "", HeaderName::RetryAfter, retry()));
        }
        // RFC 3261 §8.2.2.2: the same request has already arrived by another path.
        if incoming.merged {
            return Err(Refuse::new(482, ""));
        }
        if message.max_forwards().ok().flatten() == Some(0) {
            return Err(Refuse::new(483, ""));
        }
        demands::require(message)?;
        if let Some(referral) = &referral {
            may_refer(cx, message, sender, referral)?;
        }
        // Otherwise the other side would try to replace a dialog that does not exist.
        let replaces = match &referral {
            None | Some(Referral::Blind) => None,
            Some(Referral::Attended(replaced)) => replaced.near.as_ref(),
            Some(Referral::Ringing(_) | Referral::Unknown) => return Err(Refuse::new(481, "")),
        };
        let Some((request, by, plan)) = planned(cx, incoming, sender)? else { return Ok(()) };
        let text = texts::admit(cx, &by, &request, &plan)?;
        self.last = self.last.wrapping_add(1);
        let pending = PendingRequest {
            server: incoming.server,
            request: message.clone(),
            flow: incoming.flow,
        };
        let subscribes = matches!(message.method(), Some(Method::Subscribe | Method::Refer));
        let subscription = subscribes
            .then(|| self.subscriptions.begin(cx, &pending, &by, sender.password))
            .transpose()?;
        let (subscription, tag) = subscription.unzip();
        cx.env.stats.relayed += 1;
        let relay = Relay {
            number: self.last,
            pending,
            request,
            from,
            user: by.user().cloned(),
            text,
            plan,
            next_hop: 0,
            hop: 0,
            addresses: SmallVec::new(),
            contacts: Vec::new(),
            contact: None,
            devices: 0,
            parent: None,
            failure: None,
            insecure: false,
            subscription,
            tag,
            replaces: replaces.map(|(_, dialog)| refer_to::escape(&dialog.value())),
            sent: None,
            dest: None,
            challenges: 0,
            is_fragmented: false,
        };
        let index = self.slots.insert(Box::new(relay));
        self.next(cx, index);
        Ok(())
    }

    /// The relay in slot `index`. `number` tells it from a later relay that reuses the slot.
    fn get(&mut self, index: u32, number: u32) -> Option<&mut Relay> {
        self.slots.get_mut(index as usize).map(|r| &mut **r).filter(|r| r.number == number)
    }

    /// Sends the request to its next destination: the next resolved address, else the user's next contact, else
    /// the next target of the route. Returns early while a DNS query or location lookup is pending. When
    /// nothing is left, answers with the last failure.
    fn next(&mut self, cx: &mut Cx<'_>, index: usize) {
        loop {
            let Some(relay) = self.slots.get_mut(index) else { return };
            if let Some(target) = relay.addresses.pop() {
                let Some((dialog, hop)) = send(cx, relay, index, target) else { continue };
                if let (Some(key), Some(to)) =
                    (relay.subscription, relay.plan.targets.get(relay.hop))
                {
                    self.subscriptions.sent(key, to.trunk.clone(), dialog, hop);
                }
                return;
            }
            let is_message = relay.request.method() == Some(&Method::Message);
            if is_message && relay.contacts.len() > 1 {
                let contacts = std::mem::take(&mut relay.contacts).into_iter().rev();
                let devices = contacts.map(|it| (relay.plan.clone(), Some(it))).collect();
                return self.send_to_all(cx, index, devices);
            }
            let position = u32::try_from(index).unwrap_or(u32::MAX);
            let whom = ResolveFor::Relay { index: position, number: relay.number };
            if let Some((hop, contact)) = relay.contacts.pop() {
                relay.hop = hop;
                let next_hop = users::next_hop(&contact);
                relay.contact = Some(contact);
                match next_hop {
                    NextHop::Address(target) => relay.addresses.push(target),
                    NextHop::Name(query) => {
                        cx.resolve(query, whom);
                        return;
                    }
                    NextHop::Unusable => {}
                }
                continue;
            }
            relay.contact = None;
            let Some(hop) = relay.plan.targets.get(relay.next_hop) else {
                // Only an INVITE may get a 408 (RFC 4320 §4.2).
                let status = relay.failure.map_or(504, mapped);
                return self.finish(cx, index, status, None);
            };
            relay.hop = relay.next_hop;
            relay.next_hop += 1;
            // The target is a registered user, so look up its contacts. Without any, the response is 480.
            if hop.trunk.config.users {
                relay.failure.get_or_insert(480);
                let ask = users::lookup_of(cx, &relay.request, &relay.plan, hop);
                if let Ok(ask) = &ask {
                    let sender = (&relay.from.config, relay.user.as_ref());
                    let callee = UserId::new(&*ask.aor);
                    tenancy::present_caller(cx, &mut relay.plan, relay.hop, sender, &callee);
                    if is_message && cx.is_service_address(callee.aor()) {
                        let members = relay.members(cx, &callee);
                        if members.is_empty() {
                            relay.failure = Some(404);
                            continue;
                        }
                        return self.send_to_all(cx, index, members);
                    }
                }
                match ask.map(|ask| users::locate(cx, ask, whom)) {
                    Ok(Some(found)) => relay.take_contacts(cx, found),
                    Ok(None) => return,
                    Err(status) => relay.failure = Some(status),
                }
                continue;
            }
            if relay.text.is_some()
                && texts::is_gateway(cx, hop)
                && !cx.env.routing.table().takes_text(cx.now, &relay.plan, hop)
            {
                relay.failure = Some(503);
                continue;
            }
            match ims::next_hop(hop, relay.request.wants_tls()) {
                NextHop::Address(target) => relay.addresses.push(target),
                NextHop::Name(query) => {
                    cx.resolve(query, whom);
                    return;
                }
                NextHop::Unusable => relay.insecure(),
            }
        }
    }

    /// Sends a MESSAGE to several receivers at the same time, each by a relay of its own. The first 2xx
    /// answers the sender.
    fn send_to_all(&mut self, cx: &mut Cx<'_>, index: usize, receivers: Vec<Branch>) {
        let Some(relay) = self.slots.get_mut(index) else { return };
        relay.devices = receivers.len();
        let parent = Some((u32::try_from(index).unwrap_or(u32::MAX), relay.number));
        let pending = relay.pending.again();
        let request = relay.request.clone();
        let from = relay.from.clone();
        let user = relay.user.clone();
        let mut branches = Vec::with_capacity(receivers.len());
        for (plan, contact) in receivers {
            self.last = self.last.wrapping_add(1);
            let branch = Relay {
                number: self.last,
                pending: pending.again(),
                request: request.clone(),
                from: from.clone(),
                user: user.clone(),
                text: None,
                // The relay to a single device does not fail over to further targets.
                next_hop: if contact.is_some() { plan.targets.len() } else { 0 },
                plan,
                hop: 0,
                addresses: SmallVec::new(),
                contacts: Vec::from_iter(contact),
                contact: None,
                devices: 0,
                parent,
                failure: None,
                insecure: false,
                subscription: None,
                tag: None,
                replaces: None,
                sent: None,
                dest: None,
                challenges: 0,
                is_fragmented: false,
            };
            branches.push(self.slots.insert(Box::new(branch)));
        }
        // All branches exist before the first is sent, so that only the last failure ends the wait.
        for branch in branches {
            self.next(cx, branch);
        }
    }

    /// One of several devices has answered a MESSAGE, or cannot be reached.
    fn device_answered(
        &mut self,
        cx: &mut Cx<'_>,
        (index, number): (u32, u32),
        status: u16,
        message: Option<&Message>,
    ) {
        let Some(relay) = self.get(index, number) else { return };
        relay.devices = relay.devices.saturating_sub(1);
        if status < 300 {
            return self.finish(cx, index as usize, status, message);
        }
        relay.failure = Some(status);
        if relay.devices == 0 {
            self.next(cx, index as usize);
        }
    }

    pub(crate) fn resolved(
        &mut self,
        cx: &mut Cx<'_>,
        index: u32,
        number: u32,
        result: Result<Vec<Target>, ResolveError>,
    ) {
        let Some(relay) = self.get(index, number) else { return };
        let mut targets = result.unwrap_or_default();
        if let Some(hop) = relay.plan.targets.get(relay.hop) {
            cx.env.routing.arrange(cx.now, hop, Precedence::OtherRequest, &mut targets);
        }
        relay.addresses = targets.into_iter().take(4).rev().collect();
        self.next(cx, index as usize);
    }

    /// The contacts of the user that a request is for.
    pub(crate) fn located(
        &mut self,
        cx: &mut Cx<'_>,
        index: u32,
        number: u32,
        found: Vec<LocatedContact>,
    ) {
        let Some(relay) = self.get(index, number) else { return };
        relay.take_contacts(cx, found);
        self.next(cx, index as usize);
    }

    /// A response to a request that we passed on.
    pub fn response(&mut self, cx: &mut Cx<'_>, index: u32, number: u32, message: &Message) {
        let status = message.status().unwrap_or(500);
        if status < 200 {
            return;
        }
        let Some(relay) = self.get(index, number) else { return };
        let key = relay.subscription;
        if matches!(status, 401 | 407) && authorize(cx, relay, index, message) {
            if let Some(key) = key {
                self.subscriptions.sent_again(key);
            }
            return;
        }
        let Some(relay) = self.get(index, number) else { return };
        let fails_over = relay
            .plan
            .targets
            .get(relay.hop)
            .is_some_and(|hop| hop.trunk.config.failover.applies(status));
        if fails_over {
            relay.failure = Some(status);
            return self.next(cx, index as usize);
        }
        let status = match relay.plan.targets.get(relay.hop) {
            Some(hop) => relayed_status(status, &hop.trunk.config, &relay.from.config),
            None => mapped(status),
        };
        self.finish(cx, index as usize, status, Some(message));
    }

    /// A forwarded request got no answer, or could not be sent.
    pub(crate) fn failed(&mut self, cx: &mut Cx<'_>, index: u32, number: u32) {
        let Some(relay) = self.get(index, number) else { return };
        // Only a trunk's server is marked as silent, not a registered phone.
        if relay.contact.is_none()
            && let Some(dest) = relay.dest
        {
            cx.env.routing.servers().note_silence(cx.now, Server::at(&dest));
        }
        // A sender that can be told learns that its text is too long (RFC 7572 §6). Any other text is stored or
        // repeated, because the phone may only be switched off.
        if relay.is_fragmented && relay.from.config.reports_failed_texts {
            relay.failure = Some(513);
        }
        self.next(cx, index as usize);
    }

    /// Answers the sender and forgets the request.
    fn finish(&mut self, cx: &mut Cx<'_>, index: usize, status: u16, message: Option<&Message>) {
        let Some(relay) = self.slots.try_remove(index) else { return };
        if let Some(parent) = relay.parent {
            return self.device_answered(cx, parent, status, message);
        }
        let pending = &relay.pending;
        let hint = cx.ids().hints().of_call_id(pending.request.call_id().unwrap_or("").as_bytes());
        // A 2xx to a SUBSCRIBE or REFER confirms the subscription, and gives our To tag for it.
        let accepted = match (relay.subscription, message) {
            (Some(key), Some(message)) if status < 300 => {
                self.subscriptions.accepted(cx, key, message)
            }
            (Some(key), _) => {
                self.subscriptions.refused(cx, key);
                None
            }
            (None, _) => None,
        };
        let called = relay.plan.targets.get(relay.hop).filter(|hop| hop.trunk.config.users);
        let is_taken = status < 300;
        let is_offline = status == 480 && message.is_none();
        if (is_taken || is_offline)
            && let Some(to) = called
        {
            let Relay { request, from, plan, .. } = &*relay;
            if served::relayed(cx, &served::Relayed { pending, request, from, plan, to, is_taken })
            {
                return;
            }
        }
        let tag = cx.ids().tag(hint);
        let tag = accepted.as_deref().unwrap_or(&tag);
        let mut out = cx.response(&pending.request, &pending.flow, status, "", Some(tag));
        if accepted.is_some() {
            let secure = secure::makes_secure(&pending.request, &pending.flow);
            let hop = wire::hop_of_flow(&pending.flow);
            let to = (&relay.from.config, &hop);
            wire::write_dialog_by(cx, &mut out, &pending.request, to, secure);
        }
        if relay.insecure && status == 480 && message.is_none() {
            secure::warn(cx, &pending.flow, &mut out);
        }
        let hop = relay.plan.targets.get(relay.hop);
        let host = cx.listener(&wire::hop_of_flow(&pending.flow)).map(|l| l.advertise_host.clone());
        let mut body = None;
        if let (Some(message), Some(hop), Some(host)) = (message, hop, &host) {
            let crossing = Crossing::new(&hop.trunk.config, &relay.from.config, host);
            let crossing = Crossing { is_apart: hop.numbers.is_apart, ..crossing };
            hide::cross_but(&mut out, message, &crossing, held_back(message));
            if let Some(listener) = cx.listener(&wire::hop_of_flow(&pending.flow)) {
                let redirection = (status, message);
                redirect::contacts(
                    cx,
                    &mut out,
                    redirection,
                    listener,
                    (&hop.trunk, None),
                    &crossing,
                );
            }
            body = any_body(message);
        }
        let data = finish_with_body(out, body);
        cx.respond(Recipient::trunk(&relay.from), pending.server, status, data);
    }
}

/// The request as the script has left it, its originator and its plan. `None` if the SBC has answered it
/// for one of its users.
fn planned(
    cx: &mut Cx<'_>,
    incoming: &Incoming<'_>,
    sender: &Sender,
) -> Result<Option<(Message, Originator, Plan)>, Refuse> {
    let message = incoming.message;
    if let Some(path) = ReturnPath::of_receipt(incoming) {
        let by = Originator::of_sender(sender, message, None);
        let plan = path.plan(cx, &by, message)?;
        return Ok(Some((message.clone(), by, plan)));
    }
    let (changed, decision) = hooks::on_other_request(cx, sender, message)?;
    let request = changed.unwrap_or_else(|| message.clone());
    let by = Originator::of_sender(sender, message, sender.asserted(&request));
    // The numbers of these requests are as their sender wrote them.
    let query = by.query(cx, &request).map(|query| RouteQuery { foreign: Field::ALL, ..query });
    let initiation = if message.method() == Some(&Method::Message) {
        Initiation::Text
    } else {
        Initiation::Request
    };
    let plan = query.and_then(|query| by.route(cx, initiation, &query, &decision));
    if served::is_text_for_service(cx, incoming, sender, &plan)
        || served::takes(cx, incoming, sender, &request, &plan)
    {
        return Ok(None);
    }
    Ok(Some((request, by, plan?)))
}

/// Writes a request for its current target and sends it. Returns the dialog that it may make;
/// `None` when the target cannot be reached.
fn send(
    cx: &mut Cx<'_>,
    relay: &mut Relay,
    index: usize,
    target: Target,
) -> Option<(Dialog, PeerPath)> {
    let hop = relay.plan.targets.get(relay.hop)?;
    let request = &relay.request;
    let hint = cx.ids().hints().of_call_id(request.call_id().unwrap_or("").as_bytes());
    let target = users::expected(target, relay.contact.as_ref());
    let callee = users::callee(cx, request, &relay.plan, hop);
    let (mut dialog, mut route) = outgoing_dialog(cx, hint, request, hop, callee.as_ref(), target)?;
    ims::address_dialog(&mut dialog, request, &relay.from.config, hop);
    // The charging id is the Call-ID that we generated, taken before a MESSAGE replaces it with one derived
    // from the sender's.
    let icid = dialog.call_id.clone();
    let trunks = (&relay.from.config, &hop.trunk.config);
    if let Some(call_id) = ims::message_id(cx.ids().hints(), request, trunks) {
        dialog.call_id = call_id;
    }
    if let Some(tag) = &relay.tag {
        dialog.local_tag = tag.clone();
    }
    if let Some(contact) = &relay.contact {
        let called = (callee.as_ref(), &*hop.numbers.ruri);
        users::point(cx, contact, called, &mut dialog, &mut route);
    }
    let method = request.method()?;
    let forwards = request.max_forwards().ok().flatten().unwrap_or(MAX_FORWARDS);
    let forwards = forwards.saturating_sub(1);
    let seq = dialog.next_seq();
    let to = (Some(&hop.trunk.config), &route);
    let (mut out, branch) = wire::begin_request(cx, hint, &dialog, to, method, seq, forwards)?;
    let sender = (request, &relay.from.config);
    own_contact::write(cx, &mut out, sender, (&hop.trunk.config, &route, &dialog));
    let is_for_gateway = cx.listener(&route)?.local == INTERNAL;
    let is_text = *method == Method::Message && is_for_gateway;
    if is_for_gateway {
        // The gateway reads the first of these headers, so one that crosses does not count.
        let path = ReturnPath::of_sender(cx, relay).map(|path| path.to_string());
        out.other(RETURN_PATH_HEADER, path.as_deref().unwrap_or(""));
    }
    if is_text {
        out.other(TEXT_SENDER_HEADER, texts::header(relay, hop).as_str());
    }
    let host = wire::named_host(cx, &route, &hop.trunk.config);
    if let Some(host) = &host {
        let pai_user = hop.numbers.pai.as_deref();
        let crossing = Crossing {
            pai_user,
            is_apart: hop.numbers.is_apart,
            ..Crossing::new(&relay.from.config, &hop.trunk.config, host)
        };
        hide::cross(&mut out, request, &crossing);
        dialect::write_caller(&mut out, request, (crossing.to, &hop.numbers), host);
        ims::assert_caller(&mut out, request, hop);
        ims::write_reply(&mut out, cx.ids().hints(), request, trunks);
        if hop.ims.is_some() {
            charging_vector::write_standalone(&mut out, crossing.to, &icid, host);
        }
    }
    if *method == Method::Refer {
        let listener = cx.listener(&route)?;
        let value = request.first::<NameAddr<'_>>(HeaderName::ReferTo).ok().flatten()?;
        let uri = value.uri().ok()?;
        let host = &listener.advertise_host;
        let crossing = Crossing::new(&relay.from.config, &hop.trunk.config, host);
        let more = hide::uri_headers(uri, request, &crossing);
        let refer_to =
            refer_to::crossing(uri, &crossing, listener, relay.replaces.as_deref(), &more);
        out.header(HeaderName::ReferTo, refer_to);
        if let Some((name, value)) = refer_to::referred_by(request, &crossing) {
            out.header(name, value);
        }
    }
    let own = cx.listener(&route)?.advertise_host.clone();
    let data = finish_with_body(out, crossing_body(cx, request, &own, None));
    relay.challenges = 0;
    relay.sent = (!hop.trunk.config.credentials.is_empty()).then(|| data.clone());
    let index = u32::try_from(index).unwrap_or(u32::MAX);
    let purpose = Purpose::Relay { index, number: relay.number };
    let dest = wire::destination(&route);
    relay.dest = Some(dest);
    // The gateway may wait for credit. A text that went on meanwhile would leave twice.
    let timeout = if is_text { None } else { hop.trunk.config.failover.no_answer };
    let sent = Sent { method: method.clone(), branch, dest, data, purpose, timeout };
    let whom = Recipient::trunk(&hop.trunk);
    // The text of a gateway inside the process is a MESSAGE of the SBC itself.
    let is_own = *method == Method::Message && relay.pending.flow.local == INTERNAL;
    let phone = if is_own { relay.contact.as_ref() } else { None };
    let phone = phone.map(|contact| WatcherRoute::of_contact(contact, &target));
    // The silence of an app more likely means that it sleeps, and then the text is stored for it.
    let is_app = relay.contact.as_ref().is_some_and(|it| PushTarget::of(&it.uri).is_some());
    relay.is_fragmented = !is_app && phone.is_some_and(|phone| phone.needs_fragments(&sent.data));
    match phone {
        Some(phone) => cx.send_to_phone(whom, sent, &phone)?,
        None => cx.send(whom, sent)?,
    };
    Some((dialog, route))
}

/// Repeats a challenged request with the trunk's credentials. `false` if there are none for the
/// challenge or they were refused.
fn authorize(cx: &mut Cx<'_>, relay: &mut Relay, index: u32, challenge: &Message) -> bool {
    let Some(hop) = relay.plan.targets.get(relay.hop) else { return false };
    let Some(request) = relay.sent.take().and_then(|r| parse(r, &cx.env.config.limits).ok()) else {
        return false;
    };
    let hint =
        cx.ids().hints().of_call_id(relay.pending.request.call_id().unwrap_or("").as_bytes());
    let Some((data, branch)) =
        auth::answered(cx, hint, &hop.trunk, challenge, &request, relay.challenges)
    else {
        return false;
    };
    let Some(method) = request.method().cloned() else { return false };
    let Some(dest) = relay.dest else { return false };
    relay.challenges += 1;
    relay.sent = Some(data.clone());
    let purpose = Purpose::Relay { index, number: relay.number };
    let timeout = hop.trunk.config.failover.no_answer;
    cx.send(Recipient::trunk(&hop.trunk), Sent { method, branch, dest, data, purpose, timeout })
        .is_some()
}

/// Accepts a REFER only from trunks that may send it, and only with a Refer-To that its sender may call.
fn may_refer(
    cx: &mut Cx<'_>,
    message: &Message,
    sender: &Sender,
    referral: &Referral,
) -> Result<(), Refuse> {
    // The receiver would make a call that has no credit.
    if sender.trunk.config.transfers == Transfers::Refuse || sender.trunk.config.is_prepaid {
        return Err(Refuse::new(403, ""));
    }
    let value = message.first::<NameAddr<'_>>(HeaderName::ReferTo).ok().flatten();
    let Some(target) = value.and_then(|value| value.uri().ok()) else {
        return Err(Refuse::new(400, "Bad Request: no usable Refer-To"));
    };
    if !matches!(referral, Referral::Blind) {
        return Ok(());
    }
    let by = Originator::of_sender(sender, message, None);
    barring(cx, &by, message, target).map_or(Ok(()), |status| Err(Refuse::new(status, "")))
}

/// Whether OPTIONS is for a user behind us: it names one, and its trunk has `route-options`.
fn routes_options(message: &Message, from: &Trunk) -> bool {
    let user = message.request_uri().is_ok_and(|u| u.user().is_some_and(|u| !u.is_empty()));
    from.config.route_options && user && message.max_forwards().ok().flatten() != Some(0)
}

/// Answers OPTIONS: 200 with our capabilities, or 503 during a drain.
fn options(cx: &mut Cx<'_>, incoming: &Incoming<'_>) {
    let status = if cx.env.node.is_draining { 503 } else { 200 };
    let hint = cx.ids().hints().of_call_id(incoming.message.call_id().unwrap_or("").as_bytes());
    let tag = cx.ids().tag(hint);
    let mut out = cx.response(incoming.message, &incoming.flow, status, "", Some(&tag));
    if status == 503 {
        out.header(HeaderName::RetryAfter, cx.env.config.calls.retry_after_s);
    }
    out.header(HeaderName::Allow, wire::ALLOW)
        .header(HeaderName::Accept, "application/sdp")
        .header(HeaderName::Supported, "100rel, timer, replaces, norefersub");
    cx.respond(Recipient::none(), incoming.server, status, out.finish());
}
