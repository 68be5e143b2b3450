//! The session of a call in accounting, from its event, its state or its record.

use sbc_contract::sip::value::{FromValue as _, Reason};
use sbc_contract::{CallState, CallSummary};
use sbc_diameter::{Cause, Vector};
use sbc_edge::telemetry::events::LiveEvent;
use sbc_files::names::user_part;
use sbc_files::time::unix_ms;
use sbc_record::{CallRecord, EndCause, EndedBy, Side};

use super::packet::{Report, Status};

/// Normal call clearing (ITU-T Q.850).
const CLEARED: u8 = 16;

/// The Start of a call that was answered on this node.
pub(super) fn begun(event: &LiveEvent) -> Report {
    let detail = |name: &str| {
        let found = event.details.iter().find(|(key, _)| *key == name);
        found.map(|(_, value)| value.as_str()).unwrap_or_default()
    };
    Report {
        status: Status::Start,
        session: event.subject.clone(),
        user: detail("user").to_owned(),
        caller: user_part(detail("from")).to_owned(),
        called: user_part(detail("dialled")).to_owned(),
        at_s: event.at_ms / 1_000,
        trunks: [detail("trunk-a").to_owned(), detail("trunk-b").to_owned()],
        call_id: detail("call-id").to_owned(),
        times_ms: [detail("started-ms").parse().ok(), Some(event.at_ms), None],
        vector: vector(["icid", "orig-ioi", "term-ioi", "transit-ioi"].map(|it| Some(detail(it)))),
        ..Report::default()
    }
}

/// The Interim-Update of a call; `None` if it is not answered, or may have ended in an outage.
pub(super) fn ongoing(call: &CallSummary, now_ms: u64) -> Option<Report> {
    if call.state != CallState::Up || call.is_silent {
        return None;
    }
    let since_ms = now_ms.saturating_sub(call.answered_ms?);
    let values = call.vector.as_deref().map(|it| {
        [Some(&*it.icid), it.orig_ioi.as_deref(), it.term_ioi.as_deref(), it.transit_ioi.as_deref()]
    });
    Some(Report {
        status: Status::Interim,
        session: call.id.to_string(),
        user: call.user.clone().unwrap_or_default(),
        caller: user_part(&call.from).to_owned(),
        called: user_part(&call.dialled).to_owned(),
        at_s: now_ms / 1_000,
        seconds: since_ms / 1_000,
        nas: call.nas,
        trunks: [&call.a, call.b.as_ref().unwrap_or(&call.a)]
            .map(|side| side.leg.trunk.to_string()),
        call_id: call.a.leg.call_id.clone(),
        times_ms: [Some(call.started_ms), call.answered_ms, None],
        first_node: call.first_node.as_deref().map(str::to_owned),
        is_of_earlier_release: call.has_moved && call.first_node.is_none(),
        vector: vector(values.unwrap_or_default()),
        ..Report::default()
    })
}

/// The Stop of a call; `None` for one that nobody answered, unless those are wanted as well.
pub(super) fn ended(record: &CallRecord, unanswered: bool) -> Option<Report> {
    // A text is not a session.
    if record.sms.is_some() || (!record.is_answered() && !unanswered) {
        return None;
    }
    let sent_by = |side: Side| {
        let sent = || record.media.iter().map(|stream| stream.sent_by(side));
        (sent().map(|sent| sent.bytes).sum(), sent().map(|sent| sent.packets).sum())
    };
    let ended_ms = record.ended.map_or_else(unix_ms, |ended| ended.0);
    let has_moved =
        record.takeovers.last().zip(record.answered).is_some_and(|(last, at)| last.0 > at.0);
    let values = [&record.icid, &record.orig_ioi, &record.term_ioi, &record.transit_ioi];
    Some(Report {
        status: Status::Stop,
        session: record.call.clone(),
        user: record.user.clone().unwrap_or_default(),
        caller: record.caller().to_owned(),
        called: record.dialled_number.clone().unwrap_or_default(),
        at_s: ended_ms / 1_000,
        seconds: record.duration_ms.div_ceil(1_000),
        received: sent_by(Side::Caller),
        sent: sent_by(Side::Callee),
        // Acct-Terminate-Cause (RFC 2866 §5.10).
        cause: match (&record.ended_by, &record.cause) {
            // NAS Reboot
            _ if record.silent_after_outage => 11,
            (Some(EndedBy::Caller | EndedBy::Callee), _) => 1,
            (_, Some(EndCause::PeerGone | EndCause::Crash | EndCause::BotLost)) => 2,
            (_, Some(EndCause::MediaTimeout)) => 4,
            (_, Some(EndCause::DurationLimit | EndCause::SessionExpired)) => 5,
            (_, Some(EndCause::Operator)) => 6,
            (_, Some(EndCause::Shutdown)) => 7,
            // The request was served.
            (_, Some(EndCause::Redirected | EndCause::Callback)) => 1,
            _ => 10,
        },
        nas: record.nas,
        trunks: [record.a.trunk.clone(), record.trunk.clone().unwrap_or_default()],
        call_id: record.a.call_id.clone(),
        remote: record.b.as_ref().and_then(|leg| leg.peer).map(|peer| peer.ip()),
        times_ms: [record.started.map(|at| at.0), record.answered.map(|at| at.0), Some(ended_ms)],
        response: Some((record.status, record.reason.clone())),
        q850: said(record.end_reason.as_deref()).unwrap_or_else(|| q850(record.status)),
        first_node: Some(record.first_node.as_ref().unwrap_or(&record.node).clone()),
        is_of_earlier_release: has_moved && record.first_node.is_none(),
        vector: vector(values.map(Option::as_deref)),
        ending: Some(ending(record)),
    })
}

fn vector(values: [Option<&str>; 4]) -> Vector {
    let [icid, orig_ioi, term_ioi, transit_ioi] = values.map(|it| it.unwrap_or("").to_owned());
    Vector { icid, orig_ioi, term_ioi, transit_ioi }
}

fn ending(record: &CallRecord) -> Cause {
    match &record.cause {
        _ if !record.is_answered() => Cause::Status(record.status),
        _ if record.silent_after_outage => Cause::InternalError,
        Some(EndCause::Crash | EndCause::InternalError) => Cause::InternalError,
        Some(
            EndCause::PeerGone
            | EndCause::BotLost
            | EndCause::MediaTimeout
            | EndCause::SessionExpired
            | EndCause::NoAck,
        ) => Cause::Broken,
        _ => Cause::Status(record.status),
    }
}

/// The cause that a peer gave in `Reason` (RFC 3326).
fn said(reason: Option<&str>) -> Option<u8> {
    let reason = Reason::from_value(reason?).ok()?;
    reason.cause.filter(|_| reason.protocol.eq_ignore_ascii_case("Q.850"))?.try_into().ok()
}

/// The cause for a final response (RFC 3398 §8.2.6.1).
fn q850(status: u16) -> u8 {
    match status {
        // The caller gave up.
        0..=299 | 487 => CLEARED,
        404 | 485 | 604 => 1,
        486 | 600 => 17,
        480 => 18,
        401..=403 | 407 | 603 => 21,
        410 => 22,
        // Redirection to new destination.
        302 => 23,
        482 | 483 => 25,
        484 => 28,
        502 => 38,
        400 | 481 | 500 | 503 => 41,
        405 => 63,
        406 | 415 | 501 => 79,
        408 | 504 => 102,
        _ => 127,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn ended(record: &Value, unanswered: bool) -> Option<Report> {
        super::ended(&CallRecord::parse(&record.to_string()).unwrap(), unanswered)
    }

    #[test]
    fn a_call_that_nobody_answered_is_a_session_of_no_seconds_if_wanted() {
        let record = json!({"call": "1", "answered": null, "status": 486, "reason": "Busy Here",
            "ended_by": "callee", "duration_ms": 0});
        assert_eq!(ended(&record, false), None);
        let stop = ended(&record, true).unwrap();
        assert_eq!((stop.seconds, stop.q850), (0, 17));
        assert_eq!(stop.response, Some((486, "Busy Here".to_owned())));
    }

    #[test]
    fn a_stop_names_the_node_of_the_answer_and_tells_a_broken_call_from_a_normal_end() {
        let mut record =
            json!({"answered": "2026-12-21T10:00:00.000Z", "status": 200, "node": "n2"});
        let stop = ended(&record, false).unwrap();
        assert_eq!(
            (stop.first_node.unwrap(), stop.ending),
            ("n2".into(), Some(Cause::Status(200)))
        );
        record["takeovers"] = json!(["2026-12-21T10:00:05.000Z"]);
        assert!(ended(&record, false).unwrap().is_of_earlier_release);
        record["first_node"] = "n1".into();
        record["cause"] = "media-timeout".into();
        let stop = ended(&record, false).unwrap();
        assert_eq!((stop.first_node.unwrap(), stop.ending), ("n1".into(), Some(Cause::Broken)));
    }

    #[test]
    fn rfc3326_the_cause_of_the_peer_comes_first() {
        let record = |reason: &str| json!({"answered": "2026-12-21T10:00:00.000Z", "status": 200, "end_reason": reason});
        assert_eq!(ended(&record("Q.850;cause=31"), false).unwrap().q850, 31);
        assert_eq!(ended(&record("SIP;cause=200"), false).unwrap().q850, 16);
    }
}
