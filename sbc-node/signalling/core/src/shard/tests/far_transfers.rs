//! Transfers to a call on another shard or node.

use super::adopt::lost_call;
use super::basic::*;
use super::world::*;
use crate::contract::{Input, Replaced};
use crate::ids::HintKey;
use crate::sip::{HeaderName, percent_decode};

/// One of two shards.
fn shard(number: u32) -> World {
    let mut settings = Settings::new();
    settings.seed = 1 + u8::try_from(number).unwrap();
    let mut w = settings.begin();
    w.core.set_shard_index(number, 2);
    w
}

/// A Call-ID that belongs to this one of two shards.
fn call_id_of(shard: u32) -> String {
    let ids = (0..).map(|n| format!("second-{n}@10.0.0.1"));
    ids.into_iter()
        .find(|id| HintKey::default().of_call_id(id.as_bytes()).shard(2) == shard)
        .unwrap()
}

/// A's second call, on the shard of `w`.
fn second_call(w: &mut World, call_id: &str) -> UpCall {
    let text = invite_text(w, &sdp(SDP_A)).replace("inside-call-1@10.0.0.1", call_id);
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "caroltag", &sdp(SDP_B));
    let ok = w.a_confirms();
    UpCall { invite, ok }
}

/// Takes the query of one shard to the other, and the answer back.
fn ask(asking: &mut World, asked: &mut World) {
    let (to, query) = asking.shards.remove(0);
    assert_eq!(to, 1);
    asked.input(query);
    let (to, answer) = asked.shards.remove(0);
    assert_eq!(to, 0);
    asking.input(answer);
}

fn refer_to(call_id: &str, call: &UpCall) -> String {
    let tag = call.ok.to_tag().unwrap();
    let call_id = call_id.replace('@', "%40");
    let replaces = format!("{call_id}%3Bto-tag%3D{tag}%3Bfrom-tag%3Dalicetag");
    format!("Refer-To: <sip:+4930999@10.0.0.9?Replaces={replaces}>\n")
}

/// The dialog as C knows it, as a value of Replaces.
fn known_to_c(call: &UpCall) -> String {
    let (call_id, tag) = (call.invite.call_id().unwrap(), call.invite.from_tag());
    format!("{call_id};to-tag=caroltag;from-tag={tag}")
}

#[test]
fn rfc5589_a_transfer_names_a_call_of_another_shard_as_its_other_end_knows_it() {
    let (mut here, mut there) = (shard(0), shard(1));
    let first = set_up(&mut here, "", "");
    let id = call_id_of(1);
    let second = second_call(&mut there, &id);
    here.a_sends(&first.ok, "REFER", 102, &refer_to(&id, &second));
    here.nothing(Who::B);
    ask(&mut here, &mut there);
    let refer = here.expect(Who::B, "REFER");
    let value = refer.header(HeaderName::ReferTo).unwrap();
    let value = percent_decode(value.split("Replaces=").nth(1).unwrap().trim_end_matches('>'));
    assert_eq!(value, known_to_c(&second));
    // B calls C in place of A's second call. The new call may be on any shard.
    let invite = invite_text(&mut here, &format!("Replaces: {value}\n{}", sdp(SDP_B)))
        .replace("inside-call-1@10.0.0.1", "outside-call-1")
        .replace("10.0.0.1:5060", "192.0.2.1:5060");
    here.says(Who::B, &invite);
    ask(&mut here, &mut there);
    // Its route leads to A's trunk, so Replaces has the identifiers that A knows.
    let invite = here.expect(Who::A, "INVITE");
    let known = format!("{id};to-tag=alicetag;from-tag={}", second.ok.to_tag().unwrap());
    assert_eq!(invite.header(HeaderName::Replaces), Some(&*known));
}

#[test]
fn a_transfer_to_a_call_that_the_other_shard_does_not_know_is_481() {
    let (mut here, mut there) = (shard(0), shard(1));
    let first = set_up(&mut here, "", "");
    let id = call_id_of(1);
    let refer_to =
        format!("Refer-To: <sip:x@10.0.0.9?Replaces={id}%3Bto-tag%3D1%3Bfrom-tag%3D2>\n");
    here.a_sends(&first.ok, "REFER", 102, &refer_to);
    ask(&mut here, &mut there);
    here.expect(Who::A, "481");
    here.nothing(Who::B);
}

#[test]
fn a_query_without_an_answer_holds_a_request_for_a_second() {
    let mut w = shard(0);
    let rest = format!("Replaces: {};to-tag=1;from-tag=2\n{}", call_id_of(1), sdp(SDP_A));
    w.a_invites(&rest);
    w.ms(900);
    assert!(w.all(Who::A).iter().all(|m| m.status() == Some(100)));
    w.ms(200);
    w.expect(Who::A, "481");
    // The INVITE has been refused by the time the answer comes.
    let (_, query) = w.shards.remove(0);
    let Input::FindDialog { id, name, .. } = query else { panic!("{query:?}") };
    w.input(Input::DialogFound { id, name, found: None });
    w.nothing(Who::A);
    w.assert_clean();
}

#[test]
fn an_invite_is_cancelled_while_its_dialog_is_looked_for() {
    let mut w = shard(0);
    let rest = format!("Replaces: {};to-tag=1;from-tag=2\n{}", call_id_of(1), sdp(SDP_A));
    let text = invite_text(&mut w, &rest);
    w.says(Who::A, &text);
    let head = text.split("Subject").next().unwrap();
    w.says(Who::A, &head.replace("INVITE", "CANCEL"));
    w.expect(Who::A, "200");
    w.expect(Who::A, "487");
    w.assert_clean();
}

#[test]
fn a_call_of_another_node_is_found_in_the_replicated_state() {
    let (record, lost) = lost_call();
    let mut settings = Settings::new();
    (settings.node, settings.seed) = (Some(2), 9);
    let mut w = settings.begin();
    let text = invite_text(&mut w, &sdp(SDP_A)).replace("inside-call-1", "inside-call-2");
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "dave", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    let refer_to = refer_to("inside-call-1@10.0.0.1", &lost);
    w.a_sends(&ok, "REFER", 102, &refer_to);
    w.nothing(Who::B);
    // The shards found nothing, so the edge looks in the replicated state.
    let (shard, answer) = w.shards.remove(0);
    let Input::DialogFound { id, name, found: None } = answer else { panic!("{answer:?}") };
    assert_eq!(shard, 0);
    let found = Replaced::in_record(&record, &name).map(Box::new);
    assert!(found.is_some());
    w.input(Input::DialogFound { id, name, found });
    let refer = w.expect(Who::B, "REFER");
    let value = percent_decode(refer.header(HeaderName::ReferTo).unwrap()).into_owned();
    assert!(value.contains(lost.invite.call_id().unwrap()), "{value}");
}

/// The callee of the consultation call answers after the first try.
#[test]
fn a_transfer_that_the_other_side_refuses_as_too_early_succeeds_when_it_is_repeated() {
    let (mut here, mut there) = (shard(0), shard(1));
    let first = set_up(&mut here, "", "");
    let id = call_id_of(1);
    let text = invite_text(&mut there, &sdp(SDP_A)).replace("inside-call-1@10.0.0.1", &id);
    there.says(Who::A, &text);
    let invite = there.expect(Who::B, "INVITE");
    there.answer(Who::B, &invite, 180, "caroltag", "");
    let ok = there.expect(Who::A, "180");
    let second = UpCall { invite, ok };
    here.a_sends(&first.ok, "REFER", 102, &refer_to(&id, &second));
    ask(&mut here, &mut there);
    let early = here.expect(Who::B, "REFER");
    here.answer(Who::B, &early, 481, "", "");
    here.expect(Who::A, "481");
    there.answer(Who::B, &second.invite, 200, "caroltag", &sdp(SDP_B));
    here.ms(2_000);
    here.a_sends(&first.ok, "REFER", 103, &refer_to(&id, &second));
    ask(&mut here, &mut there);
    here.expect(Who::B, "REFER");
}

#[test]
fn later_requests_of_a_dialog_do_not_overtake_a_transfer_that_waits() {
    let (mut here, mut there) = (shard(0), shard(1));
    let first = set_up(&mut here, "", "");
    let id = call_id_of(1);
    let second = second_call(&mut there, &id);
    let refer = a_request(&mut here, &first.ok, "REFER", 102, &refer_to(&id, &second));
    let info = a_request(&mut here, &first.ok, "INFO", 103, "");
    let bye = a_request(&mut here, &first.ok, "BYE", 104, "");
    here.together(&[(Who::A, &refer), (Who::A, &info)]);
    here.says(Who::A, &bye);
    here.nothing(Who::B);
    ask(&mut here, &mut there);
    for method in ["REFER", "INFO", "BYE"] {
        here.expect(Who::B, method);
    }
}

#[test]
fn a_reinvite_that_waits_behind_a_transfer_can_be_cancelled() {
    let mut w = shard(0);
    let first = set_up(&mut w, "", "");
    let refer_to = format!(
        "Refer-To: <sip:x@10.0.0.9?Replaces={}%3Bto-tag%3D1%3Bfrom-tag%3D2>\n",
        call_id_of(1)
    );
    w.a_sends(&first.ok, "REFER", 102, &refer_to);
    let invite = a_request(&mut w, &first.ok, "INVITE", 103, "");
    w.says(Who::A, &invite);
    w.says(Who::A, &invite.replace("INVITE", "CANCEL"));
    assert_eq!(w.expect(Who::A, "200").cseq().unwrap().method, "CANCEL");
    w.expect(Who::A, "487");
    w.ms(1_100);
    assert!(w.all(Who::A).iter().any(|answer| answer.status() == Some(481)), "{}", w.ladder);
    w.nothing(Who::B);
}
