//! A leg with its dialog, and the history that it keeps through a transfer, in a record.

use sbc_contract::dialog::Dialog;
use sbc_contract::{
    AgentAssignment, LegHistory, OutboundLeg, ReplicatedLeg, ReplicatedSessionTimer,
};
use sbc_proto::record::v1 as wire;

use super::{RecordError, Stored, fields};

fields! {
    ReplicatedLeg <=> wire::Leg {
        trunk,
        user,
        interface,
        contact,
        group,
        transport,
        next_hop: "next hop",
        our_address: "our address",
        connection,
        allow,
        supported,
        session_timer,
        min_se,
        sdp_session,
        sdp_version,
        sdp_local,
        sdp_remote,
        sdp_history,
        moving_seq,
        history,
        is_unproven as unproven,
    }
    write(leg) { ..leg.dialog.to_wire() }
    read(stored) { dialog: Dialog::take_from(stored, "dialog")? }
}

fields! {
    Dialog <=> wire::Leg {
        call_id,
        local_tag,
        remote_tag,
        local,
        remote,
        local_seq,
        target,
        routes,
        secure,
    }
    write(dialog) { remote_seq: dialog.remote_seq.unwrap_or(0), ..Default::default() }
    read(stored) { remote_seq: Some(stored.remote_seq) }
}

fields! { ReplicatedSessionTimer <=> wire::SessionTimer { expires_s, we_refresh } }

fields! {
    LegHistory <=> wire::LegHistory { connected_ms, outbound }
    write(history) { ..history.assignment.as_ref().map(Stored::to_wire).unwrap_or_default() }
    read(stored) {
        assignment: match stored.queue.is_empty() {
            true => None,
            false => Some(AgentAssignment::take_from(stored, "assignment")?),
        },
    }
}

fields! {
    AgentAssignment <=> wire::LegHistory { queue, agent }
    write(_) { ..Default::default() }
}

fields! { OutboundLeg <=> wire::OutboundLeg { number, payer_limit_ms, is_emergency as emergency } }

#[cfg(test)]
pub(super) fn example_history(connected_ms: u64, is_agent: bool) -> Box<LegHistory> {
    let assignment =
        AgentAssignment { queue: "600@example.com".into(), agent: "10@example.com".into() };
    let outbound =
        OutboundLeg { number: "+4989".into(), payer_limit_ms: Some(60_000), is_emergency: true };
    Box::new(LegHistory {
        connected_ms,
        assignment: is_agent.then_some(assignment),
        outbound: (!is_agent).then_some(outbound),
    })
}
