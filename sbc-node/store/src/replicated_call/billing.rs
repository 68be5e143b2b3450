//! The data for the CDR in the record of a call.

use std::mem::take;

use sbc_contract::Billing;
use sbc_contract::call_id::CallId;
use sbc_proto::record::v1 as wire;

use super::{address_in, charging_vector, identity, queue, transport_in};

/// The billing data without the address for RADIUS, which may be malformed.
pub(super) fn take_from(call: &mut wire::Call) -> Billing {
    let name = |name: &str| (!name.is_empty()).then(|| name.into());
    // A later release may know more transports. That must not cost the call.
    let transport = transport_in(call.source_transport).ok();
    Billing {
        source: transport.zip(address_in(&call.source, "source").ok().flatten()),
        route: call.route.as_str().into(),
        skipped_trunks: Box::default(),
        number: call.number.as_str().into(),
        user: name(&call.user),
        user_trunk: call.user_trunk.take().map(Into::into),
        called_user: name(&call.called_user),
        is_picked_up: call.picked_up(),
        is_withheld: call.withheld(),
        has_left_tenant: call.left_tenant(),
        transfer_of: Some(CallId(call.transfer_of)).filter(|call| call.0 != 0),
        fields: take(&mut call.fields).into_iter().map(|(n, v)| (n.into(), v.into())).collect(),
        nas: None,
        first_node: (!call.first_node.is_empty()).then(|| call.first_node.as_str().into()),
        takeovers: take(&mut call.takeovers_ms),
        silent_since_ms: call.silent_since_ms,
        contacts: Box::default(),
        queue: call.queue.take().map(queue::from_wire),
        sms: None,
        vector: call.vector.take().map(charging_vector::from_wire),
        identity: call.identity.take().map(identity::from_wire),
    }
}
