//! The part of a replicated call that exists only before the final response: its early dialogs.

use sbc_contract::{
    GroupProgress, ReplicatedAttempt, ReplicatedFailure, ReplicatedFork, ReplicatedSetup,
};
use sbc_proto::record::v1 as wire;

use super::{RecordError, Stored, fields};

fields! {
    ReplicatedSetup <=> wire::Early {
        invite,
        changed,
        transport,
        local: "our address of the INVITE",
        remote: "source of the INVITE",
        provisional,
        rseq,
        unacknowledged,
        ringing_ms,
        failed,
        attempts,
        group,
        members,
    }
}

fields! { GroupProgress <=> wire::GroupProgress { ring_ms, rings_until_ms, members, fallback } }

fields! {
    ReplicatedFailure <=> wire::Failed { trunk, peer: "peer of a failed target", status, member }
}

fields! {
    ReplicatedAttempt <=> wire::Attempt {
        leg: "leg of an attempt",
        request,
        proceeding,
        challenges: "count of challenges",
        min_se,
        forks,
    }
}

fields! {
    ReplicatedFork <=> wire::Fork {
        number: "fork number",
        a_tag,
        leg: "leg of a fork",
        rseq,
        described,
        changed,
        is_caller_unaware as caller_unaware,
        is_callee_unaware as callee_unaware,
    }
    write(fork) { reliable: fork.reliable.map(|(a, b)| wire::Reliable { a, b }) }
    read(stored) { reliable: stored.reliable.map(|it| (it.a, it.b)) }
}
