//! The dialect of a trunk: the headers in which its peer expects the account and the numbers of a call.

use std::sync::Arc;

use serde::Deserialize;

use super::trunk::TrunkConfig;
use crate::sip::HeaderName;

/// `Default` writes the caller into From, and reads the called number from the Request-URI.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dialect {
    /// `None` for the contact of the trunk's registration, or else for no user part.
    pub contact_user: Option<OwnUser>,
    /// `None` for the host that the listener advertises.
    pub contact_host: Option<Arc<str>>,
    /// The parameters of RFC 4904 for the user part of Contact, each with its semicolon.
    pub trunk_group: Option<Arc<str>>,
    /// Whether URIs with a number get `user=phone`; `None` leaves them as their writer had them.
    pub user_phone: Option<bool>,
    /// Whether a Request-URI names its transport even if its host is a domain, and not the peer.
    pub has_transport_param: bool,
    /// Takes the caller's place in From.
    pub from_user: Option<OwnUser>,
    /// A further header for the caller's number.
    pub caller_in: CallerHeader,
    pub dialled_in: DialledHeader,
}

/// A user part that the SBC writes for itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnUser {
    Text(Arc<str>),
    /// The user of the trunk's registration, or else of its credentials.
    Account,
    /// The number on our side of the call: the caller's towards the trunk, the dialled one from it.
    Number,
}

/// The header that has the caller's number besides From.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CallerHeader {
    #[default]
    None,
    PPreferredIdentity,
    PAssertedIdentity,
    RemotePartyId,
}

impl CallerHeader {
    pub fn name(self) -> Option<HeaderName> {
        match self {
            CallerHeader::None => None,
            CallerHeader::PPreferredIdentity => Some(HeaderName::PPreferredIdentity),
            CallerHeader::PAssertedIdentity => Some(HeaderName::PAssertedIdentity),
            CallerHeader::RemotePartyId => Some(HeaderName::RemotePartyId),
        }
    }
}

/// The place of the dialled number in the requests of a trunk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DialledHeader {
    #[default]
    Ruri,
    To,
    PCalledPartyId,
    PPreferredIdentity,
}

impl DialledHeader {
    pub fn name(self) -> Option<HeaderName> {
        match self {
            DialledHeader::Ruri => None,
            DialledHeader::To => Some(HeaderName::To),
            DialledHeader::PCalledPartyId => Some(HeaderName::PCalledPartyId),
            DialledHeader::PPreferredIdentity => Some(HeaderName::PPreferredIdentity),
        }
    }
}

impl Dialect {
    /// Adds or removes `user=phone` at the start of the URI parameters, which begin at `at` in `uri`.
    pub fn mark_number(&self, uri: &mut String, at: usize, user: &str) {
        const MARK: &str = ";user=phone";
        let Some(is_wanted) = self.user_phone else { return };
        let is_marked = uri.get(at..).is_some_and(|params| params.starts_with(MARK));
        if is_marked && !is_wanted {
            uri.replace_range(at..at + MARK.len(), "");
        } else if !is_marked && is_wanted && is_dialable(user) {
            uri.insert_str(at, MARK);
        }
    }
}

/// Whether a user part is a number, with or without parameters and escapes (RFC 3966 §3).
pub fn is_dialable(user: &str) -> bool {
    let number = crate::sip::bare_user(user, false);
    let digits = number.strip_prefix('+').unwrap_or(&number);
    !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit() || b == b'*' || b == b'#')
}

impl TrunkConfig {
    /// The place in `register` of the account with a caller's number, otherwise of the first.
    pub(super) fn account_of(&self, caller: &str) -> usize {
        let bare = |number| str::trim_start_matches(number, '+');
        let mut users =
            self.register.iter().map(|account| [account.user(), &*account.contact_user]);
        users.position(|own| own.into_iter().any(|own| bare(own) == bare(caller))).unwrap_or(0)
    }

    /// The text of a user part in a dialog with `number` on our side.
    pub fn own_user<'a>(&'a self, user: &'a OwnUser, number: &'a str) -> &'a str {
        match user {
            OwnUser::Text(text) => text,
            OwnUser::Number => number,
            OwnUser::Account => match self.register.get(self.account_of(number)) {
                Some(account) => account.user(),
                // The user name of IMS has its domain (3GPP TS 23.003 §13.3).
                None => {
                    let name = self.credentials.first().map_or(number, |first| &*first.username);
                    name.split('@').next().unwrap_or(name)
                }
            },
        }
    }

    /// Whether our Contact towards the trunk is that of the listener.
    pub fn has_plain_contact(&self) -> bool {
        let Dialect { contact_user, contact_host, trunk_group, .. } = &self.dialect;
        self.register.is_empty()
            && contact_user.is_none()
            && contact_host.is_none()
            && trunk_group.is_none()
    }

    /// The user part of our Contact in a dialog with `number` on our side; empty for none.
    pub fn contact_user<'a>(&'a self, number: &'a str) -> &'a str {
        if let Some(user) = &self.dialect.contact_user {
            return self.own_user(user, number);
        }
        // RFC 5626 §4.3: a registered account calls with the contact that it has registered.
        match self.register.get(self.account_of(number)) {
            Some(account) => &account.contact_user,
            // RFC 4904 §5: the parameters belong to a number.
            None if self.dialect.trunk_group.is_some() => number,
            None => "",
        }
    }
}
