//! The properties that hold for any bytes from a peer.

use crate::charging;
use crate::message::{Message, SESSION_ID};

/// No message makes the client panic, and one that it reads is written again as it came.
pub fn fuzz_message(data: &[u8]) {
    let Some(message) = Message::decode(data) else { return };
    assert!(data.starts_with(&message.encode()));
    let answer = charging::credit_answer(&message.avps);
    assert!(answer.is_none() || message.avps.result().is_some());
    assert!(message.avps.find(SESSION_ID).is_none_or(|id| id.len() < data.len()));
}
