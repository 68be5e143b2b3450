//! Takes a backup from the tables, and writes one into a new cluster.
//!
//! A restore takes many entries of the log: first the items, then the last version, which comes into
//! force, then the older ones. The item [`RESTORE`] lets a repetition go on after an interruption.
//! Each batch of items replaces the value that the batch before gave it, so two restores never mix.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use sbc_cluster::{Command, Handle, Item, ItemRows, ROWS_MAX, RowWrite, Table, Version, Versions};
use sbc_versions::{Backup, BackupError};

use crate::item_kinds::{self, Content, KINDS};
use crate::users;
use crate::versions::{ClusterVersions, VersionError};

const RESTORE: &[u8] = item_kinds::RESTORE.prefix.as_bytes();
/// The time within which the repetition of a complete restore succeeds, and changes nothing.
const REPEAT_WITHIN: Duration = Duration::from_secs(24 * 3_600);
/// The bytes of items in one entry of the log, unless a single item is larger.
const BATCH_BYTES: usize = 128 * 1024;

/// The tables of a node at one log index.
pub struct State {
    versions: Versions,
    items: ItemRows,
    has_calls: bool,
    has_registrations: bool,
}

impl State {
    pub fn of(handle: &Handle) -> State {
        handle.read(|tables| State {
            versions: tables.versions().clone(),
            items: tables.freeze_items(),
            has_calls: tables.len(Table::Dialogs) > 0,
            has_registrations: tables.len(Table::Bindings) > 0,
        })
    }

    /// The backup, and the first parts of the names of items that this release cannot judge.
    ///
    /// # Errors
    /// A content of a version is missing, which the log does not allow.
    pub fn backup(&self, time_ms: u64) -> Result<(Backup, BTreeSet<String>), BackupError> {
        let mut saved = Vec::new();
        let mut unknown = BTreeSet::new();
        for (name, item) in self.items.items(b"").filter(|(_, item)| item.expires_ms == 0) {
            match item_kinds::index_of(name) {
                Some(index) if KINDS[index].saved.is_some() => {
                    saved.push((index, name, &item.value))
                }
                Some(_) => {}
                None => {
                    let first = name.split(|byte| *byte == b'/').next().unwrap_or_default();
                    unknown.insert(String::from_utf8_lossy(first).into_owned());
                }
            }
        }
        saved.sort_unstable_by_key(|(index, name, _)| (*index, *name));
        let items = saved.into_iter().map(|(_, name, value)| {
            (Bytes::copy_from_slice(name), Bytes::from_owner(value.clone()))
        });
        Ok((Backup::new(time_ms, &self.versions, items.collect())?, unknown))
    }

    /// The signs that the cluster is in use. A restore that was interrupted has brought users back,
    /// so their calls and registrations do not count against its repetition.
    fn signs_of_use(&self, is_repetition: bool) -> Vec<&'static str> {
        let mut signs = Vec::new();
        if self.has_calls && !is_repetition {
            signs.push("calls");
        }
        if self.has_registrations && !is_repetition {
            signs.push("registrations");
        }
        // A new cluster makes its first version by itself, from the file of a node.
        if self.versions.number() > 1 {
            signs.push("a changed configuration");
        }
        signs
    }

    /// The kinds of customers that it has, apart from the items in `restored`.
    fn customers(&self, restored: &[(Bytes, Bytes)]) -> Vec<&'static str> {
        let restored: BTreeMap<&[u8], &[u8]> =
            restored.iter().map(|(name, value)| (&**name, &**value)).collect();
        let mut found = Vec::new();
        for kind in KINDS {
            let Some(saved) = kind.saved.as_ref().filter(|saved| saved.content != Content::Setting)
            else {
                continue;
            };
            let is_customer = |(name, item): (&[u8], &Item)| {
                restored.get(name).copied() != Some(&*item.value)
                    && count(saved.content, &item.value) > 0
            };
            if self.items.items(kind.prefix.as_bytes()).any(is_customer) {
                found.push(saved.plural);
            }
        }
        found
    }
}

/// The number of users, numbers and so on in a backup.
pub fn counts(backup: &Backup) -> Vec<(&'static str, usize)> {
    let named = KINDS.iter().filter_map(|kind| Some((kind.prefix, kind.saved.as_ref()?)));
    let counts = named.filter(|(_, saved)| !saved.plural.is_empty()).map(|(prefix, saved)| {
        let items = backup.items.iter().filter(|(name, _)| name.starts_with(prefix.as_bytes()));
        (saved.plural, items.map(|(_, value)| count(saved.content, value)).sum())
    });
    counts.collect()
}

fn count(content: Content, value: &[u8]) -> usize {
    match content {
        Content::Setting => 1,
        Content::Lines => value.iter().filter(|byte| **byte == b'\n').count(),
        Content::User => usize::from(users::user_in(value).is_some_and(|user| user.row.is_some())),
    }
}

/// The reason why a restore does not begin.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreRefusal {
    #[error("a backup is restored into a new cluster only, and this one has {}", .0.join(", "))]
    HasCustomers(Vec<&'static str>),
    #[error(
        "this cluster is in use: it has {}. A restore would replace all its versions of the \
         configuration; add --force if you mean this cluster",
        .0.join(", ")
    )]
    InUse(Vec<&'static str>),
    #[error("a change of the configuration waits for its confirmation")]
    Unconfirmed,
    #[error(transparent)]
    Backup(#[from] BackupError),
}

/// The value of the item [`RESTORE`].
#[derive(Clone, Copy)]
struct Progress {
    backup: [u8; 32],
    /// The number that the last version of the backup has in this cluster.
    number: u64,
    is_done: bool,
    /// The number of batches of items that the latest attempt has written.
    batches: u64,
}

impl Progress {
    fn decode(value: &[u8]) -> Option<Progress> {
        let (backup, rest) = value.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let (is_done, rest) = rest.split_first()?;
        Some(Progress {
            backup: *backup,
            number: u64::from_be_bytes(*number),
            is_done: *is_done == 1,
            batches: u64::from_be_bytes(*rest.first_chunk()?),
        })
    }

    fn encode(self) -> Bytes {
        let (number, batches) = (self.number.to_be_bytes(), self.batches.to_be_bytes());
        [&self.backup[..], &number, &[u8::from(self.is_done)], &batches].concat().into()
    }

    /// Its write, which is rejected unless the item has the value `old`.
    fn in_place_of(self, old: &[u8]) -> RowWrite {
        RowWrite::new(Bytes::from_static(RESTORE), Some(self.encode())).in_place_of(old)
    }
}

/// The part of a restore that is left to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remaining {
    /// All of it, on the version `parent`.
    All {
        parent: u64,
    },
    /// The items and the last version are there.
    History,
    Nothing,
}

/// A restore that the cluster admits.
pub struct Restore {
    pub backup: Backup,
    pub remaining: Remaining,
    progress: Progress,
    /// The value of the item [`RESTORE`] at the time of the checks.
    seen: Vec<u8>,
}

impl Restore {
    /// Reads and checks the file of a backup. It writes nothing. `force` admits a cluster that is in
    /// use, but none with customers, whose rows would mix with those of the backup.
    ///
    /// # Errors
    /// The file cannot be used, or the cluster is not new.
    pub fn plan(file: &[u8], state: &State, force: bool) -> Result<Restore, RestoreRefusal> {
        let backup = Backup::decode(file)?;
        let is_saved =
            |name| item_kinds::index_of(name).is_some_and(|at| KINDS[at].saved.is_some());
        if !backup.items.iter().all(|(name, _)| is_saved(name)) {
            return Err(BackupError::Later.into());
        }
        let id: [u8; 32] = Backup::id(file).try_into().map_err(|_| BackupError::NotABackup)?;
        let item = state.items.items(RESTORE).next();
        let seen = item.map(|(_, item)| item.value.to_vec()).unwrap_or_default();
        let earlier = Progress::decode(&seen).filter(|progress| progress.backup == id);
        if let Some(progress) = earlier.filter(|progress| progress.is_done) {
            return Ok(Restore { backup, remaining: Remaining::Nothing, progress, seen });
        }
        if state.versions.unconfirmed().is_some() {
            return Err(RestoreRefusal::Unconfirmed);
        }
        let last = backup.versions().last();
        if let (Some(progress), Some(last)) = (earlier, last)
            && state.versions.get(progress.number) == Some(&shifted(last, progress.number, last))
        {
            return Ok(Restore { backup, remaining: Remaining::History, progress, seen });
        }
        // Customers that were added after an interruption must not be overwritten.
        let restored = if earlier.is_some() { backup.items.as_slice() } else { &[] };
        let mut customers = state.customers(restored);
        if state.versions.in_force().is_some_and(|version| version.manifest.provisioned.size > 0) {
            customers.insert(0, "provisioned trunks or groups");
        }
        if !customers.is_empty() {
            return Err(RestoreRefusal::HasCustomers(customers));
        }
        let signs = state.signs_of_use(earlier.is_some());
        if !signs.is_empty() && !force {
            return Err(RestoreRefusal::InUse(signs));
        }
        // Numbers only rise, because nodes and clients compare them.
        let parent = state.versions.number();
        let number = last.map_or(0, |last| last.number.max(parent + 1));
        let progress = Progress { backup: id, number, is_done: false, batches: 0 };
        Ok(Restore { backup, remaining: Remaining::All { parent }, progress, seen })
    }

    /// The number of the version that it puts in force; 0 if the backup has none.
    pub fn number(&self) -> u64 {
        self.progress.number
    }

    /// Writes what remains.
    ///
    /// # Errors
    /// A part may be written. [`Restore::plan`] then finds the rest.
    pub async fn run(&self, store: &ClusterVersions) -> Result<(), VersionError> {
        match self.remaining {
            Remaining::Nothing => return Ok(()),
            Remaining::All { parent } => self.write_present(store, parent).await?,
            Remaining::History => {}
        }
        self.write_history(store).await?;
        let done = Progress { is_done: true, ..self.progress }.encode();
        store.write(Command::put_item(RESTORE, Some(REPEAT_WITHIN), done)).await.map(drop)
    }

    async fn write_present(
        &self,
        store: &ClusterVersions,
        parent: u64,
    ) -> Result<(), VersionError> {
        self.write_items(store).await?;
        let Some(last) = self.backup.versions().last() else { return Ok(()) };
        store.stage_packed(&self.backup.packed(last)).await?;
        store.restore(parent, &shifted(last, self.number(), last)).await
    }

    async fn write_items(&self, store: &ClusterVersions) -> Result<(), VersionError> {
        let mut progress = self.progress;
        store.write_rows(None, vec![progress.in_place_of(&self.seen)]).await?;
        let mut rows = self.backup.rows().peekable();
        while let Some(first) = rows.next() {
            let before = progress.encode();
            progress.batches += 1;
            let mut bytes = first.size();
            let mut batch = vec![progress.in_place_of(&before), first];
            while batch.len() < ROWS_MAX
                && let Some(row) = rows.next_if(|row| bytes + row.size() <= BATCH_BYTES)
            {
                bytes += row.size();
                batch.push(row);
            }
            store.write_rows(None, batch).await?;
        }
        Ok(())
    }

    async fn write_history(&self, store: &ClusterVersions) -> Result<(), VersionError> {
        let Some((last, older)) = self.backup.versions().split_last() else { return Ok(()) };
        for version in older.iter().rev() {
            let version = shifted(version, self.number(), last);
            if store.read().get(version.number).is_some() {
                continue;
            }
            store.stage_packed(&self.backup.packed(&version)).await?;
            store.restore(store.read().number(), &version).await?;
            if store.read().get(version.number).is_none() {
                // The history has reached its limit.
                break;
            }
        }
        Ok(())
    }
}

/// A version of a backup as it is numbered in a cluster in which `last` has `number`.
fn shifted(version: &Version, number: u64, last: &Version) -> Version {
    let shift = number.saturating_sub(last.number);
    let takes_back = version.takes_back.map(|taken| taken.saturating_add(shift));
    Version { number: version.number + shift, takes_back, ..version.clone() }
}

#[cfg(test)]
mod tests {
    use sbc_cluster::{AorKey, Change, DialogKey};
    use sbc_versions::{Bundle, fetch};

    use super::*;
    use crate::lone_member::{LoneMember, patiently};

    struct Member {
        handle: Handle,
        store: ClusterVersions,
        _running: LoneMember,
    }

    impl Member {
        /// A cluster of one with a version for each document.
        async fn with(documents: &[&str]) -> Member {
            let running = LoneMember::start().await;
            let handle = running.handle.clone();
            let member =
                Member { store: ClusterVersions::new(handle.clone()), handle, _running: running };
            for document in documents {
                member
                    .apply(Bundle { document: (*document).to_owned(), ..Bundle::default() })
                    .await;
            }
            member
        }

        async fn apply(&self, bundle: Bundle) {
            patiently(async || {
                let change = Change {
                    parent: self.store.read().number(),
                    manifest: self.store.stage(&bundle).await?,
                    author: "alice".to_owned(),
                    message: String::new(),
                    confirm_within: None,
                    rows: Vec::new(),
                    rows_seen: None,
                };
                self.store.commit(change).await
            })
            .await;
        }

        async fn put(&self, name: &'static str, value: Option<&'static str>) {
            let row = RowWrite::new(name.into(), value.map(Bytes::from));
            patiently(async || self.store.write_rows(None, vec![row.clone()]).await).await;
        }

        fn plan(&self, file: &[u8]) -> Result<Restore, RestoreRefusal> {
            Restore::plan(file, &State::of(&self.handle), false)
        }

        fn plan_by_force(&self, file: &[u8]) -> Result<Restore, RestoreRefusal> {
            Restore::plan(file, &State::of(&self.handle), true)
        }

        fn documents(&self) -> Vec<(u64, String)> {
            let versions = self.store.read();
            let document = |it: &Version| fetch(&versions, &it.manifest).expect("whole").document;
            versions.iter().map(|version| (version.number, document(version))).collect()
        }
    }

    async fn file() -> Bytes {
        let old = Member::with(&["a", "b"]).await;
        old.put("numbers/b/001", Some("+491\tacme\n+492\tacme\n")).await;
        old.put("cdr/held/1/1", Some("a call")).await;
        let (backup, unknown) = State::of(&old.handle).backup(5).expect("a backup");
        assert_eq!((backup.items.len(), unknown.len()), (1, 0));
        assert!(counts(&backup).contains(&("numbers", 2)));
        backup.encode().expect("small")
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_restore_goes_on_after_each_interruption_and_is_done_once() {
        let (file, new) = (file().await, Member::with(&["seed", "trial"]).await);
        let plan = || new.plan_by_force(&file).expect("admitted");
        patiently(async || plan().write_items(&new.store).await).await;
        assert_eq!(plan().remaining, Remaining::All { parent: 2 }, "its own numbers do not count");
        patiently(async || match plan().remaining {
            Remaining::All { parent } => plan().write_present(&new.store, parent).await,
            Remaining::History | Remaining::Nothing => Ok(()),
        })
        .await;
        assert_eq!(plan().remaining, Remaining::History);
        patiently(async || plan().run(&new.store).await).await;
        assert_eq!(new.documents(), [(2, "a".to_owned()), (3, "b".to_owned())]);

        new.put("numbers/b/001", None).await;
        assert_eq!(plan().remaining, Remaining::Nothing);
        plan().run(&new.store).await.expect("nothing to do");
        assert!(new.handle.read(|tables| tables.item(b"numbers/b/001").is_none()));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_restore_overwrites_neither_another_one_nor_later_customers() {
        let (file, new) = (file().await, Member::with(&[]).await);
        let mut other = Backup::decode(&file).expect("a backup");
        other.items = vec![("numbers/b/002".into(), "+494\tbeta\n".into())];
        let other = new.plan(&other.encode().expect("small")).expect("admitted");
        patiently(async || new.plan(&file).expect("admitted").write_items(&new.store).await).await;
        assert!(other.run(&new.store).await.is_err(), "it was checked before the first began");
        assert!(new.handle.read(|tables| tables.item(b"numbers/b/002").is_none()));

        new.put("numbers/b/001", Some("+491\tacme\n+492\tacme\n+495\tnew\n")).await;
        assert_eq!(new.plan(&file).err(), Some(RestoreRefusal::HasCustomers(vec!["numbers"])));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_cluster_with_customers_refuses_a_restore() {
        let (file, new) = (file().await, Member::with(&[]).await);
        assert_eq!(new.plan(&file).map(|restore| restore.number()), Ok(2));
        new.put("blocked/b/001", Some("+493\t\n")).await;
        new.apply(Bundle { provisioned: "[[trunk]]".to_owned(), ..Bundle::default() }).await;
        let has = vec!["provisioned trunks or groups", "blocked callers"];
        assert_eq!(new.plan_by_force(&file).err(), Some(RestoreRefusal::HasCustomers(has)));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_cluster_in_use_is_overwritten_only_by_force() {
        let (file, live) = (file().await, Member::with(&["seed"]).await);
        assert!(live.plan(&file).is_ok());
        let call = Command::put_dialog(DialogKey([1; 16]), 0, &[], Bytes::new());
        let contact = Command::put_binding(AorKey([1; 16]), 1, REPEAT_WITHIN, false, Bytes::new());
        for command in [call, contact] {
            patiently(async || live.store.write(command.clone()).await).await;
        }
        live.apply(Bundle { document: "changed".to_owned(), ..Bundle::default() }).await;
        let signs = vec!["calls", "registrations", "a changed configuration"];
        assert_eq!(live.plan(&file).err(), Some(RestoreRefusal::InUse(signs)));
        assert_eq!(live.plan_by_force(&file).map(|restore| restore.number()), Ok(3));
    }
}
