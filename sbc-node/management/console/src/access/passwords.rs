//! Decides whether the password that opened a session is still in force.
//!
//! Each node has its own file of accounts, and the same password has different hashes in files that
//! were made separately. So a different hash proves a new password only on the node that checked
//! it. The other nodes use the time at which their own entry changed.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use sbc_files::time::unix_ms;

use super::sessions::{CheckedPassword, LIFETIME_MS, Session};
use crate::accounts::{self, Account};
use crate::role::Rights;

/// The times of files lag behind the clock by one tick of the kernel at most.
const FILE_CLOCK_LAG_MS: u64 = 10;

/// The validity of a session by this node's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Validity {
    Valid(Rights),
    /// This node does not have the account. Other nodes may.
    Unknown,
    /// The account is removed or has a new password: the session ends on all nodes.
    Revoked,
}

/// The latest state of an account.
#[derive(Clone)]
struct Entry {
    /// The mark of its password, and its rights; `None` once it is removed.
    account: Option<(String, Rights)>,
    /// The time since which it has had this password, or has been removed.
    since_ms: u64,
}

/// The accounts of this node, with the times of their changes.
#[derive(Clone, Default)]
pub(super) struct Passwords(HashMap<String, Entry>);

impl Passwords {
    /// Reads the file again. Blocks.
    pub(super) fn read(&mut self, path: &Path) -> Result<(), accounts::Error> {
        let accounts = accounts::list(path)?;
        let now_ms = unix_ms();
        self.update(&accounts, changed_ms(path).unwrap_or(now_ms));
        // Forget a removed account once all its sessions have expired.
        self.0.retain(|_, entry| entry.account.is_some() || now_ms < entry.since_ms + LIFETIME_MS);
        Ok(())
    }

    fn update(&mut self, accounts: &[Account], changed_ms: u64) {
        let mut before = std::mem::take(&mut self.0);
        for account in accounts {
            let mark = account.password_mark();
            let since_ms = match before.remove(&account.name) {
                Some(Entry { account: Some((known, _)), since_ms }) if known == mark => since_ms,
                Some(_) | None => changed_ms,
            };
            // Of two lines with one name, the first one counts, as at the login.
            let entry = Entry { account: Some((mark, account.rights.clone())), since_ms };
            self.0.entry(account.name.clone()).or_insert(entry);
        }
        for (name, entry) in before {
            let since_ms = if entry.account.is_some() { changed_ms } else { entry.since_ms };
            self.0.insert(name, Entry { account: None, since_ms });
        }
    }

    /// `here` is the name of this node.
    pub(super) fn validity(
        &self,
        session: &Session,
        password: &CheckedPassword,
        here: &str,
    ) -> Validity {
        let entry = self.0.get(&session.account);
        let has_changed = entry.is_some_and(|entry| entry.since_ms >= session.began_ms);
        match entry.and_then(|entry| entry.account.as_ref()) {
            Some((mark, rights)) if *mark == password.mark => Validity::Valid(rights.clone()),
            _ if password.node == here || has_changed => Validity::Revoked,
            Some((_, rights)) => Validity::Valid(rights.clone()),
            None => Validity::Unknown,
        }
    }
}

/// The time of the last change of a file's inode. Unlike its modification time, no copy keeps it.
fn changed_ms(path: &Path) -> Option<u64> {
    let data = std::fs::metadata(path).ok()?;
    let ms = u64::try_from(data.ctime() * 1_000 + data.ctime_nsec() / 1_000_000).ok()?;
    Some(ms + FILE_CLOCK_LAG_MS)
}
