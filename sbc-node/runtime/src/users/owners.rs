//! Keeps the settings and stored messages of an address for its owner, and from its next owner.
//!
//! A user that the operator removes by a command or from `[[user]]` is forgotten at once. A user that
//! is only missing may be the victim of a truncated users file, so its data stays: the same password
//! finds it again, and any other owner of the address has it deleted first.
//!
//! Each node notes the absences that it sees. A cluster also has a record of the owner of each address
//! with stored data (`sbc_store::users`), from which a starting node learns who left while it was stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hashbrown::{HashMap, HashSet};
use parking_lot::Mutex;
use sbc_config::Config;
use sbc_contract::presence::PresenceUpdate;
use sbc_contract::registrar::contact_key;
use sbc_contract::user_id::UserId;
use sbc_contract::{Input, RegistrarConfig};
use sbc_files::time::{now_in_clock, offset_ms, unix_ms};
use sbc_store::items::ItemChange;
use sbc_store::users as stored;
use sbc_store::users::Owner;
use tokio::sync::Notify;

use super::Users;
use crate::replication::Replication;

/// The time after which a missing user counts as removed.
const ABSENCE_MAX_MS: u64 = 30 * 24 * 3_600_000;
/// The pause of a starting node between two attempts to write to the cluster.
const RETRY: Duration = Duration::from_millis(200);
/// The longest time for which a reload or an edit of users waits for the cluster after the start.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// The missing owners of addresses, as this node knows them.
#[derive(Default)]
pub(super) struct Absences {
    owners: Mutex<HashMap<Box<str>, Owner>>,
    /// The records of the cluster have been read since the start.
    is_resumed: AtomicBool,
}

/// The addresses whose record is to be checked.
#[derive(Default)]
struct Unchecked {
    aors: Mutex<HashSet<Box<str>>>,
    added: Notify,
}

/// The retention of the data of a missing user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Retention {
    Waits,
    Restored,
    Forgotten,
}

/// `present` is the owner that the address has at this node now, `record` the one in the cluster.
fn retention(
    absent: Owner,
    present: Option<Owner>,
    record: Option<Owner>,
    now_ms: u64,
) -> Retention {
    let is_old = |since_ms| now_ms.saturating_sub(since_ms) > ABSENCE_MAX_MS;
    // The owner that another node has: the data is that user's.
    let elsewhere = record.filter(|record| record.absent_since_ms.is_none());
    let owns_data = |hash| {
        absent.credentials == Some(hash) || elsewhere.is_some_and(|r| r.credentials == Some(hash))
    };
    match present {
        Some(owner) if owner.credentials.is_some_and(owns_data) => Retention::Restored,
        Some(_) => Retention::Forgotten,
        None if elsewhere.is_none() && absent.absent_since_ms.is_some_and(is_old) => {
            Retention::Forgotten
        }
        None => Retention::Waits,
    }
}

/// The owner that a configuration gives an address.
fn owner_in(config: &Config, aor: &str) -> Option<Owner> {
    let owner = owner_with_credentials(config, aor)?;
    Some(Owner { credentials: owner.credentials.filter(|_| !is_fixed(config, aor)), ..owner })
}

fn owner_with_credentials(config: &Config, aor: &str) -> Option<Owner> {
    let user = config.registrar.as_ref()?.users.owner(aor)?;
    let ha1 = user.md5.as_ref().or(user.sha256.as_ref());
    let credentials = ha1.map(|ha1| contact_key(ha1));
    Some(Owner { credentials, absent_since_ms: None, clock_offset_ms: None })
}

/// The next record of an address whose data a node without a cluster keeps on its disk; `None` if the data
/// is to be deleted.
pub fn next_record(config: &Config, aor: &str, record: Owner) -> Option<Owner> {
    follow_record(config, aor, record, owner_in(config, aor))
}

/// Like [`next_record`], for a record that every node may write. A node that has not reloaded yet misses a new
/// `[[user]]`, so such a user also gets its data back by its credentials.
pub fn next_replicated_record(config: &Config, aor: &str, record: Owner) -> Option<Owner> {
    follow_record(config, aor, record, owner_with_credentials(config, aor))
}

fn follow_record(
    config: &Config,
    aor: &str,
    record: Owner,
    present: Option<Owner>,
) -> Option<Owner> {
    let user = UserId::new(aor);
    let Some(registrar) = config.registrar.as_ref().filter(|it| it.needs_entry(&user)) else {
        return Some(Owner { absent_since_ms: None, ..record });
    };
    if record.absent_since_ms.is_none() {
        // A user with time-limited credentials has never had an entry.
        let is_missed = record.credentials.is_some() || registrar.rules_out(&user);
        return present.or(Some(Owner { absent_since_ms: is_missed.then(unix_ms), ..record }));
    }
    match retention(record, present, None, unix_ms()) {
        Retention::Waits => Some(record),
        Retention::Restored => present,
        Retention::Forgotten => None,
    }
}

fn is_fixed(config: &Config, aor: &str) -> bool {
    config.users.as_ref().is_some_and(|source| source.fixed.has(aor))
}

impl Users {
    /// Settles the data of the users who leave or arrive with a new configuration. Call it before the
    /// shards get that configuration, with the lock of `InForce`.
    pub(crate) async fn change_owners(&self, before: &Config, after: &Config) {
        let (Some(old), Some(new)) = (&before.registrar, &after.registrar) else { return };
        let mut removed: Vec<Box<str>> = Vec::new();
        let mut missing = 0_usize;
        for user in new.removed_since(old) {
            let aor = user.aor();
            match owner_in(before, aor) {
                Some(owner) if !is_fixed(before, aor) => {
                    self.note_absence(new, aor, owner);
                    missing += 1;
                }
                Some(_) | None => removed.push(aor.into()),
            }
        }
        if missing > 0 {
            tracing::info!(addresses = missing, "users have left and lose their registrations");
        }
        self.forget_users(new, removed).await;
        self.settle_absences(after).await;
    }

    fn note_absence(&self, registrar: &RegistrarConfig, aor: &str, owner: Owner) {
        let absent = match owner.absent_since_ms {
            Some(_) => owner,
            None => {
                Owner { absent_since_ms: Some(unix_ms()), clock_offset_ms: offset_ms(), ..owner }
            }
        };
        self.absences.owners.lock().insert(aor.into(), absent);
        registrar.settings.set_absent(aor, true);
        if let Some(cluster) = &self.cluster
            && record_of(cluster, aor).is_some_and(|record| record != absent)
        {
            write_record(cluster, aor, absent);
        }
    }

    /// Ends the absences of addresses that have an owner again, and those that are too old.
    async fn settle_absences(&self, config: &Config) {
        let Some(registrar) = &config.registrar else { return };
        let mut records = self.cluster.as_deref().map(records).unwrap_or_default();
        let mut forgotten = Vec::new();
        self.absences.owners.lock().retain(|aor, absent| {
            let now_ms = now_in_clock(absent.clock_offset_ms);
            // With a user directory, the user may exist without an entry.
            let retention = match registrar.needs_entry(&UserId::new(&**aor)) {
                true => {
                    retention(*absent, owner_in(config, aor), records.get(&**aor).copied(), now_ms)
                }
                false => Retention::Restored,
            };
            match retention {
                Retention::Waits => {}
                Retention::Restored => {
                    registrar.settings.set_absent(aor, false);
                    self.settings_changed.notify_one();
                }
                Retention::Forgotten => forgotten.push(aor.clone()),
            }
            retention == Retention::Waits
        });
        for aor in &forgotten {
            records.remove(aor);
        }
        self.forget_users(registrar, forgotten).await;
        let Some(cluster) = &self.cluster else { return };
        // Until they are read, the records may be outdated, or show absences that this node has missed.
        if !self.absences.is_resumed.load(Ordering::Relaxed) {
            return;
        }
        for (aor, record) in records {
            if let Some(owner) = owner_in(config, &aor).filter(|owner| *owner != record) {
                write_record(cluster, &aor, owner);
            }
        }
    }

    /// Deletes the registrations, settings, documents, stored messages and MWI of addresses, on all nodes.
    pub(super) async fn forget_users(&self, registrar: &RegistrarConfig, aors: Vec<Box<str>>) {
        if aors.is_empty() {
            return;
        }
        let mut is_answering = true;
        for aor in &aors {
            self.absences.owners.lock().remove(aor);
            self.forget_settings(registrar, aor).await;
            registrar.settings.set_absent(aor, false);
            if !self.forget_documents(aor, &mut is_answering).await {
                // No password fits this absence, so the documents are deleted before the next owner comes.
                let absent = Owner { absent_since_ms: Some(unix_ms()), ..Owner::default() };
                self.absences.owners.lock().insert(aor.clone(), absent);
                continue;
            }
            if let Some(cluster) = self.cluster.as_ref().filter(|c| record_of(c, aor).is_some()) {
                cluster.items.delete(&stored::owner_key(aor));
            }
        }
        let aors: Arc<[Box<str>]> = aors.into();
        self.shards
            .ask(move |core, now, anchor| {
                let owned: Vec<&Box<str>> = aors.iter().filter(|aor| core.owns_aor(aor)).collect();
                for aor in owned {
                    if let Some(registrar) = core.registrar() {
                        registrar.remove(now, aor, "");
                    }
                    let update = Box::new(PresenceUpdate::Forget);
                    core.handle(now, Input::PresenceUpdate { aor: aor.clone(), update }, anchor);
                }
            })
            .await;
    }

    /// Notes the users who left while this node was stopped, and then keeps a record of the owner of
    /// each address that gets stored data. Runs as long as the node.
    pub(super) async fn follow_owners(self: Arc<Self>, cluster: Arc<Replication>) {
        while !cluster.catch_up().await {
            tokio::time::sleep(RETRY).await;
        }
        self.resume_owners(&cluster).await;
        let changed = Arc::new(Unchecked::default());
        for prefix in
            [stored::OWNERS, stored::SETTINGS, stored::DOCUMENTS, stored::SCRIPTS, stored::MESSAGES]
        {
            let changed = Arc::clone(&changed);
            let users = Arc::downgrade(&self);
            cluster.items.on_change(prefix, move |change| {
                let Some(users) = users.upgrade() else { return };
                let aors = users.addresses_in(change);
                changed.aors.lock().extend(aors);
                changed.added.notify_one();
            });
        }
        loop {
            changed.added.notified().await;
            let _one_at_a_time = self.running.lock().await;
            let aors = std::mem::take(&mut *changed.aors.lock());
            let running = self.running.load_full();
            for aor in aors {
                record_owner(&cluster, &running.config, &aor);
            }
        }
    }

    /// Ends an absence if another node has deleted the data, or has seen the next owner.
    fn note_record(&self, aor: &str, record: Option<Owner>) {
        let mut absences = self.absences.owners.lock();
        let Some(absent) = absences.get(aor) else { return };
        let is_next = |r: Owner| r.absent_since_ms.is_none() && r.credentials != absent.credentials;
        if record.is_none_or(is_next) {
            absences.remove(aor);
            if let Some(registrar) = &self.running.load().config.registrar {
                registrar.settings.set_absent(aor, false);
            }
        }
    }

    /// The addresses that a change of records or of stored data is about.
    fn addresses_in(&self, change: ItemChange) -> Vec<Box<str>> {
        match change {
            ItemChange::Put { name, value } => {
                let Some(aor) = stored::address_of(&name.0, &value) else { return Vec::new() };
                if name.0.starts_with(stored::OWNERS) {
                    self.note_record(&aor, stored::owner_in(&value));
                }
                vec![aor]
            }
            ItemChange::Removed { name } => {
                if let Some(aor) = name.0.strip_prefix(stored::OWNERS) {
                    self.note_record(&String::from_utf8_lossy(aor), None);
                }
                Vec::new()
            }
            ItemChange::All(items) => items
                .iter()
                .filter_map(|(name, value)| stored::address_of(&name.0, value))
                .collect(),
        }
    }

    /// Learns who left while this node was stopped, so that a change of users right after the start
    /// does not give their data away. Call it without the lock of `InForce`.
    pub(crate) async fn prepare_owners(&self) {
        if let Some(cluster) = &self.cluster
            && !self.absences.is_resumed.load(Ordering::Relaxed)
            && tokio::time::timeout(CATCH_UP_MAX, cluster.catch_up()).await.unwrap_or(false)
        {
            self.resume_owners(cluster).await;
        }
    }

    /// Notes the absences that the records of the cluster show. The tables must have the whole log:
    /// a user of the cluster that is not read yet would count as missing.
    async fn resume_owners(&self, cluster: &Replication) {
        self.take_shared(cluster).await;
        let _one_at_a_time = self.running.lock().await;
        if self.absences.is_resumed.swap(true, Ordering::Relaxed) {
            return;
        }
        let running = self.running.load_full();
        let config = &running.config;
        let Some(registrar) = &config.registrar else { return };
        let mut owners = records(cluster);
        // An earlier release has left data without a record.
        for prefix in [stored::SETTINGS, stored::DOCUMENTS, stored::SCRIPTS, stored::MESSAGES] {
            for aor in self.addresses_in(ItemChange::All(cluster.items.list(prefix))) {
                if registrar.rules_out(&UserId::new(&*aor)) {
                    owners.entry(aor).or_default();
                }
            }
        }
        for (aor, owner) in owners {
            let has_left = owner.absent_since_ms.is_some() || !registrar.users.has(&aor);
            if has_left && registrar.needs_entry(&UserId::new(&*aor)) {
                self.note_absence(registrar, &aor, owner);
            }
        }
        self.settle_absences(config).await;
    }
}

/// Records the owner of an address that has stored data. This also corrects a node that alone misses
/// the user.
pub(super) fn record_owner(cluster: &Replication, config: &Config, aor: &str) {
    if let Some(owner) = owner_in(config, aor)
        && record_of(cluster, aor).is_none_or(|record| record.absent_since_ms.is_some())
    {
        write_record(cluster, aor, owner);
    }
}

fn records(cluster: &Replication) -> HashMap<Box<str>, Owner> {
    let items = cluster.items.list(stored::OWNERS);
    let read = items.iter().map(|(name, value)| (stored::address_of(&name.0, value), value));
    read.filter_map(|(aor, value)| aor.zip(stored::owner_in(value))).collect()
}

fn record_of(cluster: &Replication, aor: &str) -> Option<Owner> {
    stored::owner_in(&cluster.items.get(&stored::owner_key(aor))?)
}

fn write_record(cluster: &Replication, aor: &str, owner: Owner) {
    cluster.items.put(&stored::owner_key(aor), None, stored::owner_out(owner));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_password_in_time_finds_the_data_of_a_missing_user() {
        let present =
            |credentials| Some(Owner { credentials, absent_since_ms: None, clock_offset_ms: None });
        for (left_with, now, now_ms, expected) in [
            (Some(1), present(Some(1)), 5, Retention::Restored),
            (Some(1), present(Some(2)), 5, Retention::Forgotten),
            (Some(1), present(None), 5, Retention::Forgotten),
            (None, present(None), 5, Retention::Forgotten),
            (Some(1), None, 5, Retention::Waits),
            (Some(1), None, 6 + ABSENCE_MAX_MS, Retention::Forgotten),
        ] {
            let absent =
                Owner { credentials: left_with, absent_since_ms: Some(5), clock_offset_ms: None };
            assert_eq!(retention(absent, now, None, now_ms), expected, "{left_with:?} {now:?}");
        }
    }

    #[test]
    fn a_node_that_alone_misses_a_user_deletes_nothing() {
        let owner = |hash, absent_since_ms| Owner {
            credentials: Some(hash),
            absent_since_ms,
            clock_offset_ms: None,
        };
        let (absent, next) = (owner(1, Some(5)), Some(owner(2, None)));
        let late = 6 + ABSENCE_MAX_MS;
        assert_eq!(retention(absent, None, Some(owner(1, None)), late), Retention::Waits);
        assert_eq!(retention(absent, None, Some(absent), late), Retention::Forgotten);
        assert_eq!(retention(absent, next, next, 5), Retention::Restored);
        assert_eq!(retention(absent, next, Some(owner(1, None)), 5), Retention::Forgotten);
    }
}
