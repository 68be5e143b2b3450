//! `[speech]`: the voice of `<Say>`.

use std::path::PathBuf;

use sbc_http::Endpoint;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::{SecretText, UrlText};
use super::services;

/// `[speech]`
///
/// Text-to-speech for a [bot's `<Say>`](bot-webhook.md#speech), through `command` or `url`. Without
/// this section, `<Say>` is skipped. Only the node's own file can set it, so that API clients
/// cannot run programs.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Speech {
    /// A program and its arguments, such as
    /// `["espeak-ng", "-v", "{language}", "--stdin", "--stdout"]`. It reads the text and writes WAV
    /// or MP3. `{language}` and `{voice}` come from the `<Say>`.
    command: Option<Spanned<Vec<String>>>,
    /// A service that receives `{"text": …, "language": …, "voice": …}` by POST, and returns WAV or
    /// MP3.
    url: Option<Spanned<UrlText>>,
    /// CA bundle (PEM) that verifies `url`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Key of `Sbc-Signature`. Default: none.
    secret: Option<Spanned<SecretText>>,
    /// Sent as `Authorization: Bearer`. Default: none.
    token: Option<Spanned<SecretText>>,
    /// Language for a `<Say>` that specifies none. Default: `"en-US"`.
    language: Option<String>,
}

/// `[speech]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpeechConfig {
    pub engine: SpeechEngine,
    pub language: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpeechEngine {
    Command(Vec<String>),
    Service(Endpoint),
}

pub(super) fn convert(cx: &mut Context<'_>, section: &Spanned<Speech>) -> Option<SpeechConfig> {
    cx.needs_full_build(section.span(), "gateway to bots");
    let Speech { command, url, ca, secret, token, language } = section.get_ref();
    let engine = match (command, url) {
        (Some(command), None) => {
            if ca.is_some() || secret.is_some() || token.is_some() {
                cx.problem(section.span(), "ca, secret and token belong to a url");
            }
            match command.get_ref().first() {
                Some(program) if !program.is_empty() && !program.contains(['{', ' ']) => {}
                Some(_) | None => cx.problem(
                    command.span(),
                    "the command is a list: the program, and then each argument by itself",
                ),
            }
            SpeechEngine::Command(command.get_ref().clone())
        }
        (None, Some(url)) => {
            let (ca, secret, token) = (ca.as_ref(), secret.as_ref(), token.as_ref());
            SpeechEngine::Service(services::endpoint(cx, url, ca, secret, token))
        }
        (Some(_), Some(_)) | (None, None) => {
            cx.problem(section.span(), "speech takes either a command or a url");
            return None;
        }
    };
    Some(SpeechConfig { engine, language: language.clone().unwrap_or_else(|| "en-US".to_owned()) })
}
