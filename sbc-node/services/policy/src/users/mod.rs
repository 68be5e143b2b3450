//! The sources of the registrar's users: the configuration itself, the users file, and an external
//! system (`lookup.rs`), which is a database (`sql.rs`) or RADIUS servers (`radius/`).
//!
//! ```text
//! [[user]] ──────────────▶ Source ── load ──▶ Loaded ──▶ the shards' registrars
//! users-file ────────────▶   │
//!      ▲ rewritten by `sbcctl users`, which never sends a password
//! ```

mod account;
pub mod lookup;
pub mod radius;
pub mod sql;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use hashbrown::HashSet;
use sbc_contract::digest::Algorithm;
use sbc_contract::registrar::{APPEARANCES_MAX, User, UserSettings, Users};
use sbc_files::tables::{Faults, Text};
use sbc_lists::users as file;
use sbc_lists::users::Row;

pub use self::account::caller_id_of_rpid;

/// A user that all nodes of a cluster share. It takes the place of a user of that name and realm in the
/// users file. No `Debug`: it holds credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedUser {
    pub name: String,
    pub realm: String,
    /// `None`: the user was removed.
    pub row: Option<Row>,
}

/// Everything needed to load the users again without the configuration file. Its `Debug` shows no
/// credentials.
#[derive(Clone)]
pub struct Source {
    /// The users of `[[user]]` that only the configuration can change.
    pub fixed: Users,
    /// The users of `[[user]]` with `editable`. The cluster can replace or remove them, like users of the file.
    pub editable: Vec<Row>,
    /// The users of the cluster.
    pub shared: Arc<Vec<SharedUser>>,
    pub file: Option<PathBuf>,
    /// The file did not exist when the configuration was read. It counts as empty until a user is added.
    pub is_file_new: bool,
    /// Domains served, in lower case; the first stands for a user part alone.
    pub domains: Vec<Box<str>>,
    /// Each domain is a tenant with its own realm and users.
    pub tenants: bool,
    /// The realm of the HA1 values; `None` without authentication.
    pub realm: Option<String>,
    /// The configured algorithms. If empty, challenges offer those that some user has an HA1 for.
    pub algorithms: Vec<Algorithm>,
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").field("file", &self.file).finish_non_exhaustive()
    }
}

/// The users, and the algorithms that challenges offer.
pub struct Loaded {
    pub users: Users,
    pub algorithms: Vec<Algorithm>,
}

/// Completes addresses of a user with these domains: a user part alone belongs to the first one.
fn addresses(texts: &[String], domains: &[Box<str>]) -> Result<Vec<Box<str>>, String> {
    let first = domains.first().map_or("", |d| d);
    let full = |text: &String| {
        let (user, host) = text.split_once('@').unwrap_or((text, first));
        let served = domains.iter().any(|d| d.eq_ignore_ascii_case(host));
        match served && !user.is_empty() {
            true => Ok(format!("{user}@{}", host.to_ascii_lowercase()).into()),
            false => Err(format!("\"{text}\" is not of a domain served for this user")),
        }
    };
    texts.iter().map(full).collect()
}

impl Source {
    /// Reads the file, if there is one.
    ///
    /// # Errors
    /// Everything that is wrong with it; line 0 when it cannot be read.
    pub fn load(&self) -> Result<Loaded, Faults> {
        self.with(&self.text()?)
    }

    fn text(&self) -> Result<Text, Faults> {
        let Some(path) = self.existing_file() else {
            return Ok(Text { text: String::new(), guessed: false });
        };
        let read = std::fs::read(path).map_err(|e| e.to_string()).and_then(Text::of);
        read.map_err(|e| Faults::whole(format!("{}: {e}", path.display())))
    }

    /// The editable users and the users of the file that the cluster has not replaced or removed, then the
    /// users of the cluster.
    ///
    /// # Errors
    /// The faults of the file.
    pub fn rows(&self) -> Result<Vec<Row>, Faults> {
        let (rows, faults) = file::rows(&self.text()?);
        let shared: HashSet<(&str, &str)> =
            self.shared.iter().map(|user| (&*user.name, &*user.realm)).collect();
        let of_file = rows.into_iter().map(|(_, row)| row);
        let mut rows: Vec<Row> = self.editable.iter().cloned().chain(of_file).collect();
        rows.retain(|row| !shared.contains(&(&*row.name, &*row.realm)));
        rows.extend(self.shared.iter().filter_map(|user| user.row.clone()));
        faults.or(rows)
    }

    /// The users file, unless it has yet to be created.
    pub fn existing_file(&self) -> Option<&PathBuf> {
        self.file.as_ref().filter(|path| !self.is_file_new || path.exists())
    }

    /// Like [`Source::load`], with this text instead of the file's.
    ///
    /// # Errors
    /// Everything that is wrong with it.
    pub fn with(&self, text: &Text) -> Result<Loaded, Faults> {
        let (rows, mut faults) = file::rows(text);
        let mut users = self.fixed.clone();
        let shared: HashSet<(&str, &str)> =
            self.shared.iter().map(|user| (&*user.name, &*user.realm)).collect();
        for row in &self.editable {
            if !shared.contains(&(&*row.name, &*row.realm)) {
                // The configuration has reported the faults of these rows.
                _ = self.add(&mut users, row.clone());
            }
        }
        for (line, row) in rows {
            if shared.contains(&(&*row.name, &*row.realm)) {
                continue;
            }
            if let Err(message) = self.add(&mut users, row) {
                faults.add(line, message);
            }
        }
        for row in self.shared.iter().filter_map(|user| user.row.clone()) {
            let name = row.name.clone();
            // This node's configuration may lack the user's domain, or define the same user.
            if let Err(error) = self.add(&mut users, row) {
                tracing::warn!(user = name, "a user of the cluster is left out: {error}");
            }
        }
        let algorithms = self.offered(&users);
        faults.or(Loaded { users, algorithms })
    }

    /// The faults of the editable users, each with the index of its user.
    pub fn editable_faults(&self) -> Vec<(usize, String)> {
        let mut faults = Vec::new();
        let mut users = self.fixed.clone();
        for (index, row) in self.editable.iter().enumerate() {
            if let Err(fault) = self.add(&mut users, row.clone()) {
                faults.push((index, fault));
            }
        }
        faults
    }

    /// Whether only the configuration can change this user.
    pub fn is_fixed(&self, name: &str, realm: &str) -> bool {
        self.fixed.get(&self.key(name, realm)).is_some()
    }

    /// The name under which the table of users has a user.
    pub fn key(&self, name: &str, realm: &str) -> String {
        if self.tenants { format!("{name}@{realm}") } else { name.to_owned() }
    }

    /// Whether a user can be added to all others, or take the place of its former entry.
    ///
    /// # Errors
    /// The fault of the user.
    pub fn accepts(&self, row: &Row) -> Result<(), String> {
        self.add(&mut self.fixed.clone(), row.clone())?;
        let shared = SharedUser { name: row.name.clone(), realm: row.realm.clone(), row: None };
        let others = self
            .shared
            .iter()
            .filter(|user| (&user.name, &user.realm) != (&shared.name, &shared.realm));
        let others = others.cloned().chain([shared.clone()]).collect();
        let source = Source { shared: Arc::new(others), ..self.clone() };
        let mut users = source.load().map_err(|faults| faults.to_string())?.users;
        self.add(&mut users, row.clone())
    }

    /// Selects the rows whose users do not exist yet, and checks that all of them can be added
    /// together.
    ///
    /// # Errors
    /// The first fault, with the name of its user.
    pub fn new_users(&self, rows: Vec<Row>) -> Result<Vec<Row>, String> {
        let mut users = self.load().map_err(|faults| faults.to_string())?.users;
        let mut new = Vec::new();
        for row in rows {
            if users.get(&self.key(&row.name, &row.realm)).is_some() {
                continue;
            }
            row.check()?;
            self.add(&mut users, row.clone())
                .map_err(|fault| format!("user \"{}\": {fault}", row.name))?;
            new.push(row);
        }
        Ok(new)
    }

    /// Checks that all rows together can take the place of the users of their names, and returns
    /// them without those of `[[user]]`.
    ///
    /// # Errors
    /// The first fault, with the name of its user.
    pub fn replacing(&self, rows: Vec<Row>) -> Result<Vec<Row>, String> {
        let names: HashSet<(&str, &str)> =
            rows.iter().map(|row| (&*row.name, &*row.realm)).collect();
        let others =
            self.shared.iter().filter(|user| !names.contains(&(&*user.name, &*user.realm)));
        let removed = rows.iter().map(|row| SharedUser {
            name: row.name.clone(),
            realm: row.realm.clone(),
            row: None,
        });
        let shared = Arc::new(others.cloned().chain(removed).collect());
        drop(names);
        Source { shared, ..self.clone() }.new_users(rows)
    }

    /// The users of these rows alone. Faulty rows are left out.
    pub fn users_of(&self, rows: &[Row]) -> Users {
        let mut users = Users::default();
        for row in rows {
            _ = self.add(&mut users, row.clone());
        }
        users
    }

    fn add(&self, users: &mut Users, row: Row) -> Result<(), String> {
        if self.tenants && !self.domains.iter().any(|domain| **domain == *row.realm) {
            return Err(format!(
                "the realm \"{}\" of \"{}\" is not a domain served",
                row.realm, row.name
            ));
        }
        let realm = self.realm.as_ref().filter(|realm| !self.tenants && **realm != row.realm);
        if let Some(realm) = realm {
            return Err(format!(
                "\"{}\" is of the realm \"{}\", not \"{realm}\"",
                row.name, row.realm
            ));
        }
        let domains = match self.tenants {
            true => vec![Box::from(&*row.realm)],
            false => self.domains.clone(),
        };
        let aors: Vec<Box<str>> = match row.addresses.is_empty() {
            true => domains.iter().map(|d| format!("{}@{d}", row.name).into()).collect(),
            false => addresses(&row.addresses, &domains)?,
        };
        for alias in addresses(&row.aliases, &domains)? {
            let first = aors.first().map_or("", AsRef::as_ref);
            if !users.alias(&alias, first) {
                return Err(format!("the alias \"{alias}\" is taken"));
            }
        }
        let text = |hex: Option<String>| hex.map(String::into_boxed_str);
        let (md5, sha256) = (text(row.md5), text(row.sha256));
        let caller_id = text(row.caller_id);
        let settings = Some(row.settings).filter(|settings| *settings != UserSettings::default());
        let settings = settings.map(Arc::new);
        let appearances = u8::try_from(row.appearances).unwrap_or(u8::MAX).min(APPEARANCES_MAX);
        let user = User { md5, sha256, aors, caller_id, appearances, settings, ..User::default() };
        match users.insert(&self.key(&row.name, &row.realm), user) {
            true => Ok(()),
            false => Err(format!("the user \"{}\" is there twice", row.name)),
        }
    }

    /// The algorithms that challenges offer. Unless configured, these are only those that some user
    /// has an HA1 for: some phones give up at the first challenge that they do not know, even if a
    /// known one follows.
    fn offered(&self, users: &Users) -> Vec<Algorithm> {
        if !self.algorithms.is_empty() {
            return self.algorithms.clone();
        }
        let sha256 = users.iter().any(|(_, u)| u.sha256.is_some());
        let md5 = users.iter().any(|(_, u)| u.md5.is_some()) || users.is_empty();
        let all = [(Algorithm::Sha256, sha256), (Algorithm::Md5, md5)];
        all.into_iter().filter(|(_, any)| *any).map(|(a, _)| a).collect()
    }
}
