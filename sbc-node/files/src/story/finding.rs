//! The fault in a call, its place, and advice for the operator, written for people who do not read
//! SIP.
//!
//! [`RULES`] is an ordered list: the first rule that fits gives the finding. Each one looks at the
//! CDR alone, so that the answer is the same on every node and years later.

use std::net::{IpAddr, SocketAddr};

use sbc_core::net::{TlsFault, is_private};
use sbc_core::routing::RejectCause;
use serde_json::Value;

use super::{leg, span, user};
use crate::names;
use crate::time::Utc;

/// The cause of a failed or bad call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// A stable word for the kind of fault.
    pub kind: &'static str,
    /// The fault and its place.
    pub what: String,
    /// The remedy.
    pub advice: String,
}

impl Finding {
    fn new(kind: &'static str, what: String, advice: impl Into<String>) -> Option<Finding> {
        Some(Finding { kind, what, advice: advice.into() })
    }
}

type Rule = fn(&Value) -> Option<Finding>;

/// From the most certain cause to the least.
const RULES: [Rule; 9] = [
    refused_here,
    target_not_reached,
    target_refused,
    not_acknowledged,
    ended_here,
    side_is_silent,
    media_was_lost,
    audio_was_bad,
    took_too_long,
];

/// Above these, people complain about the audio.
const LOSS_PERCENT: u64 = 3;
const JITTER_US: u64 = 40_000;
const ROUND_TRIP_MS: u64 = 600;
/// Below this MOS, many people are dissatisfied (ITU-T G.107, annex B).
const BAD_MOS: f64 = 3.5;
/// An interval below this MOS is noticed in an otherwise good call.
const BAD_INTERVAL_MOS: f64 = 3.0;
/// Callers who wait longer than this before it rings give up.
const RING_WITHIN_MS: u64 = 8_000;

/// The cause of a call's failure by its record; `None` if nothing went wrong, or no rule knows it.
pub fn finding(record: &Value) -> Option<Finding> {
    RULES.iter().find_map(|rule| rule(record))
}

fn text<'a>(value: &'a Value, key: &str) -> Option<&'a str> {
    value[key].as_str().filter(|text| !text.is_empty())
}

fn is_answered(record: &Value) -> bool {
    text(record, "answered").is_some()
}

/// The number that the caller dialled.
fn dialled(record: &Value) -> String {
    names::readable(text(record, "dialled_number").or(text(record, "dialled")).unwrap_or("?"))
}

/// The reason in parentheses at the end of `hangup`: the route, trunk or limit concerned.
fn about(record: &Value) -> String {
    let hangup = text(record, "hangup").unwrap_or_default();
    let about = hangup.split_once(" (").and_then(|(_, rest)| rest.strip_suffix(')'));
    about.map(|about| format!(" ({about})")).unwrap_or_default()
}

/// The SBC refused the call before it tried any target.
fn refused_here(record: &Value) -> Option<Finding> {
    let word = text(record, "refusal")?;
    let cause = RejectCause::ALL.into_iter().find(|cause| cause.as_str() == word)?;
    let trunk = text(&record["a"], "trunk").unwrap_or("NAME");
    let caller = user(text(record, "from").unwrap_or_default());
    let number = dialled(record);
    let about = about(record);
    let (what, advice) = match cause {
        RejectCause::UnknownSource => {
            let peer = text(&record["a"], "peer").and_then(|peer| peer.parse::<SocketAddr>().ok());
            let address = peer.map_or("its address".to_owned(), |peer| peer.ip().to_string());
            (
                format!("The call came from {address}, which belongs to no trunk."),
                format!("If this is one of your systems, add {address} to `sources` of its trunk."),
            )
        }
        RejectCause::TrunkDisabled => (
            format!("An operator has disabled the caller's trunk {trunk}."),
            format!("`sbcctl trunks enable {trunk}` lets its calls in again."),
        ),
        RejectCause::NoRoute => (
            format!("No route leads from trunk {trunk} to the number {number}."),
            format!("`sbcctl route explain` shows why each route does not fit {number}."),
        ),
        RejectCause::Blocked => (
            format!("A route or prefix forbids calls to {number}{about}."),
            "This is on purpose. To allow the number, put a route for it before that one.".to_owned(),
        ),
        RejectCause::NoTrunk => (
            format!("No trunk of the route could take the call{about}."),
            "`sbcctl trunks list` shows which are down, disabled or full, and why.".to_owned(),
        ),
        RejectCause::MaxCalls | RejectCause::MaxCps => (
            format!("There were too many calls: {}{about}.", cause.words()),
            "Raise the limit if this is normal traffic, or look for a caller that keeps redialling."
                .to_owned(),
        ),
        RejectCause::WrongPassword => (
            format!("The phone of {caller} gave a wrong user name or password."),
            "Set the password again, on the phone and by `sbcctl users passwd`.".to_owned(),
        ),
        RejectCause::NoUserDirectory => (
            "The database or RADIUS server with the users does not answer.".to_owned(),
            "Look at that server, and at the network between it and this node.".to_owned(),
        ),
        RejectCause::Access => (
            format!("An access rule blocks the caller's address{about}."),
            "See `[[guard.access]]` in the configuration.".to_owned(),
        ),
        RejectCause::RateLimit => (
            format!("The caller's side sends more requests than a limit allows{about}."),
            "Raise the limit in `[[guard.limit]]` if this is normal traffic.".to_owned(),
        ),
        RejectCause::Overload => (
            "This node had more to do than it could, and refused new calls.".to_owned(),
            "`sbcctl top` shows what keeps it busy. Spread the calls, or give it more processors."
                .to_owned(),
        ),
        RejectCause::Fraud => (
            format!("The caller is beyond a limit against toll fraud{about}."),
            "Make sure that nobody misuses the caller's system before you raise the limit.".to_owned(),
        ),
        RejectCause::Script => (
            format!("Your script or an application refused the call{about}."),
            "Look there for the reason.".to_owned(),
        ),
        RejectCause::Identity => (
            format!("The caller does not prove that the number {caller} is its own."),
            "Ask the caller's carrier to sign its calls, or relax `missing`, `invalid` or `verify` in `[stir]`."
                .to_owned(),
        ),
    };
    Finding::new(cause.as_str(), what, advice)
}

/// The last target that was tried and failed for a reason of its own.
fn last_failure(record: &Value) -> Option<&Value> {
    if is_answered(record) {
        return None;
    }
    let attempts = record["attempts"].as_array()?;
    attempts.iter().rev().find(|attempt| {
        attempt["failure"].is_string() && text(attempt, "cause") != Some("cancelled")
    })
}

/// The SBC could not bring the call to its target.
fn target_not_reached(record: &Value) -> Option<Finding> {
    let attempt = last_failure(record)?;
    let cause = text(attempt, "cause")?;
    let target = leg(attempt);
    let trunk = text(attempt, "trunk").unwrap_or("NAME");
    let why = text(attempt, "failure").unwrap_or_default();
    let (kind, what, advice) = match cause {
        "unresolved" => (
            "dns",
            format!("The call could not leave by {target}: {why}."),
            "Check the name in `peers` of the trunk, and the DNS servers of this machine.".to_owned(),
        ),
        "unreachable" => (
            "unreachable",
            format!("Nothing accepts calls at {target}: the connection was refused, or no way leads there."),
            "Check address, port and transport in `peers`, whether the other system runs, and firewalls."
                .to_owned(),
        ),
        "tls" => (
            "certificate",
            format!("{target} was reached, but the connection could not be secured. {why}."),
            tls_advice(why).to_owned(),
        ),
        "password" => (
            "credentials",
            format!("{target} wants a password: {why}."),
            format!("Check `credentials` of the trunk {trunk} against what the other side gave you."),
        ),
        "silent" => (
            "firewall",
            format!("{target} did not answer at all."),
            "The other system is down, or a firewall drops the messages. Ask its operator whether it \
             knows your address."
                .to_owned(),
        ),
        "no-answer" => (
            "not-answered",
            format!("It rang at {target}, but nobody answered in time."),
            "Nothing is broken. `ring-timeout` of the trunk, or `ring-time` of the user, sets how long it may ring."
                .to_owned(),
        ),
        "full" => (
            "limit",
            format!("{target} could not take another call: a limit is reached."),
            "Raise `max-calls` or `max-cps` of the trunk or its group, or add a trunk.".to_owned(),
        ),
        "closed" => (
            "pause",
            format!("{target} has asked for no calls for a while, because it is overloaded."),
            "Ask its operator. A second trunk in the route takes over such calls.".to_owned(),
        ),
        "insecure" => (
            "encryption",
            format!("The caller demands encryption all the way, and {target} has none."),
            "Give the trunk `transport = \"tls\"`, or let the caller dial `sip:` instead of `sips:`."
                .to_owned(),
        ),
        "codec" => (
            "codec",
            format!("The caller and {target} have no codec in common: {why}."),
            "Allow a codec that both have in `[trunk.codecs]`, or enable one on the phone.".to_owned(),
        ),
        "media" => (
            "media-ports",
            format!("There was no port or address left for the audio on the side of {target}."),
            "Widen `ports` of the interface, and check its addresses.".to_owned(),
        ),
        "offline" => (
            "offline",
            format!("The phone of {} is not registered.", dialled(record)),
            "`sbcctl registrations show USER` says when it was last seen, and why it was refused."
                .to_owned(),
        ),
        _ => return None,
    };
    Finding::new(kind, what, advice)
}

fn tls_advice(failure: &str) -> &'static str {
    let is = |fault: TlsFault| failure == fault.words();
    if is(TlsFault::Expired) || is(TlsFault::NotYetValid) {
        "Check the clock of this machine. If it is right, the other side has to renew its certificate."
    } else if is(TlsFault::OtherName) {
        "Write the name that stands in the certificate into `peers`, not an address."
    } else if is(TlsFault::UnknownAuthority) {
        "Add the authority's certificate to `tls.ca`, if you trust it."
    } else if is(TlsFault::NoTls) {
        "The port or the transport in `peers` is wrong: 5061 is usual for TLS, 5060 for the others."
    } else if is(TlsFault::NotConfigured) {
        "Add a `tls` listener with a certificate to the interface."
    } else if is(TlsFault::OurCertificate) || is(TlsFault::Closed) {
        "Ask the other side which certificate it expects, and check `tls` of the interface."
    } else {
        "Ask the other side for its certificate and its TLS versions."
    }
}

/// The target answered, and refused the call.
fn target_refused(record: &Value) -> Option<Finding> {
    let attempt = last_failure(record)?;
    let status = attempt["status"].as_u64()?;
    let target = leg(attempt);
    let said = text(attempt, "said").map(|said| format!(" It said: {said}.")).unwrap_or_default();
    let number = text(record, "called_number").map_or_else(|| dialled(record), names::readable);
    let (kind, what, advice) = match status {
        486 | 600 => ("busy", format!("{number} was busy."), "Nothing is broken."),
        603 | 607 | 608 => (
            "declined",
            format!("{target} declined the call to {number}.{said}"),
            "The called person or a filter against unwanted calls refused it. A signed caller number helps.",
        ),
        404 | 410 | 484 | 485 | 604 => (
            "number",
            format!("{target} does not know the number {number}.{said}"),
            "Check the number, and the form in which this side wants it (`translate-out`, `prepend`).",
        ),
        480 => (
            "offline",
            format!("{number} could not be reached through {target}.{said}"),
            "The called phone is switched off or offline there.",
        ),
        401 | 403 | 407 => (
            "forbidden",
            format!("{target} does not allow this call.{said}"),
            "Usual reasons: it does not know your address, the caller number is not yours, or the \
             destination is blocked. Ask its operator, with the time and the Call-ID.",
        ),
        402 => {
            ("credit", format!("{target} wants money first.{said}"), "Top up the account there.")
        }
        415 | 488 | 606 => (
            "codec",
            format!("{target} cannot use the codec or encryption that was offered.{said}"),
            "Compare `[trunk.codecs]` and `media-security` of the trunk with what it supports.",
        ),
        420..=422 => (
            "extension",
            format!("{target} and the caller do not agree on an option of the call.{said}"),
            "`sbcctl calls trace` shows the headers Require and Unsupported of the next attempt.",
        ),
        408 => (
            "not-answered",
            format!("{target} got no answer from {number} in time.{said}"),
            "Try again. If it stays so, ask its operator.",
        ),
        500..=599 => (
            "far-end-trouble",
            format!("{target} has trouble of its own: it answered {status}.{said}"),
            "Ask its operator. A second trunk in the route takes over such calls.",
        ),
        _ => (
            "refused",
            format!("{target} refused the call with {status}.{said}"),
            "Ask its operator, with the time and the Call-ID.",
        ),
    };
    Finding::new(kind, what, advice)
}

/// The 2xx never reached the caller, or the caller's ACK never came back.
fn not_acknowledged(record: &Value) -> Option<Finding> {
    if text(record, "cause")? != "no-ack" {
        return None;
    }
    let what = format!(
        "{} never confirmed the answer, so the call ended after half a minute.",
        leg(&record["a"])
    );
    Finding::new(
        "no-ack",
        what,
        "The caller cannot reach the address in our Contact. Set `advertise` of the interface, and let \
         SIP through the firewall both ways.",
    )
}

/// The SBC ended a call that was up.
fn ended_here(record: &Value) -> Option<Finding> {
    let (kind, what, advice) = match text(record, "cause")? {
        "session-expired" => (
            "session-expired",
            "One side stopped confirming that the call still exists.",
            "The phone or PBX of that side lost the network or crashed. If calls always end after the same time, a \
             firewall forgets the connection.",
        ),
        "media-timeout" => (
            "media-timeout",
            "No audio came from either side for so long that the call was ended.",
            "Both phones lost the network, or their audio takes another route. `media-timeout` sets the time.",
        ),
        "peer-gone" => (
            "peer-gone",
            "One side no longer knew the call.",
            "The phone or PBX of that side was restarted during the call.",
        ),
        "media-security" => (
            "media-security",
            "The audio could not be encrypted as the two sides had agreed.",
            "One phone showed another certificate than it had announced. Update or restart that phone.",
        ),
        "not-recorded" => (
            "not-recorded",
            "The call has to be recorded, and the recording could not begin.",
            "`sbcctl status` shows a disk that is full or not writable, `sbcctl trunks list` a recorder that is down.",
        ),
        "recording-lost" => (
            "recording-lost",
            "The call has to be recorded, and its recording broke off.",
            "`sbcctl status` shows a disk that is full or too slow, `sbcctl trunks list` a recorder that is down.",
        ),
        "duration-limit" => (
            "duration-limit",
            "The call reached the longest time that is allowed.",
            "`max-duration` of the trunk sets it.",
        ),
        "shutdown" => (
            "shutdown",
            "This node was stopped while the call was up.",
            "Drain a node before you stop it: `sbcctl node drain --wait`.",
        ),
        "crash" => (
            "crash",
            "The node died during the call, and no other node could carry it on.",
            "See its log. With a cluster, calls outlive their node.",
        ),
        "internal-error" => (
            "internal-error",
            "An error in the SBC ended the call.",
            "The log names its place. Please report it.",
        ),
        _ => return None,
    };
    Finding::new(kind, what.to_owned(), advice)
}

/// The two sides of each stream, with words for them.
const SIDES: [(&str, &str); 2] = [("a", "the caller"), ("b", "the called side")];

/// One-way audio, or no audio at all.
fn side_is_silent(record: &Value) -> Option<Finding> {
    if !is_answered(record) {
        return None;
    }
    let stream = record["media"].as_array()?.first()?;
    let is_silent = |side: &str| stream[side]["packets"].as_u64() == Some(0);
    let silent: Vec<(&str, &str)> = SIDES.into_iter().filter(|(side, _)| is_silent(side)).collect();
    let kind = if silent.len() > 1 { "no-audio" } else { "one-way-audio" };
    let known = silent.iter().find_map(|(side, who)| wrong_address(&record[*side], who));
    let (what, advice) = known.or_else(|| {
        let (side, who) = silent.first()?;
        let what = format!("No audio came from {who}, at {}.", leg(&record[*side]));
        let advice = "A firewall stops it. It has to let in the `ports` of the interface by UDP.";
        Some((what, advice))
    })?;
    Finding::new(kind, what, advice)
}

/// A private address in the SDP of or to a side that is reached at a public one.
fn wrong_address(side: &Value, who: &str) -> Option<(String, &'static str)> {
    let peer: SocketAddr = text(side, "peer")?.parse().ok()?;
    if is_private(peer.ip()) || peer.ip().is_loopback() {
        return None;
    }
    let private = |key: &str| {
        let ip: IpAddr = text(side, key)?.parse().ok()?;
        is_private(ip).then_some(ip)
    };
    let place = leg(side);
    if let Some(ours) = private("our_media_address") {
        let what = format!(
            "No audio came from {who}, at {place}: it was asked to send to {ours}, a private address."
        );
        return Some((what, "Set `advertise` of the interface to the public address."));
    }
    let theirs = private("media_address")?;
    let what = format!(
        "No audio came from {who}, at {place}: it gave {theirs}, a private address, for its audio."
    );
    let advice =
        "Its router or PBX has to announce the public address, or the trunk needs `latch`.";
    Some((what, advice))
}

/// Packet loss or jitter.
fn media_was_lost(record: &Value) -> Option<Finding> {
    let stream = record["media"].as_array()?.first()?;
    for (side, who) in SIDES {
        let count = |key: &str| stream[side][key].as_u64().unwrap_or(0);
        let (came, lost, jitter_us) = (count("packets"), count("lost"), count("jitter_us"));
        let at = leg(&record[side]);
        if lost > 0 && lost * 100 >= (came + lost) * LOSS_PERCENT {
            let percent = lost * 100 / (came + lost);
            return Finding::new(
                "loss",
                format!(
                    "{percent} % of the audio from {who} was lost before it came here, from {at}."
                ),
                "The network between that side and this node is overloaded or faulty: often Wi-Fi or an upload.",
            );
        }
        if jitter_us >= JITTER_US {
            return Finding::new(
                "jitter",
                format!(
                    "The audio from {who} came unevenly, from {at}: up to {} ms apart.",
                    jitter_us / 1_000
                ),
                "Something else fills the line of that side. Give voice priority in its router.",
            );
        }
    }
    None
}

/// The audio was bad, all the time or for a while, although little was lost on the whole.
fn audio_was_bad(record: &Value) -> Option<Finding> {
    let stream = record["media"].as_array()?.first()?;
    for (side, who) in SIDES {
        let audio = &stream[side];
        let at = leg(&record[side]);
        if let Some(ms) = audio["round_trip_ms"].as_u64()
            && ms >= ROUND_TRIP_MS
        {
            return Finding::new(
                "delay",
                format!(
                    "The audio took {ms} ms to {who} and back, at {at}: people talk over each other."
                ),
                "Look for a detour in the network of that side, such as a VPN, or for a full line.",
            );
        }
        if let Some(mos) = audio["mos"].as_f64()
            && mos < BAD_MOS
        {
            return Finding::new(
                "quality",
                format!("The audio from {who} was bad, from {at}: its MOS was {mos:.1} of 5."),
                "Loss, delay and the codec add up. Check the network of that side, and prefer G.711 or Opus.",
            );
        }
        if let Some(mos) = audio["mos_worst"].as_f64()
            && mos < BAD_INTERVAL_MOS
        {
            let time = |time: &Value| time.as_str().and_then(Utc::parse).map(|at| at.0);
            let when = match time(&audio["mos_worst_at"]).zip(time(&record["answered"])) {
                Some((worst, answered)) => {
                    format!(" {} after the answer", span(worst.saturating_sub(answered)))
                }
                None => String::new(),
            };
            return Finding::new(
                "quality",
                format!(
                    "The audio from {who} was bad for a while, from {at}: its MOS fell to {mos:.1} of 5{when}."
                ),
                "The network of that side had a short outage or was full: often Wi-Fi or a large upload.",
            );
        }
    }
    None
}

/// The caller gave up because nothing could be heard for long.
fn took_too_long(record: &Value) -> Option<Finding> {
    if is_answered(record) || text(record, "ended_by")? != "caller" {
        return None;
    }
    let at = |key: &str| text(record, key).and_then(Utc::parse).map(|at| at.0);
    let began = at("started")?;
    let waited = at("ringing").or(at("ended"))?.saturating_sub(began);
    if waited < RING_WITHIN_MS {
        return None;
    }
    Finding::new(
        "slow",
        format!("The caller gave up. It had heard nothing for {}.", span(waited)),
        "Targets that do not answer take this time. `sbcctl trunks list` shows them; `probe` skips them.",
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// An answered call with audio both ways; `changes` are written over it.
    fn record(changes: Value) -> Value {
        let audio = json!({ "packets": 5_000, "lost": 0, "jitter_us": 900 });
        let mut record = json!({
            "started": "2026-12-21T10:00:00.000Z", "ringing": "2026-12-21T10:00:01.000Z",
            "answered": "2026-12-21T10:00:05.000Z", "ended": "2026-12-21T10:01:00.000Z",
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

    fn refused(refusal: &str) -> Value {
        record(json!({
            "answered": null, "attempts": [], "media": [], "refusal": refusal,
            "hangup": "refused here: reason (route out)",
        }))
    }

    #[test]
    fn planted_faults_have_their_cause_named() {
        let expired = TlsFault::Expired.words();
        let lost = json!([{ "a": { "packets": 90, "lost": 10 }, "b": { "packets": 100 } }]);
        let uneven =
            json!([{ "a": { "packets": 90, "jitter_us": 55_000 }, "b": { "packets": 100 } }]);
        let one_way = json!([{ "a": { "packets": 90 }, "b": { "packets": 0 } }]);
        let silence = json!([{ "a": { "packets": 0 }, "b": { "packets": 0 } }]);
        let inside =
            json!({ "trunk": "pbx", "peer": "198.51.100.7:5060", "media_address": "192.168.1.5" });
        let audio =
            |b: Value| record(json!({ "media": [{ "a": { "packets": 90, "mos": 4.3 }, "b": b }] }));
        let dip =
            json!({ "mos": 4.1, "mos_worst": 2.2, "mos_worst_at": "2026-12-21T10:00:25.000Z" });
        let faults = [
            (audio(json!({ "mos": 3.1 })), "quality", "called side was bad, from trunk alpha"),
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
            (failed(json!({ "cause": "offline" })), "offline", "not registered"),
            (
                failed(json!({ "status": 403, "said": "No credit" })),
                "forbidden",
                "It said: No credit.",
            ),
            (failed(json!({ "status": 404 })), "number", "+49301234"),
            (failed(json!({ "status": 503 })), "far-end-trouble", "it answered 503"),
            (record(json!({ "cause": "no-ack" })), "no-ack", "`advertise`"),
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
    fn every_refusal_has_a_finding() {
        for cause in RejectCause::ALL {
            assert_eq!(
                finding(&refused(cause.as_str())).map(|found| found.kind),
                Some(cause.as_str())
            );
        }
    }

    #[test]
    fn a_good_call_has_no_finding_whatever_failed_before_it() {
        assert_eq!(finding(&record(json!({}))), None);
        let first = json!({ "trunk": "beta", "status": 503, "failure": "f", "cause": "silent" });
        let second = json!({ "trunk": "alpha", "status": 200 });
        assert_eq!(finding(&record(json!({ "attempts": [first, second] }))), None);
        let gave_up = json!({ "answered": null, "attempts": [], "media": [] });
        assert_eq!(finding(&record(gave_up)), None, "it rang soon, and the caller gave up");
        for strange in
            [Value::Null, json!([]), json!({ "attempts": 5, "media": [[]], "refusal": "new" })]
        {
            assert_eq!(finding(&strange), None);
        }
    }
}
