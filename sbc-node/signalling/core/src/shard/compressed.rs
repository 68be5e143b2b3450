//! Gives the rest of the shard the plain body of a compressed message. `sbc-compression` has the formats.

use sbc_compression::InflateError;

use crate::b2bua::Refuse;
use crate::sip::{HeaderName, Limits, Message, Method};

/// The message with its plain body; `None` if it goes on as it is.
///
/// # Errors
/// The refusal of a request whose SDP cannot be inflated. The SBC need not read other bodies, so they pass
/// compressed, and their receiver decides.
pub(super) fn inflate(message: &Message, limits: &Limits) -> Result<Option<Message>, Refuse> {
    let error = match sbc_compression::inflate(message, limits) {
        Ok(plain) => return Ok(plain),
        Err(error) => error,
    };
    if !message.is_sdp() || message.method().is_none_or(|method| *method == Method::Ack) {
        return Ok(None);
    }
    Err(match error {
        // RFC 3261 §8.2.3.
        InflateError::UnknownCoding => {
            Refuse::with(415, "", HeaderName::AcceptEncoding, "gzip, deflate, identity".to_owned())
        }
        InflateError::Damaged => Refuse::new(400, "Damaged Compressed Body"),
        InflateError::TooLarge => Refuse::new(413, "Inflated Body Too Large"),
    })
}
