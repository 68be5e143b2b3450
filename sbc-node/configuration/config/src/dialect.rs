//! The keys of a trunk's dialect, converted for the routing core.

use std::sync::Arc;

use sbc_contract::routing::{CallerHeader, Dialect, OwnUser, SessionTimerMode, TrunkConfig};
use sbc_contract::sip::UriRef;
use toml::Spanned;

use super::convert::Context;
use super::raw;

pub(super) fn convert(cx: &mut Context<'_>, raw: &raw::Trunk) -> Dialect {
    let from_user = raw.from_user.as_ref().map(|user| own_user(cx, user, raw));
    let usual =
        if from_user.is_some() { CallerHeader::PPreferredIdentity } else { CallerHeader::None };
    if let Some(user) = raw.contact_user.as_ref().filter(|user| user.get_ref() == "{number}")
        && from_user.as_ref().is_some_and(|user| *user != OwnUser::Number)
    {
        cx.dependent(user.span(), "{number} is the number in From, which from-user replaces");
    }
    Dialect {
        contact_user: raw.contact_user.as_ref().map(|user| own_user(cx, user, raw)),
        contact_host: raw.contact_host.as_ref().map(|host| host_name(cx, host)),
        trunk_group: trunk_group(cx, raw),
        from_user,
        caller_in: raw.caller_in.unwrap_or(usual),
        // The other fields are plain keys.
        ..Dialect::default()
    }
}

fn own_user(cx: &mut Context<'_>, user: &Spanned<String>, trunk: &raw::Trunk) -> OwnUser {
    match user.get_ref().as_str() {
        "{number}" => OwnUser::Number,
        "{account}" => {
            if trunk.register.is_empty() && trunk.credentials.is_empty() {
                cx.dependent(user.span(), "{account} needs a trunk with register or credentials");
            }
            OwnUser::Account
        }
        text => {
            if !text.bytes().all(|byte| is_plain(byte) || b"#%;=".contains(&byte)) {
                let message = format!(
                    "\"{text}\" is neither a user part nor \"{{account}}\" nor \"{{number}}\""
                );
                cx.problem(user.span(), message);
            }
            OwnUser::Text(text.into())
        }
    }
}

/// Whether a byte may stand in a user part and in the value of its parameters (RFC 4904 §5).
fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.!~*'()/&+$".contains(&byte)
}

fn host_name(cx: &mut Context<'_>, host: &Spanned<String>) -> Arc<str> {
    let text = host.get_ref();
    if !UriRef::parse(&format!("sip:{text}")).is_ok_and(|uri| uri.host() == text) {
        cx.problem(host.span(), format!("\"{text}\" is not a host name without a port"));
    }
    text.as_str().into()
}

fn trunk_group(cx: &mut Context<'_>, raw: &raw::Trunk) -> Option<Arc<str>> {
    if let (None, Some(context)) = (&raw.tgrp, &raw.trunk_context) {
        cx.dependent(context.span(), "trunk-context needs tgrp");
        return None;
    }
    let mut params = String::new();
    for (name, value) in [("tgrp", &raw.tgrp), ("trunk-context", &raw.trunk_context)] {
        let Some(value) = value else { continue };
        let text = value.get_ref();
        if text.is_empty() || !text.bytes().all(is_plain) {
            cx.problem(value.span(), format!("\"{text}\" cannot be the value of {name}"));
        }
        params.extend([";", name, "=", text]);
    }
    (!params.is_empty()).then(|| params.into())
}

/// Reports a trunk whose calls another one would get, because both have one `contact-host` at the same peers.
pub(super) fn check_hosts(cx: &mut Context<'_>, file: &raw::File, trunks: &[TrunkConfig]) {
    let mut by_host = hashbrown::HashMap::<_, Vec<&TrunkConfig>>::new();
    for (raw, trunk) in file.trunk.iter().zip(trunks).filter(|(_, trunk)| trunk.outbound_only) {
        let Some(host) = &raw.get_ref().contact_host else { continue };
        let known = by_host.entry(host.get_ref().to_ascii_lowercase()).or_default();
        let is_same =
            |it: &&&TrunkConfig| it.interface == trunk.interface && it.peers == trunk.peers;
        if let Some(first) = known.iter().find(is_same) {
            let message = format!("trunk \"{}\" has this contact-host too", first.name);
            cx.problem(host.span(), message);
        }
        known.push(trunk);
    }
}

pub(super) fn takes_reinvites(cx: &mut Context<'_>, file: &raw::File, raw: &raw::Trunk) -> bool {
    let Some(key) = raw.reinvite.as_ref().filter(|key| !*key.get_ref()) else { return true };
    if raw.session_timer.mode.is_some_and(|mode| mode != SessionTimerMode::Off) {
        cx.dependent(key.span(), "a trunk with reinvite = false has no session timer");
    }
    if file.calls.anchor_media == Some(false) {
        cx.dependent(key.span(), "reinvite = false needs calls.anchor-media");
    }
    if raw.is_inside() {
        cx.dependent(key.span(), "reinvite = false is for a trunk with SIP peers");
    }
    false
}
