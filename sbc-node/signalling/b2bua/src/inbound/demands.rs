//! Extensions and bodies that a request requires us or the other side to understand (RFC 3261
//! §8.2.2.3, §8.2.3).

use crate::env::Refuse;
use crate::message::gate;
use crate::routing::TrunkConfig;
use crate::sip::{HeaderName, Message};

/// Option tags that we accept in Require.
const SUPPORTED: [&str; 5] = ["100rel", "timer", "replaces", "norefersub", "precondition"];

/// Refuses unknown option tags in Require: 420 with all of them (RFC 3261 §8.2.2.3).
pub(crate) fn require(message: &Message) -> Result<(), Refuse> {
    let unknown: Vec<&str> = message
        .values(HeaderName::Require)
        .filter(|tag| !SUPPORTED.iter().any(|s| s.eq_ignore_ascii_case(tag)))
        .collect();
    if unknown.is_empty() {
        return Ok(());
    }
    Err(Refuse::with(420, "", HeaderName::Unsupported, unknown.join(", ")))
}

/// Refuses a request inside a call with 415 if the other side may not get a body that its sender
/// requires to be understood (RFC 3261 §8.2.3).
pub(crate) fn carried(
    message: &Message,
    from: &TrunkConfig,
    to: &TrunkConfig,
) -> Result<(), Refuse> {
    encoding(message)?;
    let plain = message.body().is_empty() || message.is_sdp();
    if plain || gate::is_honoured(message, from, to) { Ok(()) } else { Err(not_understood()) }
}

pub(crate) fn not_understood() -> Refuse {
    Refuse::with(415, "", HeaderName::Accept, "application/sdp".to_owned())
}

/// Refuses a compressed SDP, because we have to read it.
pub(crate) fn encoding(message: &Message) -> Result<(), Refuse> {
    let encoded =
        message.values(HeaderName::ContentEncoding).any(|e| !e.eq_ignore_ascii_case("identity"));
    if encoded && !message.body().is_empty() && message.is_sdp() {
        return Err(Refuse::with(415, "", HeaderName::AcceptEncoding, "identity".to_owned()));
    }
    Ok(())
}
