//! Structured logs: for people or as JSON lines, with a level that can change while running.

use std::io::IsTerminal;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, reload};

use super::log_lines::{self, Fields, JsonLines, Lines};
use super::recent_log::RecentLog;

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// For a terminal.
    #[default]
    Pretty,
    /// One JSON object per line.
    Json,
}

/// Changes the level of a running node.
#[derive(Clone)]
pub struct LogControl {
    reload: reload::Handle<EnvFilter, Registry>,
    current: Arc<Mutex<String>>,
    recent: RecentLog,
}

/// The text is neither a level nor a filter directive.
#[derive(Debug, thiserror::Error)]
#[error("bad log level {level:?}: {reason}")]
pub struct BadLevel {
    level: String,
    reason: String,
}

impl LogControl {
    /// The filter in force.
    pub fn level(&self) -> String {
        self.current.lock().clone()
    }

    /// The latest events that have passed the filter.
    pub fn recent(&self) -> &RecentLog {
        &self.recent
    }

    /// Changes the filter: `debug`, or `info,sbc_b2bua=trace`.
    ///
    /// # Errors
    /// If the text is not a filter; the old one stays.
    pub fn set(&self, level: &str) -> Result<(), BadLevel> {
        let filter = parse(level)?;
        let failed = |e: reload::Error| BadLevel { level: level.to_owned(), reason: e.to_string() };
        self.reload.reload(filter).map_err(failed)?;
        level.clone_into(&mut self.current.lock());
        Ok(())
    }
}

/// Parses a filter. The words of syslog stand for the nearest level. Other words are refused,
/// because `EnvFilter` would take them for module names and silence everything else.
fn parse(level: &str) -> Result<EnvFilter, BadLevel> {
    let bad = |reason: String| BadLevel { level: level.to_owned(), reason };
    let mut directives = Vec::new();
    for directive in level.split(',').map(str::trim) {
        directives.push(match directive.rsplit_once('=') {
            Some((target, word)) => {
                let word = level_of(word).ok_or_else(|| bad(unknown(word)))?;
                format!("{target}={word}")
            }
            None if OURS.iter().any(|own| directive.starts_with(own)) => directive.to_owned(),
            None => level_of(directive).ok_or_else(|| bad(unknown(directive)))?.to_owned(),
        });
    }
    // Two former modules may lead to the same crate. The later directive wins, which must be the narrower.
    directives.sort_by_key(|one| one.find('=').unwrap_or(one.len()));
    let mut moved: Vec<String> = directives.iter().flat_map(|one| for_moved_modules(one)).collect();
    // A filter that names a present crate has been written for this release.
    moved.retain(|one| !directives.iter().any(|own| crate_of(own) == crate_of(one)));
    directives.extend(moved);
    EnvFilter::builder().parse(directives.join(",")).map_err(|e| bad(e.to_string()))
}

/// Modules that can be named without a level.
const OURS: [&str; 3] = ["sbc_", "media_anchor", "sbcctl"];

/// Modules of earlier releases that are now in other crates, with their present names.
const MOVED: &[(&str, &str)] = &[
    ("sbc_core::b2bua", "sbc_b2bua"),
    ("sbc_core::contract", "sbc_contract"),
    ("sbc_core::guard", "sbc_routing::guard"),
    ("sbc_core::invite_dialog", "sbc_b2bua::invite_dialog"),
    ("sbc_core::presence", "sbc_presence"),
    ("sbc_core::proxy", "sbc_proxy"),
    ("sbc_core::registrar", "sbc_routing::registrar"),
    ("sbc_core::routing", "sbc_routing::routing"),
    ("sbc_core::servers", "sbc_routing::servers"),
    ("sbc_core::shares", "sbc_contract::shares"),
    ("sbc_core::transaction", "sbc_transaction"),
    ("sbc_edge::telemetry::cdr", "sbc_cdrs::writer"),
    ("sbc_edge::telemetry::unfinished", "sbc_cdrs::unfinished"),
    ("sbc_node::admin", "sbc_admin"),
    ("sbc_node::cdrs::copier", "sbc_cdrs::copier"),
    ("sbc_node::cdrs::files", "sbc_cdrs::files"),
    ("sbc_node::guard", "sbc_runtime::guard"),
    ("sbc_node::guardian", "sbc_guardian"),
    ("sbc_node::health", "sbc_health"),
    ("sbc_node::history", "sbc_runtime::history"),
    ("sbc_node::node", "sbc_runtime"),
    ("sbc_node::node::acme", "sbc_runtime::certificates::acme"),
    ("sbc_node::node::owners", "sbc_runtime::users::owners"),
    ("sbc_node::node::reload_cluster", "sbc_runtime::reload::cluster"),
    ("sbc_node::node::user_settings", "sbc_runtime::users::settings"),
    ("sbc_node::rehearsal", "sbc_rehearsal"),
    ("sbc_node::store", "sbc_store"),
    ("sbc_node::store::ended", "sbc_cdrs::ended"),
    ("sbc_policy::accounting", "sbc_cdrs::sinks"),
];

/// The directives that keep a filter of an earlier release working.
fn for_moved_modules(directive: &str) -> Vec<String> {
    let (target, level) = directive.split_at(directive.find('=').unwrap_or(directive.len()));
    let mut moved = Vec::new();
    for (former, present) in MOVED {
        if former.starts_with(target) {
            moved.push(format!("{present}{level}"));
        } else if let Some(inner) = target.strip_prefix(former)
            && inner.starts_with("::")
        {
            moved.push(format!("{present}{inner}{level}"));
        }
    }
    moved
}

fn crate_of(directive: &str) -> &str {
    directive.split([':', '=']).next().unwrap_or(directive)
}

fn level_of(word: &str) -> Option<&'static str> {
    Some(match word.trim().to_ascii_lowercase().as_str() {
        "off" => "off",
        "error" | "err" | "crit" | "critical" | "alert" | "emerg" | "1" => "error",
        "warn" | "warning" | "2" => "warn",
        "info" | "notice" | "informational" | "3" => "info",
        "debug" | "4" => "debug",
        "trace" | "5" => "trace",
        _ => return None,
    })
}

fn unknown(word: &str) -> String {
    format!("\"{}\" is none of error, warn, info, debug, trace and off", word.trim())
}

/// Checks a level without applying it.
///
/// # Errors
/// If the text is not a filter.
pub fn check(level: &str) -> Result<(), BadLevel> {
    parse(level).map(drop)
}

/// Installs the subscriber of the process, which writes to standard error.
///
/// # Errors
/// If `level` is not a filter. A subscriber that is installed already (tests) is left alone.
pub fn init(format: Format, level: &str) -> Result<LogControl, BadLevel> {
    let (filter, reload) = reload::Layer::new(parse(level)?);
    let recent = RecentLog::default();
    let writer = recent.clone();
    let copy = tracing_subscriber::fmt::layer().with_writer(move || writer.clone()).json();
    let copy = copy.flatten_event(true).with_current_span(false).with_span_list(false);
    let registry = tracing_subscriber::registry().with(filter).with(copy);
    let installed = match format {
        Format::Pretty => {
            let ansi = std::io::stderr().is_terminal();
            let layer = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
            let lines = Lines::new(log_lines::is_journal());
            let layer = layer.with_ansi(ansi).fmt_fields(Fields).event_format(lines);
            registry.with(layer).try_init()
        }
        Format::Json => {
            let layer =
                tracing_subscriber::fmt::layer().with_writer(|| JsonLines(std::io::stderr()));
            registry.with(layer.json().flatten_event(true)).try_init()
        }
    };
    if let Err(error) = installed {
        tracing::debug!(%error, "a log subscriber is installed already");
    }
    Ok(LogControl { reload, current: Arc::new(Mutex::new(level.to_owned())), recent })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_of_an_earlier_release_reaches_the_modules_that_have_moved() {
        let has = |level, directive| {
            parse(level).unwrap().to_string().split(',').any(|one| one == directive)
        };
        assert!(has("info,sbc_node::store::takeover=debug", "sbc_store::takeover=debug"));
        assert!(has("warn,sbc_core=trace", "sbc_routing::guard=trace"));
        assert!(has("info,sbc_core::b2bua=debug", "sbc_b2bua=debug"));
        assert!(has("sbc_edge::telemetry=debug", "sbc_cdrs::writer=debug"));
        assert!(!has("info,sbc_node=off", "sbc_cdrs=off"), "the writer was never below it");
        assert!(has("sbc_node::store=warn,sbc_node=debug", "sbc_store=warn"));
        assert!(has("sbc_node", "sbc_admin=trace"));
        assert!(!has("sbc_routing=debug,sbc_core=warn", "sbc_routing::guard=warn"));
        assert_eq!(for_moved_modules("sbc_node::guardian=off"), ["sbc_guardian=off"]);
    }

    #[test]
    fn common_words_are_levels_and_an_unknown_one_changes_no_level() {
        let read = |level| parse(level).map(|filter| filter.to_string()).map_err(|e| e.to_string());
        for (level, want) in [
            ("warning", "warn"),
            ("ERR", "error"),
            ("notice", "info"),
            ("info, sbc_b2bua::setup=Warning", "sbc_b2bua::setup=warn,info"),
        ] {
            assert_eq!(read(level).as_deref(), Ok(want));
        }
        let refused = read("verbose").unwrap_err();
        assert!(
            refused.ends_with("\"verbose\" is none of error, warn, info, debug, trace and off")
        );
        assert!(read("info,sbc_core=loud").is_err() && read("").is_err());
    }
}
