//! Keeps files accessible to the node when another user, such as root, writes them.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use nix::fcntl::OFlag;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Uid, geteuid, setfsgid, setfsuid};

use crate::links::{self, Resolved, open};
use crate::privilege;
use crate::replace::directory;

const STICKY: u32 = 0o1000;

/// The user or group for which root writes into a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The directory is this user's, as `/var/lib/sbc` is the service's.
    User { uid: u32, gid: u32 },
    /// The directory is root's and only this group may enter it, like `/etc/sbc`.
    Group { gid: u32 },
}

impl Owner {
    /// `None` unless this process is root's, and for a directory that is root's alone or everybody's.
    pub(crate) fn of_directory(directory: &Metadata) -> Option<Owner> {
        let (uid, gid, mode) = (directory.uid(), directory.gid(), directory.mode());
        if !geteuid().is_root() || mode & STICKY != 0 {
            return None;
        }
        if uid != 0 {
            return Some(Owner::User { uid, gid });
        }
        (gid != 0 && mode & 0o007 == 0).then_some(Owner::Group { gid })
    }

    /// Opens a file or directory of root to this owner.
    pub(crate) fn receive(self, file: &File) -> io::Result<()> {
        let present = file.metadata()?;
        // A second name may be the owner's link to a file that is not meant for it.
        if present.uid() != 0 || (present.is_file() && present.nlink() > 1) {
            return Ok(());
        }
        let (uid, gid, rights) = match (self, present.is_dir()) {
            (Owner::User { uid, gid }, false) => (uid, gid, 0o600),
            (Owner::User { uid, gid }, true) => (uid, gid, 0o700),
            (Owner::Group { gid }, false) => (0, gid, 0o040),
            (Owner::Group { gid }, true) => (0, gid, 0o050),
        };
        // In a container, root may lack the right or the id. It then runs the node itself.
        if fchown(file, Some(uid), Some(gid)).is_err() {
            return Ok(());
        }
        file.set_permissions(Permissions::from_mode(present.mode() & 0o777 | rights))
    }

    /// Follows no name twice and no link, because the owner can change both meanwhile.
    fn receive_tree(self, top: &File) -> io::Result<()> {
        if top.metadata()?.is_dir() {
            for entry in fs::read_dir(format!("/proc/self/fd/{}", top.as_raw_fd()))? {
                let entry = entry?;
                if entry.file_type().is_ok_and(|kind| kind.is_dir() || kind.is_file()) {
                    self.receive_tree(&open(top, entry.file_name(), OFlag::O_NONBLOCK)?)?;
                }
            }
        }
        self.receive(top)
    }
}

/// Opens all that root has made or copied in a directory to its [`Owner`], or else to that of its
/// parent. Does nothing if the directory is missing.
///
/// # Errors
/// The directory cannot be read, or root must not follow a link to it.
pub fn hand_over(directory: &Path) -> io::Result<()> {
    let Resolved { directory, rest } = Resolved::of(directory)?;
    let owner = |name| {
        let found = open(&directory, name, OFlag::O_PATH).ok()?;
        Owner::of_directory(&found.metadata().ok()?)
    };
    match owner(".").or_else(|| owner("..")) {
        Some(owner) if rest.is_empty() => {
            owner.receive_tree(&open(&directory, ".", OFlag::O_RDONLY)?)
        }
        Some(_) | None => Ok(()),
    }
}

/// Makes root write as the user that has a location, or the directory in which that location will be. Root
/// still reads everything. This holds for the calling thread, and for those that it starts from now on.
///
/// # Errors
/// Root must not follow a link to the location.
pub fn write_as_owner(location: &Path) -> io::Result<()> {
    let Some(user) = user_of(location)? else { return Ok(()) };
    create_files_as(user);
    privilege::raise_reading()
}

/// Like [`write_as_owner`] for the first of these locations that has a user, but root keeps all its rights,
/// because a node also writes elsewhere. A location that is a file includes those that extend its name.
///
/// # Errors
/// The user has a link in a location, by which it could get a file in a directory of root.
pub fn create_files_for(locations: &[impl AsRef<Path>]) -> io::Result<()> {
    let mut first = None;
    for location in locations.iter().map(AsRef::as_ref) {
        let Some(user) = user_of(location)? else { continue };
        first = first.or(Some(user));
        match location.file_name() {
            Some(name) if !location.is_dir() => links::refuse_all(directory(location), name)?,
            Some(_) | None => links::refuse_all(location, OsStr::new(""))?,
        }
    }
    let Some(user) = first else { return Ok(()) };
    create_files_as(user);
    privilege::raise()
}

fn user_of(location: &Path) -> io::Result<Option<(Uid, Gid)>> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    Ok(match Owner::of_directory(&Resolved::of(location)?.directory.metadata()?) {
        Some(Owner::User { uid, gid }) => Some((uid.into(), gid.into())),
        Some(Owner::Group { .. }) | None => None,
    })
}

/// With this, the kernel takes root's rights over files out of effect (capabilities(7)).
fn create_files_as((uid, gid): (Uid, Gid)) {
    setfsgid(gid);
    setfsuid(uid);
    // A umask that takes rights from the owner does not hinder root, but would hinder that user.
    umask(umask(Mode::S_IRWXG | Mode::S_IRWXO) - Mode::S_IRWXU);
}

/// Gives a new file the owner and the group of the one that it will replace.
///
/// Only root may give a file away. Any other user keeps it, with the old group and mode if it
/// belongs to that group.
///
/// # Errors
/// The old owner could no longer read the file.
pub(crate) fn inherit(new: &File, old: &Metadata) -> io::Result<()> {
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
pub(crate) mod testing {
    use std::os::unix::fs::{chown, lchown, symlink};

    use super::*;

    pub(crate) const NODE: u32 = 65_534;

    /// User, group and mode.
    pub(crate) type Rights = (u32, u32, u32);

    pub(crate) fn is_root() -> bool {
        if !geteuid().is_root() {
            sbc_skip::skip("owners of files", "only root can act as another user");
        }
        geteuid().is_root()
    }

    pub(crate) fn rights(path: &Path) -> Rights {
        let file = fs::metadata(path).unwrap();
        (file.uid(), file.gid(), file.mode() & 0o7777)
    }

    pub(crate) fn link_of_node(target: &str, link: &Path) {
        symlink(target, link).unwrap();
        lchown(link, Some(NODE), Some(NODE)).unwrap();
    }

    pub(crate) fn set_rights(path: &Path, (uid, gid, mode): Rights) {
        chown(path, Some(uid), Some(gid)).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::testing::{NODE, is_root, link_of_node, rights, set_rights};
    use super::*;

    #[test]
    fn a_copy_by_root_is_handed_over_but_not_the_files_that_it_links_to() {
        if !is_root() {
            return;
        }
        for (parent, directory, file) in [
            ((NODE, NODE, 0o750), (NODE, NODE, 0o700), (NODE, NODE, 0o600)),
            ((0, NODE, 0o750), (0, NODE, 0o750), (0, NODE, 0o640)),
            ((0, 0, 0o755), (0, 0, 0o700), (0, 0, 0o600)),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let at = |name: &str| dir.path().join(name);
            set_rights(dir.path(), parent);
            fs::create_dir_all(at("data/pki")).unwrap();
            for name in ["data", "data/pki"] {
                set_rights(&at(name), (0, 0, 0o700));
            }
            for name in ["data/pki/key", "soft", "hard"] {
                fs::write(at(name), "").unwrap();
                set_rights(&at(name), (0, 0, 0o600));
            }
            symlink(at("soft"), at("data/soft")).unwrap();
            fs::hard_link(at("hard"), at("data/hard")).unwrap();
            hand_over(&at("data")).unwrap();
            let found =
                ["data", "data/pki", "data/pki/key", "soft", "hard"].map(|n| rights(&at(n)));
            assert_eq!(found, [directory, directory, file, (0, 0, 0o600), (0, 0, 0o600)]);
        }
    }

    #[test]
    fn root_creates_files_for_the_owner_and_still_reads_its_own() {
        if !is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        set_rights(dir.path(), (0, 0, 0o700));
        fs::create_dir(at("state")).unwrap();
        set_rights(&at("state"), (NODE, NODE, 0o750));
        let data = at("state/cluster/data");
        let create = || {
            create_files_for(&[dir.path(), data.as_path()]).unwrap();
            std::thread::scope(|scope| scope.spawn(|| fs::create_dir_all(&data)).join().unwrap())
        };
        std::thread::scope(|scope| scope.spawn(create).join().unwrap()).unwrap();
        assert_eq!([rights(&at("state/cluster")).0, rights(&data).0], [NODE; 2]);
    }

    #[test]
    fn a_link_of_the_owner_gets_it_no_file_in_a_directory_of_root() {
        if !is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        set_rights(dir.path(), (0, 0, 0o700));
        fs::create_dir_all(at("state/data/pki")).unwrap();
        fs::create_dir(at("etc")).unwrap();
        set_rights(&at("etc"), (0, NODE, 0o750));
        set_rights(&at("state"), (NODE, NODE, 0o750));
        hand_over(&at("state/data")).unwrap();
        link_of_node("../etc", &at("state/moved"));
        link_of_node("../etc/new", &at("state/cdr.answered"));
        link_of_node("../../../etc/new", &at("state/data/pki/key"));

        assert!(hand_over(&at("state/moved")).is_err());
        let as_root = || {
            for location in ["state/moved", "state/cdr", "state/data"] {
                assert!(create_files_for(&[at(location)]).is_err(), "{location}");
            }
            write_as_owner(&at("state/data")).unwrap();
            fs::write(at("state/data/identity"), "").unwrap();
            assert!(fs::write(at("state/data/pki/key"), "").is_err());
        };
        std::thread::scope(|scope| scope.spawn(as_root).join().unwrap());
        assert_eq!(rights(&at("state/data/identity")).0, NODE);
    }

    #[test]
    fn an_ordinary_user_replaces_a_file_of_root_but_locks_nobody_out() {
        if !is_root() {
            return;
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
