//! The users that an operator can edit, as the rows of a table: their export, and their change in
//! place.

use hashbrown::HashMap;
use sbc_lists::users as file;
use sbc_lists::users::{EditError, Row};
use sbc_policy::users::Source;
use sbc_store::items::ItemError;

use super::change::{UserChange, shared};
use super::edit::check_emergency;
use super::{Users, UsersError};

/// The numbers of users that a table has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replacement {
    pub added: usize,
    pub replaced: usize,
}

impl Users {
    fn user_source(&self) -> Result<Source, UsersError> {
        self.running.load().config.users.clone().ok_or(UsersError::NoRegistrar)
    }

    /// The users of the cluster and of the users file, with their HA1 and their present settings.
    ///
    /// # Errors
    /// The node has no place for such users, or its users file is wrong.
    pub async fn user_rows(&self) -> Result<Vec<Row>, UsersError> {
        self.prepare_owners().await;
        match &self.cluster {
            Some(cluster) => self.take_shared(cluster).await,
            None if self.user_source()?.file.is_none() => return Err(UsersError::NoFile),
            None => {}
        }
        let source = self.user_source()?;
        let used = source.clone();
        let mut rows = blocking(move || used.rows().map_err(|faults| faults.to_string())).await?;
        rows.iter_mut().for_each(|row| self.add_changed_settings(&source, row));
        Ok(rows)
    }

    /// The row of one user, by the name that the registrar has for it.
    ///
    /// # Errors
    /// There is no such user, or it is one of `[[user]]`.
    pub async fn user_row(&self, name: &str) -> Result<Row, UsersError> {
        let source = self.user_source()?;
        if source.fixed.get(name).is_some() {
            return Err(UsersError::Fixed(name.to_owned()));
        }
        let mut rows = self.user_rows().await?.into_iter();
        let found = rows.find(|row| source.key(&row.name, &row.realm) == name);
        found.ok_or_else(|| UsersError::Unknown(name.to_owned()))
    }

    /// Puts the settings that a user or an operator has changed in the place of those of a row.
    pub(super) fn add_changed_settings(&self, source: &Source, row: &mut Row) {
        let running = self.running.load();
        let Some(registrar) = &running.config.registrar else { return };
        let user = registrar.users.get(&source.key(&row.name, &row.realm));
        let aor = user.and_then(|user| user.aors.first());
        if let Some(changed) = aor.and_then(|aor| registrar.settings.get(aor)) {
            row.settings = (*changed).clone();
        }
    }

    /// Puts each row in the place of the user of its name, or adds it. The registrations and
    /// stored messages of addresses that remain are kept. Users of `[[user]]` stay unchanged.
    ///
    /// # Errors
    /// If a row is invalid, nothing changes. If the cluster does not answer, some users may.
    pub async fn replace_users(
        &self,
        mut rows: Vec<Row>,
        change: &mut UserChange,
    ) -> Result<Replacement, UsersError> {
        let present = self.user_rows().await?;
        let source = self.user_source()?;
        let key = |row: &Row| source.key(&row.name, &row.realm);
        let present: HashMap<String, Row> =
            present.into_iter().map(|row| (key(&row), row)).collect();
        rows.retain(|row| present.get(&key(row)) != Some(row));
        let used = source.clone();
        let rows = blocking(move || used.replacing(rows)).await?;
        let rows = self.check_names(rows, change).await?;
        let replaced = rows.iter().filter(|row| present.contains_key(&key(row))).count();
        let done = Replacement { added: rows.len() - replaced, replaced };
        let has_new_names = |row: &&Row| {
            let old = present.get(&key(row));
            old.is_none_or(|old| (&old.addresses, &old.aliases) != (&row.addresses, &row.aliases))
        };
        for row in rows.iter().filter(has_new_names) {
            check_emergency(&self.running.load().config, std::slice::from_ref(row))?;
        }
        if rows.is_empty() || change.dry_run {
            return Ok(done);
        }
        if let Some(cluster) = &self.cluster {
            let users = rows.iter().map(|row| (present.get(&key(row)).cloned(), shared(row)));
            match self.write_shared(cluster, &users.collect::<Vec<_>>(), change).await {
                // A node that is not updated yet reads only its file.
                Err(ItemError::NotYet) => {}
                Err(error) => return Err(error.into()),
                Ok(()) => return self.import_settings(&source, &rows).await.map(|()| done),
            }
        }
        self.replace_in_file(rows).await.map(|()| done)
    }

    async fn replace_in_file(&self, rows: Vec<Row>) -> Result<(), UsersError> {
        let _one_at_a_time = self.running.lock().await;
        let source = self.user_source()?;
        let path = source.file.clone().ok_or(UsersError::NoFile)?;
        let used = source.clone();
        let loaded = tokio::task::spawn_blocking(move || {
            // Check again under the lock: another edit may have taken an alias.
            file::put(&path, &used.replacing(rows).map_err(EditError::Bad)?)?;
            used.load().map_err(|faults| EditError::Bad(faults.to_string()))
        });
        let loaded = loaded.await.map_err(|e| UsersError::Failed(e.to_string()))??;
        self.take_users(Source { is_file_new: false, ..source }, loaded).await;
        Ok(())
    }

    /// Whether the settings of a user outlast a restart of a node without a cluster.
    pub fn has_line_in_users_file(&self, user: &str) -> bool {
        let Ok((aor, _)) = self.settings_of(user) else { return false };
        let running = self.running.load();
        let source = running.config.users.as_ref();
        source.is_some_and(|source| source.file.is_some() && !source.fixed.has(&aor))
    }
}

/// Reads or checks all users, which may take a second.
async fn blocking(
    work: impl FnOnce() -> Result<Vec<Row>, String> + Send + 'static,
) -> Result<Vec<Row>, UsersError> {
    let rows = tokio::task::spawn_blocking(work).await;
    Ok(rows.map_err(|e| UsersError::Failed(e.to_string()))?.map_err(EditError::Bad)?)
}
