//! `[supervision]`: who may listen to a call, whisper to one of its sides, or join it.

use std::sync::Arc;
use std::time::Duration;

use sbc_contract::{RegistrarConfig, SupervisionMode, SupervisionPolicy, SupervisorRights};
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::raw;
use super::value::Span;

const DEFAULT_RING: Duration = Duration::from_secs(30);

/// `[supervision]`
///
/// Allows a [third party in a call](supervision.md). The section may be empty. With it, the SBC
/// terminates SDES-SRTP in every call, because the relay needs the keys to mix the audio.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Supervision {
    /// The feature code that a supervisor dials before a user's name, such as `"*55"`. Without it,
    /// only the APIs and bots can invite a third party.
    code: Option<Spanned<String>>,
    /// The two sides hear a tone when a third party begins to listen or to whisper. They always
    /// hear one when it joins.
    #[serde(default)]
    always_tone: bool,
    /// The time for which the third party's phone rings. Default: `"30s"`.
    ring_time: Option<Spanned<Span>>,
    /// The trunks of the bots that may invite a third party to their calls.
    #[serde(default)]
    bots: Vec<Spanned<String>>,
    /// The tenants whose own accounts and API tokens may invite a third party to their calls.
    #[serde(default)]
    tenants: Vec<Spanned<String>>,
    /// The users that may dial the feature code.
    #[serde(default)]
    supervisor: Vec<SupervisorText>,
}

/// `[[supervision.supervisor]]`
///
/// A user that may dial the feature code, and change its mode by the DTMF digits 4, 5 and 6.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct SupervisorText {
    /// The user, as `NAME` or `NAME@DOMAIN`.
    user: Spanned<String>,
    /// The names of users and queues in the supervisor's domain. A queue stands for the calls that
    /// it has given to its agents.
    supervises: Vec<Spanned<String>>,
    /// The highest mode that the supervisor may choose.
    #[serde(default)]
    mode: Mode,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Mode {
    /// The supervisor hears both sides, and nobody hears it.
    #[default]
    Listen,
    /// The supervisor may also speak to the supervised side.
    Whisper,
    /// The supervisor may also speak to both sides.
    Join,
}

pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    registrar: Option<&RegistrarConfig>,
) -> Option<Arc<SupervisionPolicy>> {
    let section = file.supervision.as_ref()?;
    cx.needs_full_build(section.span(), "third parties in calls");
    let raw = section.get_ref();
    let mut policy = SupervisionPolicy {
        always_plays_tone: raw.always_tone,
        code: raw.code.as_ref().map(|code| feature_code(cx, code, registrar)),
        ring: raw.ring_time.as_ref().map_or(DEFAULT_RING, |time| ring_time(cx, time)),
        bots: raw.bots.iter().map(|name| bot(cx, file, name)).collect(),
        tenants: raw.tenants.iter().map(|name| tenant(cx, name, registrar)).collect(),
        ..SupervisionPolicy::default()
    };
    for text in &raw.supervisor {
        let Some(registrar) = registrar else {
            cx.mistake(text.user.span(), "a supervisor needs [registrar]");
            break;
        };
        if let Some((user, rights)) = supervisor(cx, text, registrar)
            && policy.supervisors.insert(user, rights).is_some()
        {
            cx.problem(
                text.user.span(),
                format!("\"{}\" is a supervisor already", text.user.get_ref()),
            );
        }
    }
    Some(Arc::new(policy))
}

fn ring_time(cx: &mut Context<'_>, time: &Spanned<Span>) -> Duration {
    let Span(duration) = *time.get_ref();
    if !(1..=300).contains(&duration.as_secs()) {
        cx.problem(time.span(), "ring-time is 1 s to 5 minutes");
    }
    duration
}

fn feature_code(
    cx: &mut Context<'_>,
    code: &Spanned<String>,
    registrar: Option<&RegistrarConfig>,
) -> Box<str> {
    let text = code.get_ref();
    let is_key = |key: char| key.is_ascii_digit() || key == '*' || key == '#';
    // A code of digits alone would take the numbers that begin with it.
    if !text.starts_with(['*', '#']) || text.len() < 2 || !text.chars().all(is_key) {
        cx.problem(code.span(), "a code begins with * or #, and goes on with digits: \"*55\"");
    } else if let Some(registrar) = registrar {
        let codes = &registrar.policy.codes;
        let dialled = format!("{text}100");
        if codes.read_pickup(&dialled).is_some()
            || codes.read_agent(&dialled).is_some()
            || codes.read(&dialled).is_some()
        {
            cx.problem(code.span(), format!("\"{text}\" begins like another feature code"));
        }
    }
    text.as_str().into()
}

fn bot(cx: &mut Context<'_>, file: &raw::File, name: &Spanned<String>) -> Box<str> {
    let mut trunks = file.trunk.iter().map(Spanned::get_ref);
    if !trunks.any(|trunk| trunk.name.get_ref() == name.get_ref() && trunk.bot.is_some()) {
        cx.mistake(name.span(), format!("there is no trunk \"{}\" with a bot", name.get_ref()));
    }
    name.get_ref().as_str().into()
}

fn tenant(
    cx: &mut Context<'_>,
    name: &Spanned<String>,
    registrar: Option<&RegistrarConfig>,
) -> Box<str> {
    let domain = name.get_ref().to_ascii_lowercase();
    if !registrar.is_some_and(|registrar| registrar.policy.serves(&domain)) {
        cx.mistake(name.span(), format!("\"{domain}\" is no domain of the registrar"));
    }
    domain.into()
}

/// The main address of a supervisor, and its rights.
fn supervisor(
    cx: &mut Context<'_>,
    text: &SupervisorText,
    registrar: &RegistrarConfig,
) -> Option<(Box<str>, SupervisorRights)> {
    let (name, domain) = match (text.user.get_ref().split_once('@'), &*registrar.policy.domains) {
        (Some((name, domain)), _) => (name, domain.to_ascii_lowercase()),
        (None, [domain]) => (text.user.get_ref().as_str(), domain.to_string()),
        (None, [domain, ..]) if !registrar.policy.tenants => {
            (text.user.get_ref().as_str(), domain.to_string())
        }
        (None, _) => {
            cx.problem(text.user.span(), "write the supervisor as NAME@DOMAIN");
            return None;
        }
    };
    let mut address = |name: &str, at: &Spanned<String>| -> Box<str> {
        let aor = format!("{name}@{domain}");
        // Users may be provisioned later, or live in a directory.
        if registrar.knows_all_users() && !registrar.users.knows(&aor) {
            cx.warning(at.span(), format!("there is no user or queue \"{aor}\""));
        }
        registrar.users.main_address(registrar.users.resolve(&aor)).into()
    };
    let user = address(name, &text.user);
    let (foreign, own): (Vec<_>, Vec<_>) =
        text.supervises.iter().partition(|name| name.get_ref().contains('@'));
    let supervises = own.into_iter().map(|name| address(name.get_ref(), name)).collect();
    for name in foreign {
        cx.problem(name.span(), "write the name without a domain: it is in the supervisor's own");
    }
    let highest_mode = match text.mode {
        Mode::Listen => SupervisionMode::Listen,
        Mode::Whisper => SupervisionMode::Whisper,
        Mode::Join => SupervisionMode::Join,
    };
    Some((user, SupervisorRights { supervises, highest_mode }))
}
