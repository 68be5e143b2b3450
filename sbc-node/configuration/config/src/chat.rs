//! `[chat]`: chat rooms by SIP MESSAGE.

use std::sync::Arc;

use sbc_contract::ChatPolicy;
use sbc_contract::presence::Policy;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::raw;

const DEFAULT_PREFIX: &str = "chat-";
const PREFIX_BYTES_MAX: usize = 16;

/// `[chat]`
///
/// [Chat rooms](chat.md), which users create and join by commands in a MESSAGE. The section may be
/// empty. It needs `[presence]`, whose stored messages carry the texts to the members.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Chat {
    /// A MESSAGE is for a room if its user name begins with this text. Default: `"chat-"`.
    prefix: Option<Spanned<String>>,
    /// Maximum rooms in one domain, up to 1000. Default: `100`.
    max_rooms: Option<Spanned<usize>>,
    /// Maximum members of a room, including invited users, up to 200. Default: `50`.
    max_members: Option<Spanned<usize>>,
}

pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    presence: Option<&Policy>,
) -> Option<Arc<ChatPolicy>> {
    let section = file.chat.as_ref()?;
    cx.needs_full_build(section.span(), "chat rooms");
    if presence.is_none_or(|presence| presence.messages.count == 0) {
        cx.problem(section.span(), "[chat] needs [presence] with stored messages");
    }
    let raw = section.get_ref();
    Some(Arc::new(ChatPolicy {
        prefix: raw.prefix.as_ref().map_or(DEFAULT_PREFIX.into(), |text| prefix(cx, text)),
        rooms_max: cx.bounded(raw.max_rooms.as_ref(), 100, 1..=1_000),
        members_max: cx.bounded(raw.max_members.as_ref(), 50, 2..=200),
    }))
}

fn prefix(cx: &mut Context<'_>, text: &Spanned<String>) -> Box<str> {
    let prefix = text.get_ref();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    // A prefix of digits would take the texts for phone numbers.
    if !prefix.starts_with(|c: char| c.is_ascii_alphabetic())
        || prefix.len() > PREFIX_BYTES_MAX
        || !prefix.bytes().all(is_allowed)
    {
        let rule = "a prefix begins with a letter, and has up to 16 letters, digits and the characters - _ and .";
        cx.problem(text.span(), rule);
    }
    prefix.to_ascii_lowercase().into()
}
