//! The part of a replicated call that exists only before the final response: its early dialogs.

use sbc_contract::{
    GroupProgress, ReplicatedAttempt, ReplicatedFailure, ReplicatedFork, ReplicatedSetup,
};
use sbc_proto::record::v1 as wire;

use super::{RecordError, address_in, address_out, leg_in, leg_out, transport_in, transport_out};

pub(super) fn early_out(early: &ReplicatedSetup) -> wire::Early {
    wire::Early {
        invite: early.invite.clone(),
        transport: transport_out(early.transport).into(),
        local: address_out(Some(early.local)),
        remote: address_out(Some(early.remote)),
        provisional: early.provisional.clone(),
        rseq: early.rseq,
        unacknowledged: early.unacknowledged,
        ringing_ms: early.ringing_ms,
        failed: early
            .failed
            .iter()
            .map(|f| wire::Failed {
                trunk: f.trunk.clone(),
                peer: address_out(f.peer),
                status: f.status.into(),
                member: f.member.clone(),
            })
            .collect(),
        attempts: early.attempts.iter().map(attempt_out).collect(),
        changed: early.changed.clone(),
        members: early.members,
        group: early.group.clone().map(
            |GroupProgress { ring_ms, rings_until_ms, members, fallback }| wire::GroupProgress {
                ring_ms,
                rings_until_ms,
                members,
                fallback,
            },
        ),
    }
}

fn attempt_out(attempt: &ReplicatedAttempt) -> wire::Attempt {
    wire::Attempt {
        leg: Some(leg_out(&attempt.leg)),
        request: attempt.request.clone(),
        proceeding: attempt.proceeding,
        challenges: attempt.challenges.into(),
        min_se: attempt.min_se,
        forks: attempt
            .forks
            .iter()
            .map(|f| wire::Fork {
                number: f.number.into(),
                a_tag: f.a_tag.clone(),
                leg: Some(leg_out(&f.leg)),
                rseq: f.rseq,
                reliable: f.reliable.map(|(a, b)| wire::Reliable { a, b }),
                described: f.described,
                changed: f.changed,
                caller_unaware: f.is_caller_unaware,
                callee_unaware: f.is_callee_unaware,
            })
            .collect(),
    }
}

fn attempt_in(attempt: wire::Attempt) -> Result<ReplicatedAttempt, RecordError> {
    Ok(ReplicatedAttempt {
        leg: leg_in(attempt.leg.ok_or(RecordError::Missing("leg of an attempt"))?)?,
        request: attempt.request,
        proceeding: attempt.proceeding,
        challenges: u8::try_from(attempt.challenges)
            .map_err(|_| RecordError::Bad("count of challenges"))?,
        min_se: attempt.min_se,
        forks: attempt.forks.into_iter().map(fork_in).collect::<Result<_, _>>()?,
    })
}

pub(super) fn early_in(early: wire::Early) -> Result<ReplicatedSetup, RecordError> {
    let address = |bytes: &[u8], what| address_in(bytes, what)?.ok_or(RecordError::Missing(what));
    Ok(ReplicatedSetup {
        transport: transport_in(early.transport)?,
        local: address(&early.local, "our address of the INVITE")?,
        remote: address(&early.remote, "source of the INVITE")?,
        invite: early.invite,
        provisional: early.provisional,
        rseq: early.rseq,
        unacknowledged: early.unacknowledged,
        ringing_ms: early.ringing_ms,
        failed: early.failed.into_iter().map(failed_in).collect::<Result<_, _>>()?,
        attempts: early.attempts.into_iter().map(attempt_in).collect::<Result<_, _>>()?,
        changed: early.changed,
        members: early.members,
        group: early.group.map(
            |wire::GroupProgress { ring_ms, rings_until_ms, members, fallback }| GroupProgress {
                ring_ms,
                rings_until_ms,
                members,
                fallback,
            },
        ),
    })
}

fn failed_in(failed: wire::Failed) -> Result<ReplicatedFailure, RecordError> {
    Ok(ReplicatedFailure {
        trunk: failed.trunk,
        peer: address_in(&failed.peer, "peer of a failed target")?,
        status: u16::try_from(failed.status).map_err(|_| RecordError::Bad("status"))?,
        member: failed.member,
    })
}

fn fork_in(fork: wire::Fork) -> Result<ReplicatedFork, RecordError> {
    Ok(ReplicatedFork {
        number: u8::try_from(fork.number).map_err(|_| RecordError::Bad("fork number"))?,
        a_tag: fork.a_tag,
        leg: leg_in(fork.leg.ok_or(RecordError::Missing("leg of a fork"))?)?,
        rseq: fork.rseq,
        reliable: fork.reliable.map(|r| (r.a, r.b)),
        described: fork.described,
        changed: fork.changed,
        is_caller_unaware: fork.caller_unaware,
        is_callee_unaware: fork.callee_unaware,
    })
}
