//! Notices that a file has changed, and waits until it is no longer being copied.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

/// The interval at which changed files are looked for.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A file that has not changed for this time is not being copied any more.
pub(crate) const WHOLE_AFTER: Duration = Duration::from_secs(5);

/// Modification time and size of a file, which show whether it has changed.
pub(crate) type Version = Option<(SystemTime, u64)>;

pub(crate) fn version(path: &Path) -> Version {
    let data = std::fs::metadata(path).ok()?;
    Some((data.modified().ok()?, data.len()))
}

pub(crate) struct FileWatch {
    /// The file that was read last.
    version: Version,
    /// A file that is not read yet, and since when it has not changed.
    changing: Option<(Version, Instant)>,
}

impl FileWatch {
    pub(crate) fn new(version: Version) -> FileWatch {
        FileWatch { version, changing: None }
    }

    /// Whether a file has changed and is whole. It then counts as read.
    pub(crate) fn is_whole(&mut self, found: Version, now: Instant) -> bool {
        // A file that is being replaced may be missing for a moment.
        if found.is_none() || found == self.version {
            self.changing = None;
            return false;
        }
        match self.changing {
            Some((seen, since)) if seen == found => {
                let is_whole = now.duration_since(since) >= WHOLE_AFTER;
                if is_whole {
                    (self.version, self.changing) = (found, None);
                }
                is_whole
            }
            Some(_) | None => {
                self.changing = Some((found, now));
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_once_it_has_stopped_changing() {
        let version = |size| Some((SystemTime::UNIX_EPOCH, size));
        let mut watch = FileWatch::new(version(9));
        let begun = Instant::now();
        let mut look = |seconds, found| watch.is_whole(found, begun + Duration::from_secs(seconds));
        assert!(!look(0, version(9)), "it has not changed");
        for (second, size) in [(2, 1), (4, 2), (6, 3)] {
            assert!(!look(second, version(size)), "it grows");
        }
        assert!(!look(8, version(3)) && !look(10, version(3)));
        assert!(look(12, version(3)));
        assert!(!look(14, version(3)), "it is read once");
        assert!(!look(16, None) && !look(30, version(4)), "it was replaced");
        assert!(look(36, version(4)));
    }
}
