//! With `apply-edits`, makes the next version from an edit of the shared sections in the node's file.

use std::sync::Arc;
use std::time::Duration;

use sbc_config::Problem;
use sbc_store::journal::{Authorship, Origin};
use sbc_versions::Bundle;
use tonic::Status;

use super::Reloader;
use crate::audit::{Via, authorship};
use crate::prepare::{on_own_thread, refused};
use crate::replication::Replication;
use crate::sources::OperatorDigest;
use crate::versions::file_edit::FileEdit;
use crate::versions::queue::{ChangeOptions, ReplayScope};

const LOOK_EVERY: Duration = Duration::from_millis(100);

impl Reloader {
    /// Applies an edit that was made while the node was stopped, as soon as the cluster can commit it.
    pub(super) async fn apply_edit_at_start(self: Arc<Self>, cluster: Arc<Replication>) {
        while !cluster.handle.lease_valid() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let own = Arc::clone(&self);
        let edit = on_own_thread(move || {
            let running = own.loader.running.load_full();
            own.follower.file_edit(&running, &running.sources.text)
        });
        // The reload raises the alarm for an edit that cannot be applied.
        if !matches!(edit.await, Ok(None)) {
            self.reload_for(Via::Signal, "start".to_owned()).await;
        }
    }

    /// The edit of the file's shared sections, if any, after a check of the whole file.
    pub(super) async fn checked_edit(self: &Arc<Self>) -> Result<Option<FileEdit>, Vec<Problem>> {
        let own = Arc::clone(self);
        on_own_thread(move || {
            let running = own.loader.running.load_full();
            if !running.config.node.apply_edits {
                return Ok(None);
            }
            let text = sbc_config::read(&running.path)?;
            let Some(edit) = own.follower.file_edit(&running, &text)? else { return Ok(None) };
            let mistakes = edit.config.new_mistakes(&running.config);
            if !mistakes.is_empty() {
                return Err(mistakes);
            }
            // The version and the machine's part take effect in turn, so neither may fail after the other.
            own.loader.prepare(running, edit.config.clone())?;
            Ok(Some(edit))
        })
        .await
    }

    /// Commits an edit as the next version, and returns its changes.
    pub(super) async fn commit_edit(
        &self,
        edit: FileEdit,
        author: String,
    ) -> Result<Vec<String>, Vec<Problem>> {
        let FileEdit { replaces, bundle: edited, .. } = edit;
        let replace = move |bundle: &mut Bundle| {
            if OperatorDigest::of(bundle) != replaces {
                return Err(Status::aborted("another change came first"));
            }
            bundle.document.clone_from(&edited.document);
            bundle.files.clone_from(&edited.files);
            Ok(Vec::new())
        };
        let message = format!("from {}", self.loader.running.load().path.display());
        // Like any reload, this one is not refused for the calls that it sends another way.
        let options = ChangeOptions {
            authorship: Authorship { author, ..authorship(Origin::Operator, message) },
            replay: ReplayScope::Emergency,
            accept_losses: true,
            ..ChangeOptions::default()
        };
        let result = self.changes.push(Box::new(replace), options).map_err(refused)?;
        let change = result.await.map_err(refused)?.map_err(refused)?;
        if !change.refusal.is_empty() {
            return Err(refused(change.refusal));
        }
        let mut lines = change.changes;
        let losses = change.replay.map(|replay| replay.losses).unwrap_or_default();
        lines.extend(losses.iter().map(|loss| format!("loss: {loss}")));
        // The reply to a reload lists the warnings of the routing check itself.
        let is_routing = |note: &String| change.warnings.iter().any(|it| note.ends_with(it));
        lines.extend(change.notes.into_iter().filter(|note| !is_routing(note)));
        lines.push(format!("version {} is active", change.version));
        Ok(lines)
    }
}
