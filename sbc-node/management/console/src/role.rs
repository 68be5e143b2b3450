//! The rights of an account: its role, the right to hear recordings, and the tenant that it is bound to.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Sees everything and changes nothing.
    View,
    /// Changes calls, trunks, registrations and bans, and drains nodes.
    Operate,
    /// Checks and reloads the configuration, and erases numbers.
    Administer,
}

impl Role {
    pub const ALL: [Role; 3] = [Role::View, Role::Operate, Role::Administer];

    pub fn as_str(self) -> &'static str {
        match self {
            Role::View => "view",
            Role::Operate => "operate",
            Role::Administer => "administer",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// All that a person may do. As text it is `view`, `view+recordings` or `view+recordings@b.example`.
///
/// Accounts, sessions and requests to other nodes all have the tenant as a part of the role. A release
/// without tenants' logins refuses that role, whereas it would skip a field of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "StoredRights", try_from = "StoredRights")]
pub struct Rights {
    pub role: Role,
    /// Whether the person may play and download recordings.
    pub recordings: bool,
    /// The domain that the person is bound to, in lower case; `None` for the operator's staff.
    pub tenant: Option<String>,
}

/// The rights in a session.
#[derive(Serialize, Deserialize)]
struct StoredRights {
    role: String,
    /// Sessions of earlier releases lack it.
    #[serde(default)]
    recordings: bool,
}

const WITH_RECORDINGS: &str = "+recordings";
/// RFC 1035 §2.3.4
const DOMAIN_BYTES_MAX: usize = 253;

impl Rights {
    /// The rights that both have; `None` if they are bound to different tenants.
    pub(crate) fn common(&self, other: &Rights) -> Option<Rights> {
        let tenant = match (&self.tenant, &other.tenant) {
            (Some(own), Some(others)) if own != others => return None,
            (own, others) => own.clone().or(others.clone()),
        };
        let role = self.role.min(other.role);
        Some(Rights { role, recordings: self.recordings && other.recordings, tenant })
    }

    /// The role with its tenant, as a session and a request have it.
    pub(crate) fn bound_role(&self) -> String {
        Rights { recordings: false, ..self.clone() }.to_string()
    }
}

impl From<Role> for Rights {
    fn from(role: Role) -> Rights {
        Rights { role, recordings: false, tenant: None }
    }
}

impl From<Rights> for StoredRights {
    fn from(rights: Rights) -> StoredRights {
        StoredRights { role: rights.bound_role(), recordings: rights.recordings }
    }
}

impl TryFrom<StoredRights> for Rights {
    type Error = UnknownRole;

    fn try_from(stored: StoredRights) -> Result<Rights, UnknownRole> {
        Ok(Rights { recordings: stored.recordings, ..stored.role.parse()? })
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.role, if self.recordings { WITH_RECORDINGS } else { "" })?;
        self.tenant.iter().try_for_each(|tenant| write!(f, "@{tenant}"))
    }
}

impl FromStr for Rights {
    type Err = UnknownRole;

    fn from_str(text: &str) -> Result<Rights, UnknownRole> {
        let (unbound, tenant) = match text.split_once('@') {
            Some((unbound, tenant)) if is_domain(tenant) => {
                (unbound, Some(tenant.to_ascii_lowercase()))
            }
            Some(_) => return Err(UnknownRole(text.to_owned())),
            None => (text, None),
        };
        match unbound.strip_suffix(WITH_RECORDINGS) {
            Some(role) => Ok(Rights { role: role.parse()?, recordings: true, tenant }),
            None => Ok(Rights { role: unbound.parse()?, recordings: false, tenant }),
        }
    }
}

fn is_domain(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    (1..=DOMAIN_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no role {0:?}: the roles are view, operate and administer")]
pub struct UnknownRole(pub String);

impl FromStr for Role {
    type Err = UnknownRole;

    fn from_str(text: &str) -> Result<Role, UnknownRole> {
        let role = Role::ALL.into_iter().find(|role| role.as_str() == text);
        role.ok_or_else(|| UnknownRole(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rights(text: &str) -> Rights {
        text.parse().unwrap()
    }

    #[test]
    fn rights_are_read_as_they_are_written() {
        for text in ["view", "operate+recordings", "view@b.example", "view+recordings@b.example"] {
            assert_eq!(rights(text).to_string(), text);
            let stored = serde_json::to_string(&rights(text)).unwrap();
            assert_eq!(serde_json::from_str::<Rights>(&stored).unwrap(), rights(text));
        }
        assert_eq!(rights("view@B.Example"), rights("view@b.example"));
        for text in ["view@", "@b.example", "view@a@b", "view@b:1", "view@b+recordings", "view@b\n"]
        {
            assert!(text.parse::<Rights>().is_err(), "{text:?}");
        }
    }

    /// Those releases read a [`Role`] from a session and from a request.
    #[test]
    fn a_release_without_tenants_logins_reads_no_role_from_bound_rights() {
        let stored = |text| serde_json::to_value(rights(text)).unwrap();
        assert_eq!(
            stored("view+recordings"),
            serde_json::json!({ "role": "view", "recordings": true })
        );
        assert!(Role::deserialize(&stored("view@b.example")["role"]).is_err());
        assert!(rights("view@b.example").bound_role().parse::<Role>().is_err());
    }

    #[test]
    fn a_binding_holds_if_either_the_session_or_the_account_has_it() {
        let common = |one, other| rights(one).common(&rights(other));
        assert_eq!(common("administer", "view@a"), Some(rights("view@a")));
        assert_eq!(common("administer@a", "operate"), Some(rights("operate@a")));
        assert_eq!(common("view@a", "view@b"), None);
    }
}
