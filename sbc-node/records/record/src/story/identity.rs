//! The lines of a story about the caller's signatures and its screening.

use sbc_files::names;

use crate::record::{Identity, Signature};
use crate::shown::ShownCall;

/// The asserted caller, the signature that came with the call, its verification, and the screening rule.
pub(super) fn arrival(record: &ShownCall) -> Vec<String> {
    let Some(identity) = &record.identity else { return Vec::new() };
    let mut lines = Vec::new();
    if let Some(uri) = &identity.asserted {
        let number = names::readable(names::user_part(uri));
        lines.push(format!("Its trunk asserted the caller {number}."));
    }
    if let Some(signature) = &identity.received {
        lines.push(format!("It came with a signature: {}.", claims(signature)));
    }
    if let Some(verstat) = &identity.verstat {
        lines.push(format!("The result of the verification was {verstat}."));
    }
    lines.extend(screening(identity));
    lines
}

/// The signature with which the call has left.
pub(super) fn departure(record: &ShownCall) -> Option<String> {
    let identity = record.identity.as_ref()?;
    let sent = identity.sent.as_ref()?;
    if identity.received.as_ref() == Some(sent) {
        return Some("Its signature was passed on.".to_owned());
    }
    Some(format!("It was signed: {}.", claims(sent)))
}

fn screening(identity: &Identity) -> Option<String> {
    let rule = identity.rule.as_ref()?;
    let act = match identity.action.as_deref() {
        Some("pass") => "let the call pass",
        Some("count") => "counted the call",
        Some("withhold") => "withheld the caller's number",
        Some("replace") => "replaced the caller's number",
        Some("block") => "blocked the call",
        Some("refuse") => "refused the call",
        // An action of a later release.
        Some(_) | None => "applied to the call",
    };
    Some(format!("Screening rule {rule} {act}."))
}

fn claims(signature: &Signature) -> String {
    let attestation = signature.attestation.as_deref().unwrap_or("unknown");
    let origid = signature.origid.as_deref().unwrap_or("unknown");
    format!("attestation {attestation}, origid {origid}, certificate {}", signature.certificate)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::record::tests::read;

    #[test]
    fn the_story_names_the_rule_and_both_signatures() {
        let theirs =
            json!({ "attestation": "A", "origid": "1", "certificate": "https://a.example" });
        let ours = json!({ "attestation": "B", "origid": "2", "certificate": "https://b.example" });
        let call = |sent| -> ShownCall {
            let verstat = "TN-Validation-Passed";
            let identity = json!({ "asserted": "tel:+4989555", "verstat": verstat, "received": theirs, "sent": sent, "rule": "own", "action": "replace" });
            read(&json!({ "call": "1", "identity": identity })).into()
        };
        let lines = [
            "Its trunk asserted the caller +4989555.",
            "It came with a signature: attestation A, origid 1, certificate https://a.example.",
            "The result of the verification was TN-Validation-Passed.",
            "Screening rule own replaced the caller's number.",
        ];
        assert_eq!(arrival(&call(&ours)), lines);
        let signed = "It was signed: attestation B, origid 2, certificate https://b.example.";
        assert_eq!(departure(&call(&ours)).unwrap(), signed);
        assert_eq!(departure(&call(&theirs)).unwrap(), "Its signature was passed on.");
    }
}
