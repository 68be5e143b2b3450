//! Adds, changes and removes single users, imports new ones, and gives the result to the shards.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use sbc_cluster::Rejection;
use sbc_config::Config;
use sbc_contract::registrar::{AmbiguousUser, SettingsFull};
use sbc_contract::user_id::UserId;
use sbc_files::tables::Text;
use sbc_lists::users as file;
use sbc_lists::users::{Edit, EditError, Row};
use sbc_policy::users::{Loaded, SharedUser, Source};
use sbc_store::items::{ItemChange, ItemError};
use sbc_store::users as stored;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Users;
use super::change::{UserChange, shared, step};
use crate::in_force::Running;
use crate::names;
use crate::replication::Replication;

/// The users of an import whose writes are under way at a time. Calls and registrations never wait
/// behind more of them.
const IMPORT_WINDOW: usize = 256;
/// The longest pause between two builds of the table of users.
const REBUILD_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The reason why the users could not be changed.
#[derive(Debug, thiserror::Error)]
pub enum UsersError {
    #[error("nobody registers here: there is no [registrar]")]
    NoRegistrar,
    #[error("users need a [cluster] or a users-file in which they can be stored")]
    NoFile,
    #[error("there is no user \"{0}\"")]
    Unknown(String),
    #[error("the user \"{0}\" is a [[user]] of the configuration: change it there")]
    Fixed(String),
    #[error("{0}")]
    Ambiguous(#[from] AmbiguousUser),
    #[error("{0}")]
    Full(#[from] SettingsFull),
    #[error("{0}")]
    Edit(#[from] EditError),
    #[error("{0}")]
    Shared(#[from] ItemError),
    #[error("{0}")]
    Failed(String),
}

/// Refuses new users that a route with `for-users` would give emergency calls, because users change
/// without a replay.
pub(super) fn check_emergency(config: &Config, rows: &[Row]) -> Result<(), EditError> {
    if !config.routing.routes.iter().any(|route| route.matches.for_users) {
        return Ok(());
    }
    for row in rows {
        for address in row.addresses.iter().chain(&row.aliases).chain([&row.name]) {
            let own = address.split('@').next().unwrap_or_default();
            let is_taken = |number: &str| match own.strip_suffix('*') {
                Some(block) => !block.is_empty() && number.starts_with(block),
                None => number == own,
            };
            if let Some(number) = config.routing.admission.emergency.iter().find(|n| is_taken(n)) {
                return Err(EditError::Bad(format!(
                    "user \"{}\" would get the calls to the emergency number {number}: if that is \
                     meant, make it a [[user]] of the configuration",
                    row.name
                )));
            }
        }
    }
    Ok(())
}

impl Users {
    /// Changes a user, on all nodes of a cluster, and gives the users to the shards. Nothing is written
    /// that would not load.
    ///
    /// # Errors
    /// If neither the stored users nor those in force have changed.
    pub async fn edit_users(&self, edit: Edit, change: &mut UserChange) -> Result<(), UsersError> {
        self.prepare_owners().await;
        if let Edit::Add(row) = &edit {
            check_emergency(&self.running.load().config, std::slice::from_ref(row))?;
            self.check_names(vec![row.clone()], change).await?;
        }
        let Edit::Remove(name) = &edit else { return self.write_edit(edit, change).await };
        let name = name.clone();
        let before = self.running.load_full();
        self.write_edit(edit, change).await?;
        self.forget_removed(&before, [name.as_str()]).await;
        Ok(())
    }

    /// Returns the rows, unless one takes or shows the name of another party. Notes in `change` the new
    /// names that calls would not reach.
    pub(super) async fn check_names(
        &self,
        rows: Vec<Row>,
        change: &mut UserChange,
    ) -> Result<Vec<Row>, UsersError> {
        let running = self.running.load_full();
        let check = move || names::check_users(&running, &rows).map(|findings| (rows, findings));
        let checked = tokio::task::spawn_blocking(check).await;
        let checked = checked.map_err(|e| UsersError::Failed(e.to_string()))?;
        let (rows, findings) = checked.map_err(|taken| EditError::Bad(taken.to_string()))?;
        change.findings = findings;
        Ok(rows)
    }

    /// Forgets the settings, messages and contacts of users that `before` had. Only the named ones are
    /// removed on purpose: others may be missing from a damaged file.
    pub(super) async fn forget_removed<'a>(
        &self,
        before: &Running,
        names: impl IntoIterator<Item = &'a str>,
    ) {
        let after = self.running.load_full();
        let (Some(old), Some(new)) = (&before.config.registrar, &after.config.registrar) else {
            return;
        };
        let mut aors = Vec::new();
        for name in names {
            let bare = name.split('@').next().unwrap_or_default();
            let user = old.users.get(name).or_else(|| old.users.get(bare));
            aors.extend(user.iter().flat_map(|user| user.aors.clone()));
        }
        aors.retain(|aor| !new.users.has(aor) && new.needs_entry(&UserId::new(&**aor)));
        self.forget_users(new, aors).await;
    }

    async fn write_edit(&self, edit: Edit, change: &mut UserChange) -> Result<(), UsersError> {
        if let Some(cluster) = &self.cluster {
            match self.edit_shared(cluster, &edit, change).await {
                // A node that is not updated yet reads only its file.
                Err(UsersError::Shared(ItemError::NotYet)) => {}
                result => return result,
            }
        }
        self.edit_file(edit).await
    }

    pub(super) async fn edit_file(&self, edit: Edit) -> Result<(), UsersError> {
        let _one_at_a_time = self.running.lock().await;
        let source = self.running.load().config.users.clone().ok_or(UsersError::NoRegistrar)?;
        let path = source.file.clone().ok_or(UsersError::NoFile)?;
        let used = source.clone();
        let work = move || -> Result<Loaded, EditError> {
            let mut loaded = None;
            file::change(&path, &edit, |text| load(&used, text).map(|all| loaded = Some(all)))?;
            loaded.ok_or_else(|| EditError::Bad("nothing was loaded".to_owned()))
        };
        let loaded = tokio::task::spawn_blocking(work).await;
        let loaded = loaded.map_err(|e| UsersError::Failed(e.to_string()))??;
        self.take_users(Source { is_file_new: false, ..source }, loaded).await;
        Ok(())
    }

    async fn edit_shared(
        &self,
        cluster: &Replication,
        edit: &Edit,
        change: &mut UserChange,
    ) -> Result<(), UsersError> {
        let source = self.running.load().config.users.clone().ok_or(UsersError::NoRegistrar)?;
        let (name, realm) = match edit {
            Edit::Add(row) | Edit::Passwd(row) => (row.name.clone(), row.realm.clone()),
            Edit::Settings(name, realm, _) => (name.clone(), realm.clone()),
            Edit::Remove(name) => match name.split_once('@') {
                Some((name, realm)) => (name.to_owned(), realm.to_owned()),
                None => (name.clone(), source.realm.clone().unwrap_or_default()),
            },
        };
        let mut before = known(&source, &name, &realm).await?;
        if let Some(row) = &mut before {
            self.add_changed_settings(&source, row);
        }
        let taken = || EditError::Taken(name.clone());
        let row = match (edit, before.clone()) {
            (Edit::Add(_), Some(_)) => return Err(taken().into()),
            (Edit::Add(_), None) if source.is_fixed(&name, &realm) => return Err(taken().into()),
            (Edit::Add(new), None) => Some(new.clone()),
            (_, None) if source.is_fixed(&name, &realm) => return Err(UsersError::Fixed(name)),
            (_, None) => return Err(EditError::Unknown(name).into()),
            (Edit::Passwd(new), Some(old)) => {
                Some(Row { md5: new.md5.clone(), sha256: new.sha256.clone(), ..old })
            }
            (Edit::Settings(_, _, settings), Some(old)) => {
                Some(Row { settings: settings.clone(), ..old })
            }
            (Edit::Remove(_), Some(_)) => None,
        };
        if let Some(row) = &row {
            row.check().and_then(|()| source.accepts(row)).map_err(EditError::Bad)?;
        }
        let user = SharedUser { name, realm, row };
        self.write_shared(cluster, &[(before, user.clone())], change).await?;
        // A user who moves from the file into the cluster keeps the settings of its line.
        self.import_settings(&source, user.row.as_slice()).await
    }

    /// Adds the users that do not exist yet, and returns their number. The table of users is built
    /// again for all of them together.
    ///
    /// # Errors
    /// If a row is invalid, no user is added. If the cluster does not answer, some may be.
    pub async fn import_users(
        &self,
        rows: Vec<Row>,
        change: &mut UserChange,
    ) -> Result<usize, UsersError> {
        self.prepare_owners().await;
        let source = self.running.load().config.users.clone().ok_or(UsersError::NoRegistrar)?;
        let used = source.clone();
        let new = tokio::task::spawn_blocking(move || used.new_users(rows)).await;
        let new = new.map_err(|e| UsersError::Failed(e.to_string()))?.map_err(EditError::Bad)?;
        check_emergency(&self.running.load().config, &new)?;
        let new = self.check_names(new, change).await?;
        if new.is_empty() || change.dry_run {
            return Ok(new.len());
        }
        if let Some(cluster) = &self.cluster {
            let users: Vec<_> = new.iter().map(|row| (None, shared(row))).collect();
            match self.write_shared(cluster, &users, change).await {
                // A node that is not updated yet reads only its file.
                Err(ItemError::NotYet) => {}
                Err(error) => return Err(error.into()),
                Ok(()) => return self.import_settings(&source, &new).await.map(|()| new.len()),
            }
        }
        self.import_to_file(new).await
    }

    /// Records and writes users of the cluster, each given with its former row.
    pub(super) async fn write_shared(
        &self,
        cluster: &Replication,
        users: &[(Option<Row>, SharedUser)],
        change: &mut UserChange,
    ) -> Result<(), ItemError> {
        let steps: Vec<_> =
            users.iter().filter_map(|(old, user)| step(old.as_ref(), user)).collect();
        change.record(&steps).await?;
        let items = cluster.items.without_retries();
        for window in users.chunks(IMPORT_WINDOW) {
            let writes = window.iter().map(|(_, user)| items.write(change.command(user)));
            let written = join_all(writes).await.into_iter().collect::<Result<(), _>>();
            if written == Err(ItemError::Refused(Rejection::Conflict)) {
                change.retract();
            }
            written?;
        }
        self.take_shared(cluster).await;
        Ok(())
    }

    /// Stores the call settings of imported users, which the cluster keeps apart from their users.
    pub(super) async fn import_settings(
        &self,
        source: &Source,
        rows: &[Row],
    ) -> Result<(), UsersError> {
        let running = self.running.load_full();
        let registrar = running.config.registrar.as_ref().ok_or(UsersError::NoRegistrar)?;
        for window in rows.chunks(IMPORT_WINDOW) {
            let mut writes = Vec::new();
            for row in window {
                let user = registrar.users.get(&source.key(&row.name, &row.realm));
                let aor = user.and_then(|user| user.aors.first());
                let present = aor.and_then(|aor| registrar.settings_of(aor)).unwrap_or_default();
                if row.settings == *present {
                    continue;
                }
                let aor = aor.ok_or_else(|| UsersError::Unknown(row.name.clone()))?;
                writes.push(self.change_settings(aor, row.settings.clone()));
            }
            join_all(writes).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    async fn import_to_file(&self, rows: Vec<Row>) -> Result<usize, UsersError> {
        let _one_at_a_time = self.running.lock().await;
        let source = self.running.load().config.users.clone().ok_or(UsersError::NoRegistrar)?;
        let path = source.file.clone().ok_or(UsersError::NoFile)?;
        let used = source.clone();
        let work = move || -> Result<(usize, Loaded), EditError> {
            // Check again under the lock: another edit may have taken a name or an alias.
            let added = file::import(&path, &used.new_users(rows).map_err(EditError::Bad)?)?;
            let loaded = used.load().map_err(|faults| EditError::Bad(faults.to_string()))?;
            Ok((added, loaded))
        };
        let done = tokio::task::spawn_blocking(work).await;
        let (added, loaded) = done.map_err(|e| UsersError::Failed(e.to_string()))??;
        self.take_users(Source { is_file_new: false, ..source }, loaded).await;
        Ok(added)
    }

    /// Follows the users of the cluster.
    pub(super) async fn follow_shared(self: Arc<Self>, cluster: Arc<Replication>) {
        let changed = Arc::new(Notify::new());
        let notify = Arc::clone(&changed);
        cluster.items.on_change(stored::USERS, move |_: ItemChange| notify.notify_one());
        loop {
            changed.notified().await;
            let began = Instant::now();
            self.take_shared(&cluster).await;
            // An import changes users all the time. Spend at most half of it on their table.
            tokio::time::sleep(began.elapsed().min(REBUILD_PAUSE_MAX)).await;
        }
    }

    /// Gives the shards the users of the cluster as they are now.
    pub(super) async fn take_shared(&self, cluster: &Replication) {
        let _one_at_a_time = self.running.lock().await;
        let Some(mut source) = self.running.load().config.users.clone() else { return };
        let shared = shared_users(cluster);
        if *source.shared == shared {
            return;
        }
        source.shared = Arc::new(shared);
        let used = source.clone();
        match tokio::task::spawn_blocking(move || used.load()).await {
            Ok(Ok(loaded)) => self.take_users(source, loaded).await,
            Ok(Err(faults)) => {
                tracing::error!(
                    "users of the cluster are not applied, as the users file is wrong: {faults}"
                );
            }
            Err(error) => tracing::error!(%error, "users of the cluster are not applied"),
        }
    }

    pub(super) async fn take_users(&self, source: Source, loaded: Loaded) {
        let running = self.running.load_full();
        let mut config = running.config.clone();
        config.users = Some(source);
        let Some(registrar) = &mut config.registrar else { return };
        take(registrar, loaded);
        let mut core = (*running.core).clone();
        core.registrar = Some(running.keys.add_to(registrar.clone()));
        let core = Arc::new(core);
        self.change_owners(&running.config, &config).await;
        self.running.give(&core, Vec::new()).await;
        self.running.store(Running { config, core, ..(*running).clone() });
    }
}

/// A user as the cluster, an editable `[[user]]` or this node's file has it.
async fn known(source: &Source, name: &str, realm: &str) -> Result<Option<Row>, UsersError> {
    let mut shared = source.shared.iter();
    if let Some(user) = shared.find(|user| user.name == name && user.realm == realm) {
        return Ok(user.row.clone());
    }
    if let Some(row) = source.editable.iter().find(|row| row.name == name && row.realm == realm) {
        return Ok(Some(row.clone()));
    }
    let Some(path) = source.existing_file().cloned() else { return Ok(None) };
    let (name, realm) = (name.to_owned(), realm.to_owned());
    let find = move || file::find(&path, &name, &realm);
    let found = tokio::task::spawn_blocking(find).await;
    Ok(found.map_err(|e| UsersError::Failed(e.to_string()))??)
}

fn shared_users(cluster: &Replication) -> Vec<SharedUser> {
    let items = cluster.items.list(stored::USERS);
    items.iter().filter_map(|(_, value)| stored::user_in(value)).collect()
}

/// Adds the users of the cluster to a configuration that was just read.
pub fn add_shared(config: &mut Config, cluster: &Replication) {
    let (Some(source), Some(registrar)) = (&mut config.users, &mut config.registrar) else {
        return;
    };
    source.shared = Arc::new(shared_users(cluster));
    // The file was good when the configuration was read.
    if let Ok(loaded) = source.load() {
        take(registrar, loaded);
    }
}

fn take(registrar: &mut sbc_contract::RegistrarConfig, loaded: Loaded) {
    let mut policy = (*registrar.policy).clone();
    if let Some(auth) = &mut policy.auth {
        auth.algorithms = loaded.algorithms;
    }
    registrar.policy = Arc::new(policy);
    registrar.users = Arc::new(loaded.users);
}

fn load(source: &Source, text: &Text) -> Result<Loaded, String> {
    source.with(text).map_err(|faults| faults.lines().collect::<Vec<String>>().join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_user_does_not_take_an_emergency_number() {
        let text = "interface = { name = 'i', listen = 'udp://192.0.2.1' }\n\
                    admission.emergency = '112'\n\
                    trunk = { name = 'phones', interface = 'i' }\n\
                    registrar = { trunk = 'phones', domains = 'a.example' }\n\
                    route = { for-users = true, target = 'phones' }\n";
        let is_refused = |text: &str, name: &str, more: &str| {
            let config = sbc_config::check(text, std::path::Path::new("/")).unwrap();
            let line = format!("{name} a.example md5={} {more}", "1".repeat(32));
            let (mut rows, _) = file::rows(&Text::of(line.into_bytes()).unwrap());
            check_emergency(&config, &[rows.remove(0).1]).is_err()
        };
        assert!(is_refused(text, "112", ""));
        assert!(is_refused(text, "desk", "aliases=112@a.example"));
        assert!(is_refused(text, "desk", "aliases=1*"));
        assert!(!is_refused(text, "113", "aliases=1120"));
        assert!(!is_refused(&text.replace("for-users = true,", ""), "112", ""));
    }
}
