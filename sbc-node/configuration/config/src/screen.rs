//! `[[screen]]`: rules about the numbers that callers present.

use std::path::PathBuf;
use std::sync::Arc;

use sbc_contract::routing::{
    Number, NumberList, NumberPattern, NumberSet, ScreenAction, ScreenConditions, ScreenRule,
    TrunkConfig,
};
use sbc_contract::stir::{Attestation, AttestationPolicy};
use sbc_policy::screening_lists::{CountryCodes, LISTS};
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::value::Span;
use super::{raw, stir};

/// Each call passes the rules one by one.
const RULES_MAX: usize = 1_000;

/// `[[screen]]`
///
/// A rule about the numbers in From and P-Asserted-Identity of a new call. The first rule whose conditions
/// all hold decides. See [screening.md](screening.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Screen {
    /// For CDRs, metrics and `calls explain`. Default: `screen-N`.
    name: Option<Spanned<String>>,
    /// Source trunks or trunk templates. Default: any.
    #[serde(default)]
    pub(super) source: Vec<Spanned<String>>,
    /// The caller's tenants. Default: any.
    #[serde(default)]
    tenant: Vec<Box<str>>,
    /// The number begins with one of these. Default: any.
    #[serde(default)]
    caller: Vec<Spanned<String>>,
    /// The number has one of these lengths, without `+`. Default: any.
    #[serde(default)]
    digits: Vec<usize>,
    /// The number is in this [file](screening.md#lists), which is reread when it changes. Default: any.
    list: Option<Spanned<PathBuf>>,
    /// Raises an alarm when the file of `list` is older than this, such as `"2d"`. Default: no limit.
    max_age: Option<Spanned<Span>>,
    /// Whether the caller [owns the number](screening.md#own-numbers). Default: any.
    own: Option<bool>,
    /// Results of the verification: `"TN-Validation-Passed"`, `"TN-Validation-Failed"`,
    /// `"No-TN-Validation"`. Default: any.
    #[serde(default)]
    verstat: Vec<Verstat>,
    /// Verified attestation levels: `"A"`, `"B"`, `"C"`, or `"none"`. Default: any.
    #[serde(default)]
    attestation: Vec<Level>,
    /// This `[[lookup]]` finds the number. Default: any.
    lookup: Option<Spanned<String>>,
    /// Conditions under which the rule does not apply.
    unless: Option<Spanned<Exception>>,
    /// `"pass"`, `"refuse"` (403), `"withhold"`, `"replace"` (by the trunk's `caller-id`), `"block"` (603+)
    /// or `"count"`.
    then: Spanned<Action>,
    /// The contact for complaints of blocked callers: an HTTPS URL, an e-mail address, a number in E.164, or one of
    /// each. Needed by `"block"`.
    #[serde(default)]
    redress: Vec<Spanned<String>>,
    /// The role of the network that blocks: `"LN"` originating, `"TN"` transit, `"RLN"` terminating, `"LPN"`
    /// or `"RPN"` the caller's or callee's private network. Default: `"RLN"`.
    location: Option<Spanned<String>>,
}

/// `[screen.unless]`
///
/// The rule does not apply if all of these conditions hold.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Exception {
    /// As in `[[screen]]`. Default: any.
    #[serde(default)]
    source: Vec<Spanned<String>>,
    /// As in `[[screen]]`. Default: any.
    #[serde(default)]
    tenant: Vec<Box<str>>,
    /// As in `[[screen]]`. Default: any.
    #[serde(default)]
    caller: Vec<Spanned<String>>,
    /// As in `[[screen]]`. Default: any.
    #[serde(default)]
    digits: Vec<usize>,
    /// As in `[[screen]]`. Default: any.
    list: Option<Spanned<PathBuf>>,
    /// As in `[[screen]]`. Default: no limit.
    max_age: Option<Spanned<Span>>,
    /// As in `[[screen]]`. Default: any.
    own: Option<bool>,
    /// As in `[[screen]]`. Default: any.
    #[serde(default)]
    verstat: Vec<Verstat>,
    /// As in `[[screen]]`. Default: any.
    #[serde(default)]
    attestation: Vec<Level>,
    /// As in `[[screen]]`. Default: any.
    lookup: Option<Spanned<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Action {
    Pass,
    Refuse,
    Withhold,
    Replace,
    Block,
    Count,
}

#[derive(Clone, Copy, Debug, Deserialize)]
enum Verstat {
    #[serde(rename = "TN-Validation-Passed")]
    Passed,
    #[serde(rename = "TN-Validation-Failed")]
    Failed,
    #[serde(rename = "No-TN-Validation")]
    Missing,
}

#[derive(Clone, Copy, Debug, Deserialize)]
enum Level {
    A,
    B,
    C,
    #[serde(rename = "none")]
    Unsigned,
}

impl Verstat {
    fn as_str(self) -> &'static str {
        match self {
            Verstat::Passed => "TN-Validation-Passed",
            Verstat::Failed => "TN-Validation-Failed",
            Verstat::Missing => "No-TN-Validation",
        }
    }
}

impl Level {
    fn attestation(self) -> Option<Attestation> {
        match self {
            Level::A => Some(Attestation::Full),
            Level::B => Some(Attestation::Partial),
            Level::C => Some(Attestation::Gateway),
            Level::Unsigned => None,
        }
    }
}

impl Screen {
    /// The rule's own conditions, which have the keys of an exception.
    fn conditions(&self) -> Exception {
        Exception {
            source: self.source.clone(),
            tenant: self.tenant.clone(),
            caller: self.caller.clone(),
            digits: self.digits.clone(),
            list: self.list.clone(),
            max_age: self.max_age.clone(),
            own: self.own,
            verstat: self.verstat.clone(),
            attestation: self.attestation.clone(),
            lookup: self.lookup.clone(),
        }
    }
}

pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    trunks: &[TrunkConfig],
) -> Vec<ScreenRule> {
    if let Some(rule) = file.screen.get(RULES_MAX) {
        cx.problem(rule.span(), format!("there are more than {RULES_MAX} screening rules"));
    }
    let codes = CountryCodes::of(trunks.iter().flat_map(|trunk| &trunk.translate_in));
    let mut rules: Vec<ScreenRule> = Vec::new();
    for (number, raw) in (1..).zip(file.screen.iter().map(Spanned::get_ref)) {
        let mut name = format!("screen-{number}");
        if let Some(given) = &raw.name {
            cx.name(given);
            name.clone_from(given.get_ref());
        }
        if rules.iter().any(|rule| *rule.name == *name) {
            let location = raw.name.as_ref().map_or(raw.then.span(), Spanned::span);
            cx.problem(location, format!("there are two screening rules \"{name}\""));
        }
        let rule = ScreenRule {
            name: name.into(),
            when: conditions(cx, file, &raw.conditions(), &codes),
            unless: raw
                .unless
                .as_ref()
                .map(|unless| conditions(cx, file, unless.get_ref(), &codes)),
            action: action(cx, raw),
        };
        check_trunks(cx, file, raw, &rule, trunks);
        rules.push(rule);
    }
    warn_of_unchecked_attestation(cx, file, &rules, trunks);
    rules
}

fn conditions(
    cx: &mut Context<'_>,
    file: &raw::File,
    raw: &Exception,
    codes: &CountryCodes,
) -> ScreenConditions {
    if let (Some(max_age), None) = (&raw.max_age, &raw.list) {
        cx.problem(max_age.span(), "max-age needs list");
    }
    stir::check_sources(cx, file, &raw.source);
    if let Some(name) = &raw.lookup
        && !file.lookup.iter().any(|lookup| lookup.get_ref().name.get_ref() == name.get_ref())
    {
        cx.dependent(name.span(), format!("there is no lookup \"{name}\""));
    }
    let blocks = raw.caller.iter().map(|prefix| {
        Spanned::new(prefix.span(), format!("{}*", prefix.get_ref().trim_end_matches('*')))
    });
    ScreenConditions {
        sources: raw.source.iter().map(|name| name.get_ref().as_str().into()).collect(),
        tenants: raw.tenant.clone(),
        prefixes: number_set(cx, &blocks.collect::<Vec<_>>()),
        digits: raw.digits.clone(),
        list: raw.list.as_ref().map(|path| list(cx, file, path, codes)),
        list_max_age: raw.max_age.as_ref().map(|max_age| max_age.get_ref().0),
        is_own: raw.own,
        verstats: raw.verstat.iter().map(|verstat| verstat.as_str()).collect(),
        attestations: raw.attestation.iter().map(|level| level.attestation()).collect(),
        lookup: raw.lookup.as_ref().map(|name| name.get_ref().as_str().into()),
    }
}

fn list(
    cx: &mut Context<'_>,
    file: &raw::File,
    path: &Spanned<PathBuf>,
    codes: &CountryCodes,
) -> Arc<NumberList> {
    // These nodes screen no calls, and need not have the file.
    if file.is_witness() || super::fleet::is_front(file) {
        return Arc::default();
    }
    let opened = LISTS.of(&cx.path(path.get_ref()), codes);
    // Another program writes the file, and its failure must not keep a node from starting.
    for line in opened.faults.lines() {
        cx.mistake(path.span(), format!("{}: {line}", path.get_ref().display()));
    }
    if let Some(warning) = opened.warning {
        cx.warning(path.span(), format!("{}: {warning}", path.get_ref().display()));
    }
    opened.list
}

fn number_set(cx: &mut Context<'_>, texts: &[Spanned<String>]) -> Option<NumberSet> {
    if texts.is_empty() {
        return None;
    }
    let pattern = |text: &Spanned<String>| {
        let parsed = text.get_ref().parse::<NumberPattern>();
        parsed.inspect_err(|error| cx.problem(text.span(), error.to_string())).ok()
    };
    Some(texts.iter().filter_map(pattern).collect())
}

/// `callers` of a trunk.
pub(super) fn own_numbers(
    cx: &mut Context<'_>,
    texts: &[Spanned<String>],
) -> Option<Arc<NumberSet>> {
    number_set(cx, texts).map(Arc::new)
}

/// `caller-id` of a trunk.
pub(super) fn caller_id(cx: &mut Context<'_>, text: &Spanned<String>) -> Option<Arc<str>> {
    let parsed = text.get_ref().parse::<Number>();
    let number = parsed.inspect_err(|error| cx.problem(text.span(), error.to_string())).ok()?;
    Some(number.to_string().into())
}

fn action(cx: &mut Context<'_>, raw: &Screen) -> ScreenAction {
    let then = *raw.then.get_ref();
    if let Some(key) = raw.redress.first().or(raw.location.as_ref())
        // A rule that will block is often watched with "count" first.
        && !matches!(then, Action::Block | Action::Count)
    {
        cx.problem(key.span(), "redress and location need then = \"block\"");
    }
    match then {
        Action::Pass => ScreenAction::Pass,
        Action::Refuse => ScreenAction::Refuse,
        Action::Withhold => ScreenAction::Withhold,
        Action::Replace => ScreenAction::Replace,
        Action::Block => ScreenAction::Block(block_reason(cx, raw).into()),
        Action::Count => ScreenAction::Count,
    }
}

/// The Reason header of a 603+ (ATIS-1000099).
fn block_reason(cx: &mut Context<'_>, raw: &Screen) -> String {
    if raw.redress.is_empty() {
        cx.problem(raw.then.span(), "\"block\" needs redress, where a blocked caller can complain");
    }
    let mut text = String::from("v=analytics1");
    for contact in &raw.redress {
        match redress_kind(contact.get_ref()) {
            Some(kind) if text.contains(&format!(";{kind}=")) => {
                cx.problem(contact.span(), format!("redress has a {kind} already"));
            }
            Some(kind) => text.push_str(&format!(";{kind}={contact}")),
            None => cx.problem(
                contact.span(),
                "redress is an https:// URL, an e-mail address or a number with +, without blanks, quotes and ;",
            ),
        }
    }
    let location = raw.location.as_ref().map_or("RLN", |location| location.get_ref());
    if let Some(given) = &raw.location
        && !["LN", "TN", "RLN", "LPN", "RPN"].contains(&location)
    {
        cx.problem(given.span(), "location is \"LN\", \"TN\", \"RLN\", \"LPN\" or \"RPN\"");
    }
    format!("SIP;cause=603;text=\"{text}\";location={location}")
}

/// The name of the attribute for a contact; `None` if it is of no known kind, or would break the header.
fn redress_kind(contact: &str) -> Option<&'static str> {
    let is_digits = |digits: &str| !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    if !contact.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"\\;".contains(&byte)) {
        None
    } else if contact.starts_with("https://") {
        Some("url")
    } else if contact.strip_prefix('+').is_some_and(is_digits) {
        Some("tel")
    } else if contact.contains('@') && !contact.contains(':') {
        Some("email")
    } else {
        None
    }
}

/// Warns of a rule that cannot do what it says for the trunks that it covers.
fn check_trunks(
    cx: &mut Context<'_>,
    file: &raw::File,
    raw: &Screen,
    rule: &ScreenRule,
    trunks: &[TrunkConfig],
) {
    let covered = || trunks.iter().filter(|trunk| rule.when.takes_source(trunk));
    if rule.action == ScreenAction::Replace
        && let Some(trunk) = covered().find(|trunk| trunk.caller_id.is_none())
    {
        let message = format!(
            "trunk \"{}\" has no caller-id, so this rule withholds its numbers",
            trunk.name
        );
        cx.warning(raw.then.span(), message);
    }
    let needs_verification = rule.when.needs_verification()
        || rule.unless.as_ref().is_some_and(ScreenConditions::needs_verification);
    if needs_verification && !covered().any(|trunk| stir::verifies(file, &trunk.name)) {
        let message = "verstat and attestation are known only for the trunks in verify of [stir]";
        cx.warning(raw.then.span(), message);
    }
}

/// `attestation = "A"` vouches for any number, unless a rule stops the foreign ones.
fn warn_of_unchecked_attestation(
    cx: &mut Context<'_>,
    file: &raw::File,
    rules: &[ScreenRule],
    trunks: &[TrunkConfig],
) {
    if !trunks.iter().any(|trunk| trunk.signed) {
        return;
    }
    for (raw, trunk) in file.trunk.iter().map(Spanned::get_ref).zip(trunks) {
        let checks_ownership = |rule: &ScreenRule| {
            let is_about_foreign = rule.when.is_own == Some(false)
                || rule.unless.as_ref().is_some_and(|it| it.is_own == Some(true));
            // A withheld number is still signed towards a trusted trunk.
            let stops_number = matches!(
                rule.action,
                ScreenAction::Refuse | ScreenAction::Block(_) | ScreenAction::Replace
            );
            is_about_foreign && stops_number && rule.when.takes_source(trunk)
        };
        // The registrar checks the From of phones.
        let is_checked =
            (trunk.users && !trunk.foreign_callers) || rules.iter().any(checks_ownership);
        if let Some(level) = &raw.attestation
            && trunk.attestation == AttestationPolicy::Fixed(Attestation::Full)
            && !is_checked
        {
            let message = "attestation A is signed for any number that a caller presents: use \"auto\", \
                           or add a [[screen]] with own = false that refuses or replaces";
            cx.warning(level.span(), message);
        }
    }
}
