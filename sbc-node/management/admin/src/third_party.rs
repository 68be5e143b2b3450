//! The actions of `Calls.Change` that concern the third party of a call.

use sbc_contract::media::Side;
use sbc_contract::{
    Control, Inviter, Requester, SupervisionAction, SupervisionMode, SupervisionRequest, ThirdParty,
};
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::CallAction;
use sbc_runtime::audit;
use tonic::Status;

use crate::tenant::{Party, Share, Tenant};

/// Whether a request lets somebody hear a call, or be heard in it.
pub(crate) fn hears_audio(request: &pb::ChangeCallRequest) -> bool {
    matches!(CallAction::named(&request.action), Some(CallAction::Invite | CallAction::Mode))
}

/// `side` is the request's side, which may be left out.
pub(crate) fn control(
    request: &pb::ChangeCallRequest,
    action: CallAction,
    side: Result<Side, Status>,
) -> Result<Control, Status> {
    let mode = SupervisionMode::named(&request.mode)
        .ok_or_else(|| Status::invalid_argument("mode is \"listen\", \"whisper\" or \"join\""));
    let action = match action {
        CallAction::Invite => SupervisionAction::Invite {
            to: request.to.trim().into(),
            mode: if request.mode.is_empty() { SupervisionMode::Listen } else { mode? },
        },
        CallAction::Mode => SupervisionAction::SetMode(mode?),
        _ => SupervisionAction::Dismiss,
    };
    let side = if request.side.is_empty() { None } else { Some(side?) };
    let by = Requester::Application(audit::author().into());
    Ok(Control::ThirdParty(Box::new(SupervisionRequest { by, action, side })))
}

/// Confines a tenant's request to its own side of the call. So its phone's routes, barrings and limits apply to an
/// outside number, and never those of a carrier.
pub(crate) fn for_tenant(
    tenant: &Tenant,
    share: &Share,
    mut request: Box<SupervisionRequest>,
) -> Result<Control, Status> {
    let context = tenant.context();
    let running = context.running.load();
    let policy = running.config.calls.supervision.as_ref();
    if !policy.is_some_and(|policy| policy.tenants.iter().any(|it| **it == *tenant.domain())) {
        return Err(Status::permission_denied(
            "the operator has not allowed third parties for this tenant",
        ));
    }
    if let SupervisionAction::Invite { to, .. } = &request.action {
        tenant.check_target(to)?;
    }
    request.side = match (request.side, share.caller == Party::Own, share.callee == Party::Own) {
        (side, true, true) => side,
        (None | Some(Side::A), true, false) => Some(Side::A),
        (None | Some(Side::B), false, true) => Some(Side::B),
        (_, _, _) => return Err(Status::permission_denied("that side is no phone of this tenant")),
    };
    request.by = Requester::Tenant(audit::author().into());
    Ok(Control::ThirdParty(request))
}

pub(crate) fn summary(third_party: &ThirdParty) -> pb::ThirdParty {
    pb::ThirdParty {
        call: third_party.call.to_string(),
        party: third_party.party.to_string(),
        mode: third_party.mode.as_str().to_owned(),
        is_of_operator: third_party.inviter == Inviter::Operator,
    }
}
