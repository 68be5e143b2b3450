//! `[[rule]]`: changes of the messages of trunks.

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashSet;
use sbc_contract::net::Mode;
use sbc_contract::redact::is_secret_header;
use sbc_contract::routing::{HeaderPolicy, RoutingConfig};
use sbc_contract::rules::{self, Action, Attributes, Field, Kind, RuleDirection, Rules, Template};
use sbc_contract::sip::{Method, is_token};
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::{HeaderPattern, HeaderText};
use super::value::Pattern;
use super::{captures, raw};

/// `[[rule]]`
///
/// Manipulates a trunk's SIP messages. Rules run in file order, each on the previous rule's result.
/// [routing.md](routing.md) has examples.
///
/// A rule replaces, removes, sets and adds, in that order; `{FIELD}` is the value before removal.
/// It cannot change headers that the SBC manages ([headers.md](headers.md)).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Rule {
    /// Name in SIP ladders and metrics. Default: `rule-N`.
    name: Option<Spanned<String>>,
    /// The trunks whose messages it changes. Default: all.
    #[serde(default)]
    trunk: Vec<Spanned<String>>,
    /// `"in"`: messages that come from the trunk, before they are routed; `"out"`: messages that go
    /// to it.
    direction: RuleDirection,
    /// Methods of requests (`"INVITE"`) and statuses of responses (`"183"`, `"4xx"`). Default: all
    /// messages.
    #[serde(default)]
    messages: Vec<Spanned<String>>,
    /// Conditions that must all hold: a field and a regular expression that it matches. Fields are
    /// header names, `method`, `status`, `ruri`, `ruri.user`, `ruri.host`, and `from`, `to` and
    /// `pai` likewise, with `.name` for the display name. A field that is absent is empty.
    #[serde(default)]
    when: BTreeMap<String, Spanned<HeaderPattern>>,
    /// Headers to remove; a trailing `*` is a wildcard.
    #[serde(default)]
    remove: Vec<Spanned<Box<str>>>,
    /// Replacements in the values of headers.
    #[serde(default)]
    replace: Vec<Replace>,
    /// Headers to set, replacing existing values. `{FIELD}` inserts a field, and `{{` a brace.
    #[serde(default)]
    set: BTreeMap<Box<str>, Spanned<HeaderText>>,
    /// Headers to add, keeping existing values.
    #[serde(default)]
    add: BTreeMap<Box<str>, Spanned<HeaderText>>,
    /// Names of attributes (`a=`) to remove from SDP.
    #[serde(default)]
    remove_attributes: Vec<Box<str>>,
    /// Replacements in the attributes of SDP.
    #[serde(default)]
    replace_attributes: Vec<ReplaceAttribute>,
    /// Attributes to add to each stream of the SDP, such as `"ptime:20"`.
    #[serde(default)]
    add_attributes: Vec<Box<str>>,
    /// Replaces the status of failure responses, 300 to 699.
    status: Option<Spanned<u16>>,
}

/// `[[rule.replace]]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Replace {
    /// Name of the header.
    header: Spanned<Box<str>>,
    /// Regular expression.
    #[serde(rename = "match")]
    pattern: HeaderPattern,
    /// The replacement for the match; `$1` or `${1}` is the first capture, `$$` a dollar sign.
    with: Spanned<HeaderText>,
}

/// `[[rule.replace-attributes]]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct ReplaceAttribute {
    /// Regular expression on the text after `a=`.
    #[serde(rename = "match")]
    pattern: Pattern,
    /// The replacement for the match.
    with: Spanned<Box<str>>,
}

/// The rules of every trunk.
pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File, routing: &RoutingConfig) -> Rules {
    let mut rules = Rules::default();
    let mut names: HashSet<Arc<str>> = HashSet::new();
    let trunks: HashSet<&str> =
        file.trunk.iter().map(|trunk| trunk.get_ref().name.get_ref().as_str()).collect();
    // A rule applies to a trunk of the proxy only if it names that trunk.
    let mut of_b2bua = trunks.clone();
    if file.has_proxy_routes() {
        for trunk in routing.trunks.iter().filter(|trunk| trunk.mode == Mode::Proxy) {
            of_b2bua.remove(&*trunk.name);
        }
    }
    for (index, raw) in file.rule.iter().enumerate() {
        let (span, raw) = (raw.span(), raw.get_ref());
        if let Some(name) = &raw.name {
            cx.name(name);
        }
        let name = raw.name.as_ref().map(|name| name.get_ref().clone());
        let name: Arc<str> = name.unwrap_or_else(|| format!("rule-{}", index + 1)).into();
        if !names.insert(name.clone()) {
            cx.problem(span.clone(), format!("there are two rules \"{name}\""));
        }
        let actions = actions(cx, raw);
        if actions.is_empty() {
            cx.problem(span, "the rule changes nothing");
        }
        let when = raw.when.iter().filter_map(|(field, pattern)| {
            let known = Field::parse(field);
            if known.is_none() {
                let message =
                    format!("\"{field}\" is not a field: there are headers, {}", Field::WORDS);
                cx.problem(pattern.span(), message);
            }
            Some((known?, pattern.get_ref().expose().clone()))
        });
        let rule = Arc::new(rules::Rule {
            name,
            when: when.collect(),
            kinds: raw.messages.iter().filter_map(|text| kind(cx, text)).collect(),
            actions,
            changed: Arc::default(),
        });
        for trunk in &raw.trunk {
            if !trunks.contains(trunk.get_ref().as_str()) {
                cx.dependent(trunk.span(), format!("there is no trunk \"{}\"", trunk.get_ref()));
            }
        }
        let named: HashSet<&str> = raw.trunk.iter().map(|name| name.get_ref().as_str()).collect();
        for trunk in if named.is_empty() { &of_b2bua } else { &named } {
            rules.push(&Arc::from(*trunk), raw.direction, Arc::clone(&rule));
        }
    }
    rules
}

/// `"INVITE"`, `"183"` or `"4xx"`.
fn kind(cx: &mut Context<'_>, text: &Spanned<String>) -> Option<Kind> {
    let word = text.get_ref();
    let class = word.strip_suffix("xx").and_then(|class| class.parse::<u16>().ok());
    let kind = match (class, word.parse::<u16>()) {
        (Some(class @ 1..=6), _) => Kind::Response(class * 100, class * 100 + 99),
        (_, Ok(status @ 100..=699)) => Kind::Response(status, status),
        _ => Kind::Request(Method::new(&word.to_ascii_uppercase())),
    };
    let known = |method: &Method| Method::KNOWN.contains(method);
    if matches!(&kind, Kind::Request(method) if !known(method)) {
        let message = format!("\"{word}\" is not a method, status or class such as \"4xx\"");
        cx.problem(text.span(), message);
        return None;
    }
    Some(kind)
}

fn actions(cx: &mut Context<'_>, raw: &Rule) -> Vec<Action> {
    let mut actions = Vec::new();
    for Replace { header: name, pattern, with } in &raw.replace {
        let with = Spanned::new(with.span(), Box::<str>::from(with.get_ref().expose()));
        captures::check(cx, pattern.expose(), &with);
        if header(cx, name.get_ref(), name.get_ref(), name.span()) {
            let (header, pattern) = (name.get_ref().clone(), pattern.expose().clone());
            actions.push(Action::Replace { header, pattern, with: with.into_inner() });
        }
    }
    for name in &raw.remove {
        let text = name.get_ref();
        if header(cx, text.strip_suffix('*').unwrap_or(text), text, name.span()) {
            actions.push(Action::Remove(text.clone()));
        }
    }
    for (written, make) in
        [(&raw.set, Action::Set as fn(Box<str>, Template) -> Action), (&raw.add, Action::Add)]
    {
        for (name, value) in written {
            match Template::parse(value.get_ref().expose()) {
                Ok(template) if header(cx, name, name, value.span()) => {
                    actions.push(make(name.clone(), template));
                }
                Ok(_) => {}
                // The message quotes a part of the value.
                Err(_) if is_secret_header(name.as_bytes()) => {
                    let message = format!(
                        "a brace in \"{name}\" begins no field; write {{{{ for a brace itself"
                    );
                    cx.problem(value.span(), message);
                }
                Err(message) => cx.problem(value.span(), message),
            }
        }
    }
    for ReplaceAttribute { pattern, with } in &raw.replace_attributes {
        captures::check(cx, &pattern.0, with);
    }
    let replace = raw.replace_attributes.iter();
    let attributes = Attributes {
        remove: raw.remove_attributes.clone(),
        replace: replace.map(|r| (r.pattern.0.clone(), r.with.get_ref().clone())).collect(),
        add: raw.add_attributes.clone(),
    };
    if !attributes.is_empty() {
        actions.push(Action::Attributes(attributes));
    }
    if let Some(status) = &raw.status {
        if !(300..700).contains(status.get_ref()) {
            cx.problem(status.span(), format!("{} is not a failure status", status.get_ref()));
        }
        actions.push(Action::Status(*status.get_ref()));
    }
    actions
}

/// Whether a rule may write or remove a header.
fn header(cx: &mut Context<'_>, bare: &str, name: &str, span: std::ops::Range<usize>) -> bool {
    let problem = if !is_token(bare) {
        format!("\"{name}\" is not a header name")
    } else if !HeaderPolicy::may_name(name) {
        format!("\"{name}\" names a header that the SBC writes itself")
    } else {
        return true;
    };
    cx.problem(span, problem);
    false
}
