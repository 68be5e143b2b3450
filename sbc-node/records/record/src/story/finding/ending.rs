//! Findings for calls that the SBC ended, or whose caller lost patience.

use sbc_cdr_words::read::{EndCause, EndedBy};

use super::Finding;
use crate::record::Side;
use crate::shown::ShownCall;
use crate::story::{side_endpoint, span};

/// Callers who wait longer than this before it rings give up.
const RING_WITHIN_MS: u64 = 8_000;

/// A peer that repeats its answer this often has not just lost a datagram or two.
const LOST_ACK_REPEATS: u32 = 3;

/// Whether an answered call has ended by a fault, and not by a hang-up or a configured limit.
pub fn was_dropped(record: &ShownCall) -> bool {
    let is_fault = matches!(
        record.cause,
        Some(
            EndCause::NoAck
                | EndCause::SessionExpired
                | EndCause::MediaTimeout
                | EndCause::PeerGone
                | EndCause::MediaSecurity
                | EndCause::RecordingLost
                | EndCause::Shutdown
                | EndCause::Crash
                | EndCause::AddressMoved
                | EndCause::InternalError
        )
    );
    // A peer that never gets the ACK hangs up by itself after 32 s.
    record.is_answered()
        && (is_fault || record.silent_after_outage || ack_was_lost(record).is_some())
}

/// The SBC's ACK did not reach a side.
pub(super) fn ack_was_lost(record: &ShownCall) -> Option<Finding> {
    let legs = [("The called side", record.b.as_ref()), ("The caller", Some(&record.a))];
    let (who, leg, repeats) = legs.into_iter().find_map(|(who, leg)| {
        let repeats = leg?.repeated_answers.filter(|repeats| *repeats >= LOST_ACK_REPEATS)?;
        Some((who, leg?, repeats))
    })?;
    Finding::new(
        "lost-ack",
        format!(
            "{who} repeated its answer {repeats} times, so it did not get the SBC's ACK. That went to {}.",
            leg.peer?
        ),
        format!(
            "The address comes from Contact or Record-Route of the answer. If it is a private one behind NAT, set \
             `symmetric` on trunk {}. Otherwise check the firewalls on the way there.",
            leg.trunk
        ),
    )
}

/// The SBC ended a call that was up.
pub(super) fn ended_here(record: &ShownCall) -> Option<Finding> {
    if record.silent_after_outage {
        let lasted = span(record.duration_ms);
        return Finding::new(
            "outage",
            format!(
                "After {lasted} the cluster had an outage, and the call was silent afterwards."
            ),
            "It is billed until the outage. The log and the alarms of that time say which nodes were down.",
        );
    }
    let cause = record.cause.as_ref()?;
    let (what, advice) = explain(record, cause)?;
    Finding::new(cause.as_str(), what, advice)
}

/// The fault and the remedy; `None` for an end that is not a fault, or that an attempt explains.
fn explain(record: &ShownCall, cause: &EndCause) -> Option<(String, &'static str)> {
    let node = &record.node;
    let lasted = span(record.duration_ms);
    let recording = record.recordings.iter().rev().find_map(|part| part.failure.as_deref());
    let recording = recording.or_else(|| record.attempts.last()?.failure.as_deref());
    let recording = recording.map(|failure| format!(": {failure}")).unwrap_or_default();
    Some(match cause {
        EndCause::NoAck => (
            format!(
                "{} never confirmed the answer (no ACK), so the call ended after {lasted}.",
                side_endpoint(record, Side::Caller)
            ),
            "Either the answer or the ACK was lost. Check that the caller can reach the address in our Contact \
             (`advertise` of the interface), and that firewalls let SIP through both ways.",
        ),
        EndCause::SessionExpired => (
            format!(
                "One side stopped refreshing the session timer, and the call ended after {lasted}."
            ),
            "The ladder shows whose refresh is missing. If calls always end after the same time, look for a \
             firewall or NAT that drops idle connections.",
        ),
        EndCause::MediaTimeout if record.bot.is_some() => (
            "No audio came from the other side of the bot for so long that the call was ended."
                .to_owned(),
            "Check whether that phone lost the network. The bot's own audio does not count. `media-timeout` \
             sets the time.",
        ),
        EndCause::MediaTimeout => (
            "No audio came from either side for so long that the call was ended.".to_owned(),
            "Check whether the phones lost the network, or send their audio by another route. `media-timeout` \
             sets the time.",
        ),
        EndCause::PeerGone => (
            format!("After {lasted}, one side no longer knew the dialog or did not respond."),
            "The ladder shows which side. Check whether its phone or PBX was restarted, or lost the network.",
        ),
        EndCause::MediaSecurity => (
            "The audio could not be encrypted as the two sides had agreed.".to_owned(),
            "Either a phone's certificate did not match its SDP fingerprint, or all nodes were down and the SRTP keys \
             were lost. The log says which.",
        ),
        EndCause::NotRecorded => (
            format!("The call has to be recorded, and the recording could not begin{recording}."),
            "`sbcctl status` shows a disk that is full or not writable, `sbcctl trunks list` a recorder that is down.",
        ),
        EndCause::RecordingLost => (
            format!("The call has to be recorded, and its recording broke off{recording}."),
            "`sbcctl status` shows a disk that is full or too slow, `sbcctl trunks list` a recorder that is down.",
        ),
        EndCause::DurationLimit => (
            format!("After {lasted}, the call reached the maximum call duration."),
            "`max-duration` of its trunks sets it, unless a script or an application has set another.",
        ),
        EndCause::NoCredit => (
            "The call is prepaid, and the charging system granted no credit, or the credit ran out."
                .to_owned(),
            "Look at the account there. `sbcctl status` shows a charging system that does not answer.",
        ),
        EndCause::NoAgent => (
            format!("After {lasted}, no agent had taken the call, and it had to leave its queue."),
            "`sbcctl queues agents` shows who is logged in. The queue's `fallback` sets an overflow destination.",
        ),
        EndCause::Shutdown => (
            format!("Node {node} was stopped during the call."),
            "Drain a node before you stop it: `sbcctl node drain --wait`.",
        ),
        EndCause::Crash => (
            format!("Node {node} died during the call, and no other node took it over."),
            "See its log. With a cluster, calls outlive their node.",
        ),
        EndCause::AddressMoved => (
            format!(
                "The call's virtual IP left node {node}, and the call could not follow."
            ),
            "The log of that node says why it gave up the address.",
        ),
        EndCause::InternalError => (
            format!("An error in the SBC ended the call, on node {node}."),
            "The log names the source location. Please report it.",
        ),
        EndCause::Refused
        | EndCause::Operator
        | EndCause::SetupTimeout
        | EndCause::Unreachable
        | EndCause::Media
        | EndCause::Transferred
        | EndCause::FeatureCode
        | EndCause::Redirected
        | EndCause::BotLost
        | EndCause::Callback
        | EndCause::NoBye
        | EndCause::Later(_) => return None,
    })
}

/// The caller gave up because nothing could be heard for long.
pub(super) fn took_too_long(record: &ShownCall) -> Option<Finding> {
    if record.is_answered() || record.ended_by != Some(EndedBy::Caller) {
        return None;
    }
    let waited = record.ringing.or(record.ended)?.0.saturating_sub(record.started?.0);
    if waited < RING_WITHIN_MS {
        return None;
    }
    Finding::new(
        "slow",
        format!("The caller gave up. It had heard nothing for {}.", span(waited)),
        "The ladder shows where the time went. `probe` skips targets that do not answer.",
    )
}
