//! The bytes of CDRs stay: `stable.jsonl` has the lines of calls with every field and with each word.
//!
//! Billing systems parse these bytes. Change a line only to add a new field to it.

use std::net::SocketAddr;

use media_types::{AudioCodec, AudioFormat};
use sbc_contract::call_id::CallId;
use sbc_contract::charging_vector::ChargingVector;
use sbc_contract::grounds::{Barred, Grounds, LimitReached, Unusable};
use sbc_contract::media::{
    Encryption, FaxReport, Interval, Mos, Quality, Side, SideStats, StreamStats, Suite, Transcoding,
};
use sbc_contract::net::{TlsFault, Transport};
use sbc_contract::routing::{RejectCause, TrunkConfig};
use sbc_contract::{
    AttemptCause, Billing, Cdr, CdrAttempt, CdrBot, CdrContact, CdrLeg, EndCause, EndedBy, Gap,
    RecordingFailure, RecordingFault, RecordingPart, RecordingTarget, Refused,
};
use sbc_contract::{QueueEntry, QueueOutcome};

/// A text with every kind of character that needs an escape, and some that need none.
const AWKWARD: &str = "a\"\\\u{0}\u{1f}\u{7f}\t\r\n/grün☎\u{2028}";

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn limit(share: Option<&str>) -> LimitReached {
    let limit = LimitReached::new("max-calls", 20, "trunk alpha".to_owned());
    LimitReached { share: share.map(str::to_owned), ..limit }
}

fn leg(trunk: &str, peer: &str, media: &str, our_media: &str) -> CdrLeg {
    CdrLeg {
        trunk: trunk.into(),
        call_id: format!("{trunk}@{AWKWARD}"),
        local_tag: format!("ours-{trunk}"),
        remote_tag: format!("theirs-{trunk}"),
        peer: Some(address(peer)),
        media: media.parse().ok(),
        our_media: our_media.parse().ok(),
        repeated_answers: 0,
    }
}

fn attempts() -> Vec<CdrAttempt> {
    use AttemptCause::*;
    let faults = [
        TlsFault::Expired(Some(86_400_000)),
        TlsFault::Expired(None),
        TlsFault::NotYetValid(Some(4_000_000_000_123)),
        TlsFault::OtherName,
        TlsFault::UnknownAuthority,
        TlsFault::Certificate,
        TlsFault::OurCertificate,
        TlsFault::Incompatible,
        TlsFault::NoTls,
        TlsFault::Closed,
        TlsFault::NotConfigured,
    ];
    let causes = [
        Unresolved("sip.example.net".into()),
        Unreachable,
        Password("no password for the realm \"r\"".into()),
        Silent,
        NoAnswer,
        Cancelled,
        Full(None),
        Full(Some(Box::new(limit(None)))),
        Closed,
        Insecure,
        Codec("offered G729, allowed PCMA".into()),
        Media,
        Offline,
        DoNotDisturb,
        Forwarded,
        NotRecorded(RecordingFailure::DiskFull),
    ];
    let attempt = |status, cause| CdrAttempt {
        trunk: "alpha".into(),
        peer: None,
        status,
        cause,
        said: None,
        member: None,
    };
    let own = causes.into_iter().chain(faults.map(Tls));
    let mut all: Vec<CdrAttempt> = own.map(|cause| attempt(503, Some(cause))).collect();
    let peer = Some(address("[2001:db8::2]:5061"));
    all.push(CdrAttempt { peer, said: Some(AWKWARD.into()), ..attempt(486, None) });
    all.push(attempt(200, None));
    all
}

fn streams() -> Vec<StreamStats> {
    let format = |payload_type, codec| AudioFormat { payload_type, codec };
    let worst =
        Interval { at_ms: 9_000, loss: 0, jitter_us: 0, round_trip_ms: None, mos: Mos(305) };
    let a = SideStats {
        packets: u64::MAX,
        bytes: 2,
        dropped: 3,
        lost: 4,
        jitter_us: 5,
        ssrc: u32::MAX,
        latched: Some(address("198.51.100.7:40000")),
        encryption: Some(Encryption::Dtls(Some(Suite::AeadAes128Gcm))),
        quality: Some(Quality { mean: Mos(440), weight: 1, worst, round_trip_ms: Some(38) }),
        fax: Some(FaxReport { pages: 3, bit_rate: Some(9_600), ecm: true, is_complete: true }),
        converted: Some(Transcoding {
            from: format(111, AudioCodec::Opus),
            to: format(8, AudioCodec::Pcma),
        }),
        ..SideStats::default()
    };
    let b = SideStats {
        encryption: Some(Encryption::None),
        fax: Some(FaxReport::default()),
        ..SideStats::default()
    };
    vec![StreamStats { a, b, kernel: true }, StreamStats::default()]
}

fn recordings() -> Vec<RecordingPart> {
    let gap = |fault| Gap { at_ms: 500, duration_ms: 250, fault };
    let file = RecordingPart {
        target: RecordingTarget::File("a/1.wav".into()),
        node: "n2".into(),
        from_ms: 2_000,
        to_ms: Some(5_000),
        gaps: vec![gap(None), gap(Some(RecordingFault::TooSlow))],
        digest: Some([0x0a; 32]),
        failure: None,
        status: None,
    };
    let empty = RecordingPart { to_ms: None, gaps: Vec::new(), digest: None, ..file.clone() };
    let target = RecordingTarget::Recorder {
        name: "vault".into(),
        trunk: "srs".into(),
        call_id: "c".into(),
    };
    let mut all = vec![file, RecordingPart { target, status: Some(403), ..empty.clone() }];
    for failure in RecordingFailure::ALL.into_iter().take(15) {
        let target = RecordingTarget::Nowhere;
        all.push(RecordingPart { target, failure: Some(failure), ..empty.clone() });
    }
    all
}

fn entry(outcome: QueueOutcome) -> Option<Box<QueueEntry>> {
    let agent = Some("101@a.example".into());
    Some(Box::new(QueueEntry { agent, ..QueueEntry::new("600@a.example".into(), outcome) }))
}

fn with_every_field() -> Cdr {
    let mut bot = CdrBot { side: Side::B, report: Default::default() };
    bot.report.connect_ms = Some(12);
    bot.report.first_audio_ms = Some(340);
    bot.report.reconnections = 2;
    bot.report.dropped_ms = 40;
    bot.report.close_code = Some(1_011);
    bot.report.is_lost = true;
    bot.report.mistake = Some("it is not \"JSON\"");
    let about = Grounds {
        route: Some("out".into()),
        notes: vec!["trunk alpha is full".to_owned()],
        limit: Some(limit(Some("7"))),
        unusable_trunks: [Unusable::Disabled, Unusable::Full, Unusable::Down]
            .map(|state| ("alpha".into(), state))
            .into(),
        barred: Some(Barred::CallerAndNumber),
    };
    let contact = |trunk| CdrContact { trunk, uri: "sip:1@192.0.2.9".to_owned() };
    let billing = Billing {
        source: Some((Transport::Tls, address("192.0.2.1:49152"))),
        route: "gold".into(),
        number: "+49301234".into(),
        user: Some("anna@a.example".into()),
        called_user: Some("ben@b.example".into()),
        transfer_of: Some(CallId(0xabc)),
        fields: [("account".into(), "7".into()), (AWKWARD.into(), AWKWARD.into())].into(),
        nas: "10.0.0.9".parse().ok(),
        first_node: Some("n0".into()),
        takeovers: vec![3_000, 4_000],
        silent_since_ms: Some(4_500),
        contacts: [contact(Some("alpha".into())), contact(None)].into(),
        queue: entry(QueueOutcome::Offer),
        sms: None,
        vector: ChargingVector::parse("icid-value=1f;orig-ioi=a;term-ioi=b;transit-ioi=t.1")
            .map(Into::into),
        ..Billing::default()
    };
    Cdr {
        a: leg("pbx", "192.0.2.1:5060", "192.0.2.3", "192.0.2.4"),
        b: Some(leg("beta", "[2001:db8::1]:5060", "2001:db8::3", "2001:db8::4")),
        attempts: attempts(),
        end_reason: Some("Q.850;cause=16;text=\"bye\"".to_owned()),
        codecs: vec!["opus".to_owned(), AWKWARD.to_owned()],
        media: streams(),
        recordings: recordings(),
        replicated: true,
        billing,
        refused: Some(Refused { cause: RejectCause::NoTrunk, about: Box::new(about) }),
        bot: Some(Box::new(bot)),
        ..*crate::tests::cdr(0x0123_4567_89ab_cdef)
    }
}

/// An answered call with as few fields as possible.
fn plain(call: u64) -> Cdr {
    Cdr {
        dialled: "sip:a.example".to_owned(),
        from_name: String::new(),
        ringing_ms: None,
        attempts: Vec::new(),
        codecs: Vec::new(),
        media: Vec::new(),
        billing: Billing::default(),
        ..*crate::tests::cdr(call)
    }
}

fn calls() -> Vec<Cdr> {
    let mut all = vec![with_every_field(), *crate::tests::cdr(1)];
    for ended_by in [EndedBy::Caller, EndedBy::Callee] {
        let bot = CdrBot { side: Side::A, report: Default::default() };
        all.push(Cdr { ended_by, bot: Some(Box::new(bot)), ..plain(2) });
    }
    let causes = [
        EndCause::Refused,
        EndCause::NoAck,
        EndCause::SessionExpired,
        EndCause::MediaTimeout,
        EndCause::DurationLimit,
        EndCause::PeerGone,
        EndCause::Operator,
        EndCause::Shutdown,
        EndCause::AddressMoved,
        EndCause::SetupTimeout,
        EndCause::Unreachable,
        EndCause::Media,
        EndCause::MediaSecurity,
        EndCause::Transferred,
        EndCause::Crash,
        EndCause::FeatureCode,
        EndCause::Redirected,
        EndCause::NotRecorded,
        EndCause::RecordingLost,
        EndCause::BotLost,
        EndCause::NoAgent,
        EndCause::NoCredit,
        EndCause::InternalError,
    ];
    for cause in causes {
        all.push(Cdr { ended_by: EndedBy::Sbc(cause), ..plain(3) });
    }
    for cause in RejectCause::ALL.into_iter().take(16) {
        // Without a route or a note, a record has no details.
        let route = (cause == RejectCause::Blocked).then(|| "bar".into());
        let about = Box::new(Grounds { route, barred: Some(Barred::Caller), ..Grounds::default() });
        let refused = Some(Refused { cause, about });
        all.push(Cdr {
            answered_ms: None,
            ended_by: EndedBy::Sbc(EndCause::Refused),
            refused,
            ..plain(4)
        });
    }
    for outcome in QueueOutcome::ALL.into_iter().take(9) {
        let mut cdr = plain(5);
        cdr.b = Some(CdrLeg { trunk: TrunkConfig::WAITING_ROOM.into(), ..CdrLeg::default() });
        cdr.billing.queue = entry(outcome);
        cdr.ended_by = match outcome {
            QueueOutcome::Abandoned => EndedBy::Caller,
            _ => EndedBy::Sbc(EndCause::Transferred),
        };
        all.push(cdr);
    }
    all
}

#[test]
fn the_fields_of_a_text_keep_their_bytes() {
    use sbc_contract::{CdrText, DeliveryStatus};
    let mut cdr = plain(6);
    let (said, receipt_of) = (Some("UNDELIV".to_owned()), Some(CallId(7)));
    let text = CdrText { delivery_status: DeliveryStatus::Undelivered, parts: 2, said, receipt_of };
    cdr.billing.sms = Some(Box::new(text));
    let mut line = Vec::new();
    super::write(&mut line, &cdr, "n", None);
    let wanted = r#""sms":{"fate":"undelivered","parts":2,"said":"UNDELIV","receipt_of":"0000000000000007"}"#;
    assert!(String::from_utf8(line).unwrap().contains(wanted));
}

#[test]
fn every_field_and_word_keeps_its_bytes() {
    let lines: Vec<&str> = include_str!("stable.jsonl").lines().collect();
    let calls = calls();
    assert_eq!(calls.len(), lines.len());
    for (cdr, expected) in calls.iter().zip(lines) {
        let mut line = Vec::new();
        super::write(&mut line, cdr, "n\"1", Some("s3://calls/sbc/"));
        assert_eq!(String::from_utf8(line).unwrap(), expected);
    }
}
