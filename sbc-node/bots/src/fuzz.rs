//! The entry point for fuzzing all that a bot and a caller send.

use crate::session::rtp;
use crate::twilio::{self, Order};

/// Reads the data as a message of a bot, and as an RTP packet.
///
/// # Panics
/// If a result is larger than its input, or a packet changes when it is written and read again.
pub fn fuzz_input(data: &[u8]) {
    if let Ok(Order::Audio(audio)) = twilio::read(&String::from_utf8_lossy(data)) {
        assert!(audio.len() < data.len());
    }
    if let Some((header, payload)) = rtp::read(data) {
        assert_eq!(rtp::read(&rtp::write(header, payload)), Some((header, payload)));
    }
}
