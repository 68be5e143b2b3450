//! A version of the configuration as texts and files, and the limits that every version keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use sbc_cluster::{FILES_MAX, PATH_BYTES_MAX, VERSION_BYTES_MAX};

const MIB: u64 = 1024 * 1024;
/// The most uncompressed bytes of one version. It also bounds decompression.
pub(crate) const UNPACKED_BYTES_MAX: u64 = 128 * MIB;

/// The texts and files of one version.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Bundle {
    /// The operator's shared part, with its comments.
    pub document: String,
    /// The trunks and groups of the API, as TOML with the keys of the file.
    pub provisioned: String,
    /// The files that the document names, by paths that pass [`check_path`].
    pub files: BTreeMap<String, Bytes>,
}

/// The reason why a bundle cannot be stored or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BundleError {
    #[error("the file {path:?} cannot be part of a version: {reason}")]
    Path { path: String, reason: &'static str },
    #[error("a version has at most {FILES_MAX} files, and this one has {0}")]
    TooManyFiles(usize),
    #[error("a version has at most {max} MiB, and this one has {0} bytes", max = UNPACKED_BYTES_MAX / MIB)]
    TooLarge(u64),
    #[error(
        "a version has at most {max} MiB when compressed, and this one has {0} bytes",
        max = VERSION_BYTES_MAX / MIB
    )]
    TooLargePacked(u64),
    /// The content has expired, or this node has not applied its entries yet.
    #[error("a content of the version is not on this node")]
    Missing,
    #[error("a content of the version is damaged")]
    Damaged,
}

/// Checks that a path stays inside the directory of a version, and that it is the only spelling of
/// its file.
///
/// # Errors
/// [`BundleError::Path`] with the rule that it breaks.
pub fn check_path(path: &str) -> Result<(), BundleError> {
    let reason = if path.len() > PATH_BYTES_MAX {
        "its path is longer than 255 bytes"
    } else if path.starts_with('/') {
        "its path must be relative"
    } else if path.contains(|c: char| c.is_control() || c == '\\') {
        "its path has a control character or a backslash"
    } else if path.split('/').any(|name| matches!(name, "" | "." | "..")) {
        "its path has a part that is empty, `.` or `..`"
    } else {
        return Ok(());
    };
    Err(BundleError::Path { path: path.to_owned(), reason })
}

impl Bundle {
    /// Checks the paths, and all limits except the compressed size.
    ///
    /// # Errors
    /// The first rule that the bundle breaks.
    pub fn check(&self) -> Result<(), BundleError> {
        self.check_paths()?;
        let files: usize = self.files.values().map(Bytes::len).sum();
        let size = (self.document.len() + self.provisioned.len() + files) as u64;
        if size > UNPACKED_BYTES_MAX {
            return Err(BundleError::TooLarge(size));
        }
        Ok(())
    }

    /// Takes out those of the `optional` files that would leave too little room for provisioning, the
    /// largest first. Returns their names. Blocks.
    pub fn shed(&mut self, optional: &BTreeSet<String>) -> Vec<String> {
        let leaves_room = |bytes: u64, limit: u64| bytes <= limit - limit / 8;
        let unpacked = |files: &BTreeMap<_, Bytes>| files.values().map(|it| it.len() as u64).sum();
        if optional.is_empty() || leaves_room(unpacked(&self.files), VERSION_BYTES_MAX) {
            return Vec::new();
        }
        let packed = |data: &Bytes| {
            zstd::bulk::compress(data, zstd::DEFAULT_COMPRESSION_LEVEL)
                .map_or(data.len(), |it| it.len())
        };
        let mut sizes: Vec<(u64, String)> =
            self.files.iter().map(|(name, data)| (packed(data) as u64, name.clone())).collect();
        sizes.sort_unstable();
        let (mut total, mut shed) = (sizes.iter().map(|(size, _)| size).sum(), Vec::new());
        for (size, name) in sizes.into_iter().rev().filter(|(_, name)| optional.contains(name)) {
            if leaves_room(total, VERSION_BYTES_MAX)
                && leaves_room(unpacked(&self.files), UNPACKED_BYTES_MAX)
            {
                break;
            }
            total -= size;
            self.files.remove(&name);
            shed.push(name);
        }
        shed
    }

    pub(crate) fn check_paths(&self) -> Result<(), BundleError> {
        if self.files.len() > FILES_MAX {
            return Err(BundleError::TooManyFiles(self.files.len()));
        }
        for path in self.files.keys() {
            check_path(path)?;
            let mut folders = path.match_indices('/').filter_map(|(end, _)| path.get(..end));
            if folders.any(|folder| self.files.contains_key(folder)) {
                let reason = "one of its directories is also a file";
                return Err(BundleError::Path { path: path.clone(), reason });
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Bundle {
    /// Leaves out the contents, which may hold secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bundle")
            .field("document_bytes", &self.document.len())
            .field("provisioned_bytes", &self.provisioned.len())
            .field("files", &self.files.keys())
            .finish()
    }
}
