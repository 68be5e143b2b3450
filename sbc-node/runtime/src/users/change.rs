//! One change of users: its entry in the journal, its condition, and the way to take it back.

use std::sync::Arc;

use hashbrown::HashMap;
use sbc_cluster::{Command, RowWrite, Tables, VERSIONS};
use sbc_config::route_check::Findings;
use sbc_lists::users as file;
use sbc_lists::users::{EditError, Row};
use sbc_policy::users::SharedUser;
use sbc_store::items::ItemError;
use sbc_store::journal::{Authorship, Entry, Step, Subject};
use sbc_store::users as stored;

use super::{Users, UsersError};

/// The state of a change while it is made.
#[derive(Default)]
pub struct UserChange {
    /// `None` without a cluster.
    entry: Option<Entry>,
    /// An import or a replacement only checks and counts.
    pub(super) dry_run: bool,
    /// The value that the item of the one user must still have; empty for no item.
    expected: Option<Arc<[u8]>>,
    pub(super) findings: Findings,
}

impl UserChange {
    pub fn dry_run() -> UserChange {
        UserChange { dry_run: true, ..UserChange::default() }
    }

    /// The new names and aliases that calls do not reach.
    pub fn findings(&self) -> &Findings {
        &self.findings
    }

    /// Its id in the journal, once it has changed something.
    pub fn id(&self) -> Option<&str> {
        self.entry.as_ref()?.id()
    }

    /// Records steps that are about to be made.
    ///
    /// # Errors
    /// They must not be made.
    pub async fn record(&mut self, steps: &[Step]) -> Result<(), ItemError> {
        match &mut self.entry {
            Some(entry) => entry.record(steps).await,
            None => Ok(()),
        }
    }

    pub(super) fn retract(&mut self) {
        if let Some(entry) = &mut self.entry {
            entry.retract();
        }
    }

    /// The write of a user.
    pub(super) fn command(&self, user: &SharedUser) -> Command {
        let (key, value) = (stored::user_key(&user.name, &user.realm), stored::user_out(user));
        match &self.expected {
            Some(old) => Command::write_rows(
                None,
                vec![RowWrite::new(key.into(), Some(value)).in_place_of(old)],
            ),
            None => Command::put_item(&key, None, value),
        }
    }
}

pub(super) fn shared(row: &Row) -> SharedUser {
    SharedUser { name: row.name.clone(), realm: row.realm.clone(), row: Some(row.clone()) }
}

fn step_key(name: &str, realm: &str) -> String {
    format!("{name}@{realm}")
}

pub(super) fn step(old: Option<&Row>, user: &SharedUser) -> Option<Step> {
    let key = step_key(&user.name, &user.realm);
    Step::of(Subject::User, &key, old.map(Row::line), user.row.as_ref().map(Row::line))
}

impl Users {
    pub fn begin_change(&self, authorship: &Authorship) -> UserChange {
        let entry = self.cluster.as_ref().map(|cluster| cluster.journal.begin(authorship));
        UserChange { entry, ..UserChange::default() }
    }

    /// Goes on with an earlier change of the same author; `None` if the journal has none of this id.
    pub fn resume_change(&self, id: &str, author: &str) -> Option<UserChange> {
        let journal = &self.cluster.as_ref().filter(|_| !id.is_empty())?.journal;
        let found =
            journal.list().into_iter().find(|it| it.id == id && it.head.author == author)?;
        Some(UserChange { entry: Some(journal.resume(found)), ..UserChange::default() })
    }

    /// Makes a change of one user fail with [`Rejection::Conflict`](sbc_cluster::Rejection::Conflict)
    /// if another node writes that user from now on.
    pub fn pin(&self, change: &mut UserChange, name: &str, realm: &str) {
        let Some(cluster) = &self.cluster else { return };
        if cluster.handle.read(Tables::format) >= VERSIONS {
            let value = cluster.items.get(&stored::user_key(name, realm));
            change.expected = Some(value.unwrap_or_default());
        }
    }

    /// The present values of the journal's users, by their keys.
    ///
    /// # Errors
    /// As for [`Users::user_rows`].
    pub async fn step_values(&self) -> Result<HashMap<String, String>, UsersError> {
        let rows = self.user_rows().await?.into_iter();
        Ok(rows.map(|row| (step_key(&row.name, &row.realm), row.line())).collect())
    }

    /// Gives users the rows that they had before these steps.
    ///
    /// # Errors
    /// A row no longer fits the others. The users that the steps had added are removed by then.
    pub async fn take_back(
        &self,
        steps: &[Step],
        change: &mut UserChange,
    ) -> Result<(), UsersError> {
        let read = |line: Option<&str>| line.map(file::row).transpose().map_err(EditError::Bad);
        let (mut added, mut former) = (Vec::new(), Vec::new());
        for step in steps {
            match (read(step.old_text())?, read(step.new_text())?) {
                (Some(row), _) => former.push(row),
                (None, Some(row)) => {
                    let removed = SharedUser { row: None, ..shared(&row) };
                    added.push((Some(row), removed));
                }
                (None, None) => {}
            }
        }
        // The removals come first, because they may free an alias of a former row.
        if let Some(cluster) = self.cluster.as_ref().filter(|_| !added.is_empty()) {
            let before = self.running.load_full();
            self.write_shared(cluster, &added, change).await?;
            let names: Vec<_> = added.iter().map(|(_, it)| step_key(&it.name, &it.realm)).collect();
            self.forget_removed(&before, names.iter().map(String::as_str)).await;
        }
        self.replace_users(former, change).await.map(drop)
    }
}
