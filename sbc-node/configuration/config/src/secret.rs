//! The types of the values that hold secrets.
//!
//! A key is secret because it has one of these types in the raw form. The schema finds such keys, and
//! `conceal.rs` hides their values from everything that people see. The types have no `Display`, so
//! that no message can quote them by accident.

use std::fmt;

use sbc_base::redact;
use sbc_base::secret::Secret;
use serde::Deserialize;

use super::value::Pattern;

/// The part of a value that is secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Secrecy {
    /// A [`SecretText`].
    Whole,
    /// A [`UrlText`].
    Url,
    /// A [`HeaderText`] or a [`HeaderPattern`].
    Header,
}

impl Secrecy {
    /// The secrecy of a type, by the name that serde gives a deserializer.
    pub(super) fn of_type(name: &str) -> Option<Secrecy> {
        match name {
            "SecretText" => Some(Secrecy::Whole),
            "UrlText" => Some(Secrecy::Url),
            "HeaderText" | "HeaderPattern" => Some(Secrecy::Header),
            _ => None,
        }
    }
}

/// A password, token, key or connection string.
#[derive(Deserialize)]
pub(super) struct SecretText(String);

impl SecretText {
    pub(super) fn expose(&self) -> &str {
        &self.0
    }

    pub(super) fn secret(&self) -> Secret {
        Secret::new(&self.0)
    }
}

/// A URL. Its user information and its query may hold credentials.
#[derive(Deserialize)]
pub(super) struct UrlText(String);

impl UrlText {
    pub(super) fn expose(&self) -> &str {
        &self.0
    }
}

/// The value of a header. Its name says whether it is a credential: that is its key in a table of
/// names, or else the value of the key `header` beside it.
#[derive(Deserialize)]
pub(super) struct HeaderText(String);

impl HeaderText {
    pub(super) fn expose(&self) -> &str {
        &self.0
    }
}

/// A regular expression for the value of a header, which is secret like a [`HeaderText`].
#[derive(Deserialize)]
pub(super) struct HeaderPattern(Pattern);

impl HeaderPattern {
    pub(super) fn expose(&self) -> &regex::Regex {
        &self.0.0
    }
}

impl fmt::Debug for HeaderPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(redact::SECRET)
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(redact::SECRET)
    }
}

impl fmt::Debug for UrlText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact::url(&self.0))
    }
}

impl fmt::Debug for HeaderText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(redact::SECRET)
    }
}
