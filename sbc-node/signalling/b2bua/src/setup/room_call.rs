//! A call that the SBC makes from the waiting room, for a service that gives the callee its audio itself.
//!
//! The set-up is that of a click-to-dial (`dial.rs`), but no second party follows. Leg A is a real dialog with the
//! waiting room, which answers every re-INVITE and BYE. So the call can be held and taken over like any other.

use std::fmt::Write as _;
use std::sync::Arc;

use super::invite::Opening;
use crate::call::{
    CallKey, ConnectedIdentity, Facts, Initiation, Leg, Member, Negotiation, Owner, Redirections,
    Referred, Setup,
};
use crate::contract::{Billing, Supervision};
use crate::env::Cx;
use crate::ids::ShardHint;
use crate::inbound::originator::public_number_of;
use crate::inbound::permission::first_trunk;
use crate::media::Side;
use crate::message::uas::uas_dialog;
use crate::message::{numbers, wire};
use crate::net::{Flow, INTERNAL, Transport, WAITING_ROOM};
use crate::presence::uri_of;
use crate::routing::{Field, Permit, Plan, Trunk, TrunkConfig};
use crate::script::Vars;
use crate::service::{RoomCall, RoomCallOwner};
use crate::sip::{
    self, Builder, CSeq, HeaderName, MAX_FORWARDS, Message, Method, NameAddr, escape_user, quote,
};
use crate::transaction::ServerId;
use crate::user_id::UserId;
use crate::view::CallView;

/// The formats that the relay can mix, the cheapest wideband one first. The callee's trunk applies its policy.
const FORMATS: [(u8, &str); 7] = [
    (9, "G722/8000"),
    (8, "PCMA/8000"),
    (0, "PCMU/8000"),
    (111, "opus/48000/2"),
    (18, "G729/8000"),
    (101, "telephone-event/8000"),
    (110, "telephone-event/48000"),
];

/// A [`RoomCall`] before it is in the table of calls.
pub(crate) struct PreparedRoomCall {
    order: RoomCall,
    owner: Owner,
    room: Arc<Trunk>,
    invite: Message,
    hint: ShardHint,
    group: u32,
}

impl PreparedRoomCall {
    /// `referrer` is the party on the order's side of the call `beside`, as the owner of a call. The new call gets
    /// the `hint` and the address `group` of that call, so that both have one shard, and move with one address.
    pub(crate) fn new(
        cx: &mut Cx<'_>,
        order: RoomCall,
        beside: CallView<'_>,
        referrer: Owner,
        group: u32,
    ) -> Option<PreparedRoomCall> {
        let room = cx.env.routing.table().trunk_of_leg(TrunkConfig::WAITING_ROOM)?.clone();
        let owner = match order.owner {
            RoomCallOwner::Callee => {
                Owner::new(None, first_trunk(cx)?.clone(), Some(UserId::new(&*order.to)))
            }
            RoomCallOwner::Side => referrer,
        };
        let uri = if order.to.contains('@') {
            uri_of(&order.to)
        } else {
            // Routing uses only the number, so the host does not matter.
            let listener = cx.listener(&beside.leg(order.side)?.hop)?;
            format!("sip:{}@{}", escape_user(&order.to), listener.advertise_host)
        };
        let caller = caller_uri(cx, beside, order.side, order.owner)?;
        let from = NameAddr::new(&quote(order.label), &caller, "").to_string();
        let mut invite = invite(cx, beside.hint, &uri, &from)?;
        numbers::internationalise(&mut invite, &owner.trunk.config, &[Field::To]);
        Some(PreparedRoomCall { order, owner, room, invite, hint: beside.hint, group })
    }

    /// The call. It has no plan yet, because the callee passes the gate as the target of a transfer does.
    pub(crate) fn open(self, cx: &mut Cx<'_>, key: CallKey) -> Opening {
        let PreparedRoomCall { order, owner, room, invite, hint, group } = self;
        let a_tag: Arc<str> = cx.ids().tag(hint).as_str().into();
        cx.env.dialogs.begun(a_tag.clone(), key, Side::A, 0);
        cx.env.stats.attempts += 1;
        let supervision = Supervision { third_party: Some(order.third_party), entries: Vec::new() };
        let billing = Billing {
            user: owner.payer().map(Into::into),
            supervision: Some(Box::new(supervision)),
            ..Billing::default()
        };
        let uri: Box<str> = invite.request_uri_str().into();
        let facts = Facts::new(cx.unix_ms(), uri.clone(), billing);
        let flow = Flow {
            interface: room.config.interface,
            transport: Transport::Udp,
            local: INTERNAL,
            remote: WAITING_ROOM,
            conn: None,
        };
        let a = Leg {
            group,
            sdp: Negotiation::new(cx.sdp_session()).with_peer_of(&room.config),
            origin: None,
            ..Leg::new(room, uas_dialog(&invite, &a_tag, &flow), wire::hop_of_flow(&flow))
        };
        let mut setup =
            Setup::new(ServerId::NONE, invite.clone(), true, flow, a_tag, Plan::default());
        let trunk = owner.trunk.clone();
        setup.referred =
            Some(Referred { by: key, trunk, dials: Some(uri.clone()), transferor: None });
        // A member's forwarding and voicemail do not apply, so nobody else can answer in the callee's place.
        let member = Member { ring: order.ring, is_together: false };
        setup.search.redirections =
            Redirections::referred(Initiation::ThirdParty, uri, owner, Some(member));
        let identity = ConnectedIdentity::of(&invite);
        let permit = Permit::none();
        Opening { hint, setup, a, facts, identity, permit, fraud_entry: None, vars: Vars::new() }
    }
}

/// The callee sees the party on `side` as its caller. A bot has only an internal address, so the other side stands in.
fn caller_uri(cx: &Cx<'_>, call: CallView<'_>, side: Side, owner: RoomCallOwner) -> Option<String> {
    let side = if call.leg(side)?.trunk.config.is_bot() { side.other() } else { side };
    let leg = call.leg(side)?;
    let uri = match (&leg.user, owner) {
        (Some(user), RoomCallOwner::Callee) => uri_of(user.aor()),
        _ if call.is_private(side) => "sip:anonymous@anonymous.invalid".to_owned(),
        (Some(user), RoomCallOwner::Side) => {
            let number = public_number_of(cx, user);
            let name = escape_user(number.as_deref().unwrap_or(user.name()));
            format!("sip:{name}@{}", user.domain())
        }
        (None, _) => wire::uri_of(&leg.presented_name()).to_owned(),
    };
    Some(uri)
}

/// The INVITE that the waiting room would have sent.
fn invite(cx: &mut Cx<'_>, hint: ShardHint, called: &str, from: &str) -> Option<Message> {
    let call_id = cx.ids().call_id(hint);
    let mut out = Builder::request(&Method::Invite, called);
    out.header(HeaderName::Via, &*format!("SIP/2.0/UDP {WAITING_ROOM};branch=z9hG4bKroom"))
        .header(HeaderName::MaxForwards, MAX_FORWARDS)
        .header(HeaderName::From, (from, ";tag=room"))
        .header(HeaderName::To, ("<", called, ">"))
        .header(HeaderName::CallId, call_id.as_str())
        .header(HeaderName::CSeq, CSeq { number: 1, method: "INVITE" })
        .header(HeaderName::Contact, &*format!("<sip:{WAITING_ROOM}>"))
        .header(HeaderName::Allow, "INVITE, ACK, BYE, CANCEL, INFO");
    let text = out.finish_with("application/sdp", offer().ok()?.as_bytes());
    sip::parse(text, &cx.env.config.limits).ok()
}

fn offer() -> Result<String, std::fmt::Error> {
    let ip = WAITING_ROOM.ip();
    let mut sdp = format!("v=0\r\no=- 1 0 IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\n");
    sdp.push_str("m=audio 9 RTP/AVP");
    for (payload_type, _) in FORMATS {
        write!(sdp, " {payload_type}")?;
    }
    sdp.push_str("\r\n");
    for (payload_type, name) in FORMATS {
        write!(sdp, "a=rtpmap:{payload_type} {name}\r\n")?;
    }
    Ok(sdp)
}
