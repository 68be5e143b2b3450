//! `sbcctl kube apply`: the chart's hook, which applies the shared sections as a version.
//!
//! It runs as soon as the objects have changed, so pods may still lack what the change needs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use sbc_proto::admin::v1 as pb;
use sbc_proto::words::VerdictState;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::Api;
use crate::run::Done;
use crate::{Args, Failure, client, versions};

const PAUSE: Duration = Duration::from_secs(2);
/// The time in which a kubelet brings a changed Secret or ConfigMap to its pods.
const FILES_WITHIN: Duration = Duration::from_secs(90);
/// The end of the system's message about a missing file.
const NO_FILE: &str = "(os error 2)";
/// The annotation of the StatefulSet that identifies the latest `config` and `files`.
const CHECKSUM: &str = "checksum/values";

#[derive(clap::Args)]
pub(crate) struct Hook {
    /// The pods' configuration.
    file: PathBuf,
    /// The reason, for the list of versions.
    #[arg(long, short)]
    message: Option<String>,
    /// Apply even if emergency calls would be routed differently, or calls that succeeded before
    /// would be rejected.
    #[arg(long)]
    accept_losses: bool,
    /// Timeout in seconds. The default is shorter than Helm's timeout.
    #[arg(long, default_value_t = 280)]
    timeout: u64,
    /// The StatefulSet of the nodes.
    #[arg(long)]
    statefulset: String,
    /// Its namespace.
    #[arg(long)]
    namespace: String,
    /// Give up when the StatefulSet's annotation `checksum/values` differs from this value.
    #[arg(long, env = "SBC_VALUES_CHECKSUM")]
    checksum: Option<String>,
    #[command(flatten)]
    api: Api,
}

pub(super) async fn run(args: &Args, hook: &Hook) -> Done {
    check_syntax(&hook.file)?;
    let began = Instant::now();
    let options = versions::Apply {
        file: hook.file.clone(),
        message: hook.message.clone(),
        accept_losses: hook.accept_losses,
        ..versions::Apply::default()
    };
    let mut told = String::new();
    loop {
        // Ask before the attempt: an old pod may refuse, and be replaced before the answer is read.
        let set = hook.statefulset().await;
        // A Job that still waits must not undo a later change, nor accept its losses.
        if is_superseded(&set, hook.checksum.as_deref()) {
            return Err(Failure::Refused("a later change has replaced this one".to_owned()));
        }
        let is_rolling = !has_its_pods(&set);
        let result = async { versions::propose(client::connect(args).await?, &options).await };
        let result = result.await;
        let reason = match &result {
            Ok(change) => passing_refusal(change, is_rolling, began.elapsed()),
            Err(Failure::Refused(_)) if !is_rolling => None,
            Err(failure) => Some(failure.to_string()),
        };
        match reason {
            Some(reason) if began.elapsed() < Duration::from_secs(hook.timeout) => {
                if reason != told {
                    eprintln!("not yet: {reason}");
                    told = reason;
                }
                sleep(PAUSE).await;
            }
            _ => return versions::report(&result?, &hook.file.display().to_string(), false),
        }
    }
}

/// No new pod can mend a syntax error, so it is not waited for.
fn check_syntax(file: &Path) -> Done {
    let text = std::fs::read_to_string(file).map_err(|error| Failure::of_file(file, error))?;
    let Err(error) = text.parse::<toml::Table>() else { return Ok(()) };
    // The whole error would quote the line, which may hold a password.
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let line = before.matches('\n').count() + 1;
    Err(Failure::of_file(file, format!("line {line}: not TOML: {}", error.message())))
}

impl Hook {
    /// The StatefulSet; null if the API does not say.
    async fn statefulset(&self) -> Value {
        let Hook { namespace, statefulset, .. } = self;
        let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{statefulset}");
        self.api.get(&path).await.unwrap_or_default()
    }
}

fn is_superseded(set: &Value, own: Option<&str>) -> bool {
    let latest = set["metadata"]["annotations"][CHECKSUM].as_str();
    own.zip(latest).is_some_and(|(own, latest)| own != latest)
}

/// Whether all pods of a StatefulSet are known to be of its present template.
fn has_its_pods(set: &Value) -> bool {
    let (status, wanted) = (&set["status"], &set["spec"]["replicas"]);
    !set.is_null()
        && status["observedGeneration"] == set["metadata"]["generation"]
        && status["updatedReplicas"] == *wanted
        && status["replicas"] == *wanted
}

/// A node's reason for refusing the change or for not running it, if a later attempt may succeed.
fn passing_refusal(
    change: &pb::ConfigChange,
    is_rolling: bool,
    waited: Duration,
) -> Option<String> {
    if change.refusal.is_empty() && change.shortfall().is_none() {
        return None;
    }
    let may_pass = |message: &str| is_rolling || waited < FILES_WITHIN && message.contains(NO_FILE);
    change.nodes.iter().find_map(|verdict| {
        // A pod that has just started may not answer yet.
        let is_silent = verdict.is(VerdictState::Unknown);
        let problem = verdict.problems.iter().find(|each| is_silent || may_pass(&each.message))?;
        Some(format!("{}: {}", verdict.node, problem.message))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_set_has_its_pods_once_the_controller_has_replaced_them_all() {
        let set = |observed: u64, updated: u64| {
            json!({
                "metadata": {"generation": 2},
                "spec": {"replicas": 3},
                "status": {"observedGeneration": observed, "updatedReplicas": updated, "replicas": 3},
            })
        };
        assert!(has_its_pods(&set(2, 3)));
        assert!(!has_its_pods(&set(1, 3)), "the status is that of the former template");
        assert!(!has_its_pods(&set(2, 2)));
        assert!(!has_its_pods(&Value::Null), "the API does not say");
    }

    #[test]
    fn a_job_gives_way_only_to_a_change_that_is_known_to_be_another() {
        let set = json!({"metadata": {"annotations": {CHECKSUM: "b"}}});
        assert!(is_superseded(&set, Some("a")));
        assert!(!is_superseded(&set, Some("b")));
        assert!(!is_superseded(&set, None));
        assert!(!is_superseded(&Value::Null, Some("a")));
    }

    #[test]
    fn a_syntax_error_is_named_by_its_line_without_its_text() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("sbc.toml");
        std::fs::write(&file, "[[trunk]]\npassword = \"hunter2\n").unwrap();
        let said = check_syntax(&file).unwrap_err().to_string();
        assert!(said.contains("line 2: not TOML") && !said.contains("hunter2"), "{said}");
        std::fs::write(&file, "[[trunk]]\n").unwrap();
        check_syntax(&file).unwrap();
    }

    #[test]
    fn a_version_in_force_is_awaited_on_pods_that_are_old_or_silent() {
        let in_force = |state: VerdictState| {
            let problems = vec![pb::VersionProblem::default()];
            let verdict = pb::NodeVerdict { state: state.into(), problems, ..Default::default() };
            pb::ConfigChange { nodes: vec![verdict], ..Default::default() }
        };
        let waits = |state, is_rolling| {
            passing_refusal(&in_force(state), is_rolling, Duration::ZERO).is_some()
        };
        assert!(waits(VerdictState::Refused, true));
        assert!(!waits(VerdictState::Refused, false));
        assert!(waits(VerdictState::Unknown, false));
        assert!(!waits(VerdictState::Running, true));
        assert!(!waits(VerdictState::Down, true));
    }

    #[test]
    fn only_new_pods_and_new_files_are_waited_for() {
        let refused = |message: &str| {
            let problem = pb::VersionProblem { message: message.to_owned(), ..Default::default() };
            let verdict = pb::NodeVerdict { problems: vec![problem], ..Default::default() };
            pb::ConfigChange {
                refusal: "no".to_owned(),
                nodes: vec![verdict],
                ..Default::default()
            }
        };
        let (wrong, soon) = (refused("no interface partners"), Duration::from_secs(1));
        assert!(passing_refusal(&wrong, true, soon).is_some());
        assert_eq!(passing_refusal(&wrong, false, soon), None);
        let missing = refused(&std::io::Error::from_raw_os_error(2).to_string());
        assert!(passing_refusal(&missing, false, soon).is_some());
        assert_eq!(passing_refusal(&missing, false, FILES_WITHIN), None);
        let losses = pb::ConfigChange { refusal: "losses".to_owned(), ..Default::default() };
        assert_eq!(passing_refusal(&losses, true, soon), None);
    }
}
