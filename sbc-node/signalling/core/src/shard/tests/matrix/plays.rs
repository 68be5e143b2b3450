//! The situation of each way. `Stage::arm` marks the moment before the owner acts.

use sbc_queue_types::{CallbackCommand, QueueCommand};

use super::super::basic::{SDP_A, SDP_B, b_request, sdp};
use super::super::centre::address;
use super::super::hoster::*;
use super::super::world::*;
use super::Rule;
use super::stage::{BOT, OTHER_NUMBER, REROUTED, SLOT, Stage};
use crate::call_id::CallId;
use crate::contract::{
    CdrLeg, ComponentCommand, Control, Dial, RETURN_PATH_HEADER, Requester, ShardCore,
    SupervisionAction, SupervisionMode, SupervisionRequest,
};
use crate::media::Side;
use crate::registrar::UserSettings;
use crate::routing::Assignment;
use crate::sip::Message;
use crate::user_id::UserId;

const TEXT: &str = "Content-Type: text/plain\n\nhello";

/// A user of the other tenant calls the owner, so that neither is taken for the other.
fn is_called(s: &mut Stage) -> Message {
    s.c.dials(B100, "+4930111100");
    s.settle();
    s.c.invite(A100)
}

fn talks(s: &mut Stage) -> Message {
    is_called(s);
    s.c.responds(A100, 200)
}

/// The owner calls a number at the carrier. Returns the INVITE there.
fn calls_out(s: &mut Stage) -> Message {
    s.c.dials(A100, OTHER_NUMBER);
    s.settle();
    s.c.h.carrier_got().unwrap()
}

pub(super) fn dial(s: &mut Stage) {
    s.arm();
    let uri = s.uri();
    A100.calls(&mut s.c.h.w, &uri);
}

pub(super) fn trunk_call(s: &mut Stage) {
    s.arm();
    let uri = s.uri();
    s.c.h.carrier_dials(&uri, "");
}

pub(super) fn pickup(s: &mut Stage) {
    let phone = if s.to.contains('@') { B101 } else { A101 };
    s.c.h.carrier_calls(phone, "");
    s.c.responds(phone, 180);
    s.arm();
    let uri = s.uri().replace("sip:", "sip:**");
    A100.sends(&mut s.c.h.w, "INVITE", &uri, &sdp(SDP_B));
}

pub(super) fn click_to_dial(s: &mut Stage) {
    s.c.h.w.dial(&Dial { user: A100.0.into(), to: s.to.into() }).unwrap();
    s.arm();
    s.c.responds(A100, 200);
}

pub(super) fn first_call(s: &mut Stage) {
    s.arm();
    // A refusal shows as a phone that does not ring.
    _ = s.c.h.w.dial(&Dial { user: A100.0.into(), to: s.to.into() });
}

pub(super) fn callback(s: &mut Stage) {
    let to = if s.to.contains('@') { s.to.into() } else { address(s.to) };
    let ring = std::time::Duration::from_secs(4);
    let order =
        CallbackCommand { serial: 1, queue: address("600"), agent: A100.0.into(), ring, to };
    s.c.h.w.order(ComponentCommand::Queue(CallId(1), QueueCommand::CallBack(Box::new(order))));
    s.settle();
    s.arm();
    s.c.responds(A100, 200);
}

pub(super) fn connect(s: &mut Stage) {
    talks(s);
    s.arm();
    let call = s.c.h.w.core.calls().next().unwrap().id;
    s.c.h.w.control(call, &Control::Connect { stays: Side::B, to: s.to.into() }).unwrap();
}

pub(super) fn third_party(s: &mut Stage) {
    talks(s);
    s.arm();
    let call = s.c.h.w.core.calls().next().unwrap().id;
    let action = SupervisionAction::Invite { to: s.to.into(), mode: SupervisionMode::Join };
    let by = Requester::Application("ann".into());
    let request = SupervisionRequest { by, action, side: Some(Side::B) };
    // The service itself refuses a user of another tenant.
    _ = s.c.h.w.control(call, &Control::ThirdParty(Box::new(request)));
}

pub(super) fn forward(s: &mut Stage) {
    s.c.h.set(A100, UserSettings { busy: Some(s.to.into()), ..Default::default() });
    is_called(s);
    s.arm();
    s.c.responds(A100, 486);
}

pub(super) fn forwarding_code(s: &mut Stage) {
    s.arm();
    let uri = s.uri().replace("sip:", "sip:*21*").replace('@', "%23@");
    A100.calls(&mut s.c.h.w, &uri);
    if s.rule == Some(Rule::Isolation)
        && let Some((_, settings)) = s.c.h.w.settings.last().cloned()
    {
        s.c.h.set(A100, settings);
        s.c.h.carrier_calls(A100, "");
    }
}

pub(super) fn phone_redirect(s: &mut Stage) {
    let invite = is_called(s);
    s.arm();
    let contact = format!("Contact: <{}>\n", s.uri());
    s.c.h.w.answer(Who::B, &invite, 302, "phone", &contact);
}

pub(super) fn server_redirect(s: &mut Stage) {
    let invite = calls_out(s);
    s.arm();
    let contact = format!("Contact: <{}>\n", s.uri());
    s.c.h.w.answer(Who::A, &invite, 302, "far", &contact);
}

pub(super) fn reroute(s: &mut Stage) {
    let invite = calls_out(s);
    s.arm();
    s.c.h.w.answer(Who::A, &invite, REROUTED, "far", "");
}

pub(super) fn number_fallback(s: &mut Stage) {
    let row = Assignment { to: "two".into(), fallback: Some(s.to.parse().unwrap()) };
    let numbers = &s.c.h.w.core.routing().table().rows().numbers;
    numbers.set("+4930999".parse().unwrap(), row).unwrap();
    s.c.dials(B100, "+4930999");
    s.settle();
    s.arm();
    let invite = s.bot_invite();
    s.gateway_says(&response_text(Who::C, &invite, 503, "bot", ""));
}

/// The target is a member, an agent or a fallback of the group or queue that the stage has.
pub(super) fn service(s: &mut Stage) {
    s.arm();
    s.c.dials(B100, "+4930111600");
    s.settle();
    for _ in 0..2 {
        if !s.is_reached() {
            s.wait_s(1);
        }
    }
}

pub(super) use service as group_fallback;
pub(super) use service as member;
pub(super) use service as offer;
pub(super) use service as queue_fallback;

pub(super) fn transfer(s: &mut Stage) {
    let invite = talks(s);
    s.arm();
    let uri = s.uri();
    A100.refers(&mut s.c.h.w, &invite, &uri);
}

/// The consultation is the owner's call to the target. Only a lock comes between it and the REFER.
pub(super) fn attended_transfer(s: &mut Stage) {
    let invite = talks(s);
    let is_late = matches!(s.rule, Some(Rule::Lock | Rule::LockedEmergency | Rule::Removal));
    if !is_late {
        s.arm();
    }
    let uri = s.uri();
    A100.calls(&mut s.c.h.w, &uri);
    s.settle();
    if s.carrier_responds(200, &sdp(SDP_A)).is_none() {
        return;
    }
    if is_late {
        s.arm();
    }
    let is_own = |user: &UserId| user.aor() == A100.0;
    let call = s.c.h.w.core.calls().find(|call| call.a.user.as_ref().is_some_and(is_own));
    let CdrLeg { call_id, local_tag, .. } = call.unwrap().a.leg;
    let replaces = format!("{call_id}%3Bto-tag%3D{local_tag}%3Bfrom-tag%3Dphone");
    A100.refers(&mut s.c.h.w, &invite, &format!("{uri}?Replaces={replaces}"));
}

pub(super) fn park(s: &mut Stage) {
    let phone = s.phone_at_slot();
    let invite = s.c.h.talks(phone);
    s.settle();
    s.arm();
    let uri = s.uri();
    phone.refers(&mut s.c.h.w, &invite, &uri);
    s.wait_s(1);
}

/// A colleague parks the call by the slot's public number, which no rule is about.
pub(super) fn retrieval(s: &mut Stage) {
    let invite = s.c.h.talks(A101);
    s.settle();
    A101.refers(&mut s.c.h.w, &invite, &format!("sip:+4930111{SLOT}@a.example"));
    s.wait_s(1);
    assert!(s.up().is_some_and(|call| call.queue.is_some()), "not parked\n{}", s.ladder());
    s.arm();
    let (phone, uri) = (s.phone_at_slot(), s.uri());
    phone.sends(&mut s.c.h.w, "INVITE", &uri, &sdp(SDP_B));
    s.wait_s(1);
}

/// The owner holds a call on its shared line, and a phone calls that line with the key.
pub(super) fn held_call(s: &mut Stage) {
    s.c.caller("100");
    s.settle();
    let invite = s.c.responds(A100, 200);
    let hold = sdp(&format!("{SDP_B}a=sendonly\n"));
    let hold = b_request(&mut s.c.h.w, &invite, "phone", "INVITE", 1, &hold);
    s.c.h.w.says(Who::B, &hold);
    s.settle();
    s.arm();
    let rest = format!("Call-Info: <sip:a.example>;appearance-index=1\n{}", sdp(SDP_B));
    let (phone, uri) = (s.phone_at_slot(), s.uri());
    phone.sends(&mut s.c.h.w, "INVITE", &uri, &rest);
    s.wait_s(1);
}

pub(super) fn transfer_by_api(s: &mut Stage) {
    talks(s);
    s.arm();
    let call = s.c.h.w.core.calls().next().unwrap().id;
    s.c.h.w.control(call, &Control::Refer { by: Side::B, to: s.to.into() }).unwrap();
}

pub(super) fn trunk_transfer(s: &mut Stage) {
    let invite = calls_out(s);
    s.c.h.w.answer(Who::A, &invite, 200, "far", &sdp(SDP_A));
    s.settle();
    s.arm();
    let rest = format!("Refer-To: <{}>\n", s.uri());
    let refer = b_request(&mut s.c.h.w, &invite, "far", "REFER", 1, &rest);
    s.c.h.w.says(Who::A, &refer.replace("192.0.2.1", "10.0.0.1"));
}

pub(super) fn bot_transfer(s: &mut Stage) {
    s.c.dials(A100, BOT);
    s.settle();
    s.bot_answers();
    s.arm();
    s.bot_transfers(s.to);
}

/// The first call ends, so that the briefing is the only one.
pub(super) fn briefing(s: &mut Stage) {
    s.c.dials(A100, BOT);
    s.settle();
    s.bot_answers();
    s.arm();
    s.bot_briefs(s.to);
    s.bot_requests("BYE", "");
}

pub(super) fn passed_transfer(s: &mut Stage) {
    let invite = s.c.h.talks(A100);
    s.settle();
    s.arm();
    let uri = s.uri();
    A100.refers(&mut s.c.h.w, &invite, &uri);
}

pub(super) fn text(s: &mut Stage) {
    s.arm();
    let uri = s.uri();
    A100.sends(&mut s.c.h.w, "MESSAGE", &uri, TEXT);
}

pub(super) fn receipt(s: &mut Stage) {
    s.arm();
    let (uri, branch) = (s.uri(), s.c.h.w.branch());
    s.gateway_says(&format!(
        "MESSAGE {uri} SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.2:5060;branch={branch}\nMax-Forwards: 70\n\
         From: <sip:+4915100001@192.0.2.2>;tag=1\nTo: <{uri}>\nCall-ID: {branch}\nCSeq: 1 MESSAGE\n\
         {RETURN_PATH_HEADER}: one:100:100%40a.example\n{TEXT}"
    ));
}

pub(super) fn request(s: &mut Stage) {
    s.arm();
    let uri = s.uri();
    A100.sends(&mut s.c.h.w, "NOTIFY", &uri, "Event: check-sync\nSubscription-State: active\n");
}
