//! The identity of a caller: the user whose password was verified, and how much of the name a
//! network may see (RFC 3323, RFC 3325).

use std::borrow::Cow;
use std::sync::Arc;

use sbc_sip::lines::position2;

use super::numbers::translated_uri;
use crate::call::{ConnectedIdentity, Leg};
use crate::contract::ScreenedAs;
use crate::env::{Cx, Sender};
use crate::net::Flow;
use crate::redact;
use crate::registrar::{ANONYMOUS as HOST, Access, Registrar, Users, aor_of};
use crate::routing::{Field, TrunkConfig};
use crate::sip::value::FromValue;
use crate::sip::{HeaderName, List, Message, NameAddr, bare_user, escape_user, unescaped};
use crate::user_id::UserId;

/// The From of a caller that withholds its name (RFC 3323 §4.1.1.3).
pub(crate) const ANONYMOUS: &str = "\"Anonymous\" <sip:anonymous@anonymous.invalid>";

impl ConnectedIdentity {
    /// The identity in the INVITE that begins a call.
    pub(crate) fn of(invite: &Message) -> Self {
        let private = privacy(invite).unwrap_or(false);
        ConnectedIdentity { private, asserted: asserted(invite), ..ConnectedIdentity::default() }
    }

    /// Remembers the identity in a message of the set-up. Relaying that message announces it to the
    /// other side.
    pub(crate) fn learn(&mut self, message: &Message) {
        self.private = privacy(message).unwrap_or(self.private);
        self.learn_asserted(message);
    }

    /// Remembers the identity headers of a message.
    pub(crate) fn learn_asserted(&mut self, message: &Message) {
        if let Some(asserted) = asserted(message) {
            self.asserted = Some(asserted);
            self.unannounced = None;
        }
    }

    /// Whether the side has withheld its identity. `other` is the leg of the other side.
    pub(crate) fn is_private(&self, other: Option<&Leg>) -> bool {
        let is_hidden_from = |leg: &Leg| match leg.trunk.config.dialect.from_user {
            Some(_) if self.shown.as_deref() == Some(ANONYMOUS) => true,
            Some(_) | None => *leg.dialog.local == *ANONYMOUS,
        };
        self.private || other.is_some_and(is_hidden_from)
    }
}

impl Leg {
    /// The number that a screening rule presents in place of the peer's own.
    pub(crate) fn replacement(&self) -> Option<&Arc<str>> {
        match self.screened_as? {
            ScreenedAs::Replaced => self.trunk.config.caller_id.as_ref(),
            ScreenedAs::Withheld => None,
        }
    }

    /// The peer's name as `setup/screening.rs` has left it in the first INVITE.
    pub(crate) fn presented_name(&self) -> Cow<'_, str> {
        let own = &*self.dialog.remote;
        let config = &self.trunk.config;
        match self.screened_as {
            None => own.into(),
            // Routing keeps the number of a private caller inside the trust domain.
            Some(ScreenedAs::Withheld) if config.trusted || config.users => own.into(),
            Some(ScreenedAs::Withheld) => ANONYMOUS.into(),
            Some(ScreenedAs::Replaced) => self.replaced_name().map_or(ANONYMOUS.into(), Cow::Owned),
        }
    }

    /// The peer's number that routing may assert although the peer withholds it. `identity` is what
    /// the peer has announced. `None` unless its trunk is in the trust domain (RFC 3325 §5); the number of
    /// a registered user follows from its account.
    pub(crate) fn withheld_name(&self, identity: &ConnectedIdentity) -> Option<String> {
        let config = &self.trunk.config;
        if !config.trusted || config.users {
            return None;
        }
        if self.screened_as.is_some() {
            return Some(self.presented_name().into_owned());
        }
        if let Some(asserted) = identity.asserted.as_deref().and_then(first_asserted) {
            let uri = asserted.uri().ok()?;
            let translated = translated_uri(uri, Field::Pai, [&config.translate_in, &[]]);
            return Some(format!("<{}>", translated.as_deref().unwrap_or(uri.as_str())));
        }
        Some(identity.from.as_deref().unwrap_or(&self.dialog.remote).to_owned())
    }

    /// `None` for an anonymous caller, which stays anonymous.
    fn replaced_name(&self) -> Option<String> {
        let name = NameAddr::from_value(&self.dialog.remote).ok().filter(|it| !is_nobody(it))?;
        // Colleagues still see the extension.
        if self.trunk.config.users {
            return Some(format!("<{}>", name.uri_str));
        }
        let number = escape_user(self.replacement()?);
        Some(match name.uri_str.rsplit_once('@') {
            Some((_, host)) => format!("<sip:{number}@{host}>"),
            None => format!("<tel:{number}>"),
        })
    }
}

/// The identity headers of a message, one value per line.
pub(crate) fn asserted(message: &Message) -> Option<Box<str>> {
    let names = [HeaderName::PAssertedIdentity, HeaderName::RemotePartyId];
    if !names.iter().any(|name| message.has(*name)) {
        return None;
    }
    let mut text = String::new();
    for value in names.into_iter().flat_map(|name| message.lines(name)) {
        text.push_str(value);
        text.push('\n');
    }
    Some(text.into())
}

/// The first name in the result of [`asserted`].
fn first_asserted(lines: &str) -> Option<NameAddr<'_>> {
    NameAddr::from_value(List::new(lines.lines().next()?).next()?).ok()
}

/// The first name that a message asserts, by P-Asserted-Identity or else by Remote-Party-ID.
pub(crate) fn asserted_name(message: &Message) -> Option<NameAddr<'_>> {
    let names = [HeaderName::PAssertedIdentity, HeaderName::RemotePartyId];
    names.into_iter().find_map(|name| message.first::<NameAddr<'_>>(name).ok().flatten())
}

/// The URI of the asserted `name` for a CDR; `None` if the CDR's `from` has the same user already.
pub(crate) fn asserted_for_cdr(name: &NameAddr<'_>, from: &NameAddr<'_>) -> Option<Box<str>> {
    let user = name.uri().ok()?.user()?;
    let is_in_from = from.uri().is_ok_and(|uri| uri.user() == Some(user));
    if is_in_from || is_nobody(name) {
        return None;
    }
    Some(redact::uri(name.uri_str).into())
}

impl Sender {
    /// The sender's address of record: the one that its password proves, or else the one in From.
    pub(crate) fn aor(&self, message: &Message) -> Option<Arc<str>> {
        match (&self.user, &self.domain_aliases) {
            (Some(user), _) => Some(user.clone()),
            (None, Some(aliases)) => Some(aliases.resolve(named(message)?.to_string()).into()),
            (None, None) => named(message),
        }
    }

    /// The user's caller ID towards destinations other than phones. Without authentication, the user is
    /// taken from From.
    pub(crate) fn find_caller_id(
        &self,
        users: &Users,
        access: &Access,
        message: &Message,
    ) -> Option<Arc<str>> {
        let user = match access {
            Access::Anyone => users.owner(&self.aor(message)?),
            Access::User(name) => users.get(name),
            Access::Remote(user) => Some(&**user),
        };
        user?.caller_id.as_deref().map(Arc::from)
    }

    /// The account for limits and fraud profiles; `None` for a trunk. Without authentication this
    /// is the name in From, or the source address if the caller has no name.
    pub(crate) fn account(&self, message: &Message, flow: &Flow) -> Option<Box<str>> {
        if !self.trunk.config.users {
            return None;
        }
        if let Some(user) = &self.user {
            return Some(user.to_ascii_lowercase().into());
        }
        Some(match message.from().ok().filter(|from| !is_nobody(from)) {
            Some(from) => match &self.domain_aliases {
                Some(aliases) => aliases.resolve(account_of(from.uri_str).into()).into(),
                None => account_of(from.uri_str),
            },
            None => format!("{NAMELESS}{}", flow.remote.ip()).into(),
        })
    }

    /// The registered user that sends a request: verified by its password or, without authentication, the
    /// one in From.
    pub(crate) fn owner(&self, message: &Message) -> Option<UserId> {
        if !self.trunk.config.users {
            return None;
        }
        self.aor(message).map(UserId::new)
    }

    /// The user part that we assert for a user (RFC 3325 §5): the name in From, which was checked
    /// to belong to the user, or else its address of record.
    pub(crate) fn asserted(&self, message: &Message) -> Option<String> {
        let user = self.user.as_deref()?;
        if let Some(caller) = &self.ims {
            return caller.user();
        }
        if let Some(own) = &self.own_name {
            return Some(escape_user(own));
        }
        let called = named(message);
        let (name, _) = called.as_deref().unwrap_or(user).rsplit_once('@')?;
        Some(escape_user(name))
    }
}

/// `user@host` of a URI without needless escapes, in lower case.
fn account_of(uri: &str) -> Box<str> {
    let rest = uri.split_once(':').map_or("", |(_, rest)| rest);
    let aor = rest.split([';', '?']).next().unwrap_or("");
    unescaped(aor).to_ascii_lowercase().into()
}

/// The prefix of accounts of callers without a name.
const NAMELESS: &str = "anonymous@";

/// The address of record of a user that passed digest authentication; `None` if none was needed.
pub(crate) fn proven(users: &Users, access: &Access, message: &Message) -> Option<Arc<str>> {
    let aors = match access {
        Access::Anyone => return None,
        Access::User(name) => &users.get(name)?.aors,
        Access::Remote(user) => &user.aors,
    };
    aors.first().map(|aor| Arc::from(&**aor)).or_else(|| named(message))
}

/// The user's own name in a call that it forwards, where From shows somebody else. A PBX reports in
/// one of these headers which of its numbers was called. `None` if From is the user's own.
pub(crate) fn own_name(
    registrar: &Registrar,
    users: &Users,
    access: &Access,
    message: &Message,
) -> Option<Arc<str>> {
    if *access == Access::Anyone || is_nameless(message) {
        return None;
    }
    let own = |name: &NameAddr<'_>| {
        let uri = name.uri().ok().filter(|uri| uri.user().is_some())?;
        let user = bare_user(uri.user()?, uri.is_phone()).into_owned();
        let aor = registrar.in_own_tenant(access, &user, uri.host());
        let aor = aor.unwrap_or_else(|| registrar.aor(&user, uri.host()));
        access.owns(users, &aor).then_some(user)
    };
    if message.from().is_ok_and(|from| own(&from).is_some()) {
        return None;
    }
    let headers =
        [HeaderName::PAssertedIdentity, HeaderName::PPreferredIdentity, HeaderName::Diversion];
    let mut named = headers.into_iter().flat_map(|header| message.values(header));
    let said = named.find_map(|value| own(&NameAddr::from_value(value).ok()?));
    let first = || proven(users, access, message)?.split_once('@').map(|(user, _)| user.to_owned());
    said.or_else(first).map(Into::into)
}

/// Whether both parties are users, and of different tenants.
pub(crate) fn are_apart(cx: &Cx<'_>, one: Option<&UserId>, other: Option<&UserId>) -> bool {
    let has_tenants = cx.users.registrar.as_ref().is_some_and(|r| r.policy().tenants);
    has_tenants && one.zip(other).is_some_and(|(one, other)| one.domain() != other.domain())
}

/// The address of record in From, unless the caller is anonymous.
pub(crate) fn named(message: &Message) -> Option<Arc<str>> {
    let from = message.from().ok().filter(|from| !is_nobody(from))?;
    aor_of(&from.uri().ok()?).map(Into::into)
}

/// Whether a name is anonymous.
pub(crate) fn is_nobody(name: &NameAddr<'_>) -> bool {
    // A call asks five times, and a URI without a letter of "anonymous" need not be parsed.
    position2(name.uri_str.as_bytes(), b'y', b'Y').is_some()
        && name.uri().is_ok_and(|uri| is_nobody_at(uri.user().unwrap_or(""), uri.host()))
}

/// Whether the user part and host of a URI are anonymous.
pub(crate) fn is_nobody_at(user: &str, host: &str) -> bool {
    host.eq_ignore_ascii_case(HOST) || user.eq_ignore_ascii_case("anonymous")
}

/// Whether the From of a message is anonymous.
pub(crate) fn is_nameless(message: &Message) -> bool {
    message.from().is_ok_and(|from| is_nobody(&from))
}

/// The values of a Privacy header. RFC 3323 divides them by semicolons, and some peers by commas.
pub(super) fn privacy_values(header: &str) -> impl Iterator<Item = &str> {
    header.split([';', ',']).map(str::trim)
}

/// Whether the sender wants its name withheld: by Privacy (RFC 3323 §4.2, RFC 3325 §9.3), by the
/// older Remote-Party-ID, or by an anonymous From. `None` if the message does not say.
pub(crate) fn privacy(message: &Message) -> Option<bool> {
    let mut asked = false;
    for line in message.lines(HeaderName::Privacy) {
        for value in privacy_values(line) {
            let is = |name: &str| value.eq_ignore_ascii_case(name);
            if is("none") {
                return Some(false);
            }
            asked |= is("id") || is("user") || is("header");
        }
    }
    // Remote-Party-ID asks for privacy if it describes the caller, and its `privacy` is not `off`.
    let party = |value: &str| {
        let params =
            crate::sip::value::FromValue::from_value(value).map(|n: NameAddr<'_>| n.params);
        let privacy = params.ok().and_then(|p| p.get("privacy")).unwrap_or("");
        let caller = params.ok().and_then(|p| p.get("party")).unwrap_or("calling");
        !matches!(privacy, "" | "off") && caller.eq_ignore_ascii_case("calling")
    };
    // The From of a response names the other side.
    let withheld = asked
        || message.values(HeaderName::RemotePartyId).any(party)
        || (message.is_request() && is_nameless(message));
    withheld.then_some(true)
}

/// The sender of a request as a trunk may see it; `None` if the trunk gets [`ANONYMOUS`]. Trusted
/// trunks get the name together with the privacy request.
pub(crate) fn shown_name<'m>(message: &'m Message, to: &TrunkConfig) -> Option<NameAddr<'m>> {
    let from = message.from().ok()?;
    (to.trusted || privacy(message) != Some(true)).then_some(from)
}
