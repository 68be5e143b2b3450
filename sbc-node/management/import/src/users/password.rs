//! Finds the HA1 values of a subscriber, whose row may hold a password, hashes, or both.

use md5::{Digest as _, Md5};
use sbc_contract::digest::Algorithm;

use crate::row::Row;
use crate::text;

const MD5_DIGITS: usize = 32;
const SHA256_DIGITS: usize = 64;

/// The columns of a subscriber. No `Debug`: it holds credentials.
pub(super) struct Stored {
    password: String,
    md5: Option<String>,
    sha256: Option<String>,
    /// The column `ha1` holds a hash.
    pub(super) has_ha1: bool,
}

pub(super) struct Hashes {
    pub(super) md5: Option<String>,
    pub(super) sha256: Option<String>,
    /// They come from the table, so they hold only for the realm that they were made for.
    pub(super) are_stored: bool,
    /// A column and a reason for the report.
    pub(super) doubt: Option<(&'static str, &'static str)>,
}

impl Hashes {
    pub(super) const NONE: Hashes =
        Hashes { md5: None, sha256: None, are_stored: false, doubt: None };
}

impl Stored {
    pub(super) fn of(row: &Row<'_>) -> Stored {
        // Kamailio keeps the hash of any algorithm in `ha1`.
        let md5 = hex(row.text("ha1"), MD5_DIGITS);
        let sha256 = ["ha1_sha256", "ha1"].map(|column| hex(row.text(column), SHA256_DIGITS));
        let sha256 = sha256.into_iter().flatten().next();
        let has_hash = md5.is_some() || sha256.is_some();
        let mut password = row.exact("password");
        // Control panels that store no passwords write the hash into both columns.
        if has_hash && password.eq_ignore_ascii_case(row.text("ha1")) {
            password = "";
        }
        if !has_hash && !password.is_empty() && !row.text("ha1").is_empty() {
            row.note("ha1", "not a hash of MD5 or SHA-256: the password counts");
        }
        if !row.text("ha1b").is_empty() {
            row.note("ha1b", "phones that authenticate as USER@DOMAIN need [registrar.sql]");
        }
        let has_ha1 = md5.is_some() || hex(row.text("ha1"), SHA256_DIGITS).is_some();
        Stored { password: password.to_owned(), md5, sha256, has_ha1 }
    }

    pub(super) fn has_password(&self) -> bool {
        !self.password.is_empty()
    }

    pub(super) fn has_hash(&self) -> bool {
        self.md5.is_some() || self.sha256.is_some()
    }

    pub(super) fn hashes(self, name: &str, realm: &str, prefers_ha1: bool) -> Hashes {
        let has_hash = self.has_hash();
        let Stored { password, md5, sha256, .. } = self;
        if password.is_empty() {
            return Hashes { md5, sha256, are_stored: true, doubt: None };
        }
        let [own_md5, own_sha256] =
            [Algorithm::Md5, Algorithm::Sha256].map(|a| Some(a.ha1(name, realm, &password)));
        let agrees = if md5.is_some() { md5 == own_md5 } else { sha256 == own_sha256 };
        let mut doubt = None;
        if has_hash && !agrees {
            // The phone hashes the password in Latin-1, as the old server did.
            if md5.is_some() && md5 == latin1_md5(&format!("{name}:{realm}:{password}")) {
                return Hashes { md5, sha256, are_stored: false, doubt };
            }
            if prefers_ha1 {
                let doubt = Some(("password", "it does not give ha1, which counts"));
                return Hashes { md5, sha256, are_stored: true, doubt };
            }
            let reason = "it belongs to another password or realm: the password counts \
                          (see --realm, --prefer-ha1)";
            doubt = Some(("ha1", reason));
        } else if !has_hash && !password.is_ascii() {
            doubt = Some(("password", "not ASCII: it works with phones that use UTF-8"));
        }
        Hashes { md5: own_md5, sha256: own_sha256, are_stored: false, doubt }
    }
}

fn hex(text: &str, digits: usize) -> Option<String> {
    let is_hash = text.len() == digits && text.bytes().all(|b| b.is_ascii_hexdigit());
    is_hash.then(|| text.to_ascii_lowercase())
}

fn latin1_md5(text: &str) -> Option<String> {
    Some(Md5::digest(text::latin1(text)?).iter().map(|byte| format!("{byte:02x}")).collect())
}
