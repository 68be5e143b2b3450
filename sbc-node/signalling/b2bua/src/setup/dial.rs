//! Calls that the SBC starts for a registered user (click to dial).
//!
//! ```text
//! SBC ── INVITE ──▶ the user's phones      first call, without an offer; its side A is nobody
//!     ◀─── 200 ───  one is answered, and offers all its codecs
//!     ── INVITE ──▶ the other party        second call, by the routes and limits of the user
//!     ◀─── 200 ───  re-INVITE to the phone, whose leg moves to the second call
//! ```
//!
//! From the answer of the phone on, this is a transfer whose transferring side has left (`transfer.rs`).

use std::sync::Arc;

use super::invite::Opening;
use crate::call::{
    CallKey, ConnectedIdentity, Facts, Initiation, Leg, Negotiation, Owner, Referred, Setup,
};
use crate::call_id::CallId;
use crate::contract::{Billing, Dial, NotDialled};
use crate::env::{Cx, GroupState, new_call_id};
use crate::ids::ShardHint;
use crate::inbound::emergency::may_begin_call;
use crate::inbound::originator::Originator;
use crate::inbound::permission::first_trunk;
use crate::media::Side;
use crate::message::uas::uas_dialog;
use crate::message::wire;
use crate::net::{Flow, Listener, Transport};
use crate::offer_answer::early_offer::our_offer;
use crate::registrar::UserSettings;
use crate::routing::{Permit, Plan, Trunk};
use crate::script::Vars;
use crate::sip::{self, Builder, CSeq, HeaderName, MAX_FORWARDS, Message, Method, escape_user};
use crate::transaction::ServerId;
use crate::user_id::UserId;

/// The call to the phones of the user, with its id. `calls` is the number of the shard's calls.
pub(crate) fn first_call(
    dial: &Dial,
    cx: &mut Cx<'_>,
    calls: usize,
) -> Result<(CallId, First), NotDialled> {
    let config = cx.env.config.clone();
    let registrar = cx.users.registrar.as_ref().ok_or(NotDialled::NoRegistrar)?;
    let users = &config.registrar.as_ref().ok_or(NotDialled::NoRegistrar)?.users;
    let user = registrar.policy().qualify(users, &dial.user)?;
    let (name, host) = user.rsplit_once('@').unwrap_or((&user, ""));
    let aor = registrar.aor(name, host);
    // Another system may know further users.
    if !UserSettings::is_target(&aor)
        || cx.is_service_address(&aor)
        || (registrar.remote().is_none() && !users.is_empty() && !users.has(&aor))
    {
        return Err(NotDialled::UnknownUser);
    }
    if !UserSettings::is_target(&dial.to) {
        return Err(NotDialled::Target);
    }
    let table = cx.env.routing.table();
    let number = dial.to.split('@').next().unwrap_or_default();
    let is_emergency = first_trunk(cx).is_some_and(|trunk| table.is_emergency_from(trunk, number));
    if !may_begin_call(cx, calls, is_emergency) {
        return Err(NotDialled::Full);
    }
    let id = new_call_id(cx);
    let mut first = First::new(cx, &aor, &dial.to).ok_or(NotDialled::NoRegistrar)?;
    // No limit may keep the user's phones from ringing, or the emergency call is never made.
    first.plan.emergency |= is_emergency;
    // A locked user has no phone that could ring, so an emergency number changes nothing.
    if first.user.is_shut_out(cx, Initiation::ClickToDial) {
        return Err(NotDialled::Locked);
    }
    Ok((id, first))
}

/// The call to the phones of a user, before it is in the table of calls.
pub(crate) struct First {
    pub(super) user: Originator,
    /// A flow to ourselves, in place of that of a caller.
    pub(super) flow: Flow,
    pub(super) invite: Message,
    pub(super) plan: Plan,
    pub(super) aor: Box<str>,
    pub(super) to: Box<str>,
}

impl First {
    /// `None` without a trunk for phones and an address on its interface.
    fn new(cx: &mut Cx<'_>, aor: &str, to: &str) -> Option<First> {
        let trunk = first_trunk(cx)?.clone();
        let flow = own_flow(cx, &trunk)?;
        let (name, domain) = aor.rsplit_once('@')?;
        let (called, caller) = (uri_of(aor, domain), uri_of(to, domain));
        let invite = own_invite(cx, &trunk, &called, &format!("<{caller}>"))?;
        let user =
            Originator::of_owner(cx, Owner::new(None, trunk.clone(), Some(UserId::new(aor))));
        let query = user.query(cx, &invite).ok()?;
        let plan = cx.env.routing.route_to(cx.now, &trunk, &query, &trunk, 0, name.to_owned());
        Some(First { user, flow, invite, plan, aor: aor.into(), to: to.into() })
    }

    /// The call. Its side A is nobody.
    pub(crate) fn open(self, cx: &mut Cx<'_>, key: CallKey) -> Opening {
        let First { user, flow, invite, plan, aor, to } = self;
        let trunk = user.trunk().clone();
        let hint = ShardHint(cx.env.node.shard());
        let a_tag: Arc<str> = cx.ids().tag(hint).as_str().into();
        cx.env.dialogs.begun(a_tag.clone(), key, Side::A, 0);
        cx.env.stats.attempts += 1;
        let billing = Billing { user: Some(aor), ..Billing::default() };
        let facts = Facts::new(cx.unix_ms(), invite.request_uri_str().into(), billing);
        let hop = wire::hop_of_flow(&flow);
        let a = Leg {
            group: cx.listener(&hop).map_or(0, |listener| listener.group),
            sdp: Negotiation::new(cx.sdp_session()).stand_in(),
            origin: None,
            ..Leg::new(trunk.clone(), uas_dialog(&invite, &a_tag, &flow), hop)
        };
        let offered = !invite.body().is_empty();
        let mut setup = Setup::new(ServerId::NONE, invite.clone(), offered, flow, a_tag, plan);
        setup.referred = Some(Referred { by: key, trunk, dials: Some(to), transferor: None });
        let permit = Permit::none();
        let identity = ConnectedIdentity::of(&invite);
        Opening { hint, setup, a, facts, identity, permit, fraud_entry: None, vars: Vars::new() }
    }
}

/// A flow to ourselves on the interface of a trunk.
pub(super) fn own_flow(cx: &Cx<'_>, trunk: &Trunk) -> Option<Flow> {
    let interface = trunk.config.interface;
    let listeners = &cx.env.config.interfaces.iter().find(|i| i.id == interface)?.listeners;
    // The call gets its media addresses from the group of this listener.
    let is_away = |l: &Listener| cx.env.node.groups.state(l.group) != GroupState::Here;
    let best = listeners.iter().min_by_key(|l| (is_away(l), l.transport != Transport::Udp));
    let Listener { transport, local, .. } = *best?;
    Some(Flow { interface, transport, local, remote: local, conn: None })
}

/// The INVITE that a caller on `trunk` would have sent. `from` is the value of its From.
pub(super) fn own_invite(
    cx: &mut Cx<'_>,
    trunk: &Trunk,
    called: &str,
    from: &str,
) -> Option<Message> {
    let call_id = cx.ids().call_id(ShardHint(0));
    let mut out = Builder::request(&Method::Invite, called);
    out.header(HeaderName::Via, "SIP/2.0/UDP dial.invalid;branch=z9hG4bKdial")
        .header(HeaderName::MaxForwards, MAX_FORWARDS)
        .header(HeaderName::From, (from, ";tag=dial"))
        .header(HeaderName::To, ("<", called, ">"))
        .header(HeaderName::CallId, call_id.as_str())
        .header(HeaderName::CSeq, CSeq { number: 1, method: "INVITE" })
        .header(HeaderName::Contact, "<sip:dial.invalid>");
    // RFC 3725 §4.3: an answer may name only one of the phone's codecs, which the other party lacks.
    let text = if cx.env.config.calls.anchor_media && !trunk.config.early_offer {
        out.finish()
    } else {
        let offer = our_offer([&trunk.config.codecs, &trunk.config.codecs]);
        out.finish_with("application/sdp", offer.as_bytes())
    };
    sip::parse(text, &cx.env.config.limits).ok()
}

/// The URI of a party: at its own domain, or at that of the user.
fn uri_of(party: &str, domain: &str) -> String {
    let (user, domain) = party.rsplit_once('@').unwrap_or((party, domain));
    format!("sip:{}@{domain}", escape_user(user))
}
