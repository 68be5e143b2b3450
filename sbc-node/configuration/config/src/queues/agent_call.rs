//! Converts the keys of a queue that concern the call to an agent.

use std::time::Duration;

use sbc_queue_types::Acceptance;
use toml::Spanned;

use super::exits::key_of;
use super::raw::QueueText;
use crate::audio::sound_name;
use crate::convert::Context;
use crate::raw::File;

const LABEL_CHARS_MAX: usize = 32;
const ACCEPT_TIME: Duration = Duration::from_secs(10);

pub(super) fn label(cx: &mut Context<'_>, text: &QueueText) -> Option<Box<str>> {
    let label = text.label.as_ref()?;
    let own = label.get_ref();
    if !(1..=LABEL_CHARS_MAX).contains(&own.chars().count()) || own.contains(char::is_control) {
        cx.problem(
            label.span(),
            format!("a label has 1 to {LABEL_CHARS_MAX} printable characters"),
        );
    }
    Some(own.as_str().into())
}

pub(super) fn acceptance(
    cx: &mut Context<'_>,
    file: &File,
    text: &QueueText,
) -> Option<Acceptance> {
    let Some(sound) = &text.accept_sound else {
        let key = text.accept_key.as_ref().map(Spanned::span);
        if let Some(span) = key.or(text.accept_time.as_ref().map(Spanned::span)) {
            cx.dependent(
                span,
                "accept-key and accept-time need an accept-sound, which asks for the DTMF digit",
            );
        }
        return None;
    };
    let key = text.accept_key.as_ref().map_or('1', |key| key_of(cx, key));
    let timeout = cx.span(text.accept_time.as_ref(), ACCEPT_TIME);
    if let Some(text) = text.accept_time.as_ref().filter(|_| !(1..=60).contains(&timeout.as_secs()))
    {
        cx.problem(text.span(), "accept-time is 1s to 1m");
    }
    Some(Acceptance { sound: sound_name(cx, file, sound), key, timeout })
}
