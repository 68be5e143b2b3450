//! The result of STIR/SHAKEN verification, as the INVITE carries it on: `verstat` beside each
//! number of the caller (3GPP TS 24.229 §7.2A.20), and the attestation level in headers of its own.

use crate::consult::Verified;
use crate::env::Cx;
use crate::routing::Trunk;
use crate::rules::Draft;
use crate::sip::{Builder, HeaderName, Message};
use crate::stir::canonical;

const VERSTAT: &str = "verstat";
/// The headers that name the caller. The target determines which of them crosses.
const NAMES: [HeaderName; 2] = [HeaderName::From, HeaderName::PAssertedIdentity];
/// The names that 3GPP TS 24.229 and American carriers have for the same header.
const ATTESTATION: [&str; 2] = ["Attestation-Info", "P-Attestation-Indicator"];

/// Removes `verstat` and the attestation headers that a caller has sent, if the SBC verifies calls
/// of its trunk or the caller is a user.
pub(super) fn distrust(cx: &Cx<'_>, trunk: &Trunk, message: &mut Message) {
    if !trunk.config.users && !cx.env.config.consulting.verifies(trunk.name()) {
        return;
    }
    let names = NAMES.iter().flat_map(|name| message.lines(*name));
    let says = names.into_iter().any(|value| value.to_ascii_lowercase().contains(VERSTAT))
        || message
            .headers()
            .any(|h| ATTESTATION.iter().any(|own| own.eq_ignore_ascii_case(h.name)));
    if !says {
        return;
    }
    let mut draft = Draft::renaming(message);
    erase(&mut draft);
    if let Some(changed) = draft.changed() {
        *message = changed;
    }
}

/// Removes `verstat` and the attestation headers.
pub(super) fn erase(draft: &mut Draft) {
    for name in NAMES {
        draft.set_number_param(name, VERSTAT, |_| None);
    }
    for name in ATTESTATION {
        draft.remove(name);
    }
}

/// Writes the result beside each number of the caller.
pub(super) fn write(draft: &mut Draft, identity: &Verified) {
    for name in NAMES {
        draft.set_number_param(name, VERSTAT, |number| {
            let number = canonical(number)?;
            match &identity.caller {
                // The PASSporT is for another number of the caller.
                Some(verified) if **verified != *number => Some("No-TN-Validation"),
                _ => Some(identity.verstat),
            }
        });
    }
}

/// Writes the attestation level.
pub(super) fn attest(out: &mut Builder, attestation: Option<char>) {
    let Some(letter) = attestation else { return };
    for name in ATTESTATION {
        out.other(name, letter.encode_utf8(&mut [0; 4]) as &str);
    }
}
