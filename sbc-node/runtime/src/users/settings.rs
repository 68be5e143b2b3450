//! Users' settings for their incoming calls: forwarding, do not disturb, ring time.

use std::sync::Arc;
use std::time::Duration;

use hashbrown::{HashMap, HashSet};
use parking_lot::Mutex;
use sbc_cluster::Command;
use sbc_contract::presence::PresenceUpdate;
use sbc_contract::registrar::{ChangedSettings, UserSettings};
use sbc_contract::{Input, RegistrarConfig};
use sbc_lists::users::Edit;
use sbc_store::items::{ItemChange, ItemError};
use sbc_store::users as stored;
use tokio::sync::{Notify, mpsc};

use super::owners::record_owner;
use super::{Users, UsersError};
use crate::replication::Replication;

/// The pause after the shards were asked to read the settings, so that an import causes few rounds.
const ANNOUNCEMENT_PAUSE: Duration = Duration::from_millis(250);

/// The users whose changes by phone are in force on this node, and not stored yet. Each has the settings
/// that are to be written next, or `None` while its last ones are being written.
///
/// A phone sends several keys in a row. They make one write, and the stored result of one does not undo
/// the next.
#[derive(Debug, Default)]
pub(super) struct Unstored(Mutex<HashMap<Box<str>, Option<UserSettings>>>);

impl Unstored {
    /// Notes a change. `enqueue` is called unless the user has a place in the queue of writes, and returns
    /// whether it has got one.
    pub(super) fn add(
        &self,
        table: &ChangedSettings,
        aor: &str,
        settings: UserSettings,
        enqueue: impl FnOnce() -> bool,
    ) {
        let mut waiting = self.0.lock();
        // The shard has put these settings into the table already. But if an earlier write to the cluster has finished
        // since then, it has replaced them with older settings, so they are set again under the lock.
        if let Err(error) = table.set(aor, Some(settings.clone())) {
            tracing::error!(user = aor, %error, "settings of a user are not applied");
        }
        if waiting.get(aor).is_some_and(Option::is_some) || enqueue() {
            waiting.insert(aor.into(), Some(settings));
        }
    }

    fn begin_write(&self, aor: &str) -> Option<UserSettings> {
        self.0.lock().get_mut(aor)?.take()
    }

    /// Calls `apply`, unless a further write of the user waits.
    fn unless_next(&self, aor: &str, apply: impl FnOnce()) {
        let waiting = self.0.lock();
        if waiting.get(aor).is_none_or(Option::is_none) {
            apply();
        }
    }

    /// Calls `catch_up` if no further write of the user waits, before any other change is applied.
    fn end_write(&self, aor: &str, catch_up: impl FnOnce()) {
        let mut waiting = self.0.lock();
        if waiting.get(aor).is_some_and(Option::is_none) {
            waiting.remove(aor);
            catch_up();
        }
    }

    /// Calls `apply`, unless a change of the user is not stored yet.
    fn unless_waiting(&self, aor: &str, apply: impl FnOnce()) {
        let waiting = self.0.lock();
        if !waiting.contains_key(aor) {
            apply();
        }
    }
}

impl Users {
    /// The address of record of a user, and its call settings. `user` is a name, a number or an
    /// address.
    ///
    /// # Errors
    /// There is no such user.
    pub fn settings_of(&self, user: &str) -> Result<(Box<str>, UserSettings), UsersError> {
        let running = self.running.load();
        let registrar = running.config.registrar.as_ref().ok_or(UsersError::NoRegistrar)?;
        let user = &*registrar.policy.qualify(&registrar.users, user)?;
        let domains = registrar.policy.domains.iter();
        let mut named = domains.map(|domain| match user.contains('@') {
            true => user.to_owned(),
            false => format!("{user}@{domain}"),
        });
        let aor = named.find(|aor| registrar.users.has(registrar.users.resolve(aor)));
        let aor = aor.ok_or_else(|| UsersError::Unknown(user.to_owned()))?;
        let aor = registrar.users.main_address(registrar.users.resolve(&aor));
        let settings = registrar.settings_of(aor);
        Ok((
            aor.into(),
            settings.map_or_else(UserSettings::default, |settings| (*settings).clone()),
        ))
    }

    /// The settings in the entry of a user.
    pub fn configured_settings(&self, aor: &str) -> Arc<UserSettings> {
        let running = self.running.load();
        let user = running.config.registrar.as_ref().and_then(|r| r.users.owner(aor));
        user.and_then(|user| user.settings.clone()).unwrap_or_default()
    }

    /// Changes the call settings of a user, and stores them.
    ///
    /// # Errors
    /// Nothing has changed.
    pub async fn change_settings(
        &self,
        aor: &str,
        settings: UserSettings,
    ) -> Result<(), UsersError> {
        let running = self.running.load_full();
        let registrar = running.config.registrar.as_ref().ok_or(UsersError::NoRegistrar)?;
        let before = registrar.settings.get(aor);
        registrar.settings.set(aor, Some(settings.clone()))?;
        self.settings_changed.notify_one();
        let kept = self.keep_settings(aor, settings.clone()).await;
        // Settings that are not stored would hold on this node alone, and only until it stops.
        if kept.is_err() && registrar.settings.get(aor).is_some_and(|now| *now == settings) {
            registrar.settings.set(aor, before.map(Arc::unwrap_or_clone))?;
            self.settings_changed.notify_one();
        }
        kept
    }

    /// Stores settings that are in force: in the cluster, or in the users file. Without a cluster,
    /// the settings of users who are not in that file last only until the node stops.
    async fn keep_settings(&self, aor: &str, settings: UserSettings) -> Result<(), UsersError> {
        let running = self.running.load_full();
        let config = &running.config;
        let (Some(registrar), Some(source)) = (&config.registrar, &config.users) else {
            return Err(UsersError::NoRegistrar);
        };
        if let Some(cluster) = &self.cluster {
            record_owner(cluster, config, aor);
            let key = stored::settings_key(aor);
            let command = Command::put_item(&key, None, stored::settings_out(&settings));
            match cluster.items.write(command).await {
                // A node that is not updated yet reads only its file.
                Err(ItemError::NotYet) => {}
                result => return Ok(result?),
            }
        }
        let Some(key) = registrar.users.owner_key(aor) else { return Ok(()) };
        if source.file.is_none() || source.fixed.get(key).is_some() {
            return Ok(());
        }
        let (name, realm) = match key.split_once('@').filter(|_| source.tenants) {
            Some((name, domain)) => (name.to_owned(), domain.to_owned()),
            None => (key.to_owned(), source.realm.clone().unwrap_or_default()),
        };
        self.edit_file(Edit::Settings(name, realm, settings.clone())).await?;
        self.unstored.unless_next(aor, || {
            // From now on the settings in the file apply, which an operator may edit.
            if registrar.settings.get(aor).is_none_or(|later| *later == settings) {
                set(&registrar.settings, aor, None);
                self.settings_changed.notify_one();
            }
        });
        Ok(())
    }

    /// Deletes the settings that a user has changed, on all nodes.
    pub(super) async fn forget_settings(&self, registrar: &RegistrarConfig, aor: &str) {
        if registrar.settings.get(aor).is_none() || registrar.settings.set(aor, None).is_err() {
            return;
        }
        self.settings_changed.notify_one();
        let Some(cluster) = &self.cluster else { return };
        match cluster.items.write(Command::delete_item(&stored::settings_key(aor))).await {
            Ok(()) | Err(ItemError::NotYet) => {}
            Err(error) => {
                tracing::warn!(user = aor, %error, "settings of a removed user stay stored")
            }
        }
    }

    /// Lets the shards show changed settings to the watchers of their users.
    pub(super) async fn announce_settings(self: Arc<Self>) {
        loop {
            self.settings_changed.notified().await;
            let input = || Input::PresenceUpdate {
                aor: "".into(),
                update: Box::new(PresenceUpdate::SettingsChanged),
            };
            self.shards.broadcast(input).await;
            tokio::time::sleep(ANNOUNCEMENT_PAUSE).await;
        }
    }

    /// Stores the settings that users change by feature codes and keys.
    pub(super) async fn follow_settings(self: Arc<Self>, mut changes: mpsc::Receiver<Box<str>>) {
        while let Some(aor) = changes.recv().await {
            let Some(settings) = self.unstored.begin_write(&aor) else { continue };
            let kept = self.keep_settings(&aor, settings).await;
            if let Err(error) = &kept {
                tracing::warn!(user = %aor, %error, "settings of a user are not stored");
            }
            self.unstored.end_write(&aor, || self.catch_up(&aor, kept.is_ok()));
        }
    }

    /// Applies the cluster's settings of a user after a write. Another node may have written later. After a
    /// failed write, they replace settings that no other node would apply.
    fn catch_up(&self, aor: &str, is_written: bool) {
        let Some(cluster) = &self.cluster else { return };
        let value = cluster.items.get(&stored::settings_key(aor));
        // A cluster that is not updated yet has no such item.
        if value.is_some() || !is_written {
            set(&sbc_config::changed_settings(), aor, value.as_deref());
            self.settings_changed.notify_one();
        }
    }
}

/// Applies the settings that users change at any node of the cluster. A node without a registrar
/// follows them too, because a later configuration may bring one.
pub(super) fn follow_shared_settings(
    cluster: &Replication,
    unstored: Arc<Unstored>,
    changed: Arc<Notify>,
) {
    let settings = sbc_config::changed_settings();
    let items = cluster.items.clone();
    cluster.items.on_change(stored::SETTINGS, move |change| {
        apply(&settings, &unstored, change, |name| items.get(name));
        changed.notify_one();
    });
}

fn set(settings: &ChangedSettings, aor: &str, value: Option<&[u8]>) {
    if let Err(error) = settings.set(aor, value.and_then(stored::settings_in)) {
        tracing::error!(user = aor, %error, "settings of a user are not applied");
    }
}

/// Applies a change of the cluster's items. `current` reads an item again, because this node may have finished a
/// later write since the change was reported.
fn apply(
    settings: &ChangedSettings,
    unstored: &Unstored,
    change: ItemChange,
    current: impl Fn(&[u8]) -> Option<Arc<[u8]>>,
) {
    let of = |name: &[u8]| {
        let aor = name.strip_prefix(stored::SETTINGS)?;
        Some(String::from_utf8_lossy(aor).into_owned())
    };
    let refresh = |name: &[u8]| {
        let Some(aor) = of(name) else { return };
        unstored.unless_waiting(&aor, || set(settings, &aor, current(name).as_deref()));
    };
    match change {
        ItemChange::Put { name, .. } | ItemChange::Removed { name } => refresh(&name.0),
        ItemChange::All(items) => {
            let known: HashSet<String> = items.iter().filter_map(|(name, _)| of(&name.0)).collect();
            for aor in settings.users().iter().filter(|aor| !known.contains(&***aor)) {
                refresh(&stored::settings_key(aor));
            }
            items.iter().for_each(|(name, _)| refresh(&name.0));
        }
    }
}

#[cfg(test)]
mod tests {
    use sbc_cluster::ItemKey;

    use super::*;

    const AOR: &str = "bob@example.com";

    /// The settings after a first key, and after a second key.
    fn two_keys() -> (UserSettings, UserSettings) {
        let first = UserSettings { do_not_disturb: true, ..UserSettings::default() };
        (first.clone(), UserSettings { busy: Some("1".into()), ..first })
    }

    /// Reports a stored change while the cluster holds `current`, and returns the settings that apply then.
    fn report(
        table: &ChangedSettings,
        unstored: &Unstored,
        change: &UserSettings,
        current: &UserSettings,
    ) -> UserSettings {
        let name = ItemKey(stored::settings_key(AOR).into());
        let value = stored::settings_out(change).to_vec().into();
        let current = |_: &[u8]| Some(stored::settings_out(current).to_vec().into());
        apply(table, unstored, ItemChange::Put { name, value }, current);
        Arc::unwrap_or_clone(table.get(AOR).unwrap())
    }

    #[test]
    fn the_stored_result_of_one_key_does_not_undo_the_next() {
        let (table, unstored) = (ChangedSettings::new(1_000), Unstored::default());
        let (first, second) = two_keys();
        unstored.add(&table, AOR, first.clone(), || true);
        assert_eq!(unstored.begin_write(AOR).as_ref(), Some(&first));
        unstored.add(&table, AOR, UserSettings::default(), || true);
        unstored.add(&table, AOR, second.clone(), || panic!("a user has one place in the queue"));
        assert_eq!(report(&table, &unstored, &first, &first), second);
        unstored.end_write(AOR, || panic!("a change still waits"));
        assert_eq!(unstored.begin_write(AOR).as_ref(), Some(&second));
        assert_eq!(report(&table, &unstored, &first, &first), second);
        let mut has_caught_up = false;
        unstored.end_write(AOR, || has_caught_up = true);
        assert!(has_caught_up);
        assert_eq!(report(&table, &unstored, &first, &second), second, "the report is late");
        assert_eq!(report(&table, &unstored, &first, &first), first, "another node has written");
    }

    #[test]
    fn a_write_that_ends_between_a_key_and_its_event_does_not_undo_the_key() {
        let (table, unstored) = (ChangedSettings::new(1_000), Unstored::default());
        let (first, second) = two_keys();
        table.set(AOR, Some(second.clone())).unwrap();
        report(&table, &unstored, &first, &first);
        unstored.add(&table, AOR, second.clone(), || true);
        assert_eq!(table.get(AOR).as_deref(), Some(&second));
    }
}
