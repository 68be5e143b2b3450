//! Applies the screening rules to a new INVITE, and records the result with the caller's signature.
//!
//! Like blocked callers, only a new INVITE is screened. A call that was let in may be forwarded and
//! transferred. Its leg remembers a change of the number for these later steps.

use std::sync::Arc;

use smallvec::SmallVec;

use super::verstat;
use crate::consult::LookUp;
use crate::contract::{CdrIdentity, ScreenedAs};
use crate::env::{Candidate, Cx, Refuse};
use crate::grounds::Grounds;
use crate::message::identity;
use crate::passport::Signature;
use crate::routing::{NETWORK_BLOCKED, PresentedNumber, RejectCause, ScreenAction, ScreenedCall};
use crate::rules::{Draft, Name};
use crate::sip::HeaderName;

/// Further headers in which a caller's number could reach the callee.
const OTHER_NAMES: [HeaderName; 2] = [HeaderName::PPreferredIdentity, HeaderName::RemotePartyId];

/// The call as the rules see it; `None` if no rule can apply.
fn screened_call<'c>(cx: &Cx<'_>, candidate: &'c Candidate) -> Option<ScreenedCall<'c>> {
    let table = cx.env.routing.table();
    let source = &candidate.sender.trunk;
    if !table.screening().covers(&source.config) {
        return None;
    }
    // Emergency calls are never screened. A mere priority header counts only from a trusted trunk.
    if candidate.emergency && table.is_proven_emergency(source, &candidate.named) {
        return None;
    }
    let originator = candidate.originator();
    let owns = |number: &str| {
        table.owns_number(&source.config, number) || originator.is_users_number(number)
    };
    let numbers = match &candidate.sender.caller_id {
        // Other networks see a user's caller ID, and not its extension.
        Some(number) => {
            SmallVec::from([PresentedNumber { text: number.to_string(), is_own: owns(number) }])
        }
        None => PresentedNumber::all_of(&candidate.named, &source.config, owns),
    };
    let verified = candidate.findings.identity.as_ref();
    Some(ScreenedCall {
        source: &source.config,
        tenant: originator.domain(cx).map(Into::into),
        numbers,
        verification: verified.map(|verified| (verified.verstat, verified.attestation)),
        answers: &candidate.findings.answers,
    })
}

/// Whether any rule may apply to a call.
pub(super) fn covers(cx: &Cx<'_>, candidate: &Candidate) -> bool {
    screened_call(cx, candidate).is_some()
}

/// The look-ups that have to answer before [`apply`].
pub(super) fn lookups(cx: &Cx<'_>, candidate: &Candidate) -> Vec<LookUp> {
    let screening = cx.env.routing.table().screening();
    if !screening.has_lookups() {
        return Vec::new();
    }
    let Some(call) = screened_call(cx, candidate) else { return Vec::new() };
    let look_up =
        |(name, number): (&str, &str)| LookUp { name: name.into(), arguments: vec![number.into()] };
    screening.lookups(&call).into_iter().map(look_up).collect()
}

/// Carries out the rule that decides about a call.
///
/// # Errors
/// The rule refuses or blocks the call.
pub(super) fn apply(cx: &Cx<'_>, candidate: &mut Candidate) -> Result<(), Refuse> {
    let screening = cx.env.routing.table().screening();
    let Some(rule) = screened_call(cx, candidate).and_then(|call| screening.judge(&call)) else {
        return Ok(());
    };
    let mut action = &rule.action;
    let mut refuse = None;
    match (action, candidate.sender.trunk.config.caller_id.clone()) {
        (ScreenAction::Count | ScreenAction::Pass, _) => {}
        (ScreenAction::Replace, Some(number)) => replace(candidate, number),
        // Without a number to present, the call must still not show the one that it has.
        (ScreenAction::Withhold, _) | (ScreenAction::Replace, None) => {
            action = &ScreenAction::Withhold;
            withhold(candidate);
        }
        (ScreenAction::Block(reason), _) => {
            refuse =
                Some(Refuse::with(603, NETWORK_BLOCKED, HeaderName::Reason, reason.to_string()));
        }
        (ScreenAction::Refuse, _) => refuse = Some(Refuse::new(403, "")),
    }
    candidate.screened_by = Some((rule.name.clone(), action.as_str()));
    let Some(refuse) = refuse else { return Ok(()) };
    let about = Grounds::of_note(format!("rule {}", rule.name));
    Err(Refuse { cause: Some(RejectCause::Screening), about, ..refuse })
}

/// Treats the call as if its caller had asked for privacy (RFC 3325 §9.3).
fn withhold(candidate: &mut Candidate) {
    candidate.screened_as = Some(ScreenedAs::Withheld);
    let source = &candidate.sender.trunk.config;
    let mut draft = Draft::renaming(&candidate.request.message);
    for name in OTHER_NAMES {
        draft.remove(name.as_str());
    }
    // These changes cannot fail: an INVITE without a readable From is refused anyway.
    let _ = draft.set(HeaderName::Privacy.as_str(), "id");
    // Routing moves a withheld number from From to P-Asserted-Identity only if we can vouch for it.
    if !source.trusted && !source.users {
        let _ = draft.set_user(Name::From, "anonymous");
        let _ = draft.set_display(Name::From, "Anonymous");
    }
    if let Some(changed) = draft.changed() {
        candidate.request.message = changed;
    }
}

/// Presents `number` in place of all numbers of the caller.
fn replace(candidate: &mut Candidate, number: Arc<str>) {
    candidate.screened_as = Some(ScreenedAs::Replaced);
    let message = &candidate.request.message;
    let mut draft = Draft::renaming(message);
    // The signature and its verification are about the former number.
    for name in OTHER_NAMES.into_iter().chain([HeaderName::Identity]) {
        draft.remove(name.as_str());
    }
    verstat::erase(&mut draft);
    if let Some(verified) = &mut candidate.findings.identity {
        verified.attestation = None;
    }
    // A display name can repeat the former number.
    if !identity::is_nameless(message) {
        let _ = draft.set_display(Name::From, "");
    }
    let _ = draft.set_display(Name::Asserted, "");
    if candidate.sender.trunk.config.users {
        // Colleagues still see the extension.
        candidate.sender.caller_id = Some(number);
    } else {
        if !identity::is_nameless(message) {
            let _ = draft.set_number(Name::From, &number);
        }
        let asserted = HeaderName::PAssertedIdentity.as_str();
        if draft.set_number(Name::Asserted, &number).is_ok() {
            let first = draft.name(Name::Asserted).to_owned();
            let _ = draft.set(asserted, &first);
        } else {
            draft.remove(asserted);
        }
    }
    if let Some(changed) = draft.changed() {
        candidate.request.message = changed;
    }
}

impl Candidate {
    /// The facts about the caller's number for the CDR, if there are any.
    pub(super) fn cdr_identity(&self) -> Option<Box<CdrIdentity>> {
        let verified = self.findings.identity.as_ref();
        let asserted = self.asserted_caller();
        if verified.is_none()
            && asserted.is_none()
            && self.screened_by.is_none()
            && !self.received.has(HeaderName::Identity)
        {
            return None;
        }
        let identity = CdrIdentity {
            asserted,
            verstat: verified.map(|verified| verified.verstat.into()),
            received: Signature::of_caller(self.received.lines(HeaderName::Identity)),
            sent: None,
            rule: self.screened_by.as_ref().map(|(rule, _)| Box::from(&**rule)),
            action: self.screened_by.as_ref().map(|(_, action)| Box::from(*action)),
        };
        (identity != CdrIdentity::default()).then(|| Box::new(identity))
    }

    fn asserted_caller(&self) -> Option<Box<str>> {
        // RFC 3325 §5: only a trusted peer asserts identities.
        if !self.sender.trunk.config.trusted {
            return None;
        }
        let name = identity::asserted_name(&self.received)?;
        identity::asserted_for_cdr(&name, &self.received.from().ok()?)
    }
}
