//! The last record of a call that a peer ends, by a BYE or by a transfer.
//!
//! It has the time of the end, and stays until our BYE has its response. A node that takes it over
//! sends that BYE again and writes the CDR, so neither is lost with this node.

use crate::b2bua::call::{ExchangeKind, Phase, slot};
use crate::b2bua::env::Cx;
use crate::b2bua::parts::Bridge;
use crate::b2bua::replica;
use crate::b2bua::restore::leg_record;
use crate::contract::{Record, ReplicatedEnd};
use crate::media::Side;

/// Makes the last record of a call that is up. The side `gone` needs no BYE.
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
    Some(Record::Call(Box::new(record)))
}

/// Whether the call has a record that lacks its end, and may be written.
pub(crate) fn is_needed(call: &Bridge<'_>, cx: &Cx<'_>) -> bool {
    call.replica.revision() > 0 && !call.replica.has_end && replica::is_writable(call.view(), cx)
}

/// Writes that a side has hung up.
pub(crate) fn write_hang_up(call: &mut Bridge<'_>, cx: &mut Cx<'_>, side: Side, at_ms: u64) {
    let end = ReplicatedEnd { at_ms, is_handed_over: false };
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
