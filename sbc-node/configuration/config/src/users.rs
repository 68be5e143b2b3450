//! `[[user]]`, converted for the core's registrar.

use std::sync::Arc;
use std::time::Duration;

use sbc_contract::registrar::{APPEARANCES_MAX, RegistrarPolicy, User, UserSettings, Users};
use sbc_lists::users::{RING_S, Row};
use sbc_policy::users::Source;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::raw;
use super::secret::SecretText;
use super::value::Span;

/// `[[user]]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct UserText {
    /// User name of the digest.
    name: Spanned<String>,
    /// The only domain of the user. Default: with `tenants` the first domain, otherwise all.
    domain: Option<Spanned<String>>,
    /// Hex of MD5 of `name:realm:password`.
    ha1_md5: Option<Spanned<SecretText>>,
    /// Hex of SHA-256 of `name:realm:password`. With `auth`, a user needs one of the two hashes,
    /// unless `locked` or `forward` is set. A user without a hash cannot authenticate.
    ha1_sha256: Option<Spanned<SecretText>>,
    /// Blocks authentication. The user keeps its `addresses` and `aliases`. Default: `false`.
    #[serde(default)]
    locked: bool,
    /// Addresses of record that the user may register and call from; `user` or
    /// `user@domain`. Default: the name at every domain.
    #[serde(default)]
    addresses: Vec<Spanned<String>>,
    /// DIDs and other names that ring the user's first address. `"+4930555*"` is a DID range; calls
    /// to it keep the dialled number in the Request-URI.
    #[serde(default)]
    aliases: Vec<Spanned<String>>,
    /// The number that carriers and PBXs see when the user calls. Default: the name in From.
    caller_id: Option<Spanned<String>>,
    /// Number of [shared line](office.md#shared-lines) appearances, up to 24. Needs `[presence]`. Default:
    /// `0`.
    appearances: Option<Spanned<u8>>,
    /// Forwards all calls to this number or user. `sbcctl users set` and feature codes can change
    /// the forwarding and DND settings.
    forward: Option<Spanned<String>>,
    /// Forwarding target when the user is busy or declines.
    forward_busy: Option<Spanned<String>>,
    /// Forwarding target when nobody answers within `ring-time`.
    forward_no_answer: Option<Spanned<String>>,
    /// Forwarding target while no phone is registered.
    forward_offline: Option<Spanned<String>>,
    /// The phones do not ring; callers hear that the user is busy. Default: `false`.
    #[serde(default)]
    do_not_disturb: bool,
    /// Ring time, 5s to 10m. Default: `"20s"` with `forward-no-answer`, otherwise the
    /// `ring-timeout` of their trunk.
    ring_time: Option<Spanned<Span>>,
    /// The user may call with any From, like all users of a trunk with `foreign-callers`. Default:
    /// `false`.
    #[serde(default)]
    foreign_callers: bool,
    /// In a cluster, lets `sbcctl users` and the console override or remove this entry. Ignored
    /// with `locked` or `foreign-callers`. Default: `false`.
    #[serde(default)]
    editable: bool,
}

impl UserText {
    /// The cluster cannot store a lock or `foreign-callers`, so with these the entry stays in charge.
    fn is_editable(&self, file: &raw::File) -> bool {
        self.editable && file.cluster.is_some() && !self.locked && !self.foreign_callers
    }

    /// The entry in the form of a line of the users file. `user` and `aliases` are its converted values.
    fn row(&self, policy: &RegistrarPolicy, user: User, aliases: &[Box<str>]) -> Row {
        let realm = match (policy.tenants, &self.domain) {
            (true, Some(domain)) => Some(domain.get_ref().to_ascii_lowercase()),
            (true, None) => policy.domains.first().map(ToString::to_string),
            (false, _) => policy.auth.as_ref().map(|auth| auth.realm.clone()),
        };
        let has_usual_addresses =
            self.addresses.is_empty() && (policy.tenants || self.domain.is_none());
        let addresses = if has_usual_addresses { Vec::new() } else { user.aors };
        Row {
            name: self.name.get_ref().clone(),
            realm: realm.unwrap_or_default(),
            md5: user.md5.map(String::from),
            sha256: user.sha256.map(String::from),
            addresses: addresses.into_iter().map(String::from).collect(),
            aliases: aliases.iter().map(ToString::to_string).collect(),
            caller_id: user.caller_id.map(String::from),
            appearances: user.appearances.into(),
            settings: user.settings.as_deref().cloned().unwrap_or_default(),
        }
    }
}

/// Reports editable users whose name or alias is taken.
pub(super) fn check_editable(cx: &mut Context<'_>, file: &raw::File, source: &Source) {
    let texts = file.user.iter().map(Spanned::get_ref);
    let editable: Vec<&UserText> = texts.filter(|text| text.is_editable(file)).collect();
    for (index, fault) in source.editable_faults() {
        cx.problem(editable.get(index).map_or(0..0, |text| text.name.span()), fault);
    }
}

/// The fixed users of a file, and its editable ones.
pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    policy: &RegistrarPolicy,
) -> (Users, Vec<Row>) {
    let mut users = Users::default();
    let mut editable = Vec::new();
    for text in &file.user {
        let text = text.get_ref();
        let name = text.name.get_ref().as_str();
        if name.is_empty() || name.contains(['@', '"', '\\', ':']) {
            cx.problem(text.name.span(), format!("\"{name}\" is not a user name"));
        }
        let has_ha1 = text.ha1_md5.is_some() || text.ha1_sha256.is_some();
        if policy.auth.is_some() && !has_ha1 && !text.locked && text.forward.is_none() {
            cx.problem(
                text.name.span(),
                format!("user \"{name}\" has neither ha1-md5 nor ha1-sha256"),
            );
        }
        let domains = domains_of(cx, text, policy);
        let aors: Vec<Box<str>> = if text.addresses.is_empty() {
            domains.iter().map(|d| format!("{name}@{d}").into()).collect()
        } else {
            addresses(cx, &text.addresses, &domains)
        };
        let aliases = addresses(cx, &text.aliases, &domains);
        let mut md5 = ha1(cx, text.ha1_md5.as_ref(), 32);
        let mut sha256 = ha1(cx, text.ha1_sha256.as_ref(), 64);
        let mut withdrawn = None;
        if text.locked {
            withdrawn =
                Some(Box::new(User { md5: md5.take(), sha256: sha256.take(), ..User::default() }));
            if policy.auth.is_none() {
                cx.problem(text.name.span(), "locked keeps nobody out while auth is off");
            }
        }
        let user = User {
            md5,
            sha256,
            sha512_256: None,
            withdrawn,
            aors,
            foreign_callers: text.foreign_callers,
            caller_id: target(cx, text.caller_id.as_ref()),
            appearances: appearances(cx, file, text),
            settings: settings(cx, text),
        };
        if text.is_editable(file) {
            editable.push(text.row(policy, user, &aliases));
            continue;
        }
        for alias in aliases {
            let Some(first) = user.aors.first() else { continue };
            if !users.alias(&alias, first) {
                cx.problem(text.name.span(), format!("the alias \"{alias}\" is taken"));
            }
        }
        let key = match domains.first().filter(|_| policy.tenants) {
            Some(domain) => format!("{name}@{domain}"),
            None => name.to_owned(),
        };
        if !users.insert(&key, user) {
            cx.problem(text.name.span(), format!("the user \"{name}\" is there twice"));
        }
    }
    super::queues::add_users(cx, file, policy, &mut users);
    (users, editable)
}

/// The domains that a user belongs to.
fn domains_of(cx: &mut Context<'_>, text: &UserText, policy: &RegistrarPolicy) -> Vec<Box<str>> {
    let Some(domain) = &text.domain else {
        if let Some(message) = super::tenants::ambiguity(&text.name, policy) {
            cx.warning(
                text.name.span(),
                format!("{message} by the setting domain; the first one applies"),
            );
        }
        let all = if policy.tenants { 1 } else { policy.domains.len() };
        return policy.domains.iter().take(all).cloned().collect();
    };
    if !policy.serves(domain.get_ref()) {
        let message = format!("the domain \"{}\" is not served", domain.get_ref());
        cx.problem(domain.span(), message);
    }
    vec![domain.get_ref().to_ascii_lowercase().into()]
}

fn appearances(cx: &mut Context<'_>, file: &raw::File, text: &UserText) -> u8 {
    let Some(given) = &text.appearances else { return 0 };
    let keys = *given.get_ref();
    if keys > APPEARANCES_MAX {
        cx.problem(given.span(), format!("appearances is 0 to {APPEARANCES_MAX}"));
    } else if keys > 0 && file.presence.is_none() {
        cx.problem(given.span(), "a shared line needs [presence]");
    }
    keys.min(APPEARANCES_MAX)
}

/// The call settings of a user; `None` if nothing is set.
fn settings(cx: &mut Context<'_>, text: &UserText) -> Option<Arc<UserSettings>> {
    let ring = text.ring_time.as_ref().map(|span| {
        let ring = cx.span(Some(span), Duration::ZERO);
        if !RING_S.contains(&ring.as_secs()) {
            cx.problem(span.span(), "ring-time is 5s to 10m");
        }
        ring
    });
    let settings = UserSettings {
        always: target(cx, text.forward.as_ref()),
        busy: target(cx, text.forward_busy.as_ref()),
        no_answer: target(cx, text.forward_no_answer.as_ref()),
        offline: target(cx, text.forward_offline.as_ref()),
        do_not_disturb: text.do_not_disturb,
        ring,
    };
    (settings != UserSettings::default()).then(|| Arc::new(settings))
}

/// A number or user that calls go to.
pub(super) fn target(cx: &mut Context<'_>, text: Option<&Spanned<String>>) -> Option<Box<str>> {
    let text = text?;
    if !UserSettings::is_target(text.get_ref()) {
        cx.problem(text.span(), format!("\"{}\" is neither a number nor a user", text.get_ref()));
    }
    Some(text.get_ref().as_str().into())
}

/// Addresses of a user with these domains, given as `user@domain` or as a user at the first one.
fn addresses(
    cx: &mut Context<'_>,
    texts: &[Spanned<String>],
    domains: &[Box<str>],
) -> Vec<Box<str>> {
    let first = domains.first().map_or("", |d| d);
    let mut all = Vec::new();
    for text in texts {
        let (user, host) = text.get_ref().split_once('@').unwrap_or((text.get_ref(), first));
        if user.is_empty() || !domains.iter().any(|domain| domain.eq_ignore_ascii_case(host)) {
            let message = format!("\"{}\" is not of a domain served for this user", text.get_ref());
            cx.problem(text.span(), message);
        }
        all.push(format!("{user}@{}", host.to_ascii_lowercase()).into());
    }
    all
}

pub(super) fn ha1(
    cx: &mut Context<'_>,
    text: Option<&Spanned<SecretText>>,
    digits: usize,
) -> Option<Box<str>> {
    let text = text?;
    let hex = text.get_ref().expose().bytes().all(|b| b.is_ascii_hexdigit());
    if !hex || text.get_ref().expose().len() != digits {
        cx.problem(text.span(), format!("an HA1 of this kind has {digits} hexadecimal digits"));
    }
    Some(text.get_ref().expose().to_ascii_lowercase().into())
}
