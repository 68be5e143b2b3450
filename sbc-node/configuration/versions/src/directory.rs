//! A bundle on a node's disk: `document.toml`, `provisioned.toml`, and its files below `files/`.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use crate::bundle::Bundle;

const DOCUMENT: &str = "document.toml";
const PROVISIONED: &str = "provisioned.toml";
const FILES: &str = "files";

impl Bundle {
    /// Writes the bundle to `dir`, readable by its owner only. The directory is whole or absent, also
    /// after a crash. If it holds this bundle already, it is left alone; other contents are replaced.
    /// Two calls for one directory must not overlap.
    ///
    /// # Errors
    /// A path of the bundle is unsafe, or the disk refuses.
    pub fn unpack(&self, dir: &Path) -> io::Result<()> {
        self.check_paths().map_err(io::Error::other)?;
        if Bundle::read(dir).is_ok_and(|present| present == *self) {
            return Ok(());
        }
        let partial = dir.with_added_extension("partial");
        remove(&partial)?;
        if let Err(error) = self.write(&partial) {
            // A full disk gets its room back. The first error is the one to report.
            let _ = remove(&partial);
            return Err(error);
        }
        let replaced = dir.with_added_extension("replaced");
        remove(&replaced)?;
        if dir.exists() {
            fs::rename(dir, &replaced)?;
        }
        fs::rename(&partial, dir)?;
        File::open(dir.join(".."))?.sync_all()?;
        remove(&replaced)
    }

    /// Reads what [`Bundle::unpack`] wrote.
    ///
    /// # Errors
    /// The directory is absent or cannot be read.
    pub fn read(dir: &Path) -> io::Result<Bundle> {
        let base = dir.join(FILES);
        let mut files = BTreeMap::new();
        let mut folders = vec![String::new()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(base.join(&folder))? {
                let entry = entry?;
                let path = format!("{folder}{}", entry.file_name().to_string_lossy());
                if entry.file_type()?.is_dir() {
                    folders.push(path + "/");
                } else {
                    files.insert(path, fs::read(entry.path())?.into());
                }
            }
        }
        let document = fs::read_to_string(dir.join(DOCUMENT))?;
        Ok(Bundle { document, provisioned: fs::read_to_string(dir.join(PROVISIONED))?, files })
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        let base = dir.join(FILES);
        let mut folders = vec![dir.to_owned(), base.clone()];
        for path in self.files.keys() {
            folders.extend(Path::new(path).ancestors().skip(1).map(|folder| base.join(folder)));
        }
        folders.sort();
        folders.dedup();
        for folder in &folders {
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        }
        write_file(&dir.join(DOCUMENT), self.document.as_bytes())?;
        write_file(&dir.join(PROVISIONED), self.provisioned.as_bytes())?;
        for (path, data) in &self.files {
            write_file(&base.join(path), data)?;
        }
        folders.iter().try_for_each(|folder| File::open(folder)?.sync_all())
    }
}

fn write_file(path: &Path, data: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(data)?;
    file.sync_all()
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
