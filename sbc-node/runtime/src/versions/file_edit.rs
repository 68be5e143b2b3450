//! With `apply-edits`, recognises an edit of the shared sections in the node's file.
//!
//! The file and the version in force may differ because the file was edited, or because the console or an
//! `apply` has made a version. To tell the two apart, also after a restart, the node notes the digest of
//! the sections whenever they equal the version in force.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use sbc_config::{Config, Problem, documents};
use sbc_files::replace::{Access, replace_file};
use sbc_versions::Bundle;

use super::Follower;
use super::file::load_as_version;
use crate::in_force::Running;
use crate::prepare::refused;
use crate::sources::{FileSections, NodeFile, OperatorDigest, Shared, bundle_of};

/// The file in the cluster's data with the digest of the shared sections that were last in force.
const NOTE: &str = "file-sections";

/// Held while the note is written, because a reload and the follower of versions both write it.
static WRITING_NOTE: Mutex<()> = Mutex::new(());

/// An edit of the file's shared sections that can become the next version.
pub(crate) struct FileEdit {
    /// The digest of the document that the edit replaces.
    pub(crate) replaces: OperatorDigest,
    /// The edited sections, with the provisioned text in force.
    pub(crate) bundle: Bundle,
    /// The configuration of the whole edited file.
    pub(crate) config: Config,
    /// The sections need an edit of the machine's part, such as a new interface.
    pub(crate) needs_machine_part: bool,
}

impl Follower {
    /// The edit that `text`, the node's file, makes to the version in force, if any. Blocks.
    ///
    /// # Errors
    /// The problems of the edited file, or the version in force has changes that the file lacks.
    pub(crate) fn file_edit(
        &self,
        running: &Running,
        text: &str,
    ) -> Result<Option<FileEdit>, Vec<Problem>> {
        let interfaces = running.interface_names();
        let file = NodeFile { path: &running.path, text, interfaces: &interfaces };
        let (Some(cluster), Some(note)) = (self.followed_cluster(), note_path(running)) else {
            return Ok(None);
        };
        // Without a note, the file has never been in force: the node has joined with it.
        let Ok(noted) = std::fs::read(note) else { return Ok(None) };
        let sections = FileSections::read(text, file.base());
        if sections.is_empty || sections.digest.as_bytes() == noted {
            return Ok(None);
        }
        // The same reload may turn `apply-edits` off. The usual reload reports a broken machine's part.
        if !file.load_machine().is_ok_and(|config| config.node.apply_edits) {
            return Ok(None);
        }
        let versions = cluster.versions.read();
        let Some(version) = versions.in_force() else { return Ok(None) };
        let in_force = bundle_of(&versions, &version.manifest)?;
        let replaces = OperatorDigest::of(&in_force);
        if sections.digest == replaces {
            return Ok(None);
        }
        if replaces.as_bytes() != noted {
            return Err(refused(conflict(version.number, &running.path)));
        }
        let config = load_as_version(&file, &file, &in_force)?;
        // The sections become the version as they are, so a placeholder would replace its secret.
        if documents::with_secrets(&sections.bundle.document, "").is_err() {
            return Err(refused(
                "the file has placeholders for secrets, as `config show` and `config export` write them: \
                 write the secrets, or use `sbcctl config apply`, which keeps the stored ones",
            ));
        }
        let bundle = Bundle { provisioned: in_force.provisioned, ..sections.bundle };
        let former = NodeFile { text: &running.sources.text, ..file };
        let needs_machine_part = former.load_with(&bundle).is_err();
        Ok(Some(FileEdit { replaces, bundle, config, needs_machine_part }))
    }
}

/// Notes the shared sections of the node's file if they equal the version that it runs. Blocks.
pub(crate) fn note_if_in_force(running: &Running) -> std::io::Result<()> {
    let (Shared::Version { bundle, .. }, Some(path)) =
        (&running.sources.shared, note_path(running))
    else {
        return Ok(());
    };
    let digest = OperatorDigest::of(bundle);
    let is_loaded = running.sources.file.as_ref().is_some_and(|file| file.digest == digest);
    // `config apply` of the node's own file makes a version without a reload.
    let is_on_disk = || {
        let base = running.path.parent().unwrap_or(Path::new("."));
        let text = sbc_config::read(&running.path);
        text.is_ok_and(|text| FileSections::read(&text, base).digest == digest)
    };
    let _writing = WRITING_NOTE.lock();
    if is_noted(running, digest) {
        return Ok(());
    }
    // The first version counts even if the file has been edited since the start.
    if (is_loaded && !path.exists()) || is_on_disk() {
        replace_file(&path, digest.as_bytes(), Access::Private)?;
    }
    Ok(())
}

/// Notes that the node's file has had these shared sections, and that they have become a version. Blocks.
pub(crate) fn note(running: &Running, digest: OperatorDigest) -> std::io::Result<()> {
    let Some(path) = note_path(running) else { return Ok(()) };
    let _writing = WRITING_NOTE.lock();
    replace_file(&path, digest.as_bytes(), Access::Private)
}

/// Whether the file had these shared sections when it last equalled the version in force. Blocks.
pub(super) fn is_noted(running: &Running, digest: OperatorDigest) -> bool {
    let noted = note_path(running).and_then(|note| std::fs::read(note).ok());
    noted.is_some_and(|noted| noted == digest.as_bytes())
}

/// `None` without `apply-edits`.
fn note_path(running: &Running) -> Option<PathBuf> {
    let cluster = running.config.cluster.as_ref()?;
    running.config.node.apply_edits.then(|| cluster.data.join(NOTE))
}

fn conflict(version: u64, path: &Path) -> String {
    format!(
        "the file was edited, but lacks the changes up to version {version}, which were made elsewhere. \
         To keep them, undo the edit, and make it in a copy of the version (`sbcctl config export DIR`, then \
         `config apply`). To discard them, run `sbcctl config apply {}`. Then reload again",
        path.display()
    )
}
