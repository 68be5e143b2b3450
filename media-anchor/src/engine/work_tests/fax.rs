//! The engine's side of a gateway between T.38 and G.711.

use media_fax::Settings;
use media_types::{FaxReport, T38};

use super::*;

const AGREED: T38 = T38 { max_bit_rate: 14_400, max_datagram: 400 };

/// A UDPTL packet with the indicator "no signal".
const NO_SIGNAL: [u8; 6] = [0, 1, 1, 0, 0, 0];

fn faxing() -> Processing {
    Processing { t38: Some(AGREED), ..Processing::default() }
}

impl Call {
    fn fax_steps(&mut self) -> Vec<FaxStep> {
        self.bench.fax_commands.drain(..).map(|command| command.step).collect()
    }

    fn make(&mut self, made: media_fax::Output<'_>) {
        self.bench.engine.fax(self.bench.now, self.bench.id(), 0, made);
        self.bench.outputs();
    }
}

#[test]
fn a_call_changes_to_a_fax_through_the_gateway_and_back() {
    let mut call = Call::talking(speaking(PCMA), speaking(PCMA));
    call.run(500);
    let talker = call.talkers[0].take();
    call.process(Side::A, faxing());
    assert_eq!(
        call.fax_steps(),
        [FaxStep::Open(Settings { t38: AGREED, codec: PCMA.codec, packet_ms: 20 })]
    );
    call.heard = Default::default();

    call.send(Side::A, &NO_SIGNAL);
    call.send(Side::A, &[0xff]);
    call.run(20);
    let steps = call.fax_steps();
    assert_eq!(steps[0], FaxStep::Udptl(NO_SIGNAL.into()));
    assert!(matches!(steps[1..], [FaxStep::Audio { codec: AudioCodec::Pcma, .. }]));
    assert_eq!(call.dropped(Side::A, DropReason::Garbage), 1);
    let report = [0x80, 201, 0, 1, 0, 0, 0, 0xb];
    let from = crate::ids::rtcp_of(endpoint(Side::B));
    assert_eq!(call.bench.raw(Side::B, Component::Rtcp, from, &report), Verdict::Consumed);

    call.make(media_fax::Output::Udptl(&NO_SIGNAL));
    (0..3).for_each(|_| call.make(media_fax::Output::Audio(&[0xd5; 160])));
    call.run(1_000);
    assert!(call.stays(UserspaceReason::Fax));
    assert_eq!(call.bench.said, [(10, endpoint(Side::A))]);
    assert_eq!(call.heard(Side::A).len(), 0, "no RTP for a T.38 endpoint");
    let heard = headers(&call.heard(Side::B));
    assert!(heard.len() == 3 && heard[0].marker && heard[0].payload_type == 8);
    assert_continuous(&heard, 160);

    call.fax_steps();
    call.talkers[0] = talker;
    call.process(Side::A, speaking(PCMA));
    assert_eq!(call.fax_steps(), [FaxStep::Close]);
    call.run(500);
    assert!(call.is_in_kernel());
}

#[test]
fn audio_that_waits_for_a_lost_packet_is_not_sent_after_the_change_to_t38() {
    let mut call = Call::talking(transcoding(PCMA, G722), transcoding(G722, PCMA));
    call.run(100);
    call.talker(Side::A).advance();
    let waiting = call.talker(Side::A).packet().unwrap();
    call.send(Side::A, &waiting);
    call.heard(Side::B);
    call.talkers = Default::default();
    call.process(Side::B, faxing());
    call.run(200);
    assert_eq!(call.heard(Side::B).len(), 0);
}

#[test]
fn the_result_of_a_fax_outlasts_the_gateway_and_the_fax_is_not_silence() {
    let mut call = Call::talking(speaking(PCMA), speaking(PCMA));
    call.run(500);
    call.talkers[0] = None;
    call.process(Side::A, faxing());
    assert_eq!(call.bench.cell.stats().a.fax, Some(FaxReport::default()));
    let done = FaxReport { pages: 2, bit_rate: Some(9_600), ecm: true, is_complete: true };
    call.make(media_fax::Output::Report(done));
    // The process of the gateways has crashed, and the next one knows no page.
    call.make(media_fax::Output::Report(FaxReport::default()));
    call.run(10_000);
    call.process(Side::A, speaking(PCMA));
    let stats = call.bench.cell.stats();
    assert_eq!((stats.a.fax, stats.b.fax), (Some(done), None));
    assert_eq!(stats.a.quality.unwrap().worst.loss, 0);
}

#[test]
fn a_gateway_waits_for_g711_and_ends_with_its_call() {
    let mut call = Call::new(KernelStats::Packets);
    call.process(Side::B, faxing());
    call.process(Side::A, speaking(G729));
    call.send(Side::B, &NO_SIGNAL);
    assert_eq!((call.fax_steps(), call.dropped(Side::B, DropReason::NoPeer)), (vec![], 1));
    call.process(Side::A, speaking(PCMU));
    call.bench.command(Command::Close { id: call.bench.id() });
    let settings = Settings { t38: AGREED, codec: PCMU.codec, packet_ms: 20 };
    assert_eq!(call.fax_steps(), [FaxStep::Open(settings), FaxStep::Close]);
}

#[test]
fn the_gateway_of_a_dormant_session_begins_with_the_takeover() {
    let mut call = Call::unsignalled(KernelStats::Packets);
    let id = call.bench.id();
    call.bench.command(Command::Open { id, shard: NO_SHARD, timeout: None });
    call.process(Side::A, faxing());
    call.process(Side::B, speaking(PCMA));
    assert_eq!(call.fax_steps(), []);
    call.bench.command(Command::Adopt { id, shard: 3, timeout: None });
    call.process(Side::A, faxing());
    assert!(matches!(call.fax_steps()[..], [FaxStep::Open(_)]));
}
