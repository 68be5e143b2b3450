//! The entry point for fuzzing all that a bot and a caller send.

use media_dsp::Header;
use sbc_bot_types::{BotProtocol, BotSettings, HostPattern, Tracks};
use sbc_http::Url;
use serde_json::Value;

use crate::protocol::{self, BotCommand, Data};
use crate::script::forms::Fields;
use crate::script::hosts::Hosts;
use crate::script::verb::Verb;
use crate::script::{clip, twiml};

/// Reads the data as a message of a bot in each protocol, as an RTP packet, as TwiML, as a form of the Calls
/// resource, and as a file of audio.
///
/// # Panics
/// If a result is larger than its input, a mark would not return as JSON, a packet or a verb changes when it is
/// written and read again, or a verb has a host that is not allowed.
pub fn fuzz_input(data: &[u8]) {
    fuzz_script(data);
    for protocol in [BotProtocol::Twilio, BotProtocol::Vonage] {
        let bot = BotSettings::new("bot".into(), ([127, 0, 0, 1], 0).into(), String::new());
        let mut messages = protocol::messages(&BotSettings { protocol, ..bot }, 0, Tracks::Inbound);
        let text = String::from_utf8_lossy(data).into_owned();
        for message in [Data::Text(text), Data::Binary(data.to_vec())] {
            match messages.read(message) {
                Ok(BotCommand::Audio(audio)) => assert!(audio.len() <= data.len()),
                Ok(BotCommand::Mark(mark)) => {
                    let reply = messages.mark(&mark);
                    assert!(serde_json::from_str::<serde::de::IgnoredAny>(&reply).is_ok());
                }
                Ok(BotCommand::Clear | BotCommand::Keys(_)) | Err(_) => {}
                Ok(
                    BotCommand::Transfer(_)
                    | BotCommand::Cancel
                    | BotCommand::Accept
                    | BotCommand::ThirdParty(_),
                ) => {}
            }
        }
    }
    if let Some((header, payload)) = Header::split(data) {
        assert_eq!(Header::split(&header.packet(payload, 0)), Some((header, payload)));
    }
}

fn fuzz_script(data: &[u8]) {
    let url = "https://bot.example/a/b";
    let mut bot = BotSettings::new("bot".into(), ([127, 0, 0, 1], 0).into(), url.to_owned());
    bot.script.hosts.extend("*.cdn.example".parse::<HostPattern>());
    let (hosts, base) = (Hosts::of(&bot), Url::parse(url).ok());
    if let Ok(verbs) = twiml::read(data, base.as_ref(), &hosts) {
        let stored = serde_json::to_value(&verbs).unwrap_or_default();
        assert_hosts(&stored);
        assert_eq!(serde_json::from_value::<Vec<Verb>>(stored).ok(), Some(verbs));
    }
    let form = form_urlencoded::parse(data).into_owned().collect();
    let fields = Fields { form: &form, hosts: &hosts, base };
    if let Ok((row, _)) = fields.create(Verb::Bot) {
        assert_hosts(&serde_json::to_value(row).unwrap_or_default());
    }
    if let Ok(update) = fields.update(1) {
        assert_hosts(&serde_json::to_value(update).unwrap_or_default());
    }
    assert!(!clip::decode(data, "").is_ok_and(|audio| audio.len() > 120 * 8_000));
}

/// Checks the URL of each target, wherever it stands.
fn assert_hosts(value: &Value) {
    match value {
        Value::Array(items) => items.iter().for_each(assert_hosts),
        Value::Object(members) => {
            let is_free = |name: &str| matches!(name, "parameters" | "headers");
            members.iter().filter(|(name, _)| !is_free(name)).for_each(|(_, it)| assert_hosts(it));
            if let Some(url) = members.get("url").and_then(Value::as_str) {
                let host = Url::parse(url).ok().and_then(|url| url.host_str().map(str::to_owned));
                assert!(host.is_some_and(|it| it == "bot.example" || it.ends_with(".cdn.example")));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
