//! The data for the CDR in the record of a call.

use std::mem::take;

use sbc_contract::call_id::CallId;
use sbc_contract::charging_vector::ChargingVector;
use sbc_contract::net::Transport;
use sbc_contract::passport::Signature;
use sbc_contract::{
    Billing, CaptureContent, CdrIdentity, InheritedPosition, Inviter, QueueEntry, QueueOutcome,
    Supervision, SupervisionEntry, SupervisionMode, SupervisionStep, ThirdParty,
};
use sbc_proto::record::v1 as wire;

use super::{RecordError, Stored, address_in, address_out, fields, variants};

// Reading these fields never fails, so that even a call with a damaged record is billed.
fields! {
    Billing <=> wire::Call {
        route,
        number,
        user,
        user_trunk,
        called_user,
        is_picked_up as picked_up,
        is_withheld as withheld,
        has_left_tenant as left_tenant,
        first_node,
        takeovers as takeovers_ms,
        silent_since_ms,
        queue,
        vector,
        identity,
        supervision,
    }
    write(billing) {
        source: address_out(billing.source.map(|(_, address)| address)),
        source_transport: billing.source.map_or(0, |(transport, _)| transport.to_wire()),
        nas: address_out(billing.nas.map(|ip| (ip, 0).into())),
        transfer_of: billing.transfer_of.map_or(0, |call| call.0),
        fields: billing.fields.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect(),
        captures_audio: billing.capture.map(|content| content == CaptureContent::Audio),
        ..Default::default()
    }
    read(stored) {
        // A later release may know more transports. That must not cost the call.
        source: Transport::take_from(&mut stored.source_transport, "transport")
            .ok()
            .zip(address_in(&stored.source, "source").ok().flatten()),
        nas: address_in(&stored.nas, "address for RADIUS").ok().flatten().map(|nas| nas.ip()),
        transfer_of: Some(CallId(stored.transfer_of)).filter(|call| call.0 != 0),
        fields: take(&mut stored.fields).into_iter().map(|(n, v)| (n.into(), v.into())).collect(),
        capture: stored.captures_audio.map(|has_audio| {
            if has_audio { CaptureContent::Audio } else { CaptureContent::Headers }
        }),
        // These are not replicated.
        skipped_trunks: Box::default(),
        contacts: Box::default(),
        sms: None,
    }
}

fields! { ChargingVector <=> wire::ChargingVector { icid, orig_ioi, term_ioi, transit_ioi } }

fields! { Supervision <=> wire::Supervision { third_party, entries } }

// A later release may know more modes and steps. The fallbacks let nobody hear more than before.
variants! { Inviter <=> wire::Inviter { Supervisor, Operator, Tenant, Bot } else Supervisor }

fields! {
    ThirdParty <=> wire::ThirdPartyState { party, coached_tag, inviter }
    write(state) { call: state.call.0, mode: state.mode.as_str().to_owned() }
    read(stored) {
        call: CallId(stored.call),
        mode: SupervisionMode::named(&stored.mode).unwrap_or(SupervisionMode::Listen),
    }
}

fields! {
    SupervisionEntry <=> wire::SupervisionEntry { at_ms, party, by, reason }
    write(entry) { step: entry.step.as_str().to_owned() }
    read(stored) { step: SupervisionStep::named(&stored.step).unwrap_or(SupervisionStep::Invited) }
}

fields! { CdrIdentity <=> wire::CallerIdentity { asserted, verstat, received, sent, rule, action } }

fields! {
    Signature <=> wire::CallerSignature { origid, certificate }
    write(signature) { attestation: signature.attestation.map(String::from) }
    read(stored) {
        attestation: stored.attestation.as_ref().and_then(|letter| letter.chars().next()),
    }
}

fields! {
    QueueEntry <=> wire::QueueVisit { queue, agent, outcome }
    write(entry) {
        inherited_from: entry.inherited.map(|position| position.call.0),
        inherited_since_ms: entry.inherited.map_or(0, |position| position.since_ms),
        context: entry.context.iter().map(|(name, value)| {
            wire::ContextHeader { name: name.to_wire(), value: value.to_wire() }
        }).collect(),
        turned_away: entry.turned_away.iter().map(|(queue, outcome)| {
            wire::QueueRefusal { queue: queue.to_wire(), outcome: outcome.to_wire() }
        }).collect(),
    }
    read(stored) {
        inherited: stored.inherited_from.map(|id| {
            InheritedPosition { call: CallId(id), since_ms: stored.inherited_since_ms }
        }),
        context: stored.context.drain(..).map(|it| (it.name.into(), it.value.into())).collect(),
        turned_away: stored.turned_away.drain(..).map(|it| {
            (it.queue.into(), outcome_in(&it.outcome))
        }).collect(),
    }
}

impl Stored<String> for QueueOutcome {
    fn to_wire(&self) -> String {
        self.as_str().to_owned()
    }

    fn take_from(wire: &mut String, _: &'static str) -> Result<Self, RecordError> {
        Ok(outcome_in(wire))
    }
}

/// A later release may know more outcomes.
fn outcome_in(word: &str) -> QueueOutcome {
    QueueOutcome::named(word).unwrap_or(QueueOutcome::Other)
}

#[cfg(test)]
pub(super) fn example_vector() -> Option<std::sync::Arc<ChargingVector>> {
    ChargingVector::parse("icid-value=1;orig-ioi=a;term-ioi=b;transit-ioi=t.1")
        .map(std::sync::Arc::new)
}

#[cfg(test)]
pub(super) fn example_identity() -> Box<CdrIdentity> {
    let certificate = "https://a.example/sp.pem".into();
    Box::new(CdrIdentity {
        asserted: Some("tel:+4989555".into()),
        verstat: Some("TN-Validation-Passed".into()),
        received: Some(Signature::default()),
        sent: Some(Signature { attestation: Some('A'), origid: Some("1".into()), certificate }),
        rule: Some("own".into()),
        action: Some("replace".into()),
    })
}

#[cfg(test)]
pub(super) fn example_queue() -> Box<QueueEntry> {
    Box::new(QueueEntry {
        queue: "600@example.com".into(),
        agent: Some("10@example.com".into()),
        outcome: QueueOutcome::Offer,
        inherited: Some(InheritedPosition { call: CallId(7), since_ms: 1_000 }),
        context: vec![("X-Case".into(), "17".into())],
        turned_away: vec![("610@example.com".into(), QueueOutcome::Full)],
    })
}

#[cfg(test)]
pub(super) fn example_supervision() -> Box<Supervision> {
    let party: std::sync::Arc<str> = "200@example.com".into();
    let third_party = ThirdParty {
        call: CallId(7),
        party: party.clone(),
        mode: SupervisionMode::Whisper,
        coached_tag: "b1".into(),
        inviter: Inviter::Tenant,
    };
    let entry = SupervisionEntry {
        at_ms: 1_000,
        step: SupervisionStep::Refused,
        party,
        by: "ann (console)".into(),
        reason: Some("no right".into()),
    };
    Box::new(Supervision { third_party: Some(third_party), entries: vec![entry] })
}
