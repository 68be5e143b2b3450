//! Users and their settings in the cluster's table of items.
//!
//! The HA1 values are stored as in a users file: whoever can read the data directory of a member
//! can use them. They cannot be sealed like SRTP keys, whose keys exist only in memory, because
//! passwords have to survive a restart of all nodes.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use sbc_contract::registrar::UserSettings;
use sbc_lists::users::Row;
use sbc_policy::users::SharedUser;
use sbc_proto::record::v1 as wire;
use sbc_table::item_kinds;

/// The names of users begin with this.
pub const USERS: &[u8] = item_kinds::USERS.prefix.as_bytes();
/// The names of settings begin with this, and go on with the address of record.
pub const SETTINGS: &[u8] = item_kinds::SETTINGS.prefix.as_bytes();
/// The names of the records of owners begin with this, and go on with the address of record.
pub const OWNERS: &[u8] = item_kinds::OWNERS.prefix.as_bytes();
/// The names of stored messages and of MWI begin with this (`user_rows.rs`).
pub const MESSAGES: &[u8] = item_kinds::MESSAGES.prefix.as_bytes();
/// The names of XCAP documents begin with this, and go on with a key prefix and the address of record.
pub const DOCUMENTS: &[u8] = item_kinds::XCAP_DOCUMENTS.prefix.as_bytes();
/// The key prefixes of presence rules, of resource lists and of RLS services.
pub const DOCUMENT_PREFIXES: [&str; 3] = ["r/", "l/", "s/"];
/// The names of CPL scripts begin with this, and go on with the address of record.
pub const SCRIPTS: &[u8] = item_kinds::CPL_SCRIPTS.prefix.as_bytes();

/// The user to whom the settings and stored messages of an address belong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// A hash of the user's HA1; `None` for a `[[user]]`, and if the user is not known.
    pub credentials: Option<u64>,
    /// The time at which a node missed the user, in Unix milliseconds.
    pub absent_since_ms: Option<u64>,
    /// The clock of that time minus the cluster's clock.
    pub clock_offset_ms: Option<i64>,
}

/// The name of the item with the owner of an address.
pub fn owner_key(aor: &str) -> Vec<u8> {
    [OWNERS, aor.as_bytes()].concat()
}

pub fn owner_out(Owner { credentials, absent_since_ms, clock_offset_ms }: Owner) -> Bytes {
    wire::StoredOwner { credentials, absent_since_ms, clock_offset_ms }.encode_to_vec().into()
}

pub fn owner_in(value: &[u8]) -> Option<Owner> {
    let wire::StoredOwner { credentials, absent_since_ms, clock_offset_ms } =
        wire::StoredOwner::decode(value).ok()?;
    Some(Owner { credentials, absent_since_ms, clock_offset_ms })
}

/// The address of record that an item below `OWNERS`, `SETTINGS`, `DOCUMENTS`, `SCRIPTS` or `MESSAGES` is about.
pub fn address_of(name: &[u8], value: &[u8]) -> Option<Box<str>> {
    let with_prefix =
        |key_prefix: &&str| name.strip_prefix(DOCUMENTS)?.strip_prefix(key_prefix.as_bytes());
    let of_document = DOCUMENT_PREFIXES.iter().find_map(with_prefix).or(name.strip_prefix(SCRIPTS));
    match name.strip_prefix(OWNERS).or(name.strip_prefix(SETTINGS)).or(of_document) {
        Some(aor) => Some(String::from_utf8_lossy(aor).into()),
        None => Some(wire::UserRow::decode(value).ok()?.aor.into()),
    }
}

/// The names that the XCAP documents and the CPL script of an address have.
pub fn document_names(aor: &str) -> [String; 4] {
    let [rules, lists, services] = DOCUMENT_PREFIXES
        .map(|key_prefix| item_kinds::XCAP_DOCUMENTS.name(&[key_prefix, aor].concat()));
    [rules, lists, services, item_kinds::CPL_SCRIPTS.name(aor)]
}

/// The name of a user's item.
pub fn user_key(name: &str, realm: &str) -> Vec<u8> {
    [USERS, name.as_bytes(), b"@", realm.as_bytes()].concat()
}

/// The name of the item with the settings of a user.
pub fn settings_key(aor: &str) -> Vec<u8> {
    [SETTINGS, aor.as_bytes()].concat()
}

fn known(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

pub fn user_out(user: &SharedUser) -> Bytes {
    let (name, realm) = (user.name.clone(), user.realm.clone());
    let stored = match &user.row {
        None => wire::StoredUser { name, realm, removed: true, ..wire::StoredUser::default() },
        Some(row) => wire::StoredUser {
            name,
            realm,
            ha1_md5: row.md5.clone().unwrap_or_default(),
            ha1_sha256: row.sha256.clone().unwrap_or_default(),
            addresses: row.addresses.clone(),
            aliases: row.aliases.clone(),
            caller_id: row.caller_id.clone().unwrap_or_default(),
            removed: false,
            appearances: row.appearances,
        },
    };
    stored.encode_to_vec().into()
}

/// `None` if a newer release has written something else.
pub fn user_in(value: &[u8]) -> Option<SharedUser> {
    let stored = wire::StoredUser::decode(value).ok().filter(|stored| !stored.name.is_empty())?;
    let (name, realm) = (stored.name, stored.realm);
    let row = Row {
        name: name.clone(),
        realm: realm.clone(),
        md5: known(stored.ha1_md5),
        sha256: known(stored.ha1_sha256),
        addresses: stored.addresses,
        aliases: stored.aliases,
        caller_id: known(stored.caller_id),
        appearances: stored.appearances,
        settings: UserSettings::default(),
    };
    Some(SharedUser { name, realm, row: if stored.removed { None } else { Some(row) } })
}

pub fn settings_out(settings: &UserSettings) -> Bytes {
    let text = |text: &Option<Box<str>>| text.as_deref().unwrap_or_default().to_owned();
    let stored = wire::StoredSettings {
        forward: text(&settings.always),
        forward_busy: text(&settings.busy),
        forward_no_answer: text(&settings.no_answer),
        forward_offline: text(&settings.offline),
        do_not_disturb: settings.do_not_disturb,
        ring_s: settings.ring.map_or(0, |ring| u32::try_from(ring.as_secs()).unwrap_or(u32::MAX)),
    };
    stored.encode_to_vec().into()
}

pub fn settings_in(value: &[u8]) -> Option<UserSettings> {
    let stored = wire::StoredSettings::decode(value).ok()?;
    let target = |text: String| known(text).map(String::into_boxed_str);
    Some(UserSettings {
        always: target(stored.forward),
        busy: target(stored.forward_busy),
        no_answer: target(stored.forward_no_answer),
        offline: target(stored.forward_offline),
        do_not_disturb: stored.do_not_disturb,
        ring: Some(Duration::from_secs(stored.ring_s.into())).filter(|ring| !ring.is_zero()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_stored_is_read_again() {
        let row = Row {
            name: "100".to_owned(),
            realm: "b.example".to_owned(),
            md5: Some("1".repeat(32)),
            aliases: vec!["+4930".to_owned()],
            caller_id: Some("+4930".to_owned()),
            appearances: 4,
            ..Row::default()
        };
        for row in [Some(row), None] {
            let user = SharedUser { name: "100".to_owned(), realm: "b.example".to_owned(), row };
            assert!(user_in(&user_out(&user)).as_ref() == Some(&user));
        }
        let settings = UserSettings {
            busy: Some("7".into()),
            ring: Some(Duration::from_secs(15)),
            ..UserSettings::default()
        };
        assert_eq!(settings_in(&settings_out(&settings)), Some(settings));
        assert!(user_in(b"\xff").is_none() && user_in(b"").is_none());
    }
}
