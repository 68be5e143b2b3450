//! `[presence]`: BLF, presence, MWI and stored messages.

use std::sync::Arc;
use std::time::Duration;

use sbc_contract::CallPolicy;
use sbc_contract::presence::rules::Handling;
use sbc_contract::presence::{Lists, MessagePolicy, Policy};
use sbc_contract::registrar::RegistrarPolicy;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::raw;
use super::value::{Span, yes};

/// `[presence]`
///
/// Makes the SBC itself provide BLF (`dialog`), presence, MWI, DND and forwarding buttons, the
/// `reg` event, and offline messages. Without this section, those requests are routed, for example
/// to a PBX. See [office.md](office.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Presence {
    /// Shorter subscriptions and publications are rejected with 423. Default: `"60s"`.
    min_expires: Option<Spanned<Span>>,
    /// Longer expiry times are reduced to this. Default: `"1h"`.
    max_expires: Option<Spanned<Span>>,
    /// Maximum subscriptions in the cluster; the excess is rejected with 503. Default: `1000000`.
    max_subscriptions: Option<Spanned<usize>>,
    /// Maximum subscriptions to one user. Default: `200`.
    max_watchers: Option<Spanned<usize>>,
    /// New subscriptions per second per node. The excess is rejected with 503 and a varying
    /// Retry-After. Default: `500`.
    subscriptions_per_second: Option<Spanned<u32>>,
    /// Whether BLF also shows the remote party of a call. Default: `true`.
    #[serde(default = "yes")]
    show_parties: bool,
    /// Lets users watch users of other domains. Default: `false`.
    #[serde(default)]
    across_domains: bool,
    /// Largest document that a device may publish. Default: `16384`.
    max_document_bytes: Option<Spanned<usize>>,
    /// Maximum messages stored for an offline user; the excess is rejected with 480. 0 disables
    /// storage. Default: `50`.
    messages: Option<Spanned<usize>>,
    /// Bytes of the messages stored for one user, up to 60000. Default: `60000`.
    messages_bytes: Option<Spanned<usize>>,
    /// Retention time of a stored message. Default: `"7d"`.
    messages_age: Option<Spanned<Span>>,
    /// Resource lists.
    #[serde(default)]
    list: Vec<Spanned<List>>,
    /// Lets users decide who sees their presence.
    rules: Option<Spanned<PresenceRules>>,
}

/// `[presence.rules]`
///
/// Applies the [presence rules](xcap.md) that users store through `[xcap]`. The section may be
/// empty.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct PresenceRules {
    /// Action for watchers of a user without stored rules; also `"confirm"`, `"polite-block"` or
    /// `"block"`. Default: `"allow"`.
    #[serde(default)]
    default: DefaultHandling,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum DefaultHandling {
    #[default]
    Allow,
    Confirm,
    PoliteBlock,
    Block,
}

/// `[[presence.list]]`
///
/// A resource list (RFC 4662): a phone watches all members with one subscription to
/// `sip:NAME@DOMAIN`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct List {
    /// Name of the list, `name` or `name@domain`.
    name: Spanned<String>,
    /// Up to 200 users, as `user` or `user@domain`. With `tenants`, all must be in the list's
    /// domain.
    members: Vec<Spanned<String>>,
}

/// Members of one list.
const MEMBERS_MAX: usize = 200;
/// Bytes of all stored messages of a node.
const MESSAGES_BYTES_MAX: usize = 256 << 20;
/// Subscriptions of a node: three for each of 300,000 phones, with room to spare.
const SUBSCRIPTIONS: usize = 1_000_000;

/// The subscriptions to other servers that one shard keeps in memory.
pub(super) fn relayed_max(shards: usize) -> usize {
    SUBSCRIPTIONS.div_ceil(shards.max(1)).max(CallPolicy::default().max_subscriptions)
}

/// The policy of one shard; `None` without the section.
pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    registrar: Option<&RegistrarPolicy>,
    shards: usize,
) -> Option<Policy> {
    let spanned = file.presence.as_ref()?;
    let Some(registrar) = registrar else {
        cx.dependent(spanned.span(), "[presence] needs a [registrar], which knows the users");
        return None;
    };
    let raw = spanned.get_ref();
    let mut seconds = |span: &Option<Spanned<Span>>, default: u64| {
        let span = cx.span(span.as_ref(), Duration::from_secs(default));
        u32::try_from(span.as_secs()).unwrap_or(u32::MAX).max(1)
    };
    let expires_min = seconds(&raw.min_expires, 60);
    let expires_max = seconds(&raw.max_expires, 3_600);
    if expires_min > expires_max {
        cx.problem(spanned.span(), "min-expires is longer than max-expires");
    }
    let shards = shards.max(1);
    let subscriptions = cx.bounded(raw.max_subscriptions.as_ref(), SUBSCRIPTIONS, 1..=10_000_000);
    let per_s = cx.bounded(raw.subscriptions_per_second.as_ref(), 500, 1..=100_000);
    let messages = MessagePolicy {
        count: cx.bounded(raw.messages.as_ref(), 50, 0..=10_000),
        // A row of the replicated table holds 64 KiB.
        bytes: cx.bounded(raw.messages_bytes.as_ref(), 60_000, 1..=60_000),
        age: cx.span(raw.messages_age.as_ref(), Duration::from_secs(7 * 24 * 3_600)),
        bytes_in_all: MESSAGES_BYTES_MAX / shards,
    };
    Some(Policy {
        expires_min,
        expires_default: expires_max,
        expires_max,
        subscriptions_max: subscriptions.div_ceil(shards),
        watchers_max: cx.bounded(raw.max_watchers.as_ref(), 200, 1..=100_000),
        subscriptions_per_s: per_s.div_ceil(u32::try_from(shards).unwrap_or(1)),
        show_parties: raw.show_parties,
        across_domains: raw.across_domains,
        // A tenant does not learn the domains of the others.
        public_domains: if registrar.tenants {
            Arc::default()
        } else {
            registrar.domains.clone().into()
        },
        document_max: cx.bounded(raw.max_document_bytes.as_ref(), 16_384, 1..=60_000),
        messages,
        lists: Arc::new(lists(cx, raw, registrar)),
        without_rules: raw.rules.as_ref().map(|rules| without_rules(cx, rules)),
        ..Policy::default()
    })
}

fn without_rules(cx: &mut Context<'_>, rules: &Spanned<PresenceRules>) -> Handling {
    cx.needs_full_build(rules.span(), "presence rules");
    match rules.get_ref().default {
        DefaultHandling::Allow => Handling::Allow,
        DefaultHandling::Confirm => Handling::Confirm,
        DefaultHandling::PoliteBlock => Handling::PoliteBlock,
        DefaultHandling::Block => Handling::Block,
    }
}

fn lists(cx: &mut Context<'_>, raw: &Presence, registrar: &RegistrarPolicy) -> Lists {
    let mut lists = Lists::new();
    let first = registrar.domains.first().map_or("", |d| d);
    for list in &raw.list {
        let list = list.get_ref();
        if list.members.is_empty() || list.members.len() > MEMBERS_MAX {
            let message = format!("a list has 1 to {MEMBERS_MAX} members");
            cx.problem(list.name.span(), message);
        }
        if let Some(message) = super::tenants::ambiguity(&list.name, registrar) {
            cx.mistake(list.name.span(), message);
        }
        let name = address(cx, &list.name, first, registrar);
        let tenant = name.rsplit('@').next().filter(|_| registrar.tenants);
        let mut members = Vec::new();
        for text in &list.members {
            let member = address(cx, text, tenant.unwrap_or(first), registrar);
            // Every user of the list's domain may subscribe to it.
            if tenant.is_some() && member.rsplit('@').next() != tenant && !raw.across_domains {
                let message =
                    format!("{member} is left out of the list {name}: it is of another tenant");
                cx.mistake(text.span(), message);
                continue;
            }
            members.push(member);
        }
        if lists.insert(name, members).is_some() {
            let message = format!("there are two lists \"{}\"", list.name.get_ref());
            cx.problem(list.name.span(), message);
        }
    }
    lists
}

/// `user@domain`, with `domain` if the text has none.
fn address(
    cx: &mut Context<'_>,
    text: &Spanned<String>,
    domain: &str,
    registrar: &RegistrarPolicy,
) -> Box<str> {
    let (user, host) = text.get_ref().rsplit_once('@').unwrap_or((text.get_ref(), domain));
    if user.is_empty() || !registrar.serves(host) {
        cx.problem(text.span(), format!("\"{}\" is not of a domain served", text.get_ref()));
    }
    format!("{user}@{}", host.to_ascii_lowercase()).into()
}
