//! Transfers to a call that still rings (RFC 5589 §7.6).

use super::basic::*;
use super::hoster::*;
use super::world::*;
use crate::contract::{EndCause, EndedBy, Input, ShardCore};
use crate::ids::HintKey;
use crate::routing::Transfers;
use crate::sip::{HeaderName, Message, Method, percent_decode};

/// Longer than the pause between the CANCEL and the new call.
const PAUSE_MS: u64 = 400;

fn carrying_out() -> Settings {
    let mut settings = Settings::new();
    settings.pbx.transfers = Transfers::CarryOut;
    settings
}

/// A's second call, which rings at B.
struct Consultation {
    /// The INVITE as B got it, and the 180 as A got it.
    invite: Message,
    ringing: Message,
}

fn consult(w: &mut World, call_id: &str) -> Consultation {
    let text = invite_text(w, &sdp(SDP_A)).replace("inside-call-1@10.0.0.1", call_id);
    w.says(Who::A, &text.replace("+4930123", "+4940777"));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 180, "caroltag", "");
    Consultation { invite, ringing: w.expect(Who::A, "180") }
}

/// The URI that phones write: the Contact of the early dialog, and its identifiers.
fn replacing(ringing: &Message) -> String {
    let contact = ringing.contact().unwrap().unwrap().uri_str;
    let call_id = ringing.call_id().unwrap().replace('@', "%40");
    let ours = ringing.to_tag().unwrap();
    format!("{contact}?Replaces={call_id}%3Bto-tag%3D{ours}%3Bfrom-tag%3D{}", ringing.from_tag())
}

fn refer(w: &mut World, call: &UpCall, second: &Consultation) {
    let rest = format!("Refer-To: <{}>\n", replacing(&second.ringing));
    w.a_sends(&call.ok, "REFER", 102, &rest);
}

/// B takes the CANCEL of the second call.
fn cancelled(w: &mut World, second: &Consultation) {
    let cancel = w.expect(Who::B, "CANCEL");
    assert_eq!(cancel.call_id().unwrap(), second.invite.call_id().unwrap());
    assert!(cancel.header(HeaderName::Reason).unwrap().contains("cause=200"));
    w.answer(Who::B, &cancel, 200, "", "");
    w.answer(Who::B, &second.invite, 487, "caroltag", "");
    w.expect(Who::B, "ACK");
}

/// A transfers its call while the second rings. Returns the new INVITE to the target.
fn transfer(w: &mut World) -> (UpCall, Message) {
    let call = set_up(w, "", "");
    let second = consult(w, "second");
    refer(w, &call, &second);
    let statuses: Vec<_> = w.all(Who::A).iter().map(Message::status).collect();
    assert_eq!(statuses, [Some(202), None, Some(487)]);
    cancelled(w, &second);
    let cdr = w.cdrs.pop().unwrap();
    assert_eq!((cdr.status, cdr.ended_by), (487, EndedBy::Sbc(EndCause::Transferred)));
    w.nothing(Who::B);
    w.ms(PAUSE_MS);
    let invite = w.expect(Who::B, "INVITE sip:+4940777@");
    assert!(!invite.has(HeaderName::Replaces));
    (call, invite)
}

fn last_notify(w: &mut World) -> String {
    let notify = w.all(Who::A).into_iter().rfind(|m| m.method() == Some(&Method::Notify));
    String::from_utf8_lossy(notify.unwrap().body()).trim().to_owned()
}

#[test]
fn rfc5589_7_6_the_target_is_called_again_for_the_transferee() {
    let mut w = carrying_out().begin();
    let (call, invite) = transfer(&mut w);
    assert_eq!(invite.from().unwrap().uri().unwrap().user(), Some("+4930123"));
    w.answer(Who::B, &invite, 200, "caroltag", &sdp(SDP_B));
    w.expect(Who::B, "ACK");
    let again = w.expect(Who::B, "INVITE");
    assert_eq!(again.call_id().unwrap(), call.invite.call_id().unwrap());
    w.answer(Who::B, &again, 200, "", &sdp(SDP_B));
    assert_eq!(last_notify(&mut w), "SIP/2.0 200 OK");
    w.b_sends(&call.invite, "bobtag", "BYE", 7, "");
    w.assert_clean();
}

#[test]
fn the_transferee_hears_ringback_until_the_target_fails() {
    for has_left in [false, true] {
        let mut settings = carrying_out();
        settings.one.audio.ringback = Some("ring".into());
        let mut w = settings.begin();
        let (call, invite) = transfer(&mut w);
        if has_left {
            w.a_sends(&call.ok, "BYE", 103, "");
        }
        let plays = |w: &World| {
            let mut sides = w.anchor.sessions.values().flat_map(|sides| sides.values());
            sides.any(|side| side.processing.play.is_some())
        };
        w.answer(Who::B, &invite, 180, "caroltag", "");
        assert!(plays(&w));
        w.answer(Who::B, &invite, 486, "caroltag", "");
        w.expect(Who::B, "ACK");
        assert!(!plays(&w));
        if has_left {
            let bye = w.expect(Who::B, "BYE");
            assert_eq!(bye.call_id().unwrap(), call.invite.call_id().unwrap());
        } else {
            assert_eq!(last_notify(&mut w), "SIP/2.0 486 Busy Here");
            assert_eq!(w.core.calls().count(), 1);
        }
    }
}

#[test]
fn the_target_is_not_called_again_if_the_transferee_hangs_up_first() {
    let mut w = carrying_out().begin();
    let call = set_up(&mut w, "", "");
    let second = consult(&mut w, "second");
    refer(&mut w, &call, &second);
    cancelled(&mut w, &second);
    w.b_sends(&call.invite, "bobtag", "BYE", 7, "");
    w.expect(Who::B, "200");
    w.assert_clean();
    w.nothing(Who::B);
}

#[test]
fn a_call_that_rings_on_another_shard_is_cancelled_there() {
    let [mut here, mut there] = carrying_out().shards();
    let ids = (0..).map(|n| format!("second-{n}"));
    let mut ids = ids.filter(|id| HintKey::default().of_call_id(id.as_bytes()).shard(2) == 1);
    let call = set_up(&mut here, "", "");
    let second = consult(&mut there, &ids.next().unwrap());
    refer(&mut here, &call, &second);
    there.input(here.shards.remove(0).1);
    here.input(there.shards.remove(0).1);
    here.expect(Who::A, "202");
    let (shard, input) = here.shards.remove(0);
    assert!(shard == 1 && matches!(input, Input::Withdraw(_)), "{input:?}");
    there.input(input);
    there.expect(Who::A, "487");
    cancelled(&mut there, &second);
    there.assert_clean();
    here.ms(PAUSE_MS);
    assert!(!here.expect(Who::B, "INVITE sip:+4940777@").has(HeaderName::Replaces));
}

#[test]
fn a_server_that_has_both_calls_gets_the_refer_with_its_own_early_dialog() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let second = consult(&mut w, "second");
    refer(&mut w, &call, &second);
    let refer = w.expect(Who::B, "REFER");
    let call_id = second.invite.call_id().unwrap();
    let known =
        format!("Replaces={call_id};to-tag=caroltag;from-tag={}>", second.invite.from_tag());
    assert!(percent_decode(refer.header(HeaderName::ReferTo).unwrap()).ends_with(&known));
    w.nothing(Who::B);
}

/// 100 has a call of the carrier, and transfers it to 101, whose two devices ring.
fn transfer_in_an_office(transfers: Transfers) -> Hoster {
    let mut settings = hoster();
    settings.one.transfers = transfers;
    let mut h = Hoster::begin(settings);
    A101.sends(&mut h.w, "REGISTER", "sip:a.example", "Contact: <sip:mobile@192.0.2.1:5060>\n");
    let first = h.talks(A100);
    h.w.seen.clear();
    A100.calls(&mut h.w, "sip:+4930111101@a.example");
    let invites = requests(&h, Method::Invite);
    assert_eq!(invites.len(), 2, "{}", h.w.ladder);
    for invite in &invites {
        h.w.answer(Who::B, invite, 180, "phone", "");
    }
    // The phone names the last of its early dialogs.
    let ringing = received(&h.w, Who::B).into_iter().rfind(|m| m.status() == Some(180)).unwrap();
    h.w.seen.clear();
    A100.refers(&mut h.w, &first, &replacing(&ringing));
    h
}

fn requests(h: &Hoster, method: Method) -> Vec<Message> {
    received(&h.w, Who::B).into_iter().filter(|m| m.method() == Some(&method)).collect()
}

#[test]
fn all_devices_of_the_target_ring_again_and_show_the_transferee() {
    let mut h = transfer_in_an_office(Transfers::CarryOut);
    assert_eq!(requests(&h, Method::Cancel).len(), 2, "{}", h.w.ladder);
    h.w.ms(PAUSE_MS);
    let invites = requests(&h, Method::Invite);
    assert_eq!(invites.len(), 2, "{}", h.w.ladder);
    for invite in invites {
        assert_eq!(invite.from().unwrap().uri().unwrap().user(), Some("+4989555"));
        assert!(!invite.has(HeaderName::Replaces));
    }
}

#[test]
fn a_refer_that_is_passed_on_names_the_number_and_no_early_dialog_of_a_phone() {
    for (status, cancels) in [(202, 2), (403, 0)] {
        let mut h = transfer_in_an_office(Transfers::Pass);
        let refer = received(&h.w, Who::A).pop().unwrap();
        assert_eq!(refer.header(HeaderName::ReferTo), Some("<sip:+4930111101@10.0.0.9>"));
        assert!(requests(&h, Method::Cancel).is_empty());
        h.w.answer(Who::A, &refer, status, "", "");
        assert_eq!(requests(&h, Method::Cancel).len(), cancels, "{}", h.w.ladder);
    }
}

#[test]
fn the_target_rings_on_if_the_node_takes_no_further_call() {
    let mut settings = carrying_out();
    settings.calls.max_calls = 2;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    let second = consult(&mut w, "second");
    refer(&mut w, &call, &second);
    assert_eq!(last_notify(&mut w), "SIP/2.0 503 Service Unavailable");
    w.nothing(Who::B);
}

#[test]
fn rfc5589_7_3_our_contact_in_refer_to_means_the_target_also_after_its_answer() {
    for transfers in [Transfers::CarryOut, Transfers::Pass] {
        let mut settings = hoster();
        settings.one.transfers = transfers;
        let mut h = Hoster::begin(settings);
        let first = h.talks(A100);
        A100.calls(&mut h.w, "sip:101@a.example");
        let second = A101.answers(&mut h.w);
        let ok = received(&h.w, Who::B).into_iter().rfind(|m| m.status() == Some(200)).unwrap();
        assert_eq!(ok.contact().unwrap().unwrap().uri().unwrap().user(), None);
        acknowledge(&mut h.w, Who::B);
        h.w.seen.clear();
        A100.refers(&mut h.w, &first, &replacing(&ok));
        assert!(A101.got(&h.w).is_none(), "{}", h.w.ladder);
        let again = requests(&h, Method::Invite).pop().unwrap_or_else(|| panic!("{}", h.w.ladder));
        assert_eq!(again.call_id().unwrap(), second.call_id().unwrap());
    }
}

#[test]
fn a_refer_to_an_extension_is_carried_out_because_a_carrier_could_not_call_it() {
    for (uri, is_passed) in [("sip:101@a.example", false), ("sip:+4930111101@a.example", true)] {
        let mut settings = hoster();
        settings.one.transfers = Transfers::Pass;
        let mut h = Hoster::begin(settings);
        let first = h.talks(A100);
        h.w.seen.clear();
        A100.refers(&mut h.w, &first, uri);
        let refer = received(&h.w, Who::A).pop();
        assert_eq!(refer.is_some(), is_passed, "{}", h.w.ladder);
        assert_eq!(A101.got(&h.w).is_none(), is_passed, "{}", h.w.ladder);
    }
}
