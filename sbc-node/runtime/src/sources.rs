//! The texts from which a node's configuration was loaded.

use std::path::Path;
use std::sync::Arc;

use sbc_cluster::{Manifest, Versions};
use sbc_config as config;
use sbc_config::documents::{self, Version};
use sbc_config::{Config, Document, Origin, Problem};
use sbc_store::takeover::OwnVersion;
use sbc_versions::Bundle;
use sha2::{Digest as _, Sha256};

/// The origin of the shared part that a node runs.
#[derive(Clone)]
pub enum Shared {
    /// The node's own file: the cluster keeps no configuration, or has no version yet.
    File,
    Version {
        number: u64,
        bundle: Arc<Bundle>,
    },
    /// The node can load no shared part. It runs the machine's part alone, and takes no calls.
    Missing,
}

/// The texts of the configuration in force.
#[derive(Clone)]
pub struct Sources {
    /// The node's file at its last start or reload. A version is loaded with this text, so that it
    /// does not apply edits of the file on the way.
    pub(crate) text: Arc<str>,
    /// The shared sections of that text; `None` unless the node follows the cluster's versions.
    pub(crate) file: Option<Arc<FileSections>>,
    pub shared: Shared,
}

impl Sources {
    /// The sources of a node that runs its own file.
    pub(crate) fn plain(text: Arc<str>) -> Sources {
        Sources { text, file: None, shared: Shared::File }
    }

    pub fn follows_cluster(&self) -> bool {
        self.file.is_some()
    }

    /// Whether the node's file was read again after `earlier`.
    pub(crate) fn is_reloaded_since(&self, earlier: &Sources) -> bool {
        !Arc::ptr_eq(&self.text, &earlier.text)
    }

    /// The number of the version; 0 for none.
    pub fn version(&self) -> u64 {
        match self.shared {
            Shared::Version { number, .. } => number,
            Shared::File | Shared::Missing => 0,
        }
    }

    /// The takeover's view of this node. `failed` is the last version that it could not apply.
    pub fn own_version(&self, failed: u64) -> OwnVersion {
        match self.shared {
            _ if !self.follows_cluster() => OwnVersion::Independent,
            Shared::Missing => OwnVersion::Missing,
            Shared::File | Shared::Version { .. } => OwnVersion::Tried(self.version().max(failed)),
        }
    }

    /// The mistakes for which a reload to `new` is refused. Those of a version are not the file's.
    pub(crate) fn new_mistakes(&self, new: &Config, running: &Config) -> Vec<Problem> {
        let mut mistakes = new.new_mistakes(running);
        if self.version() > 0 {
            mistakes.retain(|mistake| mistake.document == Document::File && mistake.line > 0);
        }
        mistakes
    }

    /// Whether the file has shared sections that are not in force. Blocks.
    pub(crate) fn ignores_sections(&self) -> bool {
        match (&self.file, &self.shared) {
            (Some(file), Shared::Version { bundle, .. }) => {
                !file.is_empty && file.digest != OperatorDigest::of(bundle)
            }
            (Some(file), Shared::Missing) => !file.is_empty,
            (_, _) => false,
        }
    }

    /// The contents that become the first version, if the node runs shared sections of its file.
    pub fn seed(&self) -> Option<&Bundle> {
        let file = self.file.as_ref().filter(|file| !file.is_empty)?;
        matches!(self.shared, Shared::File).then_some(&file.bundle)
    }
}

/// The shared sections of a node's file, with those of their files that can be read.
pub(crate) struct FileSections {
    pub(crate) bundle: Bundle,
    pub(crate) digest: OperatorDigest,
    pub(crate) is_empty: bool,
}

impl FileSections {
    /// `base` is the directory of the file.
    pub(crate) fn read(text: &str, base: &Path) -> FileSections {
        let mut bundle = Bundle::default();
        // Loading reports a text that cannot be split, and a file that cannot be read.
        if let Ok(split) = documents::split(text) {
            bundle.document = split.shared;
            for (name, path) in split.files {
                if let Ok(data) = std::fs::read(base.join(path)) {
                    bundle.files.insert(name, data.into());
                }
            }
            for deck in bundle.shed(&split.decks) {
                tracing::info!(deck, "too large for a version: each node reads its own file");
            }
        }
        // A section such as `[sip]` stays behind empty if it had only keys of the machine.
        let has_keys =
            |section: &toml::Value| section.as_table().is_none_or(|keys| !keys.is_empty());
        let is_empty = !values(&bundle).values().any(has_keys);
        FileSections { digest: OperatorDigest::of(&bundle), is_empty, bundle }
    }
}

fn values(bundle: &Bundle) -> toml::Table {
    bundle.document.parse().unwrap_or_default()
}

/// Identifies an operator's document by its values and files. Comments and layout do not count, and
/// neither do rate decks, which a version may lack.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct OperatorDigest([u8; 32]);

impl OperatorDigest {
    pub(crate) fn of(bundle: &Bundle) -> OperatorDigest {
        let mut digest = Sha256::new();
        digest.update(Sha256::digest(values(bundle).to_string()));
        let decks = documents::deck_names(&bundle.document);
        for (name, data) in bundle.files.iter().filter(|(name, _)| !decks.contains(*name)) {
            digest.update(Sha256::digest(name));
            digest.update(Sha256::digest(data));
        }
        OperatorDigest(digest.finalize().into())
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// The node's file, and what else a load of it needs.
#[derive(Clone, Copy)]
pub(crate) struct NodeFile<'a> {
    pub(crate) path: &'a Path,
    pub(crate) text: &'a str,
    /// The names of the running node's interfaces, by their ids.
    pub(crate) interfaces: &'a [Arc<str>],
}

impl NodeFile<'_> {
    pub(crate) fn base(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("."))
    }

    /// Loads the file with its own shared sections.
    pub(crate) fn load_whole(&self) -> Result<Config, Vec<Problem>> {
        config::check_known(self.text, self.base(), self.interfaces)
    }

    /// Loads the machine's part of the file with a version.
    pub(crate) fn load_with(&self, bundle: &Bundle) -> Result<Config, Vec<Problem>> {
        let Bundle { document, provisioned, files } = bundle;
        let version = Version { document, provisioned, files };
        documents::load(self.text, self.base(), &version, self.interfaces)
    }

    pub(crate) fn load_machine(&self) -> Result<Config, Vec<Problem>> {
        self.load_with(&Bundle::default())
    }

    /// The sources of a node that follows the cluster with this file.
    pub(crate) fn sources(&self, shared: Shared) -> Sources {
        let file = Some(Arc::new(FileSections::read(self.text, self.base())));
        Sources { text: self.text.into(), file, shared }
    }
}

pub(crate) fn follows_cluster(config: &Config) -> bool {
    config.node.configuration == Origin::Cluster
}

/// The contents of a manifest. Blocks.
pub(crate) fn bundle_of(versions: &Versions, manifest: &Manifest) -> Result<Bundle, Vec<Problem>> {
    sbc_versions::fetch(versions, manifest)
        .map_err(|error| vec![Problem::general(error.to_string())])
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: &str = "[node]\nname = \"a\"\n[sip]\nt1 = \"1s\"\n";

    #[test]
    fn a_file_with_only_keys_of_the_machine_has_no_shared_sections() {
        let read = |text: &str| FileSections::read(text, Path::new("/nowhere"));
        assert!(read(MACHINE).is_empty);
        assert!(!read(&format!("{MACHINE}[[trunk]]\nname = \"pbx\"\n")).is_empty);
    }

    #[test]
    fn a_digest_follows_values_and_files_but_not_comments_or_the_machine() {
        let folder = tempfile::tempdir().unwrap();
        let digest = |text: &str, script: &str| {
            std::fs::write(folder.path().join("route.lua"), script).unwrap();
            FileSections::read(text, folder.path()).digest
        };
        let shared = "[script]\nfile = \"route.lua\"\n";
        let first = digest(shared, "-- 1");
        assert!(first == digest(&format!("[log]\nlevel = \"warn\"\n\n# Routes\n{shared}"), "-- 1"));
        assert!(first != digest(shared, "-- 2"));
        assert!(first != digest(&format!("{shared}time = \"1s\"\n"), "-- 1"));
    }
}
