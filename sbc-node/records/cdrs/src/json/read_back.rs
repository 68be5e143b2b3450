//! `sbc-record` reads generated CDRs back: the types of the table of fields fit its values.

use std::net::SocketAddr;

use proptest::prelude::*;
use proptest::sample::select;
use sbc_contract::grounds::{Barred, Grounds, Unusable};
use sbc_contract::media::{Encryption, Interval, Quality, Suite};
use sbc_contract::net::TlsFault;
use sbc_contract::routing::RejectCause;
use sbc_contract::{EndCause, EndedBy, RecordingTarget, Refused};
use sbc_record::CallRecord;
use serde_json::{Value, json};

use super::*;

const TEXT: &str = "(?s).{0,6}";
/// The times of the years 1970 to 2109.
const TIME_MS: std::ops::Range<u64> = 0..1 << 42;

fn address() -> impl Strategy<Value = Option<SocketAddr>> {
    any::<Option<(std::net::IpAddr, u16)>>().prop_map(|address| address.map(SocketAddr::from))
}

prop_compose! {
    fn limit()(value in TEXT, share in prop::option::of(TEXT), of in TEXT) -> LimitReached {
        LimitReached { setting: "max-calls", value, share, of }
    }
}

prop_compose! {
    fn leg()(call_id in TEXT, tag in TEXT, peer in address(), media in address()) -> CdrLeg {
        CdrLeg {
            trunk: tag.as_str().into(),
            local_tag: call_id.clone(),
            call_id,
            remote_tag: tag,
            peer,
            media: media.map(|media| media.ip()),
            our_media: peer.map(|peer| peer.ip()),
            repeated_answers: 0,
        }
    }
}

fn attempt_cause() -> impl Strategy<Value = AttemptCause> {
    let faults = select(vec![
        TlsFault::Expired(Some(86_400_000)),
        TlsFault::NotYetValid(None),
        TlsFault::OtherName,
        TlsFault::UnknownAuthority,
        TlsFault::Certificate,
        TlsFault::OurCertificate,
        TlsFault::Incompatible,
        TlsFault::NoTls,
        TlsFault::Closed,
        TlsFault::NotConfigured,
    ]);
    prop_oneof![
        faults.prop_map(AttemptCause::Tls),
        limit().prop_map(|limit| AttemptCause::Full(Some(Box::new(limit)))),
        TEXT.prop_map(|host| AttemptCause::Unresolved(host.into())),
    ]
}

prop_compose! {
    fn attempt()(
        text in TEXT, peer in address(), status in 200..700_u16, cause in prop::option::of(attempt_cause()),
    ) -> CdrAttempt {
        let member = peer.map(|_| text.as_str().into());
        CdrAttempt { trunk: text.as_str().into(), peer, status, cause, said: Some(text.into()), member }
    }
}

prop_compose! {
    fn side()(
        counts: [u64; 4], ssrc: u32, latched in address(), mos in prop::option::of(100..500_u16), has_fax: bool,
    ) -> SideStats {
        let [packets, bytes, dropped, lost] = counts;
        let mut stats = SideStats { packets, bytes, dropped, lost, ssrc, latched, ..SideStats::default() };
        stats.jitter_us = ssrc / 2;
        stats.encryption = Some(Encryption::Dtls(Some(Suite::AeadAes128Gcm)));
        stats.fax = has_fax.then_some(FaxReport { pages: 3, bit_rate: Some(9_600), ecm: true, is_complete: true });
        stats.quality = mos.map(Mos).map(|mos| Quality {
            mean: mos,
            weight: 1,
            worst: Interval { at_ms: 9_000, loss: 0, jitter_us: 0, round_trip_ms: None, mos },
            round_trip_ms: has_fax.then_some(ssrc),
        });
        stats
    }
}

prop_compose! {
    fn recording()(name in TEXT, from_ms in TIME_MS, digest: Option<[u8; 32]>, is_file: bool) -> RecordingPart {
        let name = name.as_str();
        RecordingPart {
            target: match is_file {
                true => RecordingTarget::File(name.into()),
                false => RecordingTarget::Recorder { name: name.into(), trunk: name.into(), call_id: name.into() },
            },
            node: name.into(),
            from_ms,
            to_ms: is_file.then_some(from_ms),
            gaps: vec![Gap { at_ms: 500, duration_ms: 250, fault: None }],
            digest,
            failure: (!is_file).then_some(RecordingFailure::RecorderRefused),
            status: (!is_file).then_some(403),
        }
    }
}

prop_compose! {
    fn cdr()(
        text in TEXT,
        times in (TIME_MS, prop::option::of(TIME_MS), TIME_MS),
        legs in (leg(), prop::option::of(leg())),
        attempts in prop::collection::vec(attempt(), 0..3),
        streams in prop::collection::vec((side(), side()), 0..3),
        recordings in prop::collection::vec(recording(), 0..3),
        ended_by in select(vec![EndedBy::Caller, EndedBy::Callee, EndedBy::Sbc(EndCause::Refused)]),
        refused in prop::option::of((select(RejectCause::ALL.to_vec()), prop::option::of(limit()))),
    ) -> Cdr {
        let mut cdr = *crate::tests::cdr(7);
        (cdr.started_ms, cdr.answered_ms, cdr.ended_ms) = times;
        (cdr.a, cdr.b) = legs;
        cdr.from = format!("sip:{text}@x");
        cdr.end_reason = Some(text.clone());
        cdr.billing.user = Some(text.as_str().into());
        cdr.billing.takeovers = vec![cdr.ended_ms];
        cdr.billing.silent_since_ms = cdr.answered_ms;
        cdr.billing.transfer_of = Some(cdr.call);
        cdr.billing.nas = cdr.a.media;
        cdr.billing.first_node = Some("n0".into());
        cdr.billing.vector = sbc_contract::charging_vector::ChargingVector::parse("icid-value=1;orig-ioi=a;term-ioi=b;transit-ioi=t.1").map(Into::into);
        let signature = sbc_contract::passport::Signature { attestation: Some('A'), origid: Some(text.as_str().into()), certificate: text.as_str().into() };
        let word = || Some(text.as_str().into());
        let (received, sent) = (Some(signature.clone()), Some(signature));
        cdr.billing.identity = Some(Box::new(sbc_contract::CdrIdentity { asserted: word(), verstat: word(), received, sent, rule: word(), action: word() }));
        let contact = |tried: &CdrAttempt| sbc_contract::CdrContact { trunk: tried.peer.map(|_| tried.trunk.clone()), uri: text.clone() };
        cdr.billing.contacts = attempts.iter().map(contact).collect();
        cdr.attempts = attempts;
        cdr.media = streams.into_iter().map(|(a, b)| StreamStats { a, b, ..StreamStats::default() }).collect();
        cdr.recordings = recordings;
        cdr.bot = cdr.answered_ms.map(|_| {
            let mut bot = CdrBot { side: Side::B, report: Default::default() };
            (bot.report.connect_ms, bot.report.close_code) = (Some(12), Some(1_011));
            (bot.report.dropped_ms, bot.report.mistake) = (40, Some("it is not JSON"));
            Box::new(bot)
        });
        cdr.billing.queue = cdr.ringing_ms.map(|_| {
            let outcome = sbc_contract::QueueOutcome::Offer;
            let name: std::sync::Arc<str> = text.as_str().into();
            let turned_away = vec![(name.clone(), sbc_contract::QueueOutcome::Full)];
            let plain = sbc_contract::QueueEntry::new(name.clone(), outcome);
            Box::new(sbc_contract::QueueEntry { agent: Some(name), turned_away, ..plain })
        });
        cdr.billing.skipped_trunks = Unusable::ALL.map(|state| (text.as_str().into(), state)).into();
        cdr.media.iter_mut().for_each(|stream| stream.b.is_receive_only = true);
        cdr.billing.is_withheld = text.len() % 2 == 1;
        cdr.billing.has_left_tenant = text.len() % 3 == 1;
        cdr.ended_by = ended_by;
        cdr.refused = refused.map(|(cause, limit)| {
            let unusable_trunks = Unusable::ALL.map(|state| (text.as_str().into(), state)).into();
            let barred = Barred::ALL.get(text.len() % 4).copied();
            let about = Grounds { route: None, notes: vec![text], limit, unusable_trunks, barred };
            Refused { cause, about: Box::new(about) }
        });
        cdr
    }
}

/// The writer leaves out some fields without a value, which the reader has as `null`, `false` or `[]`.
fn without_blanks(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null() && *field != false && *field != json!([]));
            fields.values_mut().for_each(without_blanks);
        }
        Value::Array(items) => items.iter_mut().for_each(without_blanks),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

proptest! {
    #[test]
    fn the_reader_returns_what_was_written(cdr in cdr()) {
        let mut line = Vec::new();
        write(&mut line, &cdr, "n1", Some("s3://calls/"));
        let line = String::from_utf8(line).unwrap();
        let record = CallRecord::parse(&line).unwrap();
        prop_assert!(record.unknown.is_empty(), "{record:?}");
        let mut read = serde_json::to_value(&record).unwrap();
        let mut written: Value = serde_json::from_str(&line).unwrap();
        without_blanks(&mut read);
        without_blanks(&mut written);
        prop_assert_eq!(read, written);
    }
}
