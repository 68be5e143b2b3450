//! Reads the node's file for a reload, whether the node follows the cluster's versions or not.

use std::path::Path;
use std::sync::Arc;

use sbc_cluster::Versions;
use sbc_config::{Config, Document, Problem, documents};
use sbc_versions::Bundle;

use super::Follower;
use super::file_edit::is_noted;
use crate::in_force::Running;
use crate::prepare::refused;
use crate::sources::{FileSections, NodeFile, Shared, Sources, bundle_of, follows_cluster};

/// The most keys that a refusal names.
const LOCATIONS_MAX: usize = 3;

/// The treatment of a file whose shared sections were edited.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EditedSections {
    Refuse,
    /// The caller makes a version from them.
    Ignore,
}

impl Follower {
    /// The configuration that the node runs after a reload of `text`, its file. Blocks.
    ///
    /// # Errors
    /// The reasons to refuse the reload.
    pub fn preview_reload(&self, running: &Running, text: &str) -> Result<Config, Vec<Problem>> {
        match self.file_edit(running, text)? {
            Some(edit) => Ok(edit.config),
            None => Ok(self.read_file(running, text, EditedSections::Refuse)?.0),
        }
    }

    /// Loads `text`, the node's file, with the version in force if the node follows the cluster. Blocks.
    pub(crate) fn read_file(
        &self,
        running: &Running,
        text: &str,
        edited: EditedSections,
    ) -> Result<(Config, Sources), Vec<Problem>> {
        let interfaces = running.interface_names();
        let file = NodeFile { path: &running.path, text, interfaces: &interfaces };
        let Some(cluster) = self.cluster.as_ref().filter(|_| will_follow(&file, running)) else {
            return Ok((file.load_whole()?, Sources::plain(text.into())));
        };
        let versions = cluster.versions.read();
        if versions.number() == 0 && running.sources.version() == 0 {
            return Ok((file.load_whole()?, file.sources(Shared::File)));
        }
        let loaded = load_version(&file, &running.sources, &versions);
        let (config, shared) = loaded.map_err(|problems| for_file(problems, &[Document::File]))?;
        let sources = file.sources(shared);
        if edited == EditedSections::Refuse && !self.has_known_sections(running, &sources) {
            return Err(refused(not_reloadable(&running.sources.text, text, &running.path)));
        }
        Ok((config, sources))
    }

    /// The configuration that this node would run with `text`, which stands at `path`, after a
    /// reload of its machine's part and an `apply` of its shared sections. Blocks.
    ///
    /// # Errors
    /// The problems of the text, with its lines.
    pub fn read_other_file(&self, path: &Path, text: &str) -> Result<Config, Vec<Problem>> {
        let running = self.running.load_full();
        let other = NodeFile { path, text, interfaces: &[] };
        let Shared::Version { bundle: in_force, .. } = &running.sources.shared else {
            return other.load_whole();
        };
        let own = NodeFile { path: &running.path, text: &running.sources.text, interfaces: &[] };
        load_as_version(&other, &own, in_force)
    }

    /// Whether the shared sections of a file can be ignored without losing an edit: they are absent
    /// or unchanged, or have been a version.
    fn has_known_sections(&self, running: &Running, new: &Sources) -> bool {
        let old = &running.sources;
        let Some(sections) = &new.file else { return true };
        let is_unchanged = match &old.file {
            Some(before) => before.digest == sections.digest,
            None => documents::shared_changes(&old.text, &new.text).is_empty(),
        };
        is_unchanged
            || self.has_run(sections.digest)
            || is_noted(running, sections.digest)
            || !new.ignores_sections()
    }
}

/// Loads the shared sections of `other` as the successor of `in_force`. The machine's part is that of
/// `other` if it has one, or else that of `own`.
pub(super) fn load_as_version<'a>(
    other: &NodeFile<'a>,
    own: &NodeFile<'a>,
    in_force: &Bundle,
) -> Result<Config, Vec<Problem>> {
    let text = other.text;
    let split = documents::split(text)?;
    let machine = if split.left_out.is_empty() { own } else { other };
    let mut files = in_force.files.clone();
    files.extend(FileSections::read(text, other.base()).bundle.files);
    let located = |mut problems: Vec<Problem>| {
        documents::relocate(&mut problems, &split.shared, text);
        for_file(problems, &[Document::File, Document::Shared])
    };
    let document = documents::with_secrets(&split.shared, &in_force.document).map_err(located)?;
    let bundle = Bundle { document, provisioned: in_force.provisioned.clone(), files };
    let mut config = machine.load_with(&bundle).map_err(located)?;
    config.mistakes = located(std::mem::take(&mut config.mistakes));
    Ok(config)
}

/// The line of a problem is shown with the name of one file, which holds the documents `within`. So
/// the problems of other documents get their location in their text.
fn for_file(problems: Vec<Problem>, within: &[Document]) -> Vec<Problem> {
    let placed = |problem: Problem| match within.contains(&problem.document) {
        true => problem,
        false => Problem::general(problem.located(Path::new(""))),
    };
    problems.into_iter().map(placed).collect()
}

/// Reads `node.configuration`, whatever the shared sections say.
fn will_follow(file: &NodeFile<'_>, running: &Running) -> bool {
    match file.load_machine().or_else(|_| file.load_whole()) {
        Ok(config) => follows_cluster(&config),
        Err(_) => running.sources.follows_cluster(),
    }
}

/// Loads the file with the version in force. A node that is behind it may stay so, because the reload
/// may be one of several steps of the repair.
fn load_version(
    file: &NodeFile<'_>,
    running: &Sources,
    versions: &Versions,
) -> Result<(Config, Shared), Vec<Problem>> {
    if let Some(newer) = versions.in_force().filter(|newer| newer.number > running.version()) {
        let loaded = bundle_of(versions, &newer.manifest).and_then(|bundle| {
            let config = file.load_with(&bundle)?;
            Ok((config, Shared::Version { number: newer.number, bundle: Arc::new(bundle) }))
        });
        if loaded.is_ok() || matches!(running.shared, Shared::File) {
            return loaded;
        }
    }
    let config = match &running.shared {
        Shared::Version { bundle, .. } => file.load_with(bundle)?,
        Shared::File | Shared::Missing => file.load_machine()?,
    };
    Ok((config, running.shared.clone()))
}

fn not_reloadable(old: &str, new: &str, path: &Path) -> String {
    let mut locations = documents::shared_changes(old, new);
    if locations.len() > LOCATIONS_MAX {
        let more = format!("and {} more", locations.len() - LOCATIONS_MAX);
        locations.truncate(LOCATIONS_MAX);
        locations.push(more);
    }
    let what = if locations.is_empty() {
        "a file that they name".to_owned()
    } else {
        locations.join(", ")
    };
    format!(
        "the cluster keeps the shared sections, and a reload does not change them ({what}): run \
         `sbcctl config apply {path}` or remove them from the file, and reload again. `apply` discards \
         the changes that this file lacks; `sbcctl config diff {path}` shows them",
        path = path.display()
    )
}
