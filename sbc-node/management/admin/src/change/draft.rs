//! The contents of the next version, made by the edits of its changes.

use std::sync::Arc;

use sbc_cluster::Versions;
use sbc_proto::admin::v1 as pb;
use sbc_runtime::Context;
use sbc_runtime::versions::queue::{ChangeError, ChangeJob};
use sbc_store::journal::Step;
use sbc_store::versions::VersionError;
use sbc_versions::{Bundle, Packed, fetch};
use tonic::Status;

/// A change, and the error of its edit in the last attempt.
pub(super) struct EditedJob {
    pub(super) job: ChangeJob,
    pub(super) refusal: Option<Status>,
    /// The trunks and groups that its edit has changed then.
    pub(super) steps: Vec<Step>,
}

impl EditedJob {
    pub(super) fn new(job: ChangeJob) -> EditedJob {
        EditedJob { job, refusal: None, steps: Vec::new() }
    }
}

pub(super) struct Draft {
    pub(super) bundle: Arc<Bundle>,
    pub(super) packed: Packed,
    /// Whether it differs from the version in force.
    pub(super) is_changed: bool,
    /// The files that the version in force has too.
    unchanged_files: Vec<String>,
}

impl Draft {
    /// Applies the edits to the version in force. `None` if all of them fail.
    pub(super) async fn edited(
        context: &Context,
        versions: &Versions,
        jobs: &mut Vec<EditedJob>,
    ) -> Result<Option<Draft>, ChangeError> {
        let (running, versions) = (context.running.load_full(), versions.clone());
        let mut moved = std::mem::take(jobs);
        let work = move || {
            let draft = Draft::of(&versions, running.sources.seed(), &mut moved);
            (moved, draft)
        };
        let (edited, draft) = off_thread(work).await?;
        *jobs = edited;
        Ok(draft?)
    }

    /// Without a version, the edits begin with `seed`.
    fn of(
        versions: &Versions,
        seed: Option<&Bundle>,
        jobs: &mut [EditedJob],
    ) -> Result<Option<Draft>, VersionError> {
        let in_force = versions.in_force().map(|version| fetch(versions, &version.manifest));
        let in_force = in_force.transpose()?;
        let mut bundle = in_force.as_ref().or(seed).cloned().unwrap_or_default();
        for edited in jobs.iter_mut() {
            // An edit that fails may have made a part of its change.
            let mut next = bundle.clone();
            (edited.steps, edited.refusal) = match (edited.job.edit)(&mut next) {
                Ok(steps) => {
                    bundle = next;
                    (steps, None)
                }
                Err(status) => (Vec::new(), Some(status)),
            };
        }
        if jobs.iter().all(|edited| edited.refusal.is_some()) {
            return Ok(None);
        }
        let mut unchanged_files = Vec::new();
        for (name, data) in in_force.iter().flat_map(|old| &old.files) {
            if bundle.files.get(name) == Some(data) {
                unchanged_files.push(name.clone());
            }
        }
        Ok(Some(Draft {
            packed: Packed::new(&bundle, versions)?,
            is_changed: in_force.as_ref() != Some(&bundle),
            bundle: Arc::new(bundle),
            unchanged_files,
        }))
    }

    /// The version in force, as a draft.
    pub(super) async fn unchanged(versions: &Versions) -> Result<Option<Draft>, ChangeError> {
        let Some(manifest) = versions.in_force().map(|it| it.manifest.clone()) else {
            return Ok(None);
        };
        let versions = versions.clone();
        let read = off_thread(move || {
            let bundle = fetch(&versions, &manifest)?;
            Ok::<_, VersionError>(Draft {
                packed: Packed::new(&bundle, &versions)?,
                is_changed: false,
                unchanged_files: bundle.files.keys().cloned().collect(),
                bundle: Arc::new(bundle),
            })
        });
        Ok(Some(read.await??))
    }

    /// The version that the cluster would make of this one if the change that waits is not confirmed.
    pub(super) async fn after_take_back(
        &self,
        versions: &Versions,
    ) -> Result<Option<Arc<Bundle>>, ChangeError> {
        let Some(manifest) = versions.fallback() else { return Ok(None) };
        let versions = versions.clone();
        let fallback = off_thread(move || fetch(&versions, &manifest)).await?;
        let fallback = fallback.map_err(VersionError::from)?;
        Ok(Some(Arc::new(Bundle { provisioned: self.bundle.provisioned.clone(), ..fallback })))
    }

    /// The draft for another node. It is not staged yet, so a refused change leaves nothing in the log.
    pub(super) fn request(&self, parent: u64, dry_run: bool) -> pb::PrepareVersionRequest {
        let files = self.bundle.files.iter();
        let files = files.filter(|(name, _)| self.unchanged_files.binary_search(name).is_err());
        let file = |(path, data): (&String, &bytes::Bytes)| pb::VersionFile {
            path: path.clone(),
            data: data.clone(),
        };
        pb::PrepareVersionRequest {
            parent,
            document: self.bundle.document.clone(),
            provisioned: self.bundle.provisioned.clone(),
            files: files.map(file).collect(),
            unchanged_files: self.unchanged_files.clone(),
            dry_run,
        }
    }
}

pub(super) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ChangeError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| ChangeError::Unavailable(error.to_string()))
}
