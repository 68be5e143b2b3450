//! The messages of a call pickup between nodes. A node of an earlier release drops them, so its calls
//! are not found.

use bytes::Bytes;
use sbc_cluster::NodeId;
use sbc_contract::call_id::CallId;
use sbc_contract::user_id::UserId;
use sbc_contract::{
    CallerDialog, DialogName, FoundCall, PickupClaim, PickupMessage, PickupQuery, PickupStep,
    PickupTarget, ResolveId, ScreenedAs, ShardAddress,
};
use sbc_edge::transport::remote_flow::remote;
use sbc_proto::record::v1 as wire;
use sbc_proto::record::v1::pickup::Step;
use sbc_proto::record::v1::pickup_query::Target;

use super::{flow_in, flow_out};
use crate::binding::Names;
use crate::replicated_call::RecordError;

/// A message for one shard of another node, or for all of them.
pub(super) fn encode(
    to_shard: Option<u32>,
    message: &PickupMessage,
    names: &Names,
) -> wire::Pickup {
    let step = match &message.step {
        PickupStep::Search(query) => Step::Search(query_out(query)),
        PickupStep::Found(found) => Step::Found(wire::PickupFound {
            call: found.call.0,
            started_ms: found.started_ms,
            user: found.user.to_string(),
            caller: found.caller.as_ref().map(|caller| wire::PickupCaller {
                trunk: caller.trunk.to_string(),
                dialog: caller.dialog.value(),
                user: caller.user.as_ref().map(UserId::to_string),
                anonymous: caller.is_anonymous,
            }),
        }),
        PickupStep::Claim(claim) => Step::Claim(wire::PickupClaim {
            call: claim.call.0,
            query: Some(query_out(&claim.query)),
            trunk: claim.trunk.to_string(),
            flow: flow_out(&claim.flow, names),
            invite: claim.invite.clone(),
            withheld: claim.screened_as == Some(ScreenedAs::Withheld),
            replaced: claim.screened_as == Some(ScreenedAs::Replaced),
        }),
        PickupStep::Answer(ok) => Step::Answer(Bytes::clone(ok)),
        PickupStep::Accepted => Step::Accepted(true),
        PickupStep::Refusal(status) => Step::Refusal((*status).into()),
    };
    wire::Pickup { id: message.id.0, from_shard: message.from.shard, to_shard, step: Some(step) }
}

/// A message that the node `from` has sent.
pub(super) fn decode(
    from: NodeId,
    message: wire::Pickup,
    names: &Names,
) -> Result<PickupMessage, RecordError> {
    let step = match message.step.ok_or(RecordError::Missing("a step"))? {
        Step::Search(query) => PickupStep::Search(query_in(query)?),
        Step::Found(found) => PickupStep::Found(FoundCall {
            call: CallId(found.call),
            started_ms: found.started_ms,
            user: UserId::new(found.user),
            caller: found.caller.map(caller_in).transpose()?,
        }),
        Step::Claim(claim) => {
            let mut flow = flow_in(claim.flow.ok_or(RecordError::Missing("a flow"))?, names)?;
            flow.conn = Some(remote(from, flow.conn));
            PickupStep::Claim(Box::new(PickupClaim {
                call: CallId(claim.call),
                query: query_in(claim.query.ok_or(RecordError::Missing("a query"))?)?,
                trunk: claim.trunk.into(),
                flow,
                invite: claim.invite,
                screened_as: match (claim.withheld, claim.replaced) {
                    (true, _) => Some(ScreenedAs::Withheld),
                    (false, true) => Some(ScreenedAs::Replaced),
                    (false, false) => None,
                },
            }))
        }
        Step::Accepted(_) => PickupStep::Accepted,
        Step::Answer(ok) => PickupStep::Answer(ok),
        Step::Refusal(status) => {
            let status = u16::try_from(status).ok().filter(|status| (400..700).contains(status));
            PickupStep::Refusal(status.ok_or(RecordError::Bad("status"))?)
        }
    };
    let from = ShardAddress { node: Some(from.0), shard: message.from_shard };
    Ok(PickupMessage { from, id: ResolveId(message.id), step })
}

fn query_out(query: &PickupQuery) -> wire::PickupQuery {
    let target = match &query.target {
        PickupTarget::Any => Target::Any(true),
        PickupTarget::User(user) => Target::User(user.to_string()),
        PickupTarget::Supervised(user) => Target::Supervised(user.to_string()),
        PickupTarget::Dialog(name) => Target::Dialog(name.value()),
        PickupTarget::Appearance(index) => Target::Appearance((*index).into()),
    };
    let domain = query.domain.as_deref().map(Into::into);
    wire::PickupQuery { picker: query.picker.to_string(), domain, target: Some(target) }
}

fn query_in(query: wire::PickupQuery) -> Result<PickupQuery, RecordError> {
    let target = match query.target.ok_or(RecordError::Missing("a target"))? {
        Target::Any(_) => PickupTarget::Any,
        Target::User(user) => PickupTarget::User(UserId::new(user)),
        Target::Supervised(user) => PickupTarget::Supervised(UserId::new(user)),
        Target::Dialog(value) => PickupTarget::Dialog(dialog_in(&value)?),
        Target::Appearance(index) => {
            PickupTarget::Appearance(index.try_into().map_err(|_| RecordError::Bad("appearance"))?)
        }
    };
    Ok(PickupQuery {
        picker: UserId::new(query.picker),
        domain: query.domain.map(Into::into),
        target,
    })
}

fn caller_in(caller: wire::PickupCaller) -> Result<CallerDialog, RecordError> {
    Ok(CallerDialog {
        trunk: caller.trunk.into(),
        dialog: dialog_in(&caller.dialog)?,
        user: caller.user.map(UserId::new),
        is_anonymous: caller.anonymous,
    })
}

fn dialog_in(value: &str) -> Result<DialogName, RecordError> {
    DialogName::parse(value).ok_or(RecordError::Bad("dialog"))
}

#[cfg(test)]
mod tests {
    use sbc_contract::net::{Flow, InterfaceId, Transport};

    use super::*;

    #[test]
    fn every_step_arrives_as_it_was_sent_and_names_its_sender() {
        let names = Names::default();
        names.set(&[sbc_contract::fixtures::interface(0, "lan", Vec::new())]);
        let sender = NodeId(3);
        let user = UserId::new("10@a.example");
        let dialog = DialogName::parse("id@host;to-tag=a;from-tag=b;early-only").expect("dialog");
        let query = |target| PickupQuery {
            picker: UserId::new("11@a.example"),
            domain: Some("a.example".into()),
            target,
        };
        let caller = CallerDialog {
            trunk: "carrier".into(),
            dialog: dialog.clone(),
            user: Some(user.clone()),
            is_anonymous: true,
        };
        let found =
            FoundCall { call: CallId(9), started_ms: 5, user: user.clone(), caller: Some(caller) };
        let claim = |conn| {
            let flow = Flow {
                interface: InterfaceId(0),
                transport: Transport::Udp,
                local: "192.0.2.1:5060".parse().expect("address"),
                remote: "192.0.2.7:5062".parse().expect("address"),
                conn,
            };
            let query = query(PickupTarget::Any);
            let invite = Bytes::from_static(b"INVITE");
            PickupStep::Claim(Box::new(PickupClaim {
                call: CallId(9),
                query,
                trunk: "phones".into(),
                flow,
                invite,
                screened_as: Some(ScreenedAs::Replaced),
            }))
        };
        let unchanged = [
            PickupStep::Search(query(PickupTarget::User(user))),
            PickupStep::Search(query(PickupTarget::Dialog(dialog))),
            PickupStep::Search(query(PickupTarget::Appearance(3))),
            PickupStep::Found(found),
            PickupStep::Answer(Bytes::from_static(b"SIP/2.0 200")),
            PickupStep::Search(query(PickupTarget::Supervised(UserId::new("10@example.com")))),
            PickupStep::Accepted,
            PickupStep::Refusal(PickupStep::GONE),
        ];
        let steps = unchanged.map(|step| (step.clone(), step));
        // The picker's flow is one of the sender.
        for (sent, arrived) in
            steps.into_iter().chain([(claim(None), claim(Some(remote(sender, None))))])
        {
            let message = |node, step| PickupMessage {
                from: ShardAddress { node, shard: 2 },
                id: ResolveId(7),
                step,
            };
            let encoded = encode(Some(1), &message(None, sent), &names);
            assert_eq!(decode(sender, encoded, &names).ok(), Some(message(Some(3), arrived)));
        }
    }
}
