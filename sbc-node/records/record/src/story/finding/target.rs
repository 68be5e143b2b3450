//! Findings for calls that their target did not take.

use sbc_cdr_words::read::{AttemptCause, TlsFault};
use sbc_files::names;

use super::{Finding, limit_advice, limit_fact};
use crate::record::Attempt;
use crate::shown::ShownCall;
use crate::story::{called, date_and_time, legacy, skipped_trunks};

/// The last target that was tried and failed for a reason of its own.
pub(super) fn last_failure(record: &ShownCall) -> Option<&Attempt> {
    if record.is_answered() {
        return None;
    }
    let failures =
        || record.attempts.iter().filter(|it| it.failure.is_some() && !it.was_cancelled());
    // The caller of a ring group learns of a block, whichever member has failed last.
    let block = failures().find(|attempt| record.status == 603 && attempt.is_network_block());
    block.or_else(|| failures().next_back())
}

/// The SBC could not bring the call to its target.
pub(super) fn not_reached(record: &ShownCall) -> Option<Finding> {
    let attempt = last_failure(record)?;
    let cause = attempt.cause.as_ref()?;
    let target = record.endpoint(&attempt.trunk, attempt.peer);
    let trunk = &attempt.trunk;
    let why = attempt.failure.as_deref().unwrap_or_default();
    let (kind, what, advice) = match cause {
        AttemptCause::Unresolved => (
            "dns",
            format!("The call could not leave by {target}: {why}."),
            "Check the name in `peers` of the trunk, and the DNS servers of this machine.".to_owned(),
        ),
        AttemptCause::Unreachable => (
            "unreachable",
            format!("Nothing accepts calls at {target}: the connection was refused, or there is no route to the host."),
            "Check address, port and transport in `peers`, whether the other system runs, and firewalls."
                .to_owned(),
        ),
        AttemptCause::Tls => (
            "certificate",
            format!("{target} was reached, but the connection could not be secured. {}.", tls_fact(attempt)),
            tls_advice(legacy::tls_fault(attempt)).to_owned(),
        ),
        AttemptCause::Password => (
            "credentials",
            format!("{target} requires authentication: {why}."),
            format!("Check `credentials` of the trunk {trunk} against what the other side gave you."),
        ),
        AttemptCause::Silent => (
            "firewall",
            format!("{target} did not answer at all."),
            "Either the other system is down, or a firewall drops the messages. Ask its operator whether it \
             knows your address."
                .to_owned(),
        ),
        AttemptCause::NoProgress => (
            "no-progress",
            format!("{target} responded with 100 Trying, but it never rang."),
            "The fault is behind that server, so ask its operator. `no-progress` in `failover` of the trunk sets \
             how long the SBC waits."
                .to_owned(),
        ),
        AttemptCause::NoAnswer => (
            "not-answered",
            format!("It rang at {target}, but nobody answered in time."),
            "Nothing is broken. `ring-timeout` of the trunk, or `ring-time` of the user, sets how long it may ring."
                .to_owned(),
        ),
        AttemptCause::Full => match &attempt.limit {
            Some(limit) => (
                "limit",
                format!("{target} could not take another call. {}", limit_fact(limit)),
                limit_advice(limit),
            ),
            None => (
                "limit",
                format!("{target} could not take another call: a limit was reached."),
                "Raise `max-calls` or `max-cps` of the trunk or its group, or add a trunk.".to_owned(),
            ),
        },
        AttemptCause::Closed => (
            "pause",
            format!("{target} has asked for no calls for a while (503 with Retry-After)."),
            failover_advice(record).to_owned(),
        ),
        AttemptCause::Insecure => (
            "encryption",
            format!("The caller requires TLS on every hop (sips:), and {target} does not use TLS."),
            "Give the trunk `transport = \"tls\"`, or let the caller dial `sip:` instead of `sips:`."
                .to_owned(),
        ),
        AttemptCause::Codec if is_about_encryption(why) => (
            "encryption",
            format!("The caller's media encryption does not match the settings: {why}."),
            "Set the same media encryption (SRTP) on the caller's phone or PBX as in `media-security` of its trunk."
                .to_owned(),
        ),
        AttemptCause::Codec => (
            "codec",
            format!("The caller and {target} have no codec in common: {why}."),
            "Allow a codec that both have in `[trunk.codecs]`, or enable one on the phone.".to_owned(),
        ),
        AttemptCause::Media => (
            "media-ports",
            format!("There was no port or address left for the audio on the side of {target}."),
            "Widen `ports` of the interface, and check its addresses.".to_owned(),
        ),
        AttemptCause::Offline if attempt.is_out_of_reach() => (
            "out-of-reach",
            format!("The call to {} matches no user that the caller may reach.", called(record)),
            "A user of another tenant is reached only by its DID, and a park slot only by a \
             transfer in its own tenant."
                .to_owned(),
        ),
        AttemptCause::Offline => (
            "offline",
            format!("The phone of {} is not registered.", called(record)),
            "`sbcctl registrations show USER` says when it was last seen, and why it was rejected."
                .to_owned(),
        ),
        AttemptCause::DoNotDisturb => (
            "do-not-disturb",
            format!("{} did not want to be disturbed.", called(record)),
            "Nothing is broken. The user has switched do-not-disturb on.".to_owned(),
        ),
        AttemptCause::LineBusy => (
            "line-busy",
            format!("All shared line appearances of {} were in use.", called(record)),
            "Nothing is broken. `appearances` of the user sets how many there are.".to_owned(),
        ),
        AttemptCause::Cancelled
        | AttemptCause::Forwarded
        | AttemptCause::NotRecorded
        | AttemptCause::Later(_) => return None,
    };
    Finding::new(kind, with_skipped_trunks(record, what), advice)
}

/// Adds the trunks that could have taken the call in another state.
fn with_skipped_trunks(record: &ShownCall, mut what: String) -> String {
    for sentence in skipped_trunks(record) {
        what.push(' ');
        what.push_str(&sentence);
    }
    what
}

/// The advice for a failure of a target that another trunk could have made up for.
fn failover_advice(record: &ShownCall) -> &'static str {
    let has_failed_over = record.attempts.windows(2).any(|pair| pair[0].trunk != pair[1].trunk);
    if !record.skipped_trunks.is_empty() {
        "Ask its operator. `sbcctl trunks list` shows the state and the calls of the trunks that were skipped."
    } else if has_failed_over {
        "Ask its operator. The other trunks of the route have failed too."
    } else {
        "Ask its operator. A second trunk in the route takes over such calls."
    }
}

/// The failure, with the date of the certificate if that is its cause.
fn tls_fact(attempt: &Attempt) -> String {
    let (date, time) = date_and_time(attempt.certificate_time);
    let (time, _) = time.split_once('.').unwrap_or_default();
    match (&attempt.tls_fault, attempt.certificate_time) {
        (Some(TlsFault::Expired), Some(_)) => {
            format!("Its certificate expired on {date} at {time} UTC")
        }
        (Some(TlsFault::NotYetValid), Some(_)) => {
            format!("Its certificate is not valid before {date} at {time} UTC")
        }
        _ => attempt.failure.clone().unwrap_or_default(),
    }
}

fn tls_advice(fault: Option<TlsFault>) -> &'static str {
    match fault {
        Some(TlsFault::Expired | TlsFault::NotYetValid) => {
            "Check the clock of this machine. If it is right, the other side has to renew its certificate."
        }
        Some(TlsFault::OtherName) => {
            "In `peers`, use the host name from the certificate, not an IP address."
        }
        Some(TlsFault::UnknownAuthority) => {
            "Add the CA's certificate to `tls.ca`, if you trust it."
        }
        Some(TlsFault::NoTls) => {
            "Check the port and the transport in `peers`: 5061 is usual for TLS, 5060 for the others."
        }
        Some(TlsFault::NotConfigured) => {
            "Add a `tls` listener with a certificate to the interface."
        }
        Some(TlsFault::OurCertificate | TlsFault::Closed) => {
            "Ask the other side which certificate it expects, and check `tls` of the interface."
        }
        Some(TlsFault::Certificate | TlsFault::Incompatible | TlsFault::Later(_)) | None => {
            "Ask the other side for its certificate and its TLS versions."
        }
    }
}

/// The target answered, and refused the call.
pub(super) fn refused(record: &ShownCall) -> Option<Finding> {
    let attempt = last_failure(record)?;
    // With a cause, the status is the SBC's own.
    if attempt.cause.is_some() {
        return None;
    }
    let status = attempt.status;
    let target = record.endpoint(&attempt.trunk, attempt.peer);
    let said = attempt.said.as_ref().map(|said| format!(" It said: {said}.")).unwrap_or_default();
    let number = record.called_number.as_deref().map_or_else(|| called(record), names::readable);
    let (kind, what, advice) = match status {
        486 | 600 => ("busy", format!("{number} was busy."), "Nothing is broken."),
        603 if attempt.is_network_block() => (
            "network-blocked",
            format!(
                "{target} or a network behind it blocked the call to {number} as unwanted.{said}"
            ),
            "The called person did not decline it. If the call is legitimate, complain to the contact in the \
             Reason header.",
        ),
        603 | 607 | 608 => (
            "declined",
            format!("{target} declined the call to {number}.{said}"),
            "Usual reasons: the called person, or a filter against unwanted calls.",
        ),
        404 | 410 | 484 | 485 | 604 => (
            "number",
            format!("{target} does not know the number {number}: it answered {status}.{said}"),
            "Check the number, and the form in which this side wants it (`translate-out`, `prepend`).",
        ),
        480 => (
            "offline",
            format!("{number} could not be reached through {target}.{said}"),
            "Ask there whether the called phone is switched on and registered.",
        ),
        401 | 403 | 407 => (
            "forbidden",
            format!("{target} does not allow this call: it answered {status}.{said}"),
            "Usual reasons: it does not know your address, the caller ID is not yours, or the \
             destination is blocked. Ask its operator, with the time and the Call-ID.",
        ),
        402 => ("credit", format!("{target} requires payment.{said}"), "Top up the account there."),
        415 | 488 | 606 => (
            "codec",
            format!(
                "{target} cannot use the codec or encryption that was offered: it answered {status}.{said}"
            ),
            "Compare `[trunk.codecs]` and `media-security` of the trunk with what it supports.",
        ),
        420..=422 => (
            "extension",
            format!(
                "{target} and the caller do not agree on an option of the call: it answered {status}.{said}"
            ),
            "Compare the headers Require, Unsupported and Min-SE in the ladder, or in `sbcctl calls trace`.",
        ),
        408 => (
            "not-answered",
            format!("{target} got no answer from {number} in time.{said}"),
            "Try again. If the problem persists, ask its operator.",
        ),
        500..=599 => (
            "far-end-trouble",
            format!("{target} could not handle the call: it answered {status}.{said}"),
            failover_advice(record),
        ),
        _ => (
            "refused",
            format!("{target} rejected the call with {status}.{said}"),
            "Ask its operator, with the time and the Call-ID.",
        ),
    };
    Finding::new(kind, with_skipped_trunks(record, what), advice)
}

/// A CDR has one cause for every offer that gets 488. Only the reason phrase tells encryption from codecs.
fn is_about_encryption(failure: &str) -> bool {
    ["SRTP", "DTLS", "Encrypt", "Fingerprint"].iter().any(|word| failure.contains(word))
}
