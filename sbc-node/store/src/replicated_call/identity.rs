//! The caller's signatures and screening in the record of a call.

use sbc_contract::CdrIdentity;
use sbc_contract::passport::Signature;
use sbc_proto::record::v1 as wire;

pub(super) fn to_wire(identity: &CdrIdentity) -> wire::CallerIdentity {
    let signature = |signature: &Signature| wire::CallerSignature {
        attestation: signature.attestation.map(String::from),
        origid: signature.origid.clone().map(Into::into),
        certificate: signature.certificate.to_string(),
    };
    wire::CallerIdentity {
        asserted: identity.asserted.clone().map(Into::into),
        verstat: identity.verstat.clone().map(Into::into),
        received: identity.received.as_ref().map(signature),
        sent: identity.sent.as_ref().map(signature),
        rule: identity.rule.clone().map(Into::into),
        action: identity.action.clone().map(Into::into),
    }
}

pub(super) fn from_wire(identity: wire::CallerIdentity) -> Box<CdrIdentity> {
    let signature = |signature: wire::CallerSignature| Signature {
        attestation: signature.attestation.and_then(|letter| letter.chars().next()),
        origid: signature.origid.map(Into::into),
        certificate: signature.certificate.into(),
    };
    Box::new(CdrIdentity {
        asserted: identity.asserted.map(Into::into),
        verstat: identity.verstat.map(Into::into),
        received: identity.received.map(signature),
        sent: identity.sent.map(signature),
        rule: identity.rule.map(Into::into),
        action: identity.action.map(Into::into),
    })
}

#[cfg(test)]
pub(super) fn example() -> Box<CdrIdentity> {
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
