//! Attended transfers that the SBC carries out: it joins the legs of two calls, on one shard or two.

use std::sync::Arc;

use super::basic::*;
use super::captures::Registry;
use super::transfers::assert_reported_in_another_call;
use super::world::*;
use crate::contract::{
    AdoptMode, CaptureContent, ComponentCommand, Control, EndCause, EndedBy, Input, Replaced,
    ShardCore, WatchReport,
};
use crate::media::Side;
use crate::routing::Transfers;
use crate::sip::{HeaderName, Message};

const SDP_TARGET: &str = "v=0
o=carol 1 1 IN IP4 192.0.2.56
s=-
c=IN IP4 192.0.2.56
t=0 0
m=audio 51000 RTP/AVP 8 101
a=rtpmap:8 PCMA/8000
a=rtpmap:101 telephone-event/8000
";

fn settings() -> Settings {
    let mut settings = Settings::new();
    settings.pbx.transfers = Transfers::CarryOut;
    settings
}

/// A node on which A has two calls to B: with the transferee, and with the target.
struct Office {
    shards: [World; 2],
    /// The shard of the consultation call. The other call is on shard 0.
    there: usize,
    first: UpCall,
    second: UpCall,
}

/// A call of A on the shard of `w`, which B answers with this tag and SDP.
fn call(w: &mut World, shard: usize, tag: &str, answer: &str) -> UpCall {
    let ids = (0..).map(|n| format!("{tag}-{n}"));
    let is_here = |id: &String| {
        let hint = crate::ids::HintKey::default().of_call_id(id.as_bytes());
        usize::try_from(hint.shard(2)).unwrap() == shard
    };
    let id = ids.into_iter().find(is_here).unwrap();
    let text = invite_text(w, &sdp(SDP_A)).replace("inside-call-1@10.0.0.1", &id);
    w.says(Who::A, &text.replace("+4930123", &format!("+49301{}", tag.len())));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, tag, &sdp(answer));
    let ok = w.a_confirms();
    UpCall { invite, ok }
}

fn replacing(call: &UpCall) -> String {
    let (id, tag) = (call.ok.call_id().unwrap(), call.ok.to_tag().unwrap());
    format!(
        "Refer-To: <sip:+49151@10.0.0.9?Replaces={id}%3Bto-tag%3D{tag}%3Bfrom-tag%3Dalicetag>\n"
    )
}

fn deliver(shards: &mut [World; 2]) {
    while let Some(from) = shards.iter().position(|w| !w.shards.is_empty()) {
        let (to, input) = shards[from].shards.remove(0);
        shards[usize::try_from(to).unwrap()].input(input);
    }
}

fn body(message: &Message) -> String {
    String::from_utf8_lossy(message.body()).into_owned()
}

impl Office {
    fn new(there: usize, of_target: &str) -> Office {
        let mut shards = settings().shards::<2>();
        shards[1].anchor.next_port += 1000;
        let first = call(&mut shards[0], 0, "bob", SDP_B);
        let second = call(&mut shards[there], there, "caroltag", of_target);
        Office { shards, there, first, second }
    }

    fn refer(&mut self) {
        self.shards[0].a_sends(&self.first.ok, "REFER", 102, &replacing(&self.second));
        deliver(&mut self.shards);
        self.shards[0].expect(Who::A, "202");
        assert_eq!(self.notified(), "100");
    }

    /// The status in the next NOTIFY.
    fn notified(&mut self) -> String {
        let notify = self.shards[0].expect(Who::A, "NOTIFY");
        self.shards[0].answer(Who::A, &notify, 200, "", "");
        body(&notify).split(' ').nth(1).unwrap().to_owned()
    }

    /// A gets the BYE of one of its calls.
    fn released(&mut self, shard: usize) -> Message {
        let bye = self.shards[shard].expect(Who::A, "BYE");
        self.shards[shard].answer(Who::A, &bye, 200, "", "");
        bye
    }

    /// The re-INVITEs to transferee and target.
    fn reinvites(&mut self) -> [Message; 2] {
        [&self.first, &self.second].map(|call| {
            let again = self.shards[0].expect(Who::B, "INVITE");
            assert_eq!(again.call_id().unwrap(), call.invite.call_id().unwrap());
            assert!(again.to_tag().is_some(), "nobody is called again");
            again
        })
    }

    fn accept(&mut self, again: &Message, answer: &str) {
        self.shards[0].answer(Who::B, again, 200, "", &sdp(answer));
        self.shards[0].expect(Who::B, "ACK");
    }

    /// Both peers accept the new call, and A is released from its two.
    fn complete(&mut self) {
        let [to_transferee, to_target] = self.reinvites();
        let bye = self.released(self.there);
        assert_eq!(bye.call_id().unwrap(), self.second.ok.call_id().unwrap());
        self.accept(&to_transferee, SDP_B);
        self.shards[0].nothing(Who::A);
        self.accept(&to_target, SDP_TARGET);
        assert_eq!(self.notified(), "200");
        self.released(0);
    }

    /// The target hangs up. Its BYE comes to the shard that our tag names.
    fn target_hangs_up(&mut self) {
        self.shards[self.there].b_sends(&self.second.invite, "caroltag", "BYE", 9, "");
        deliver(&mut self.shards);
        self.shards[0].expect(Who::B, "200");
        let bye = self.shards[0].expect(Who::B, "BYE");
        assert_eq!(bye.call_id().unwrap(), self.first.invite.call_id().unwrap());
        self.shards[0].answer(Who::B, &bye, 200, "", "");
    }

    fn assert_clean(&mut self) {
        self.shards.iter_mut().for_each(World::assert_clean);
    }
}

#[test]
fn the_joined_call_is_captured_if_either_call_was_and_with_audio_if_either_had_it() {
    let (headers, audio) = (Some(CaptureContent::Headers), Some(CaptureContent::Audio));
    for (contents, joined) in [
        ([None, None], None),
        ([headers, None], headers),
        ([None, headers], headers),
        ([audio, headers], audio),
        ([headers, audio], audio),
    ] {
        let mut office = Office::new(1, SDP_B);
        let registries = office.shards.each_mut().map(|w| Registry::of(w, None));
        for (w, content) in office.shards.iter_mut().zip(contents) {
            if content.is_some() {
                let id = w.core.calls().next().unwrap().id;
                w.control(id, &Control::Capture(content)).unwrap();
            }
        }
        office.refer();
        office.complete();
        let id = office.shards[0].core.calls().next().unwrap().id;
        let expected = Vec::from_iter(joined.map(|content| (id, content)));
        assert_eq!(registries.map(|registry| registry.captures()), [expected, Vec::new()]);
    }
}

#[test]
fn the_watch_of_a_dialog_follows_it_to_the_joined_call_on_any_shard() {
    for there in 0..2 {
        let mut office = Office::new(there, SDP_B);
        let tag: Arc<str> = office.second.invite.from_tag().into();
        office.shards[there].order(ComponentCommand::WatchDialog(tag.clone()));
        // Whether each shard has the dialog, by its last report since the last look.
        let look = |office: &mut Office| {
            office.shards.each_mut().map(|w| {
                let of_dialog = |report| match report {
                    WatchReport::Dialog(_, call) => Some(call.is_some()),
                    _ => None,
                };
                w.watched.drain(..).filter_map(of_dialog).next_back()
            })
        };
        assert_eq!(look(&mut office)[there], Some(true));
        office.refer();
        office.complete();
        assert_eq!(look(&mut office), [Some(true), (there == 1).then_some(false)]);
        office.target_hangs_up();
        assert_eq!(look(&mut office), [Some(false), None]);
        office.shards[0].order(ComponentCommand::WatchDialog(tag));
        assert_eq!(look(&mut office), [Some(false), None]);
        office.assert_clean();
    }
}

#[test]
fn the_watch_of_either_leg_learns_the_id_of_the_joined_call() {
    let mut office = Office::new(0, SDP_B);
    let tags = [&office.first, &office.second].map(|call| Arc::<str>::from(call.invite.from_tag()));
    for tag in &tags {
        office.shards[0].order(ComponentCommand::WatchDialog(tag.clone()));
    }
    office.refer();
    office.complete();
    tags.iter().for_each(|tag| assert_reported_in_another_call(&office.shards[0], tag));
}

#[test]
fn rfc5589_7_the_two_legs_are_joined_and_each_minute_is_billed_once() {
    for there in [0, 1] {
        let mut office = Office::new(there, SDP_TARGET);
        office.shards.iter_mut().for_each(|w| w.ms(5_000));
        office.refer();
        office.complete();
        let w = &mut office.shards[0];
        let remote = |side| w.anchor.side(0, side).remote.unwrap().rtp.unwrap().port();
        assert_eq!((remote(Side::A), remote(Side::B)), (50_000, 51_000));
        w.ms(7_000);
        office.target_hangs_up();

        let joined = office.shards[0].cdrs.pop().unwrap();
        let first = office.shards[0].cdrs.pop().unwrap();
        let second = office.shards[there].cdrs.pop().unwrap();
        for former in [&first, &second] {
            assert_eq!(former.ended_by, EndedBy::Sbc(EndCause::Transferred));
            assert_eq!(Some(former.ended_ms), joined.answered_ms);
        }
        assert_eq!(joined.ended_ms - joined.answered_ms.unwrap(), 7_000);
        assert_eq!(joined.billing.transfer_of, Some(first.call));
        assert_eq!(joined.billing.number, second.billing.number);
        assert_eq!(joined.b.unwrap().call_id, second.b.unwrap().call_id);
        office.assert_clean();
    }
}

#[test]
fn the_transferor_may_hang_up_both_calls_while_the_target_is_busy_with_an_offer() {
    for there in [0, 1] {
        let mut office = Office::new(there, SDP_TARGET);
        let w = &mut office.shards[there];
        w.a_sends(&office.second.ok, "INVITE", 102, &sdp(&SDP_A.replace("sendrecv", "sendonly")));
        let hold = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &hold, 200, "", &sdp(&format!("{SDP_TARGET}a=recvonly\n")));
        w.expect(Who::A, "200");
        office.refer();
        office.shards[0].nothing(Who::B);
        office.shards[0].a_sends(&office.first.ok, "BYE", 103, "");
        office.shards[there].a_sends(&office.second.ok, "BYE", 103, "");
        deliver(&mut office.shards);
        office.shards[there].expect(Who::B, "ACK");
        let [to_transferee, to_target] = office.reinvites();
        assert!(!body(&to_target).contains("sendonly"), "{}", body(&to_target));
        office.accept(&to_transferee, SDP_B);
        office.accept(&to_target, SDP_TARGET);
        office.target_hangs_up();
        office.assert_clean();
    }
}

#[test]
fn rfc3261_14_1_the_legs_are_joined_only_after_our_open_reinvite() {
    let mut office = Office::new(1, SDP_TARGET);
    let w = &mut office.shards[0];
    let id = w.core.calls().next().unwrap().id;
    w.control(id, &crate::contract::Control::Hold).unwrap();
    let to_transferor = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &to_transferor, 200, "", &sdp(&SDP_A.replace("sendrecv", "inactive")));
    w.expect(Who::A, "ACK");
    let open = w.expect(Who::B, "INVITE");
    office.refer();
    office.shards[0].nothing(Who::B);
    office.accept(&open, &format!("{SDP_B}a=inactive\n"));
    deliver(&mut office.shards);
    office.complete();
}

#[test]
fn both_are_offered_the_codec_that_they_have_in_common() {
    let pcmu = |sdp: &str| sdp.replace("AVP 8", "AVP 0").replace("8 PCMA", "0 PCMU");
    let mut office = Office::new(1, &pcmu(SDP_TARGET));
    office.refer();
    let [to_transferee, to_target] = office.reinvites();
    assert!(body(&to_transferee).contains("RTP/AVP 0 8 101"), "{}", body(&to_transferee));
    office.accept(&to_transferee, &pcmu(SDP_B));
    office.accept(&to_target, &pcmu(SDP_TARGET));
    assert_eq!(office.notified(), "200");
    for side in Side::BOTH {
        assert!(office.shards[0].anchor.side(0, side).processing.convert.is_empty());
    }
}

#[test]
fn a_target_that_cannot_be_joined_is_not_called_and_both_calls_go_on() {
    for there in [0, 1] {
        let mut office = Office::new(there, SDP_TARGET);
        // The consultation call is being transferred itself.
        let w = &mut office.shards[there];
        w.a_sends(&office.second.ok, "REFER", 102, "Refer-To: <sip:+4940777@10.0.0.9>\n");
        w.all(Who::A);
        w.all(Who::B);
        office.refer();
        assert_eq!(office.notified(), "491");
        for w in &mut office.shards {
            w.nothing(Who::A);
            w.nothing(Who::B);
            assert!(w.cdrs.is_empty());
        }
    }
}

/// Sends the REFER, and returns its claim instead of delivering it.
fn withheld_claim(office: &mut Office) -> Input {
    office.shards[0].a_sends(&office.first.ok, "REFER", 102, &replacing(&office.second));
    for (from, to) in [(0, 1), (1, 0)] {
        let (_, input) = office.shards[from].shards.remove(0);
        office.shards[to].input(input);
    }
    office.shards[0].expect(Who::A, "202");
    office.notified();
    office.shards[0].shards.remove(0).1
}

#[test]
fn a_lost_claim_fails_the_transfer_in_time() {
    let mut office = Office::new(1, SDP_TARGET);
    withheld_claim(&mut office);
    office.shards[0].ms(40_000);
    assert_eq!(office.notified(), "408");
    office.shards[0].nothing(Who::B);
}

#[test]
fn the_target_gets_a_bye_if_the_transferee_hangs_up_while_its_leg_is_under_way() {
    let mut office = Office::new(1, SDP_TARGET);
    let claim = withheld_claim(&mut office);
    office.shards[0].b_sends(&office.first.invite, "bob", "BYE", 7, "");
    office.shards[0].expect(Who::B, "200");
    office.shards[1].input(claim);
    deliver(&mut office.shards);
    let bye = office.shards[0].expect(Who::B, "BYE");
    assert_eq!(bye.call_id().unwrap(), office.second.invite.call_id().unwrap());
    office.assert_clean();
}

#[test]
fn rfc3261_13_2_2_4_a_repeated_2xx_of_the_target_is_acknowledged_by_its_new_shard() {
    let mut office = Office::new(1, SDP_TARGET);
    office.refer();
    office.complete();
    office.shards[1].answer(Who::B, &office.second.invite, 200, "caroltag", &sdp(SDP_TARGET));
    deliver(&mut office.shards);
    office.shards[1].nothing(Who::B);
    assert!(office.shards[0].all(Who::B).iter().all(|m| m.cseq().unwrap().method == "ACK"));
    office.target_hangs_up();
}

#[test]
fn the_next_node_leads_the_requests_of_the_target_to_the_joined_call() {
    // The record comes to its own shard, or with the first request to that of the tag.
    for adopter in [0, 1] {
        let mut office = Office::new(1, SDP_TARGET);
        office.refer();
        office.complete();
        let records = &office.shards[0].records;
        let record = records.iter().rfind(|record| record.billing.transfer_of.is_some());
        let record = Box::new(record.unwrap().clone());
        office.shards = Settings { seed: 9, ..settings() }.shards();
        office.shards[adopter].input(Input::Adopt { record, mode: AdoptMode::Address });
        office.target_hangs_up();
        office.assert_clean();
    }
}

#[test]
fn a_call_of_another_node_is_replaced_only_at_a_peer_that_supports_that() {
    for replaces in [false, true] {
        let mut office = Office::new(1, SDP_TARGET);
        let mut record = office.shards[1].records.pop().unwrap();
        // The third bit stands for `Supported: replaces`.
        record.b.supported = u32::from(replaces) << 2;
        let w = &mut office.shards[0];
        w.a_sends(&office.first.ok, "REFER", 102, &replacing(&office.second));
        let (_, Input::FindDialog { id, name, .. }) = w.shards.remove(0) else { panic!() };
        let found = Replaced::in_record(&record, &name).map(Box::new);
        assert!(found.is_some());
        w.input(Input::DialogFound { id, name, found });
        w.expect(Who::A, if replaces { "202" } else { "488" });
        if replaces {
            assert!(w.expect(Who::B, "INVITE").header(HeaderName::Replaces).is_some());
        }
        w.nothing(Who::B);
    }
}
