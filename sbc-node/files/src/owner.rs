//! Keeps a file accessible to its owner when another user replaces it.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};

/// Gives a new file the owner and the group of the one that it will replace.
///
/// Only root may give a file away. Any other user keeps it, with the old group and mode if it
/// belongs to that group.
///
/// # Errors
/// The old owner could no longer read the file.
pub fn inherit(new: &File, old: &Metadata) -> io::Result<()> {
    let own = new.metadata()?;
    let is_same = (own.uid(), own.gid()) == (old.uid(), old.gid());
    if is_same || fchown(new, Some(old.uid()), Some(old.gid())).is_ok() {
        return Ok(());
    }
    if fchown(new, None, Some(old.gid())).is_ok() {
        return new.set_permissions(old.permissions());
    }
    if [0, own.uid()].contains(&old.uid()) {
        return Ok(());
    }
    let message = format!(
        "the file belongs to user {} and group {}, which user {} cannot keep: change it as its owner \
         or as root",
        old.uid(),
        old.gid(),
        own.uid()
    );
    Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt as _, chown};

    use nix::unistd::{Gid, Uid, geteuid, setfsgid, setfsuid};

    use super::*;

    const NODE: u32 = 65_534;

    #[test]
    fn an_ordinary_user_replaces_a_file_of_root_but_locks_nobody_out() {
        if !geteuid().is_root() {
            return sbc_skip::skip("owners of files", "only root can act as another user");
        }
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).unwrap();
        let path = dir.path().join("old");
        fs::write(&path, "").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o660)).unwrap();
        for (user, group, mode) in [(0, NODE, Some(0o660)), (0, 7, Some(0o600)), (7, 7, None)] {
            chown(&path, Some(user), Some(group)).unwrap();
            let old = fs::metadata(&path).unwrap();
            let new = tempfile::tempfile_in(dir.path()).unwrap();
            new.set_permissions(Permissions::from_mode(0o600)).unwrap();
            fchown(&new, Some(NODE), Some(NODE)).unwrap();
            // These ids belong to the thread, which loses root's rights over files with them.
            let replace = || {
                setfsgid(Gid::from_raw(NODE));
                setfsuid(Uid::from_raw(NODE));
                inherit(&new, &old)
            };
            let outcome = std::thread::scope(|scope| scope.spawn(replace).join().unwrap());
            let kept = outcome.ok().map(|()| new.metadata().unwrap().mode() & 0o777);
            assert_eq!(kept, mode, "{user}:{group}");
        }
    }
}
