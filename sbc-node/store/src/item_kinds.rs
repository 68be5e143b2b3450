//! Every kind of item in the cluster, and whether a backup holds it. Debug builds assert that each
//! item without an expiry has a row here, so a new kind cannot be forgotten.

use crate::users::{self, MESSAGES, OWNERS, SETTINGS, USERS};

/// The item that tells a repeated restore how far it has come.
pub const RESTORE: &[u8] = b"restore/last";
/// The names of the console's accounts begin with this.
pub const ACCOUNTS: &[u8] = b"console/account/";

pub struct ItemKind {
    pub prefix: &'static [u8],
    /// `None` for items that belong to the calls, phones and nodes of one cluster.
    pub saved: Option<BackupRule>,
}

/// The place of a kind of item in a backup.
pub struct BackupRule {
    /// Its name in the summary; empty if the summary leaves it out.
    pub plural: &'static str,
    /// The number of those in the value of one item.
    pub count: fn(&[u8]) -> usize,
    /// A cluster that has any refuses a restore.
    pub is_customer: bool,
}

const fn saved(
    prefix: &'static [u8],
    plural: &'static str,
    count: fn(&[u8]) -> usize,
    is_customer: bool,
) -> ItemKind {
    ItemKind { prefix, saved: Some(BackupRule { plural, count, is_customer }) }
}

const fn left_out(prefix: &'static [u8]) -> ItemKind {
    ItemKind { prefix, saved: None }
}

/// In the order of a restore: a user comes before its settings.
pub const KINDS: &[ItemKind] = &[
    saved(b"acme/account/", "ACME accounts", one, false),
    saved(b"acme/certificate/", "certificates", one, false),
    saved(ACCOUNTS, "accounts of the console", one, false),
    saved(b"document/", "", one, false),
    saved(b"switch/", "", one, false),
    saved(b"blocked/b/", "blocked callers", lines, true),
    saved(b"numbers/b/", "numbers", lines, true),
    saved(USERS, "users", present_user, true),
    saved(OWNERS, "", one, false),
    saved(SETTINGS, "settings of users", one, false),
    left_out(b"acme/request/"),
    left_out(b"cdr/bundle/"),
    left_out(b"cdr/held/"),
    left_out(b"cloud/node/"),
    left_out(b"console/session/"),
    left_out(b"credit/call/"),
    left_out(MESSAGES),
    left_out(b"pub/"),
    left_out(b"queue/"),
    left_out(RESTORE),
    left_out(b"sms/"),
    left_out(b"sub/"),
    left_out(b"watch/"),
];

fn one(_: &[u8]) -> usize {
    1
}

/// An item of `store/rows` has one line for each row.
fn lines(value: &[u8]) -> usize {
    value.iter().filter(|byte| **byte == b'\n').count()
}

/// The item of a removed user stays, and hides that user in the files of the nodes.
fn present_user(value: &[u8]) -> usize {
    usize::from(users::user_in(value).is_some_and(|user| user.row.is_some()))
}

/// The place of an item's kind in [`KINDS`]; `None` if only a later release knows it.
pub fn index_of(name: &[u8]) -> Option<usize> {
    KINDS.iter().position(|kind| name.starts_with(kind.prefix))
}
