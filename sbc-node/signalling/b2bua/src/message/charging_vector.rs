//! P-Charging-Vector in the messages of a set-up (3GPP TS 24.229 §4.5). A call has one ICID on all its legs.

use super::wire;
use crate::call::{Facts, Leg};
use crate::call_id::CallId;
use crate::charging_vector::ChargingVector;
use crate::contract::Billing;
use crate::env::Cx;
use crate::net::Host;
use crate::routing::TrunkConfig;
use crate::sip::{Builder, HeaderName, Message};

/// The vector in a message from `trunk`, if the SBC believes it.
pub(crate) fn received(message: &Message, trunk: &TrunkConfig) -> Option<ChargingVector> {
    let value = message.header(HeaderName::PChargingVector)?;
    let is_believed =
        trunk.charging_vector.is_some() || trunk.is_believed_for(HeaderName::PChargingVector);
    if is_believed { ChargingVector::parse(value) } else { None }
}

/// The name of our network towards a leg. `None` if its trunk gets no vector.
fn own_ioi(cx: &Cx<'_>, leg: &Leg) -> Option<Box<str>> {
    let trunk = &leg.trunk.config;
    if let Some(ioi) = &trunk.charging_vector.as_ref()?.ioi {
        return Some(ioi.clone());
    }
    let mut name = String::new();
    wire::named_host(cx, &leg.hop, trunk)?.push_to(&mut name);
    Some(name.into())
}

/// A vector of a call whose caller has sent none. Its ICID is also that of calls without a vector in Diameter.
fn generated(call: CallId) -> ChargingVector {
    ChargingVector { icid: call.to_string().into(), ..ChargingVector::default() }
}

/// The vector with which a call begins. Until a target names its network, the call ends in ours.
pub(crate) fn of_caller(
    cx: &Cx<'_>,
    call: CallId,
    a: &Leg,
    invite: &Message,
) -> Option<ChargingVector> {
    let trunk = &a.trunk.config;
    let vector = match received(invite, trunk) {
        Some(vector) => vector,
        None if trunk.charging_vector.is_some() => generated(call),
        None => return None,
    };
    Some(ChargingVector { term_ioi: own_ioi(cx, a), ..vector })
}

/// The vector of a call that goes on by leg `b`. `of_caller` is that of the call's beginning.
pub(crate) fn for_target(
    cx: &Cx<'_>,
    call: CallId,
    of_caller: Option<ChargingVector>,
    b: &Leg,
) -> ChargingVector {
    let mut vector = of_caller.unwrap_or_else(|| generated(call));
    let Some(policy) = &b.trunk.config.charging_vector else { return vector };
    let own = own_ioi(cx, b);
    if vector.orig_ioi.is_none() {
        vector.orig_ioi = own;
    } else if let Some(name) = &policy.transit_ioi
        && vector.orig_ioi != own
    {
        vector.add_transit(name);
    }
    vector
}

/// Notes the network that a response of the trunk `from` names. `is_other`: the last response was from
/// another trunk, whose network has not taken the call.
pub(crate) fn note_response(
    cx: &Cx<'_>,
    facts: &mut Facts,
    a: &Leg,
    (from, is_other): (&TrunkConfig, bool),
    response: &Message,
) {
    let Some(known) = &facts.billing().vector else { return };
    let term_ioi = match received(response, from).and_then(|vector| vector.term_ioi) {
        Some(named) => Some(named),
        None if is_other => own_ioi(cx, a),
        None => return,
    };
    facts.vector_changed(ChargingVector { term_ioi, ..ChargingVector::clone(known) });
}

/// Writes the call's vector into an INVITE for the trunk `to`, in place of one that has crossed.
pub(crate) fn write_request(out: &mut Builder, to: &TrunkConfig, vector: Option<&ChargingVector>) {
    if let Some(vector) = vector {
        write(out, to, ChargingVector { term_ioi: None, ..vector.clone() });
    }
}

/// Writes the call's vector into a response for the caller. The transit list is that of the request's path.
pub(crate) fn write_response(out: &mut Builder, a: &Leg, billing: &Billing) {
    if let Some(vector) = billing.vector.as_deref() {
        write(out, &a.trunk.config, ChargingVector { transit_ioi: None, ..vector.clone() });
    }
}

/// Writes a new vector into a request to an IMS core that belongs to no call. `host` is ours towards it.
pub(crate) fn write_standalone(out: &mut Builder, to: &TrunkConfig, icid: &str, host: &Host) {
    let Some(policy) = &to.charging_vector else { return };
    let orig_ioi = Some(policy.ioi.clone().unwrap_or_else(|| host.to_string().into()));
    write(out, to, ChargingVector { icid: icid.into(), orig_ioi, ..ChargingVector::default() });
}

fn write(out: &mut Builder, to: &TrunkConfig, vector: ChargingVector) {
    if to.charging_vector.is_some() {
        out.remove(HeaderName::PChargingVector).header(HeaderName::PChargingVector, vector);
    }
}
