//! The P-Charging-Vector in the record of a call.

use std::sync::Arc;

use sbc_contract::charging_vector::ChargingVector;
use sbc_proto::record::v1 as wire;

pub(super) fn to_wire(vector: &ChargingVector) -> wire::ChargingVector {
    wire::ChargingVector {
        icid: vector.icid.to_string(),
        orig_ioi: vector.orig_ioi.clone().map(Into::into),
        term_ioi: vector.term_ioi.clone().map(Into::into),
        transit_ioi: vector.transit_ioi.clone().map(Into::into),
    }
}

pub(super) fn from_wire(vector: wire::ChargingVector) -> Arc<ChargingVector> {
    Arc::new(ChargingVector {
        icid: vector.icid.into(),
        orig_ioi: vector.orig_ioi.map(Into::into),
        term_ioi: vector.term_ioi.map(Into::into),
        transit_ioi: vector.transit_ioi.map(Into::into),
    })
}

#[cfg(test)]
pub(super) fn example() -> Option<Arc<ChargingVector>> {
    ChargingVector::parse("icid-value=1;orig-ioi=a;term-ioi=b;transit-ioi=t.1").map(Arc::new)
}
