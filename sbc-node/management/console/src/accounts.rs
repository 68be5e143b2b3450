//! The file of accounts: one line `NAME:ROLE:HASH` for each, with an Argon2id hash of the password.
//! `ROLE+recordings` adds that right, and `@DOMAIN` after it binds the account to a tenant.
//!
//! Empty lines and lines that begin with `#` are ignored, and kept when the file is changed.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher as _, PasswordVerifier as _};
use sbc_files::replace::{Access, read_file, replace_file};
use sbc_files::tables::Text;

use crate::role::Rights;
use crate::secret;

const PASSWORD_CHARS_MIN: usize = 10;
pub(crate) const NAME_BYTES_MAX: usize = 128;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("{}, line {line}: {problem}", path.display())]
    Line { path: PathBuf, line: usize, problem: String },
    #[error("a name has 1 to {NAME_BYTES_MAX} letters, digits, or characters of `.-_@+`")]
    Name,
    #[error("a tenant is a domain, such as b.example")]
    Tenant,
    #[error("a password has at least {PASSWORD_CHARS_MIN} characters")]
    ShortPassword,
    #[error("the password cannot be hashed: {0}")]
    Hash(String),
}

#[derive(Clone)]
pub struct Account {
    pub name: String,
    pub rights: Rights,
    hash: PasswordHash,
}

impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = f.debug_struct("Account");
        out.field("name", &self.name).field("rights", &self.rights).finish_non_exhaustive()
    }
}

impl Account {
    /// Takes tens of milliseconds and 19 MiB of memory.
    pub(crate) fn has_password(&self, password: &str) -> bool {
        Argon2::default().verify_password(password.as_bytes(), &self.hash).is_ok()
    }

    /// Changes whenever the password is set, and reveals nothing about it.
    pub(crate) fn password_mark(&self) -> String {
        secret::hash("password", &self.hash.to_string())
    }

    /// Reads a [`line`].
    ///
    /// # Errors
    /// Its fault, without its text.
    pub fn parse(line: &str) -> Result<Account, String> {
        let mut parts = line.splitn(3, ':');
        let (Some(name), Some(role), Some(hash)) = (parts.next(), parts.next(), parts.next())
        else {
            return Err("NAME:ROLE:HASH is expected".to_owned());
        };
        check_name(name).map_err(|error| error.to_string())?;
        // The text may be a misplaced password, so the error does not repeat it.
        let rights = role.parse().map_err(|_| "the role is not view, operate or administer")?;
        let hash = PasswordHash::new(hash).map_err(|_| "the hash is not an Argon2 hash")?;
        Ok(Account { name: name.to_owned(), rights, hash })
    }
}

/// The accounts of a file. A file that does not exist has none.
///
/// # Errors
/// The file cannot be read, or one of its lines is malformed.
pub fn list(path: &Path) -> Result<Vec<Account>, Error> {
    let mut accounts = Vec::new();
    for (index, line) in text(path, fs::read(path))?.lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let account = Account::parse(line);
        let at_line = |problem| Error::Line { path: path.to_owned(), line: index + 1, problem };
        accounts.push(account.map_err(at_line)?);
    }
    Ok(accounts)
}

/// Adds an account, or replaces the one of this name. Creates the file if needed.
///
/// # Errors
/// The name or the password is not allowed, or the file cannot be written.
pub fn add(
    path: &Path,
    name: &str,
    rights: impl Into<Rights>,
    password: &str,
) -> Result<(), Error> {
    let line = line(name, &rights.into(), password)?;
    let others = without(&text(path, read_file(path))?, name);
    write(path, &format!("{others}{line}\n"))
}

/// The line of an account. Takes tens of milliseconds.
///
/// # Errors
/// The name or the password is not allowed.
pub fn line(name: &str, rights: &Rights, password: &str) -> Result<String, Error> {
    check_name(name)?;
    // A line that cannot be read again would lock out every account of its file.
    if rights.to_string().parse::<Rights>().is_err() {
        return Err(Error::Tenant);
    }
    if password.chars().count() < PASSWORD_CHARS_MIN {
        return Err(Error::ShortPassword);
    }
    let hash = Argon2::default().hash_password(password.as_bytes());
    let hash = hash.map_err(|error| Error::Hash(error.to_string()))?;
    Ok(format!("{name}:{rights}:{hash}"))
}

/// Removes an account, and says whether there was one.
///
/// # Errors
/// The file cannot be read or written.
pub fn remove(path: &Path, name: &str) -> Result<bool, Error> {
    let before = text(path, read_file(path))?;
    let after = without(&before, name);
    if after.lines().count() == before.lines().count() {
        return Ok(false);
    }
    write(path, &after)?;
    Ok(true)
}

/// A password of 120 random bits.
pub fn random_password() -> String {
    data_encoding::BASE32_NOPAD.encode(&secret::random::<15>()).to_lowercase()
}

fn check_name(name: &str) -> Result<(), Error> {
    let allowed = |c: char| c.is_alphanumeric() || ".-_@+".contains(c);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(allowed) {
        return Err(Error::Name);
    }
    Ok(())
}

fn without(text: &str, name: &str) -> String {
    let is_other = |line: &&str| line.trim().split_once(':').is_none_or(|(own, _)| own != name);
    text.lines().filter(is_other).flat_map(|line| [line, "\n"]).collect()
}

/// The text of a file that was read; empty if there is no such file.
fn text(path: &Path, read: io::Result<Vec<u8>>) -> Result<String, Error> {
    match read.and_then(|bytes| Text::certain(bytes).map_err(io::Error::other)) {
        Ok(text) => Ok(text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(Error::File { path: path.to_owned(), error }),
    }
}

/// Replaces the file at once, so that a running node never reads half of it.
fn write(path: &Path, text: &str) -> Result<(), Error> {
    replace_file(path, text.as_bytes(), Access::Private)
        .map_err(|error| Error::File { path: path.to_owned(), error })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use proptest::prelude::*;

    use super::*;
    use crate::role::Role;

    #[test]
    fn accounts_are_added_replaced_and_removed_in_a_private_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("accounts");
        assert!(list(&path).unwrap().is_empty());
        add(&path, "ada", Role::View, "first password").unwrap();
        add(&path, "adam", Role::Operate, "another password").unwrap();
        add(&path, "ada", Role::Administer, "second password").unwrap();

        let accounts = list(&path).unwrap();
        let names: Vec<_> = accounts.iter().map(|a| (a.name.as_str(), a.rights.role)).collect();
        assert_eq!(names, [("adam", Role::Operate), ("ada", Role::Administer)]);
        assert!(accounts[1].has_password("second password"));
        assert!(!accounts[1].has_password("first password"));
        assert!(!format!("{accounts:?}").contains("argon2"));
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);

        assert!(remove(&path, "ada").unwrap());
        assert!(!remove(&path, "ada").unwrap());
        assert_eq!(list(&path).unwrap().len(), 1);
    }

    #[test]
    fn short_passwords_and_names_that_would_break_the_file_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("accounts");
        assert!(matches!(add(&path, "ada", Role::View, "short"), Err(Error::ShortPassword)));
        for name in ["", "a:b", "a\nb", "#a", "a b"] {
            let added = add(&path, name, Role::View, &random_password());
            assert!(matches!(added, Err(Error::Name)), "{name:?}");
        }
        for tenant in ["", "a:b", "a\nroot:administer"] {
            let rights = Rights { tenant: Some(tenant.to_owned()), ..Role::View.into() };
            let added = add(&path, "ada", rights, &random_password());
            assert!(matches!(added, Err(Error::Tenant)), "{tenant:?}");
        }
        assert!(!path.exists());
    }

    #[test]
    fn a_malformed_line_is_named_by_its_number_and_not_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("accounts");
        fs::write(&path, "# people\n\nada:view:plain-secret\n").unwrap();
        let error = list(&path).unwrap_err().to_string();
        assert!(error.ends_with("line 3: the hash is not an Argon2 hash"), "{error}");
    }

    proptest! {
        #[test]
        fn no_line_makes_the_parser_panic(line in "[a-z]{0,3}:?(view)?:?(\\$argon2id\\$)?\\PC{0,40}") {
            if let Ok(account) = Account::parse(&line) {
                prop_assert!(line.starts_with(&account.name));
            }
        }
    }
}
