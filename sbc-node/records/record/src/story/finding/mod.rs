//! The fault in a call, its place, and advice for the operator, written for people who do not read
//! SIP.
//!
//! [`RULES`] is an ordered list: the first rule that fits gives the finding. Each one looks at the
//! CDR alone, so that the answer is the same on every node and years later.
//!
//! `what` states only facts of the record. Possible reasons belong into `advice`, worded as such.

mod audio;
mod bot;
mod ending;
mod queue;
mod refusal;
mod target;

use crate::record::Limit;
use crate::shown::ShownCall;

pub use audio::has_bad_audio;
pub use ending::was_dropped;

/// The cause of a failed or bad call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// A stable word for the kind of fault.
    pub kind: String,
    /// The fault and its place.
    pub what: String,
    /// The remedy.
    pub advice: String,
}

impl Finding {
    fn new(kind: &str, what: String, advice: impl Into<String>) -> Option<Finding> {
        Some(Finding { kind: kind.to_owned(), what, advice: advice.into() })
    }
}

type Rule = fn(&ShownCall) -> Option<Finding>;

/// From the most certain cause to the least.
const RULES: [Rule; 12] = [
    refusal::refused_here,
    queue::not_served,
    bot::not_reached,
    target::not_reached,
    target::refused,
    ending::ack_was_lost,
    ending::ended_here,
    bot::misbehaved,
    audio::side_is_silent,
    audio::media_was_lost,
    audio::audio_was_bad,
    ending::took_too_long,
];

/// The cause of a call's failure by its record; `None` if nothing went wrong, or no rule knows it.
pub(super) fn finding(record: &ShownCall) -> Option<Finding> {
    RULES.iter().find_map(|rule| rule(record))
}

/// The value of a limit at the time of the call.
fn limit_fact(limit: &Limit) -> String {
    let share = limit.share.as_ref().map(|share| format!(", of which this node had {share}"));
    format!("`{}` of {} was {}{}.", limit.setting, limit.of, limit.value, share.unwrap_or_default())
}

fn limit_advice(limit: &Limit) -> String {
    format!(
        "Raise `{}` of {} if this is normal traffic, or look for a caller that keeps redialling.",
        limit.setting, limit.of
    )
}

#[cfg(test)]
mod tests {
    use sbc_cdr_words::RejectCause;
    use serde_json::{Value, json};

    use super::Finding;
    use crate::record::tests::read;

    fn finding(record: &Value) -> Option<Finding> {
        super::finding(&read(record).into())
    }

    /// An answered call with audio both ways; `changes` are written over it.
    fn record(changes: Value) -> Value {
        let audio = json!({ "packets": 5_000, "lost": 0, "jitter_us": 900 });
        let mut record = json!({
            "started": "2026-12-21T10:00:00.000Z", "ringing": "2026-12-21T10:00:01.000Z",
            "answered": "2026-12-21T10:00:05.000Z", "ended": "2026-12-21T10:01:00.000Z",
            "duration_ms": 55_000,
            "dialled_number": "0049301234", "called_number": "+49301234", "from": "sip:12@pbx.example",
            "a": { "trunk": "pbx", "peer": "198.51.100.7:5060" },
            "b": { "trunk": "alpha", "peer": "198.51.100.2:5060" },
            "attempts": [{ "trunk": "alpha", "status": 200 }], "ended_by": "caller",
            "media": [{ "a": audio, "b": audio }],
        });
        for (key, value) in changes.as_object().expect("an object") {
            record[key] = value.clone();
        }
        record
    }

    /// A call that failed at its only target.
    fn failed(attempt: Value) -> Value {
        let mut target = json!({ "trunk": "alpha", "peer": "198.51.100.2:5060", "failure": "f" });
        for (key, value) in attempt.as_object().expect("an object") {
            target[key] = value.clone();
        }
        record(json!({ "answered": null, "attempts": [target], "media": [] }))
    }

    fn unacknowledged(repeats: u32) -> Value {
        json!({ "trunk": "alpha", "peer": "192.168.1.20:5060", "repeated_answers": repeats })
    }

    fn refused(refusal: &str) -> Value {
        record(json!({
            "answered": null, "attempts": [], "media": [], "refusal": refusal,
            "hangup": "refused here: reason (route out)",
        }))
    }

    #[test]
    fn a_failure_names_the_trunks_that_were_skipped_and_does_not_advise_a_second_trunk() {
        let mut call = failed(json!({ "status": 503 }));
        assert!(finding(&call).unwrap().advice.contains("A second trunk"));
        call["skipped_trunks"] = json!([{ "trunk": "cheap", "state": "full" }]);
        let Finding { what, advice, .. } = finding(&call).unwrap();
        let skipped = "Trunk cheap was skipped: it had reached its `max-calls` or `max-cps`.";
        assert!(what.ends_with(skipped) && !advice.contains("second trunk"), "{what} {advice}");
    }

    #[test]
    fn planted_faults_have_their_cause_named() {
        let expired = "TLS failed: the peer's certificate has expired";
        let lost = json!([{ "a": { "packets": 90, "lost": 10 }, "b": { "packets": 100 } }]);
        let uneven =
            json!([{ "a": { "packets": 90, "jitter_us": 55_000 }, "b": { "packets": 100 } }]);
        let one_way = json!([{ "a": { "packets": 90 }, "b": { "packets": 0 } }]);
        let silence = json!([{ "a": { "packets": 0 }, "b": { "packets": 0 } }]);
        let inside =
            json!({ "trunk": "pbx", "peer": "198.51.100.7:5060", "media_address": "192.168.1.5" });
        let audio = |mut b: Value| {
            b["packets"] = 90.into();
            record(
                json!({ "codecs": ["G729"], "media": [{ "a": { "packets": 90, "mos": 4.3 }, "b": b }] }),
            )
        };
        let dated = json!({ "cause": "tls", "tls_fault": "expired", "certificate_time": "2026-11-30T23:59:59.000Z" });
        let dropped = json!([{ "a": { "packets": 90 }, "b": { "dropped": 88 } }]);
        let dip =
            json!({ "mos": 4.1, "mos_worst": 2.2, "mos_worst_at": "2026-12-21T10:00:25.000Z" });
        let bot = |bot: Value| record(json!({ "bot": bot }));
        let gateway = |status: u16| {
            failed(
                json!({ "peer": crate::peers::peer_of("alpha"), "status": status, "said": "no way" }),
            )
        };
        let faults = [
            (bot(json!({ "lost": true, "close_code": 1_011 })), "bot-lost", "with code 1011"),
            (bot(json!({ "mistake": "it is not JSON" })), "bot-message", "alpha sent a bad"),
            (bot(json!({ "lost": true, "script_fault": "Loop" })), "bot-script", "written: Loop."),
            (record(json!({ "cause": "media-timeout", "bot": {} })), "media-timeout", "of the bot"),
            (bot(json!({ "reconnections": 1 })), "bot-reconnected", "was lost once"),
            (bot(json!({ "dropped_ms": 1_500 })), "bot-audio", "1.5 s of the audio"),
            (
                gateway(503),
                "bot-unreachable",
                "The bot of trunk alpha did not take the call: no way.",
            ),
            (gateway(405), "not-for-calls", "message centre of trunk alpha"),
            (audio(json!({ "mos": 3.1 })), "quality", "called side was bad, from trunk alpha"),
            (audio(json!({ "mos": 3.1 })), "quality", "3.1 of 5, with G729"),
            (record(json!({ "media": dropped })), "one-way-audio", "dropped 88 packets"),
            (
                failed(json!({ "cause": "do-not-disturb", "status": 486 })),
                "do-not-disturb",
                "disturbed",
            ),
            (
                failed(json!({ "cause": "line-busy", "status": 486 })),
                "line-busy",
                "shared line appearances",
            ),
            (failed(dated), "certificate", "expired on 2026-11-30 at 23:59:59 UTC."),
            (audio(dip), "quality", "fell to 2.2 of 5 20.0 s after the answer"),
            (audio(json!({ "mos": 3.1, "round_trip_ms": 900 })), "delay", "900 ms"),
            (refused("unknown-source"), "unknown-source", "add 198.51.100.7 to `sources`"),
            (refused("no-route"), "no-route", "number 0049301234"),
            (refused("no-trunk"), "no-trunk", "(route out)"),
            (refused("max-calls"), "max-calls", "Raise the limit"),
            (refused("wrong-password"), "wrong-password", "sbcctl users passwd"),
            (refused("fraud"), "fraud", "toll fraud"),
            (failed(json!({ "cause": "unresolved" })), "dns", "DNS servers"),
            (failed(json!({ "cause": "unreachable" })), "unreachable", "198.51.100.2:5060"),
            (failed(json!({ "cause": "silent" })), "firewall", "did not answer at all"),
            (
                failed(json!({ "cause": "tls", "failure": expired })),
                "certificate",
                "renew its certificate",
            ),
            (failed(json!({ "cause": "password" })), "credentials", "trunk alpha"),
            (failed(json!({ "cause": "codec" })), "codec", "no codec in common"),
            (
                failed(json!({ "cause": "codec", "failure": "SRTP With SDES Required" })),
                "encryption",
                "`media-security`",
            ),
            (failed(json!({ "cause": "offline" })), "offline", "not registered"),
            (
                failed(json!({ "cause": "offline", "status": 404 })),
                "out-of-reach",
                "another tenant",
            ),
            (
                failed(json!({ "status": 403, "said": "No credit" })),
                "forbidden",
                "It said: No credit.",
            ),
            (failed(json!({ "status": 603 })), "declined", "declined the call"),
            (
                failed(json!({ "status": 603, "said": "network blocked; SIP;cause=603" })),
                "network-blocked",
                "blocked the call",
            ),
            (
                record(json!({ "answered": null, "media": [], "status": 603, "attempts": [
                    { "trunk": "alpha", "failure": "f", "status": 603, "said": "Network Blocked" },
                    { "trunk": "phones", "failure": "f", "status": 486 },
                ] })),
                "network-blocked",
                "blocked the call",
            ),
            (failed(json!({ "status": 404 })), "number", "+49301234"),
            (failed(json!({ "status": 503 })), "far-end-trouble", "it answered 503"),
            (record(json!({ "cause": "no-ack" })), "no-ack", "`advertise`"),
            (record(json!({ "b": unacknowledged(5) })), "lost-ack", "5 times"),
            (record(json!({ "b": unacknowledged(5) })), "lost-ack", "went to 192.168.1.20:5060"),
            (failed(json!({ "cause": "no-progress" })), "no-progress", "never rang"),
            (record(json!({ "cause": "peer-gone" })), "peer-gone", "restarted"),
            (record(json!({ "media": silence.clone() })), "no-audio", "firewall"),
            (record(json!({ "media": one_way })), "one-way-audio", "from the called side"),
            (
                record(json!({ "media": silence, "a": inside })),
                "no-audio",
                "192.168.1.5, a private",
            ),
            (record(json!({ "media": lost })), "loss", "10 % of the audio from the caller"),
            (record(json!({ "media": uneven })), "jitter", "55 ms"),
            (
                record(json!({ "answered": null, "ringing": null, "attempts": [], "media": [] })),
                "slow",
                "heard nothing for 1 min 0 s",
            ),
        ];
        for (record, kind, part) in faults {
            let found = finding(&record).unwrap_or_else(|| panic!("{kind} is not found"));
            assert_eq!(found.kind, kind, "{found:?}");
            let text = format!("{} {}", found.what, found.advice);
            assert!(text.contains(part), "{kind}: {text}");
        }
    }

    #[test]
    fn a_side_whose_audio_came_is_never_called_silent() {
        let states = [
            ("silent", json!({})),
            ("foreign", json!({ "dropped": 88 })),
            ("unrelayed", json!({ "dropped": 400, "ssrc": 7 })),
            ("heard", json!({ "packets": 400, "ssrc": 7 })),
        ];
        for ((of_a, a), (of_b, b)) in states.iter().flat_map(|a| states.iter().map(move |b| (a, b)))
        {
            let found = finding(&record(json!({ "media": [{ "a": a, "b": b }] })));
            let what = found.map(|found| found.what).unwrap_or_default();
            for (state, who) in [(*of_a, "the caller"), (*of_b, "the called side")] {
                let is_silent = what.contains(&format!("came from {who}"));
                let is_unrelayed = what.contains(&format!("from {who} came, but"));
                assert_eq!(is_silent, matches!(state, "silent" | "foreign"), "{what}");
                assert_eq!(is_unrelayed, state == "unrelayed", "{what}");
            }
            let foreign = [of_a, of_b].into_iter().filter(|state| **state == "foreign").count();
            assert_eq!(what.matches("dropped 88").count(), foreign, "{what}");
        }
    }

    #[test]
    fn a_blocking_route_is_explained_by_what_it_blocks() {
        for (barred, what) in [
            (json!("caller"), "A route blocks the caller 12 (route out)."),
            (
                json!("caller-and-number"),
                "A route forbids calls to 0049301234 from the caller 12 (route out).",
            ),
            (Value::Null, "A route or prefix forbids calls to 0049301234 (route out)."),
        ] {
            let mut record = refused("blocked");
            record["barred"] = barred;
            assert_eq!(finding(&record).unwrap().what, what);
        }
    }

    #[test]
    fn a_refused_transfer_or_forwarding_is_explained_by_the_rules_of_its_owner() {
        let transfer =
            json!({ "transfer_of": "1", "user": "201@a", "barred": "caller-and-number" });
        let forwarding = json!({
            "attempts": [{ "trunk": "phones", "status": 480, "cause": "forwarded", "failure": "f" }],
            "refusal_detail": "route bar, sent on to +49900123", "barred": "caller-and-number",
        });
        let locked = json!({ "barred": "locked", "refusal_detail": "user 201@a is locked" });
        for (changes, what) in [
            (transfer, "A route forbids calls to 0049301234 for 201@a (route out)."),
            (
                forwarding,
                "The call to 0049301234 could not be forwarded. A route forbids calls to its new target \
                 for the party that forwarded it (route bar, sent on to +49900123).",
            ),
            (locked, "The call to 0049301234 is not allowed (user 201@a is locked)."),
        ] {
            let mut record = refused("blocked");
            record.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            assert_eq!(finding(&record).unwrap().what, what);
        }
    }

    #[test]
    fn every_refusal_has_a_finding() {
        for cause in RejectCause::ALL {
            assert_eq!(
                finding(&refused(cause.as_str())).map(|found| found.kind),
                Some(cause.as_str().to_owned())
            );
        }
    }

    #[test]
    fn a_good_call_has_no_finding_whatever_failed_before_it() {
        assert_eq!(finding(&record(json!({}))), None);
        assert_eq!(finding(&record(json!({ "b": unacknowledged(2) }))), None);
        let first = json!({ "trunk": "beta", "status": 503, "failure": "f", "cause": "silent" });
        let second = json!({ "trunk": "alpha", "status": 200 });
        assert_eq!(finding(&record(json!({ "attempts": [first, second] }))), None);
        let gave_up = json!({ "answered": null, "attempts": [], "media": [] });
        assert_eq!(finding(&record(gave_up)), None, "it rang soon, and the caller gave up");
        assert_eq!(finding(&json!({ "media": [{}], "refusal": "new" })), None);
    }

    #[test]
    fn the_audio_is_judged_and_not_the_video_before_it() {
        let kind = |video: Value, audio: Value| {
            finding(&record(json!({ "media": [video, audio] }))).map(|found| found.kind)
        };
        let (sent, heard) = (json!({ "packets": 900 }), json!({ "packets": 900, "mos": 4.4 }));
        assert_eq!(kind(json!({ "a": sent }), json!({ "a": heard, "b": heard })), None);
        assert_eq!(
            kind(json!({ "a": sent, "b": sent }), json!({ "a": heard })),
            Some("one-way-audio".to_owned())
        );
    }

    #[test]
    fn counters_that_a_takeover_may_have_lost_are_no_missing_audio() {
        let call = json!({ "media": [{}], "takeovers": ["2026-12-21T10:00:01.000Z"] });
        assert_eq!(finding(&record(call)), None);
    }

    #[test]
    fn a_call_that_was_too_short_for_audio_has_no_finding() {
        let kind = |duration_ms: u64, a: Value, b: Value| {
            let call = json!({ "duration_ms": duration_ms, "media": [{ "a": a, "b": b }] });
            finding(&record(call)).map(|found| found.kind)
        };
        let ringback = json!({ "packets": 400 });
        assert_eq!(kind(18, json!({}), json!({})), None);
        assert_eq!(kind(18, json!({}), ringback.clone()), None);
        assert_eq!(
            kind(80, json!({ "packets": 3, "lost": 1, "mos": 1.0 }), ringback.clone()),
            None
        );
        assert_eq!(kind(1_500, json!({}), json!({})), None);
        assert_eq!(kind(1_500, json!({}), ringback).as_deref(), Some("one-way-audio"));
    }

    #[test]
    fn a_limit_is_named_with_its_value_and_its_owner() {
        let limit = json!({ "setting": "max-calls", "value": "2", "of": "trunk small" });
        let mut at_once = refused("no-trunk");
        at_once["limit"] = limit.clone();
        for record in [at_once, failed(json!({ "cause": "full", "limit": limit }))] {
            let found = finding(&record).unwrap();
            assert!(found.what.ends_with("`max-calls` of trunk small was 2."), "{found:?}");
            assert!(found.advice.starts_with("Raise `max-calls` of trunk small"), "{found:?}");
        }
    }

    #[test]
    fn a_status_that_the_sbc_made_up_is_not_blamed_on_the_target() {
        let mut record = failed(json!({ "cause": "not-recorded", "status": 503 }));
        record["cause"] = "not-recorded".into();
        assert_eq!(finding(&record).unwrap().kind, "not-recorded");
    }
}
