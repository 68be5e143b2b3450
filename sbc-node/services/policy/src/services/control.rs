//! Applications that decide where a call goes.
//!
//! The application gets the call as JSON and answers with what to do:
//!
//! ```text
//! {"event": "call", "id": "…", "route": "out", "trunk": "pbx", "from": {…}, "to": {…}}
//! {"action": "reject", "status": 603, "reason": "No credit"}
//! {"action": "route", "targets": [{"to": "carrier-1", "number": "+49…", "ring": 20}]}
//! {"action": "continue"}
//! ```
//!
//! Without an answer in time, and after a wrong one, the call takes its route.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use parking_lot::{Mutex, MutexGuard};
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_contract::consult::{Decision, Destination, Subject};
use sbc_files::tables::dialled;
use sbc_http::{Endpoint, Service};
use serde::Deserialize;
use serde_json::json;

/// Most targets that an application may name.
const TARGETS_MAX: usize = 16;
/// Maximum number of different mistakes that are logged within [`MISTAKE_EVERY`].
const MISTAKES_MAX: usize = 16;
const MISTAKE_EVERY: Duration = Duration::from_secs(600);
/// Longest time that a target may ring.
const RING_MAX_S: u64 = 600;

/// `[[application]]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplicationConfig {
    pub name: Arc<str>,
    pub endpoint: Endpoint,
    pub deadline: Duration,
}

/// An application that decides about calls.
pub struct Application {
    pub config: ApplicationConfig,
    service: Service,
    pub answered: AtomicU64,
    pub failed: AtomicU64,
    /// Calls since the last good answer.
    failures: AtomicU64,
    mistakes: Mutex<Mistakes>,
}

/// The last mistakes and when they were logged, oldest first.
#[derive(Default)]
struct Mistakes(VecDeque<(String, Instant)>);

impl Mistakes {
    /// Whether a mistake is to be logged: it is new, or was not logged for a while. A mistake whose
    /// text differs from call to call is logged only a few times.
    fn note(&mut self, now: Instant, mistake: &str) -> bool {
        let is_old = |at: Instant| now.saturating_duration_since(at) >= MISTAKE_EVERY;
        self.0.retain(|(_, at)| !is_old(*at));
        if self.0.len() >= MISTAKES_MAX || self.0.iter().any(|(known, _)| known == mistake) {
            return false;
        }
        self.0.push_back((mistake.to_owned(), now));
        true
    }

    fn last(&self) -> &str {
        self.0.back().map_or("", |(mistake, _)| mistake)
    }
}

/// The part of an application's answer that can be carried out.
#[derive(Debug, PartialEq, Eq)]
pub struct CheckedDecision {
    pub decision: Decision,
    /// The mistake in the rest of the answer.
    pub mistake: Option<String>,
}

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
enum ApplicationReply {
    Continue,
    Reject { status: Option<u16>, reason: Option<String> },
    Route { targets: Vec<Target> },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Target {
    /// A trunk or a group.
    to: String,
    number: Option<String>,
    caller: Option<String>,
    #[serde(default)]
    headers: std::collections::BTreeMap<String, String>,
    /// Seconds.
    ring: Option<u64>,
    /// It rings together with the target before it.
    #[serde(default)]
    parallel: bool,
}

impl Application {
    /// # Errors
    /// The configuration of the application is invalid.
    pub fn new(config: &ApplicationConfig) -> anyhow::Result<Application> {
        let service = Service::new(&config.endpoint)?;
        let (answered, failed, failures, mistakes) = Default::default();
        Ok(Application { config: config.clone(), service, answered, failed, failures, mistakes })
    }

    /// Asks where a call shall go: to which of `targets`, the trunks and groups.
    pub async fn decide(
        &self,
        subject: &Subject,
        route: &str,
        targets: &BTreeSet<Arc<str>>,
    ) -> Decision {
        let answer = self.ask(subject, route, targets);
        let judged = match tokio::time::timeout(self.config.deadline, answer).await {
            Ok(Ok(judged)) => judged,
            Ok(Err(error)) => CheckedDecision::wrong(format!("{error:#}")),
            Err(_) => CheckedDecision::wrong("no answer in time".to_owned()),
        };
        let Some(mistake) = judged.mistake else {
            self.answered.fetch_add(1, Ordering::Relaxed);
            self.failures.store(0, Ordering::Relaxed);
            return judged.decision;
        };
        self.failed.fetch_add(1, Ordering::Relaxed);
        self.failures.fetch_add(1, Ordering::Relaxed);
        if self.mistakes().note(Instant::now(), &mistake) {
            let application = &self.config.name;
            match judged.decision {
                Decision::None => {
                    tracing::warn!(%application, "a call takes its route: {mistake}");
                }
                _ => tracing::warn!(%application, "a part of an answer is left out: {mistake}"),
            }
        }
        judged.decision
    }

    fn mistakes(&self) -> MutexGuard<'_, Mistakes> {
        self.mistakes.lock()
    }

    async fn ask(
        &self,
        subject: &Subject,
        route: &str,
        targets: &BTreeSet<Arc<str>>,
    ) -> anyhow::Result<CheckedDecision> {
        let id = subject.id.to_string();
        let body = json!({
            "event": "call",
            "id": id,
            "route": route,
            "trunk": &*subject.trunk,
            "source": subject.source.to_string(),
            "user": subject.user.as_deref(),
            "from": { "user": &*subject.caller, "host": &*subject.caller_host, "name": &*subject.caller_name },
            "to": { "user": &*subject.called, "host": &*subject.called_host },
            "asserted": subject.asserted.as_deref(),
        });
        let answer = self.service.post(&id, serde_json::to_vec(&body)?).await?;
        match answer.status {
            200 => judge(&answer.body, targets),
            204 => Ok(CheckedDecision { decision: Decision::None, mistake: None }),
            status => bail!("the application answers {status}"),
        }
    }

    pub(super) fn has_answered(&self) -> bool {
        self.answered.load(Ordering::Relaxed) > 0
    }

    /// The subject of its alarm.
    pub(super) fn subject(&self) -> String {
        format!("application {}", self.config.name)
    }

    pub fn alarm(&self) -> Option<Alarm> {
        let failures = self.failures.load(Ordering::Relaxed);
        if failures == 0 {
            return None;
        }
        let problem =
            format!("the last {failures} answers were wrong or late: {}", self.mistakes().last());
        Some(Alarm::new(AlarmKind::Service, self.subject(), problem))
    }
}

impl CheckedDecision {
    fn wrong(mistake: String) -> CheckedDecision {
        CheckedDecision { decision: Decision::None, mistake: Some(mistake) }
    }
}

/// Reads the answer of an application, and leaves out targets that do not exist. If no target
/// remains, the call takes its route.
pub fn judge(body: &[u8], targets: &BTreeSet<Arc<str>>) -> anyhow::Result<CheckedDecision> {
    let mut chosen = match decision(body)? {
        Decision::Route(chosen) => chosen,
        decision => return Ok(CheckedDecision { decision, mistake: None }),
    };
    let unknown = chosen.iter().find(|one| !targets.contains(&one.to));
    let mistake = unknown.map(|one| format!("there is no trunk or group \"{}\"", one.to));
    chosen.retain(|one| targets.contains(&one.to));
    let decision = if chosen.is_empty() { Decision::None } else { Decision::Route(chosen) };
    Ok(CheckedDecision { decision, mistake })
}

pub(crate) fn decision(body: &[u8]) -> anyhow::Result<Decision> {
    let answer: ApplicationReply = serde_json::from_slice(body).context("the answer")?;
    let targets = match answer {
        ApplicationReply::Continue => return Ok(Decision::None),
        ApplicationReply::Reject { status, reason } => {
            let status = status.unwrap_or(603);
            if !(300..700).contains(&status) {
                bail!("the answer: {status} is not a failure status");
            }
            return Ok(Decision::Reject { status, reason: reason.unwrap_or_default().into() });
        }
        ApplicationReply::Route { targets } => targets,
    };
    if targets.is_empty() || targets.len() > TARGETS_MAX {
        bail!("the answer: a route has 1 to {TARGETS_MAX} targets");
    }
    let destinations = targets.into_iter().map(|target| {
        Ok(Destination {
            to: target.to.into(),
            called: number(target.number)?,
            caller: number(target.caller)?,
            headers: target.headers.into_iter().map(|(name, v)| (name.into(), v.into())).collect(),
            ring: target.ring.map(|seconds| Duration::from_secs(seconds.clamp(1, RING_MAX_S))),
            together: target.parallel,
        })
    });
    Ok(Decision::Route(destinations.collect::<anyhow::Result<_>>()?))
}

fn number(given: Option<String>) -> anyhow::Result<Option<Box<str>>> {
    let Some(given) = given else { return Ok(None) };
    match dialled(&given) {
        Ok(plain) => Ok(Some(plain.into())),
        Err(why) => bail!("the answer: {why}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_application_routes_rejects_or_leaves_the_call_alone() {
        let read = |text: &str| decision(text.as_bytes());
        assert_eq!(read(r#"{"action": "continue"}"#).unwrap(), Decision::None);
        let reject = Decision::Reject { status: 603, reason: "No credit".into() };
        assert_eq!(read(r#"{"action": "reject", "reason": "No credit"}"#).unwrap(), reject);
        let Decision::Route(targets) = read(
            r#"{"action": "route", "targets": [{"to": "a", "ring": 5}, {"to": "b", "parallel": true}]}"#,
        )
        .unwrap() else {
            panic!("no route")
        };
        assert_eq!((&*targets[0].to, targets[0].ring), ("a", Some(Duration::from_secs(5))));
        assert!(targets[1].together);
    }

    #[test]
    fn unknown_targets_are_left_out_and_named_and_blanks_removed() {
        let known = BTreeSet::from(["a".into()]);
        let read = |text: &str| judge(text.as_bytes(), &known).unwrap();
        let wrong = read(r#"{"action": "route", "targets": [{"to": "typo"}]}"#);
        assert_eq!(wrong.decision, Decision::None);
        assert_eq!(wrong.mistake.as_deref(), Some("there is no trunk or group \"typo\""));
        let partly = read(
            r#"{"action": "route", "targets": [{"to": "typo"}, {"to": "a", "number": "+49 30"}]}"#,
        );
        let Decision::Route(targets) = partly.decision else { panic!("no route") };
        assert_eq!((targets.len(), targets[0].called.as_deref()), (1, Some("+4930")));
        assert!(partly.mistake.is_some());
        assert_eq!(read(r#"{"action": "continue"}"#).mistake, None);
    }

    #[test]
    fn each_new_mistake_is_logged_and_a_flood_of_them_is_not() {
        let (mut mistakes, t0) = (Mistakes::default(), Instant::now());
        assert!(mistakes.note(t0, "a") && mistakes.note(t0, "b"));
        assert!(!mistakes.note(t0, "a"));
        assert!(mistakes.note(t0 + MISTAKE_EVERY, "a"));
        let logged = (0..1_000).filter(|n| mistakes.note(t0 + MISTAKE_EVERY, &n.to_string()));
        assert_eq!(logged.count(), MISTAKES_MAX - 1);
    }

    #[test]
    fn an_invalid_answer_is_an_error_that_names_the_fault() {
        for (text, wanted) in [
            (r#"{"action": "dance"}"#, "unknown variant `dance`"),
            (r#"{"action": "route", "targets": []}"#, "1 to 16 targets"),
            (r#"{"action": "reject", "status": 200}"#, "200 is not a failure"),
            (
                r#"{"action": "route", "targets": [{"to": "a", "number": "x y"}]}"#,
                "neither a number",
            ),
            ("<html>", "expected value"),
        ] {
            let error = format!("{:#}", decision(text.as_bytes()).unwrap_err());
            assert!(error.contains(wanted), "{error}");
        }
    }
}
