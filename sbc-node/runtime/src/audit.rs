//! The audit log: each change of the node and each attempt at one, with its author and its outcome.
//!
//! [`AuditLog::write`] writes every entry, so none has a control character or the password of a URI.

use std::sync::Arc;

use parking_lot::Mutex;
use sbc_base::printable;
use sbc_contract::redact;
use sbc_edge::telemetry::events::EventHub;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_store::journal::{Authorship, Origin};

use crate::assembly::Assembly;
use crate::history::History;
use crate::notifications::Notifications;

/// The most characters of one field of an entry.
const TEXT_MAX: usize = 300;
/// The refusals of strangers are limited in each period of this length.
const STRANGERS_PERIOD_MS: u64 = 3_600_000;
/// The most sources of strangers that get an entry in a period. Each gets one.
const STRANGERS_MAX: usize = 10;
/// The most by which the time of an entry is advanced to follow the previous one.
const AHEAD_MS_MAX: u64 = 1_000;

/// The path by which a change has reached the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    Console,
    /// gRPC on the unix socket.
    Socket,
    /// gRPC with mutual TLS.
    Grpc,
    Http,
    /// Another node, on its own behalf.
    Cluster,
    Signal,
    /// A phone or a bot, by its call.
    Call,
}

impl Via {
    fn as_str(self) -> &'static str {
        match self {
            Via::Console => "console",
            Via::Socket => "socket",
            Via::Grpc => "grpc",
            Via::Http => "http",
            Via::Cluster => "cluster",
            Via::Signal => "signal",
            Via::Call => "call",
        }
    }
}

/// The author of a change.
#[derive(Clone, Debug)]
pub struct Actor {
    pub via: Via,
    /// `None` for a stranger, who has not proved an identity.
    pub account: Option<String>,
    /// An IP address, a process or a node.
    pub source: String,
}

tokio::task_local! {
    static AUTHOR: String;
}

/// Runs the handler of a request, in which [`author`] then names `actor`.
pub async fn on_behalf_of<T>(actor: &Actor, work: impl Future<Output = T>) -> T {
    let account = actor.account.as_deref().unwrap_or("unknown");
    AUTHOR.scope(format!("{account} ({})", actor.via.as_str()), work).await
}

/// The author of the audited request that this task handles, such as `ann (console)`.
pub fn author() -> String {
    AUTHOR.try_with(String::clone).unwrap_or_else(|_| "unknown".to_owned())
}

/// The same for the journal and the versions, with a description of the change.
pub fn authorship(origin: Origin, message: impl Into<String>) -> Authorship {
    Authorship { origin, author: author(), message: printable::line(&message.into()).into_owned() }
}

/// A change that somebody asks for.
#[derive(Clone, Debug)]
pub struct Change {
    pub actor: Actor,
    pub action: String,
    pub subject: String,
}

/// The result of a change, with the reason if it is not done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeOutcome {
    Done,
    Partly(String),
    /// The right is missing, or the request does not fit. Nothing has changed.
    Refused(String),
    Failed(String),
    /// A majority or another node has not confirmed it. It may still take effect.
    Unconfirmed(String),
}

impl ChangeOutcome {
    fn word_and_reason(&self) -> (&'static str, &str) {
        match self {
            ChangeOutcome::Done => ("done", ""),
            ChangeOutcome::Partly(reason) => ("partly done", reason),
            ChangeOutcome::Refused(reason) => ("refused", reason),
            ChangeOutcome::Failed(reason) => ("failed", reason),
            ChangeOutcome::Unconfirmed(reason) => ("unconfirmed", reason),
        }
    }

    /// The outcome of a reload that the first problem of the file has prevented.
    pub fn not_reloaded(problem: Option<&str>) -> ChangeOutcome {
        let problem = problem.unwrap_or("it has mistakes");
        ChangeOutcome::Refused(format!("the old configuration stays in force: {problem}"))
    }
}

/// The audit log of a node.
pub struct AuditLog {
    node: Arc<str>,
    events: EventHub,
    history: Option<History>,
    notifications: Arc<dyn Notifications>,
    recent: Mutex<Recent>,
}

/// The state that one entry leaves for the next.
#[derive(Debug, Default)]
struct Recent {
    last_ms: u64,
    period_began_ms: u64,
    /// The sources of strangers that have an entry in this period.
    strangers: Vec<String>,
    /// The refusals of strangers since the last one that has an entry.
    left_out: u64,
}

impl Recent {
    /// A time that no other entry has: the history takes equal entries for copies of one.
    fn stamp(&mut self, now_ms: u64) -> u64 {
        let is_taken = (now_ms..now_ms + AHEAD_MS_MAX).contains(&self.last_ms);
        self.last_ms = if is_taken { self.last_ms + 1 } else { now_ms };
        self.last_ms
    }

    /// `None` if a stranger's refusal gets no entry, else the number of those that got none.
    fn admit_stranger(&mut self, now_ms: u64, source: &str) -> Option<u64> {
        if now_ms.abs_diff(self.period_began_ms) >= STRANGERS_PERIOD_MS {
            self.period_began_ms = now_ms;
            self.strangers.clear();
        }
        let is_listed = self.strangers.iter().any(|listed| listed == source);
        if is_listed || self.strangers.len() >= STRANGERS_MAX {
            self.left_out += 1;
            return None;
        }
        self.strangers.push(source.to_owned());
        Some(std::mem::take(&mut self.left_out))
    }

    fn entry(
        &mut self,
        now_ms: u64,
        change: &Change,
        outcome: &ChangeOutcome,
    ) -> Option<pb::AuditEntry> {
        let Change { actor, action, subject } = change;
        let (word, reason) = outcome.word_and_reason();
        let mut error = one_line(reason);
        if actor.account.is_none() {
            let left_out = self.admit_stranger(now_ms, &actor.source)?;
            if left_out > 0 {
                error += &format!("; {left_out} earlier refusals of strangers are not listed");
            }
        }
        Some(pb::AuditEntry {
            at_ms: self.stamp(now_ms),
            node: String::new(),
            account: one_line(actor.account.as_deref().unwrap_or("unknown")),
            source: one_line(&actor.source),
            via: actor.via.as_str().to_owned(),
            action: one_line(action),
            subject: one_line(subject),
            outcome: word.to_owned(),
            error,
        })
    }
}

/// A short text without the secrets of URIs, which cannot forge a line of the log.
fn one_line(text: &str) -> String {
    printable::line(&redact::uri(text)).chars().take(TEXT_MAX).collect()
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    node.put(Arc::new(AuditLog {
        node: Arc::clone(&node.config.node.name),
        events: node.events.clone(),
        history: node.find(),
        notifications: node.get()?,
        recent: Mutex::default(),
    }));
    Ok(())
}

impl AuditLog {
    /// Writes an entry to the log, the history and the receivers of `[[notify]]`. Changes in the
    /// console are also events.
    pub fn write(&self, change: &Change, outcome: &ChangeOutcome) {
        let mut recent = self.recent.lock();
        let Some(mut entry) = recent.entry(unix_ms(), change, outcome) else { return };
        drop(recent);
        entry.node = self.node.to_string();
        let pb::AuditEntry { account, source, via, action, subject, outcome, error, .. } = &entry;
        tracing::info!(%account, %source, %via, %action, %subject, %outcome, %error, "audit");
        if change.actor.via == Via::Console {
            self.events.publish("console.action", || {
                let details = [
                    ("source", source),
                    ("action", action),
                    ("subject", subject),
                    ("outcome", outcome),
                    ("error", error),
                ];
                (account.clone(), details.map(|(key, value)| (key, value.clone())).into())
            });
        }
        self.notifications.audited(&entry);
        if let Some(history) = &self.history {
            history.add(pb::HistoryCopy { audit: vec![entry], ..pb::HistoryCopy::default() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn change(account: Option<&str>, source: &str) -> Change {
        let account = account.map(str::to_owned);
        let actor = Actor { via: Via::Http, account, source: source.to_owned() };
        Change { actor, action: "calls.change".to_owned(), subject: String::new() }
    }

    #[test]
    fn strangers_get_few_entries_and_do_not_displace_accounts() {
        let mut recent = Recent::default();
        let refused = ChangeOutcome::Refused("no token".to_owned());
        let attempts = (0..1_000).map(|number| change(None, &(number / 2).to_string()));
        let listed = attempts.filter_map(|attempt| recent.entry(NOW_MS, &attempt, &refused));
        let sources: Vec<String> = listed.map(|entry| entry.source).collect();
        assert_eq!(sources, (0..STRANGERS_MAX).map(|n| n.to_string()).collect::<Vec<_>>());
        assert!(recent.entry(NOW_MS, &change(Some("ann"), "0"), &refused).is_some());
        let later = recent.entry(NOW_MS + STRANGERS_PERIOD_MS, &change(None, "0"), &refused);
        let error = "no token; 981 earlier refusals of strangers are not listed";
        assert_eq!(later.unwrap().error, error);
    }

    #[test]
    fn equal_changes_in_one_millisecond_are_two_entries() {
        let mut recent = Recent::default();
        let change = change(Some("ann"), "");
        let times = [NOW_MS, NOW_MS, NOW_MS + 1, NOW_MS - 60_000]
            .map(|now_ms| recent.entry(now_ms, &change, &ChangeOutcome::Done).unwrap().at_ms);
        assert_eq!(times, [NOW_MS, NOW_MS + 1, NOW_MS + 2, NOW_MS - 60_000]);
    }

    #[test]
    fn an_entry_is_one_line_without_the_password_of_a_uri() {
        assert_eq!(one_line("id=8a\n3f to=sip:a:secret@b"), "id=8a 3f to=sip:a:xxxxxx@b");
        assert_eq!(one_line(&"ä".repeat(1_000)).chars().count(), TEXT_MAX);
    }
}
