//! The CDR of a call that no shard can continue, made of whatever its record still shows.

use prost::Message as _;
use sbc_contract::call_id::CallId;
use sbc_contract::sip::value::FromValue;
use sbc_contract::sip::{NameAddr, reason_phrase};
use sbc_contract::{Billing, Cdr, CdrLeg, EndCause, EndedBy, Written, redact};
use sbc_proto::record::v1 as wire;

use super::{Stored as _, address_in};

const REASON: &str = "SIP;cause=500;text=\"the call could not be continued\"";

/// The end of a lost call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostAt {
    /// Its former node has carried it until now.
    Takeover,
    /// An outage began at this time, by the clock of the record.
    Outage(u64),
    /// The time is unknown, so the call is billed until its record was last written.
    LastWrite,
}

/// The time of a record's write, and the offset of the clock that its times are from.
pub fn clock_of(row: &[u8]) -> (u64, Option<i64>) {
    let record = wire::Call::decode(row).unwrap_or_default();
    (record.written_ms, record.clock_offset_ms)
}

/// Fields keep their numbers over releases, so a record of a later version has them too. One that is
/// not protobuf at all leaves only the call's id.
pub fn cdr_of_lost(call: CallId, row: &[u8], at: LostAt, now_ms: u64) -> Cdr {
    let mut record = wire::Call::decode(row).unwrap_or_default();
    let mut billing = Billing::take_from(&mut record, "billing").unwrap_or_default();
    // It makes the node look for another node's CDR first.
    billing.takeovers.push(now_ms);
    let started_ms = if record.started_ms == 0 { now_ms } else { record.started_ms };
    let is_answered = record.early.is_none() && record.answered_ms != 0;
    let known_until_ms = match at {
        LostAt::Takeover => now_ms,
        LostAt::Outage(since_ms) => since_ms,
        LostAt::LastWrite => record.written_ms,
    };
    let mut sides = [&record.side_a, &record.side_b].into_iter().flatten();
    let hung_up_ms = sides.find_map(|side| side.ended_ms);
    if matches!(at, LostAt::Outage(_)) && is_answered && hung_up_ms.is_none() {
        billing.silent_since_ms.get_or_insert(known_until_ms);
    }
    let ended_ms = hung_up_ms.or(billing.silent_since_ms).unwrap_or(known_until_ms);
    let status = if is_answered { 200 } else { 500 };
    let a = record.a.unwrap_or_default();
    let caller = NameAddr::from_value(&a.remote).ok();
    Cdr {
        answered_ms: is_answered.then_some(record.answered_ms),
        ended_ms: ended_ms.max(record.answered_ms).max(started_ms),
        dialled: redact::uri(&record.dialled).into_owned(),
        from: uri_of(&a.remote),
        to: uri_of(&a.local),
        from_name: caller.map(|name| name.display_name().into_owned()).unwrap_or_default(),
        a: cdr_leg(&a),
        b: record.b.as_ref().map(cdr_leg),
        status,
        reason: reason_phrase(status).to_owned(),
        end_reason: Some(REASON.to_owned()),
        replicated: true,
        written: Written::Committed,
        billing,
        ..Cdr::new(call, started_ms, EndedBy::Sbc(EndCause::InternalError))
    }
}

fn uri_of(name: &str) -> String {
    redact::uri(NameAddr::from_value(name).map_or(name, |name| name.uri_str)).into_owned()
}

fn cdr_leg(leg: &wire::Leg) -> CdrLeg {
    CdrLeg {
        trunk: leg.trunk.as_str().into(),
        call_id: leg.call_id.clone(),
        local_tag: leg.local_tag.clone(),
        remote_tag: leg.remote_tag.clone(),
        peer: address_in(&leg.next_hop, "next hop").ok().flatten(),
        media: None,
        our_media: None,
        repeated_answers: 0,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_record_of_a_later_release_is_still_billed() {
        let a = wire::Leg {
            trunk: "pbx".into(),
            remote: "\"Ann\" <sip:100@example.com>".into(),
            ..wire::Leg::default()
        };
        let record = wire::Call {
            version: 99,
            a: Some(a),
            number: "4930123".into(),
            started_ms: 1_000,
            answered_ms: 2_000,
            written_ms: 5_000,
            ..wire::Call::default()
        };
        for (at, ended_ms) in
            [(LostAt::Takeover, 9_000), (LostAt::Outage(6_000), 6_000), (LostAt::LastWrite, 5_000)]
        {
            let cdr = cdr_of_lost(CallId(7), &record.encode_to_vec(), at, 9_000);
            assert_eq!((cdr.status, cdr.answered_ms, cdr.ended_ms), (200, Some(2_000), ended_ms));
            assert_eq!((&*cdr.a.trunk, &*cdr.billing.number), ("pbx", "4930123"));
            assert_eq!((&*cdr.from, &*cdr.from_name), ("sip:100@example.com", "Ann"));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_give_a_cdr_that_does_not_end_before_it_begins(row: Vec<u8>) {
            let cdr = cdr_of_lost(CallId(7), &row, LostAt::LastWrite, 9_000);
            prop_assert_eq!(cdr.call, CallId(7));
            prop_assert!(cdr.ended_ms >= cdr.answered_ms.unwrap_or(0).max(cdr.started_ms));
        }
    }
}
