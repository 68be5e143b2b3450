//! Findings for calls that the SBC refused before it tried any target, or did not send on to a further one.

use sbc_cdr_words::read::{Barred, RejectCause};

use super::{Finding, limit_advice, limit_fact};
use crate::shown::ShownCall;
use crate::story::{called, caller_number, legacy};

pub(super) fn refused_here(record: &ShownCall) -> Option<Finding> {
    let refusal = record.refusal.as_ref()?;
    let (mut what, mut advice) = explain(record, refusal)?;
    if !record.attempts.is_empty() {
        what = format!("The call to {} could not be forwarded. {what}", called(record));
    }
    if let Some(limit) = &record.limit {
        what = format!("{what} {}", limit_fact(limit));
        // A limit against fraud or floods may have done what it is for.
        if matches!(refusal, RejectCause::NoTrunk | RejectCause::MaxCalls | RejectCause::MaxCps) {
            advice = limit_advice(limit);
        }
    }
    Finding::new(refusal.as_str(), what, advice)
}

/// The fault and the remedy.
fn explain(record: &ShownCall, refusal: &RejectCause) -> Option<(String, String)> {
    let trunk = &record.a.trunk;
    let caller = sender(record);
    let number = target(record);
    let address = record.a.peer.map_or("its address".to_owned(), |peer| peer.ip().to_string());
    let detail = legacy::refusal_detail(record).map(|detail| format!(" ({detail})"));
    let detail = detail.unwrap_or_default();
    let too_many =
        "Raise the limit if this is normal traffic, or look for a caller that keeps redialling.";
    Some(match refusal {
        RejectCause::UnknownSource => (
            format!("The call came from {address}, which belongs to no trunk."),
            format!("If this is one of your systems, add {address} to `sources` of its trunk."),
        ),
        RejectCause::TrunkDisabled => (
            format!("An operator has disabled the caller's trunk {trunk}."),
            format!("`sbcctl trunks enable {trunk}` enables it again."),
        ),
        RejectCause::NoRoute if is_sent_on(record) => (
            format!("No route of {caller} leads to {number}{detail}."),
            "`sbcctl route explain` with `--caller` or `--tenant` shows why each route does not fit. A user of \
             another tenant is reached only by its DID."
                .to_owned(),
        ),
        RejectCause::NoRoute => (
            format!("No route leads from trunk {trunk} to the number {number}."),
            format!("`sbcctl route explain` shows why each route does not fit {number}."),
        ),
        RejectCause::Blocked => blocked(record, &detail),
        RejectCause::BlockedCaller => (
            format!("The caller {caller} is blocked{detail}."),
            "This is on purpose. To allow its calls, remove it from the blocked callers.".to_owned(),
        ),
        RejectCause::NoTrunk => (
            format!("No trunk of the route could take the call{detail}."),
            "`sbcctl trunks list` shows whether they are still down or disabled, and why.".to_owned(),
        ),
        RejectCause::MaxCalls => {
            (format!("There were too many calls at the same time{detail}."), too_many.to_owned())
        }
        RejectCause::MaxCps => {
            (format!("There were too many new calls per second{detail}."), too_many.to_owned())
        }
        RejectCause::WrongPassword => (
            format!("The phone of {caller} at {address} gave a wrong user name or password{detail}."),
            "If this is your phone, set the password again, on the phone and by `sbcctl users passwd`."
                .to_owned(),
        ),
        RejectCause::NoUserDirectory => (
            "The database or RADIUS server with the users did not answer.".to_owned(),
            "Look at that server, and at the network between it and this node.".to_owned(),
        ),
        RejectCause::Access => (
            format!("An access rule blocked the call from {address}{detail}."),
            "See `[[guard.access]]` in the configuration.".to_owned(),
        ),
        RejectCause::RateLimit => (
            format!("More requests came from {address} than a limit allows{detail}."),
            "Raise the limit in `[[guard.limit]]` if this is normal traffic.".to_owned(),
        ),
        RejectCause::Overload => (
            format!("Node {} was overloaded and rejected new calls.", record.node),
            "`sbcctl top` shows what keeps it busy. Spread the calls, or give it more processors."
                .to_owned(),
        ),
        RejectCause::Fraud => (
            match is_sent_on(record) {
                true => format!("A limit against toll fraud was reached for {caller}{detail}."),
                false => format!("The caller {caller} exceeded a limit against toll fraud{detail}."),
            },
            "Make sure that nobody misuses the caller's system before you raise the limit.".to_owned(),
        ),
        RejectCause::Script => (
            format!(
                "Your script or an application rejected the call with {} {}{detail}.",
                record.status, record.reason
            ),
            "Look there for the reason. `sbcctl cpl show` prints the script of a user.".to_owned(),
        ),
        RejectCause::Identity => (
            format!(
                "The caller did not prove that the number {caller} is its own, and got {} {}.",
                record.status, record.reason
            ),
            "Ask the caller's carrier to sign its calls, or relax `missing`, `invalid` or `verify` in `[stir]`."
                .to_owned(),
        ),
        RejectCause::Screening => (
            format!("A screening rule stopped the call of {caller}{detail}."),
            "This is on purpose. To allow the caller, change that `[[screen]]` or its list.".to_owned(),
        ),
        RejectCause::Later(_) => return None,
    })
}

/// Whether another party than the caller has chosen the target that was refused.
fn is_sent_on(record: &ShownCall) -> bool {
    record.transfer_of.is_some() || record.third_party_of.is_some() || !record.attempts.is_empty()
}

/// The party whose rules have refused the call.
fn sender(record: &ShownCall) -> String {
    match &record.user {
        _ if !is_sent_on(record) => caller_number(record),
        Some(user) if record.attempts.is_empty() => user.clone(),
        Some(_) | None => "the party that forwarded it".to_owned(),
    }
}

/// The number that was refused. The detail names that of a forwarding.
fn target(record: &ShownCall) -> String {
    if record.attempts.is_empty() { called(record) } else { "its new target".to_owned() }
}

/// The fault and the remedy for a call that a route or a lock has blocked.
fn blocked(record: &ShownCall, detail: &str) -> (String, String) {
    let caller = sender(record);
    let number = target(record);
    let (what, allowed) = match record.barred {
        Some(Barred::Locked) => {
            let what = format!("The call to {number} is not allowed{detail}.");
            return (what, "`sbcctl users list` shows whether the user is locked.".to_owned());
        }
        Some(Barred::Caller | Barred::CallerAndNumber) if is_sent_on(record) => {
            (format!("A route forbids calls to {number} for {caller}"), "this call")
        }
        Some(Barred::Caller) => (format!("A route blocks the caller {caller}"), "the caller"),
        Some(Barred::CallerAndNumber) => {
            (format!("A route forbids calls to {number} from the caller {caller}"), "this call")
        }
        Some(Barred::Later(_)) | None => {
            (format!("A route or prefix forbids calls to {number}"), "the number")
        }
    };
    let advice =
        format!("This is on purpose. To allow {allowed}, put a route for it before that one.");
    (format!("{what}{detail}."), advice)
}
