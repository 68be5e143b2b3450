//! The parameters of the actions of `Calls.Change` that play announcements and collect DTMF.

use std::sync::Arc;
use std::time::Duration;

use media_anchor::config::Sounds;
use sbc_contract::media::Digit;
use sbc_contract::{DIGITS_MAX, Prompt};
use sbc_proto::admin::v1 as pb;
use tonic::Status;

/// The default timeout for each DTMF digit.
const USUAL_TIMEOUT_MS: u32 = 5_000;
const TIMEOUT_MAX_MS: u32 = 300_000;

pub(crate) fn sound(name: &str, sounds: &Sounds) -> Result<Arc<str>, Status> {
    let known = sounds.get_key_value(name).map(|(name, _)| name.clone());
    known.ok_or_else(|| Status::invalid_argument(format!("there is no [[sound]] {name:?}")))
}

pub(crate) fn gather(request: &pb::ChangeCallRequest, sounds: &Sounds) -> Result<Prompt, Status> {
    let count = match usize::try_from(request.count) {
        Ok(0) => DIGITS_MAX,
        Ok(count) if count <= DIGITS_MAX => count,
        _ => return Err(Status::invalid_argument(format!("count is {DIGITS_MAX} at most"))),
    };
    let end_key = match request.end_key.as_str() {
        "" => None,
        key => {
            let digit = key.parse().ok().and_then(|key| Digit::new(key, 0));
            let wrong = || Status::invalid_argument("the end key is one of 0-9, *, # and A-D");
            Some(digit.ok_or_else(wrong)?.key())
        }
    };
    let timeout_ms = match request.timeout_ms {
        0 => USUAL_TIMEOUT_MS,
        ms @ ..=TIMEOUT_MAX_MS => ms,
        _ => return Err(Status::invalid_argument("the timeout is five minutes at most")),
    };
    let sound = match request.sound.as_str() {
        "" => None,
        name => Some(sound(name, sounds)?),
    };
    Ok(Prompt::Gather { sound, count, end_key, timeout: Duration::from_millis(timeout_ms.into()) })
}
