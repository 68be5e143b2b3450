//! The SBC's own RTCP, for an endpoint that gets none from the other side.

use media_crypto::{MasterKey, Suite, srtp};
use media_types::{Keys, OwnRtcp, Protection, Remote, SrtpKeys};

use super::*;

/// A packet of our own, as an endpoint gets it.
pub(super) struct Report {
    pub(super) at: Instant,
    pub(super) to: SocketAddr,
    pub(super) packet: Vec<u8>,
}

impl Report {
    pub(super) fn word(&self, index: usize) -> u32 {
        u32::from_be_bytes(self.packet[index * 4..][..4].try_into().unwrap())
    }

    /// Checks the form of RFC 3550 §6.1. Returns whether the packet begins with a sender report.
    pub(super) fn is_of_sender(&self) -> bool {
        let [first, kind, _, words] = self.word(0).to_be_bytes();
        let is_of_sender = kind == 200;
        assert!(is_of_sender || kind == 201);
        assert_eq!(words, 1 + 5 * u8::from(is_of_sender) + 6 * (first - 0x80));
        let description = usize::from(words) + 1;
        assert_eq!(self.word(description), 0x81ca_0006);
        assert_eq!(self.word(description + 1), self.word(1));
        assert_eq!(self.word(description + 2) >> 16, 0x0110, "a CNAME");
        assert_eq!(self.packet.len(), (description + 7) * 4);
        is_of_sender
    }
}

fn reporting(processing: Processing) -> Processing {
    Processing { rtcp: OwnRtcp::InUserspace, ..processing }
}

impl Call {
    /// An RTCP packet from the endpoint of a side arrives. Returns whether it is relayed.
    pub(super) fn send_sender_report(&mut self, side: Side, stamp: u32) -> bool {
        let words =
            [0x80c8_0006, 0xa + u32::from(side == Side::B), stamp >> 16, stamp << 16, 0, 0, 0];
        let src = crate::ids::rtcp_of(self.addresses[slot(side)]);
        let verdict =
            self.bench.raw(side, Component::Rtcp, src, &words.map(u32::to_be_bytes).concat());
        matches!(verdict, Verdict::Relay { .. })
    }
}

#[test]
fn rfc3550_6_4_1_a_report_describes_both_directions_of_a_transcoded_leg() {
    let mut call = Call::talking(reporting(transcoding(OPUS, PCMA)), transcoding(PCMA, OPUS));
    call.talker(Side::A).loses_every = Some(10);
    call.run(1_500);
    assert!(call.send_sender_report(Side::A, 0x1234_5678));
    call.run(1_000);
    let heard = call.heard(Side::A);
    let [report] = &call.reports[0][..] else { panic!("one report after half an interval") };
    assert!(report.is_of_sender() && call.reports[1].is_empty());
    assert_eq!(report.to.port(), endpoint(Side::A).port() + 1);
    let last = *headers(&heard).last().unwrap();
    assert_eq!(report.word(1), last.ssrc);
    assert_eq!(u64::from(report.word(2)), UNIX_MS / 1_000 + 2 + 2_208_988_800);
    assert_eq!(report.word(4), last.timestamp.wrapping_add(960));
    let bytes: usize = heard.iter().map(|packet| packet.len() - 12).sum();
    assert_eq!([report.word(5) as usize, report.word(6) as usize], [heard.len(), bytes]);
    // 125 packets from 65,501 on, of which 12 have a number that is a multiple of 10.
    assert_eq!([report.word(7), report.word(8)], [0xa, (12 * 256 / 125) << 24 | 12]);
    assert_eq!([report.word(9), report.word(11), report.word(12)], [65_625, 0x1234_5678, 65_536]);
}

#[test]
fn a_call_on_hold_gets_reports_while_the_other_side_sends_none() {
    let mut call = Call::talking(speaking(PCMA), speaking(PCMA));
    call.run(1_000);
    assert!(call.is_in_kernel());
    call.talkers = [None, None];
    for side in Side::BOTH {
        let inactive =
            Remote { sends: false, receives: false, ..remote(endpoint(side), Latch::Auto) };
        call.bench.signal(side, &inactive);
        call.process(side, reporting(Processing::default()));
    }
    call.run(60_000);
    let reports = std::mem::take(&mut call.reports[0]);
    assert!(reports.iter().all(|report| report.word(1) == 0xb));
    assert!(reports[0].is_of_sender() && !reports[3].is_of_sender());
    let pauses = reports.windows(2).map(|pair| (pair[1].at - pair[0].at).as_secs_f64());
    assert!(reports.len() >= 10 && pauses.into_iter().all(|s| (4.0..6.1).contains(&s)));

    for _ in 0..4 {
        assert!(call.send_sender_report(Side::B, 1));
        call.run(7_000);
    }
    assert!(call.reports[0].is_empty());
    call.run(1_000);
    assert_eq!(call.reports[0].len(), 1);
    call.process(Side::A, Processing::default());
    call.run(10_000);
    assert_eq!(call.reports[0].len(), 1);
}

#[test]
fn the_reports_of_a_transcoded_leg_end_when_the_other_side_is_gone() {
    let a = Processing { rtcp: OwnRtcp::WithAudio, ..transcoding(PCMU, PCMA) };
    let mut call = Call::talking(a, transcoding(PCMA, PCMU));
    call.run(1_000);
    call.talkers = [None, None];
    call.run(25_000);
    assert!(std::mem::take(&mut call.reports[0]).len() >= 4);
    call.run(20_000);
    assert!(call.reports[0].is_empty());
}

#[test]
fn only_reports_that_are_always_due_keep_audio_from_the_kernel() {
    let mut call = Call::talking(reporting(speaking(PCMA)), speaking(PCMA));
    call.run(10_000);
    assert!(call.is_in_kernel() && call.reports[0].is_empty());
    call.process(Side::A, Processing { rtcp: OwnRtcp::Always, ..speaking(PCMA) });
    call.run(6_100);
    assert!(call.stays(UserspaceReason::Rtcp) && call.reports[0][0].is_of_sender());
}

#[test]
fn rfc5761_reports_are_encrypted_and_go_to_the_port_that_sdp_names() {
    let rtp = endpoint(Side::A);
    let named = SocketAddr::new(rtp.ip(), 5_005);
    for (suite, rtcp_mux, to) in [(Suite::ALL[0], true, rtp), (Suite::AeadAes256Gcm, false, named)]
    {
        let [ours, theirs] = [1, 2].map(|n| MasterKey::generate(suite, |bytes| bytes.fill(n)));
        let mut receiver = srtp::Receiver::new(&ours, 0);
        let keys = Keys::Sdes(SrtpKeys { ours, theirs, mki_len: 0, has_plain_rtcp: false });
        let protection = Protection { keys, ..Protection::default() };
        let protect = Box::new(Protect { protection, taken: true, offset: 1_001 });
        let mut call = Call::new(KernelStats::Packets);
        call.bench.command(Command::Protect {
            id: call.bench.id(),
            stream: 0,
            side: Side::A,
            protect,
        });
        call.bench
            .signal(Side::A, &Remote { rtcp: Some(named), rtcp_mux, ..remote(rtp, Latch::Auto) });
        call.process(Side::A, reporting(Processing::default()));
        call.run(9_000);
        assert_eq!(call.reports[0].len(), 2);
        for report in &mut call.reports[0] {
            let len = receiver.unprotect_rtcp(&mut report.packet).unwrap();
            report.packet.truncate(len);
            assert!(!report.is_of_sender() && report.to == to);
        }
    }
}
