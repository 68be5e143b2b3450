//! The last record of a call that ends by a BYE, ours or a peer's, or by a transfer.
//!
//! It has the time of the end, and stays until our BYE has its response. A node that takes it over
//! sends that BYE again and writes the CDR, so neither is lost with this node.

use crate::call::{ExchangeKind, Phase, slot};
use crate::contract::{EndedBy, Record, ReplicatedEnd};
use crate::env::Cx;
use crate::media::Side;
use crate::parts::Bridge;
use crate::replica;
use crate::restore::leg_record;

/// Makes the last record of a call that is up, with the end at the side `gone`.
pub(crate) fn make(
    call: &mut Bridge<'_>,
    cx: &mut Cx<'_>,
    gone: Side,
    end: ReplicatedEnd,
) -> Option<Record> {
    let b = leg_record(cx, &call.phase.up()?.b);
    let mut record = call.replicator().record(cx, b);
    record.sides[slot(gone)].end = Some(end);
    call.replica.has_end = true;
    Some(Record::Call(record))
}

/// Whether the call has a record that lacks this end, and may be written.
pub(crate) fn is_needed(call: &Bridge<'_>, cx: &Cx<'_>, by: EndedBy) -> bool {
    let is_replicated = match by {
        EndedBy::Caller | EndedBy::Callee => true,
        EndedBy::Sbc(cause) => ReplicatedEnd::has_hang_up_for(cause),
    };
    is_replicated
        && call.replica.revision() > 0
        && !call.replica.has_end
        && replica::is_writable(call.view(), cx)
}

/// Writes that a side or the SBC has hung up.
pub(crate) fn write_hang_up(call: &mut Bridge<'_>, cx: &mut Cx<'_>, by: EndedBy, at_ms: u64) {
    let (side, cause) = match by {
        EndedBy::Caller => (Side::A, None),
        EndedBy::Callee => (Side::B, None),
        EndedBy::Sbc(cause) => (Side::A, Some(cause)),
    };
    let end = ReplicatedEnd { at_ms, cause };
    let Some(record) = make(call, cx, side, end) else { return };
    match call.exchanges.bye_answer.as_mut().filter(|answer| answer.store.is_none()) {
        Some(answer) => answer.store = Some(cx.store(call.key, record, Some(answer.wait))),
        None => _ = cx.store(call.key, record, None),
    }
}

/// Lets the last record go once no peer needs a BYE any more. Runs after every event.
pub(crate) fn release_if_done(call: &mut Bridge<'_>, cx: &mut Cx<'_>) {
    if !call.replica.has_end || !matches!(*call.phase, Phase::Ending(_)) {
        return;
    }
    let mut legs = Side::BOTH.into_iter().filter_map(|side| call.leg(side));
    let owes_bye = legs.any(|leg| leg.recovery.holds_bye)
        || call.exchanges.iter().any(|exchange| exchange.kind == ExchangeKind::Bye)
        || call.phase.unconfirmed_transfer().is_some();
    if !owes_bye {
        call.replica.has_end = false;
        cx.store(call.key, Record::CallEnded(call.key.id), None);
    }
}
