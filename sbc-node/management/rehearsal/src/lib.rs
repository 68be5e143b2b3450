//! Rehearses calls without a server: `sbc-node test FILE`.
//!
//! The file describes calls and their expected results. Each call goes through the SIP core with
//! the real configuration and script. The peers and services answer as the file says.
//! `replay/` does the same with past calls and two configurations.

mod peers;
pub mod replay;
mod stage;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use sbc_config as config;
use sbc_config::Config;
use sbc_contract::sip::reason_phrase;
use serde::Deserialize;
use stage::{CallResult, Stage};

/// The whole file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// The configuration, beside the file.
    config: PathBuf,
    /// Answers of lookups by their name, for all calls.
    #[serde(default)]
    lookups: BTreeMap<String, String>,
    call: Vec<Call>,
}

/// One call.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Call {
    name: String,
    /// The inbound trunk; for a phone, the registrar's trunk.
    from: String,
    /// User part of From, or a URI. A phone's user logs in.
    caller: String,
    caller_name: Option<String>,
    /// User part of the Request-URI, or a URI.
    called: String,
    /// The method, if it is not a call.
    method: Option<String>,
    /// The event package of a SUBSCRIBE or PUBLISH.
    event: Option<String>,
    /// The Call-ID, for a group that chooses by it.
    call_id: Option<String>,
    /// Headers of the request.
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// Users whose phones are registered.
    #[serde(default)]
    registered: Vec<String>,
    /// The number of times that the call is made. Only the last call is checked, while the others
    /// are still up.
    #[serde(default = "once")]
    times: u32,
    /// The status with which each trunk answers. Default: 200.
    #[serde(default)]
    answers: BTreeMap<String, u16>,
    /// Answers of lookups, besides those of the file.
    #[serde(default)]
    lookups: BTreeMap<String, String>,
    /// Decisions of applications, as they would send them.
    #[serde(default)]
    applications: BTreeMap<String, toml::Value>,
    #[serde(default)]
    expect: Expect,
}

fn once() -> u32 {
    1
}

/// The expected end of a call. Only the keys that are given are compared.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Expect {
    /// The final status that the caller gets; 0 for silence.
    status: Option<u16>,
    /// The trunks that are tried, or that a 302 names, in order.
    targets: Option<Vec<String>>,
    /// The URIs in that 302, without their headers.
    contacts: Option<Vec<String>>,
    /// User parts of the Request-URI and From at the last target.
    called: Option<String>,
    caller: Option<String>,
    /// Headers at the last target; `""` for one that is not there.
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// Headers of the final response.
    #[serde(default)]
    reply_headers: BTreeMap<String, String>,
    /// Codecs that the last target is offered.
    codecs: Option<Vec<String>>,
    /// Lines of the SDP that it gets.
    #[serde(default)]
    sdp: Vec<String>,
    /// Fields of the CDR.
    #[serde(default)]
    record: BTreeMap<String, toml::Value>,
}

/// The result of a file.
pub struct Report {
    pub text: String,
    pub failed: usize,
}

/// Plays all calls of a file.
///
/// # Errors
/// The file or its configuration cannot be used.
pub fn run(path: &Path) -> Result<Report, String> {
    let shown = path.display();
    let text = std::fs::read(path)
        .map_err(|error| error.to_string())
        .and_then(sbc_files::tables::Text::certain)
        .map_err(|error| format!("{shown}: {error}"))?;
    let file: File = toml::from_str(&text).map_err(|error| format!("{shown}: {error}"))?;
    let at = path.parent().unwrap_or(Path::new(".")).join(&file.config);
    let config = config::load(&at).map_err(|problems| {
        let lines = problems.iter().map(|problem| problem.located(&at));
        lines.collect::<Vec<_>>().join("\n")
    })?;
    let (mut text, mut failed) = (String::new(), 0);
    for call in &file.call {
        let mut call = call.clone();
        for (name, answer) in &file.lookups {
            call.lookups.entry(name.clone()).or_insert_with(|| answer.clone());
        }
        let (call_path, faults, errors) = match play(&config, &call) {
            Ok(outcome) => (call_path(&outcome), compare(&call.expect, &outcome), outcome.errors),
            Err(error) => (String::new(), vec![error], Vec::new()),
        };
        let verdict = if faults.is_empty() { "ok  " } else { "FAIL" };
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{verdict}  {}", call.name);
        if !call_path.is_empty() {
            let _ = writeln!(text, "      {call_path}");
        }
        for fault in &faults {
            let _ = writeln!(text, "      {fault}");
        }
        for error in &errors {
            let _ = writeln!(text, "      script error in {error}");
        }
        failed += usize::from(!faults.is_empty());
    }
    let _ = writeln!(text, "{} calls, {failed} failed", file.call.len());
    Ok(Report { text, failed })
}

fn play(config: &Config, call: &Call) -> Result<CallResult, String> {
    Stage::new(config, call)?.play()
}

/// One line with the targets of a call and its result.
fn call_path(outcome: &CallResult) -> String {
    let answer = match outcome.status {
        0 => "no answer".to_owned(),
        status => format!("{status} {}", reason_phrase(status)),
    };
    if !outcome.contacts.is_empty() {
        return format!("{answer}: {} as {}", outcome.why, outcome.contacts.join(", "));
    }
    let why = Some(&*outcome.why).filter(|why| outcome.status >= 300 && !why.is_empty());
    let why = why.map_or_else(String::new, |why| format!(": {why}"));
    // A phone is called by its Contact, whose user part says nothing.
    let number = if outcome.number.is_empty() { &outcome.called } else { &outcome.number };
    match outcome.targets.join(", then ") {
        nobody if nobody.is_empty() => format!("to no trunk, {answer}{why}"),
        targets => format!("to {targets} as {number}, {answer}{why}"),
    }
}

fn compare(expect: &Expect, outcome: &CallResult) -> Vec<String> {
    let mut faults = Vec::new();
    let mut differ = |what: &str, found: &str, wanted: &str| {
        if found != wanted {
            let shown = |text: &str| {
                if text.is_empty() { "nothing".to_owned() } else { format!("\"{text}\"") }
            };
            faults.push(format!("{what}: {}, expected {}", shown(found), shown(wanted)));
        }
    };
    if let Some(status) = expect.status {
        differ("status", &outcome.status.to_string(), &status.to_string());
    }
    if let Some(targets) = &expect.targets {
        differ("targets", &outcome.targets.join(", "), &targets.join(", "));
    }
    if let Some(contacts) = &expect.contacts {
        differ("contacts", &outcome.contacts.join(", "), &contacts.join(", "));
    }
    if let Some(called) = &expect.called {
        differ("called", &outcome.called, called);
    }
    if let Some(caller) = &expect.caller {
        differ("caller", &outcome.caller, caller);
    }
    for (name, wanted) in &expect.headers {
        let found = outcome.request.as_ref().and_then(|request| header(request, name));
        differ(name, &found.unwrap_or_default(), wanted);
    }
    for (name, wanted) in &expect.reply_headers {
        let found = outcome.reply.as_ref().and_then(|reply| header(reply, name));
        differ(name, &found.unwrap_or_default(), wanted);
    }
    let sdp = outcome.request.as_ref().map(|request| String::from_utf8_lossy(request.body()));
    let sdp = sdp.unwrap_or_default();
    if let Some(codecs) = &expect.codecs {
        let media = sbc_contract::sdp::formats(sdp.as_bytes());
        let offered = media.iter().flat_map(|media| media.codecs()).map(|codec| codec.name);
        differ("codecs", &offered.collect::<Vec<_>>().join(", "), &codecs.join(", "));
    }
    for wanted in &expect.sdp {
        let found = sdp.lines().find(|line| line == wanted);
        differ("sdp", found.unwrap_or_default(), wanted);
    }
    for (field, wanted) in &expect.record {
        let found = &outcome.record[field];
        // As JSON, so that 5 and "5" differ.
        let wanted = serde_json::to_value(wanted).unwrap_or_default();
        differ(field, &found.to_string(), &wanted.to_string());
    }
    faults
}

fn header(message: &sbc_contract::sip::Message, name: &str) -> Option<String> {
    let draft = sbc_contract::rules::Draft::of(message);
    let value = draft.values(name).next()?;
    // Tags are random.
    Some(value.split(";tag=").next().unwrap_or(value).to_owned())
}

#[cfg(test)]
mod tests;
