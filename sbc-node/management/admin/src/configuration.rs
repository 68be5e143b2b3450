//! `Config`: show, check, diff, reload.

use std::path::PathBuf;
use std::sync::Arc;

use sbc_config as config;
use sbc_config::Problem;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::config_server::Config;
use sbc_runtime::Context;
use sbc_runtime::audit::ChangeOutcome;
use sbc_runtime::users::add_shared;
use tonic::Status;

use crate::convert;
use crate::service::service;

service! {
    Config {
        fn show(pb::ShowConfigRequest) -> pb::ShowConfigReply = view() => Denied;
        // `check` and `diff` read any file that the request names.
        fn check(pb::CheckConfigRequest) -> pb::CheckConfigReply = administer(done, Full) => Denied;
        fn diff(pb::DiffConfigRequest) -> pb::DiffConfigReply = administer(done, Full) => Denied;
        fn reload(pb::ReloadConfigRequest) -> pb::ReloadConfigReply =
            administer(reload_outcome, Full) => Denied;
    }
}

pub(crate) fn reload_outcome(reply: &pb::ReloadConfigReply) -> ChangeOutcome {
    if !reply.applied {
        return ChangeOutcome::not_reloaded(reply.problems.first().map(|first| &*first.message));
    }
    match reply.nodes.iter().find(|node| !node.applied) {
        Some(other) => ChangeOutcome::Partly(format!("node {} has not reloaded", other.node)),
        None => ChangeOutcome::Done,
    }
}

/// Reads a configuration on a thread of its own, because prefix files may be large.
/// An empty `path` stands for the node's own file, and an empty `text` for the content of `path`.
async fn load(
    context: &Arc<Context>,
    path: String,
    text: String,
) -> Result<Result<config::Config, Vec<Problem>>, Status> {
    let context = Arc::clone(context);
    let work = move || {
        let running = context.running.load_full();
        let mut config = if path.is_empty() && text.is_empty() {
            context.follower.preview_reload(&running, &config::read(&running.path)?)?
        } else {
            let path = if path.is_empty() { running.path.clone() } else { PathBuf::from(path) };
            let text = if text.is_empty() { config::read(&path)? } else { text };
            context.follower.read_other_file(&path, &text)?
        };
        // The running configuration has the cluster's users, and no file removes them.
        if let Some(cluster) = &context.cluster {
            add_shared(&mut config, cluster);
        }
        Ok(config)
    };
    tokio::task::spawn_blocking(work).await.map_err(|e| Status::internal(e.to_string()))
}

async fn show(
    context: Arc<Context>,
    _: pb::ShowConfigRequest,
) -> Result<pb::ShowConfigReply, Status> {
    let running = context.running.load_full();
    Ok(pb::ShowConfigReply {
        toml: running.config.document.to_string(),
        path: running.path.display().to_string(),
        loaded_ms: running.loaded_ms,
    })
}

async fn check(
    context: Arc<Context>,
    request: pb::CheckConfigRequest,
) -> Result<pb::CheckConfigReply, Status> {
    let pb::CheckConfigRequest { path, toml } = request;
    let config = load(&context, path, toml).await?;
    let warnings = config.as_ref().map(config::Config::missing_members).unwrap_or_default();
    let problems = convert::problems(&config.map_or_else(|p| p, |config| config.mistakes));
    let warnings = convert::problems(&warnings);
    Ok(pb::CheckConfigReply { ok: problems.is_empty(), problems, warnings })
}

async fn diff(
    context: Arc<Context>,
    request: pb::DiffConfigRequest,
) -> Result<pb::DiffConfigReply, Status> {
    let pb::DiffConfigRequest { path, toml, replay } = request;
    let running = context.running.load_full();
    let mut reply = pb::DiffConfigReply::default();
    let problems = match load(&context, path, toml).await? {
        Ok(new) => {
            let changes = config::diff(&running.config, &new);
            reply.changes = changes.iter().map(ToString::to_string).collect();
            let mistakes = new.new_mistakes(&running.config);
            if replay && mistakes.is_empty() {
                reply.replay = Some(super::replay::replay_file(&context, new).await);
            }
            mistakes
        }
        Err(problems) => problems,
    };
    Ok(pb::DiffConfigReply {
        ok: problems.is_empty(),
        problems: convert::problems(&problems),
        ..reply
    })
}

async fn reload(
    context: Arc<Context>,
    request: pb::ReloadConfigRequest,
) -> Result<pb::ReloadConfigReply, Status> {
    if request.cluster && context.cluster.as_ref().is_some_and(|cluster| cluster.is_witness) {
        return Err(crate::access::refused_by_witness());
    }
    let outcome = context.reloader.reload().await;
    outcome.log();
    let (applied, changes) = (outcome.applied, outcome.changes);
    let problems = convert::problems(&outcome.problems);
    let mut nodes = Vec::new();
    if request.cluster {
        nodes.push(pb::NodeReload {
            node: context.node().to_string(),
            applied,
            problems: problems.clone(),
            changes: changes.clone(),
            unanswered: String::new(),
        });
    }
    if request.cluster && applied {
        nodes.extend(context.reloader.reload_others().await);
    }
    Ok(pb::ReloadConfigReply { applied, problems, changes, nodes })
}
