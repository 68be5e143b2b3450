//! The entry point for fuzzing all that a bot and a caller send.

use media_dsp::Header;
use sbc_bot_types::{BotProtocol, BotSettings, Tracks};

use crate::protocol::{self, Data, Order};

/// Reads the data as a message of a bot in each protocol, and as an RTP packet.
///
/// # Panics
/// If a result is larger than its input, a mark would not return as JSON, or a packet changes when it is
/// written and read again.
pub fn fuzz_input(data: &[u8]) {
    for protocol in [BotProtocol::Twilio, BotProtocol::Vonage] {
        let bot = BotSettings::new("bot".into(), ([127, 0, 0, 1], 0).into(), String::new());
        let mut messages = protocol::messages(&BotSettings { protocol, ..bot }, 0, Tracks::Inbound);
        let text = String::from_utf8_lossy(data).into_owned();
        for message in [Data::Text(text), Data::Binary(data.to_vec())] {
            match messages.read(message) {
                Ok(Order::Audio(audio)) => assert!(audio.len() <= data.len()),
                Ok(Order::Mark(mark)) => {
                    let reply = messages.mark(&mark);
                    assert!(serde_json::from_str::<serde::de::IgnoredAny>(&reply).is_ok());
                }
                Ok(Order::Clear | Order::Keys(_)) | Err(_) => {}
                Ok(Order::Transfer(_) | Order::Cancel | Order::Accept) => {}
            }
        }
    }
    if let Some((header, payload)) = Header::split(data) {
        assert_eq!(Header::split(&header.packet(payload, 0)), Some((header, payload)));
    }
}
