//! The addresses of one side in the form of the other (RFC 7247 §6), and the gate for both: each request and
//! each stanza gets its [`Pair`] here.
//!
//! Only the user part of a URI passes the core. So the contact `juliet@chat.example` is `juliet*chat.example`
//! there, which also keeps it from posing as an extension.

use std::fmt::Write as _;

use data_encoding::HEXLOWER;
use sbc_config::xmpp::XmppConfig;
use sbc_contract::registrar::ANONYMOUS;
use sbc_contract::sip::{HeaderName, Message, escape_user};
use sbc_contract::{RETURN_PATH_HEADER, user_of_return_path};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::errors::{Condition, Refusal};
use crate::xml::Element;

const LOCALPART_BYTES_MAX: usize = 255;

/// An XMPP contact and a SIP user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Pair {
    /// A bare JID in one of the gateway's domains.
    pub(crate) contact: String,
    /// The localpart of the user's JID at the component.
    pub(crate) user: String,
}

impl Pair {
    pub(crate) fn of_request(request: &Message, config: &XmppConfig) -> Result<Pair, Refusal> {
        let user = localpart(&sender(request, config)?, is_escaped_in_user);
        let user = user.ok_or((403, "Sender Has No XMPP Address"))?;
        let called = request.request_uri().map_err(|_| (400, ""))?.user_decoded();
        let first = config.domains.first().map_or("", String::as_str);
        let (name, domain) = called.rsplit_once(['*', '@']).unwrap_or((&called, first));
        let domain = domain.to_ascii_lowercase();
        let name = localpart(name, is_escaped).filter(|_| config.domains.contains(&domain));
        Ok(Pair { contact: format!("{}@{domain}", name.ok_or((404, ""))?), user })
    }

    pub(crate) fn of_stanza(stanza: &Element, config: &XmppConfig) -> Result<Pair, Condition> {
        let from = Jid::parse(stanza.attribute("from"));
        let to = Jid::parse(stanza.attribute("to"));
        // RFC 8048 §8.1: the server passes on the stanzas of every domain that it federates with.
        if !config.domains.contains(&from.domain) {
            return Err(Condition::FORBIDDEN);
        }
        // Two addresses must not become one.
        let is_canonical = |local: &str, is_escaped: fn(u8) -> bool| {
            localpart(&unescape(local, is_escaped), is_escaped).is_some_and(|it| it == local)
        };
        if !is_canonical(from.local, is_escaped) {
            return Err(Condition::MALFORMED);
        }
        if !is_canonical(to.local, is_escaped_in_user) {
            return Err(Condition::NOT_FOUND);
        }
        Ok(Pair { contact: format!("{}@{}", from.local, from.domain), user: to.local.to_owned() })
    }

    /// Its key in a table, which has no room for two addresses.
    pub(crate) fn key(&self) -> String {
        fingerprint(&[&self.contact, &self.user])
    }

    pub(crate) fn is_allowed(&self, config: &XmppConfig) -> bool {
        config.domains.contains(&Jid::parse(&self.contact).domain)
    }

    /// The first of all pairs with this contact.
    pub(crate) fn first_of_contact(&self) -> Pair {
        Pair { contact: self.contact.clone(), user: String::new() }
    }

    /// An empty stanza from the user to the contact.
    pub(crate) fn stanza(&self, name: &str, config: &XmppConfig) -> Element {
        let from = format!("{}@{}", self.user, config.component);
        Element::new(name).with("from", &from).with("to", &self.contact)
    }

    pub(crate) fn user_uri(&self, config: &XmppConfig) -> String {
        uri(&unescape(&self.user, is_escaped_in_user), &config.sip_domain)
    }

    pub(crate) fn contact_uri(&self) -> String {
        let Jid { local, domain, .. } = Jid::parse(&self.contact);
        uri(&format!("{}*{domain}", unescape(local, is_escaped)), &domain)
    }
}

/// The parts of a JID (RFC 7622 §3.1); a missing one is empty.
pub(crate) struct Jid<'a> {
    pub(crate) local: &'a str,
    pub(crate) domain: String,
    pub(crate) resource: &'a str,
}

impl Jid<'_> {
    pub(crate) fn parse(text: &str) -> Jid<'_> {
        let (bare, resource) = text.split_once('/').unwrap_or((text, ""));
        let (local, domain) = bare.split_once('@').unwrap_or(("", bare));
        Jid { local, domain: domain.to_ascii_lowercase(), resource }
    }
}

/// 32 characters that stand for these texts, none of which has a blank.
pub(crate) fn fingerprint(texts: &[&str]) -> String {
    HEXLOWER.encode(&Sha256::digest(texts.join(" "))[..16])
}

/// The name of the sender: the user that the core has verified, or else the From of a trunk's peer. The From of
/// a user would not do, because it has the caller ID, which users may share.
fn sender(request: &Message, config: &XmppConfig) -> Result<String, Refusal> {
    let from = request.from().ok().and_then(|from| from.uri().ok()).ok_or((400, ""))?;
    let mut privacy_values =
        request.lines(HeaderName::Privacy).flat_map(|line| line.split([';', ',']));
    let hides =
        |privacy: &str| matches!(&*privacy.trim().to_ascii_lowercase(), "id" | "user" | "header");
    let is_nameless = from.host().eq_ignore_ascii_case(ANONYMOUS)
        || from.user_decoded().eq_ignore_ascii_case("anonymous");
    if is_nameless || privacy_values.any(hides) {
        return Err((403, "XMPP Needs a Sender"));
    }
    match request.other(RETURN_PATH_HEADER).and_then(user_of_return_path) {
        Some(user) if user.domain() == config.sip_domain => Ok(user.name().to_owned()),
        Some(_) => Err((403, "Other Domain")),
        None => Ok(from.user_decoded().into_owned()),
    }
}

/// XEP-0106 §3.2
fn is_escaped(byte: u8) -> bool {
    b" \"&'/:<>@\\".contains(&byte)
}

/// SIP tells `Al` from `al`, and XMPP does not.
fn is_escaped_in_user(byte: u8) -> bool {
    is_escaped(byte) || byte.is_ascii_uppercase()
}

/// The character that the beginning of a text stands for, if that is an escape.
fn escape_at(text: &str, is_escaped: fn(u8) -> bool) -> Option<u8> {
    let digits = text.strip_prefix('\\')?.get(..2)?;
    HEXLOWER.decode(digits.as_bytes()).ok()?.first().copied().filter(|byte| is_escaped(*byte))
}

fn unescape(mut rest: &str, is_escaped: fn(u8) -> bool) -> String {
    let mut name = String::new();
    while let Some(first) = rest.chars().next() {
        let escape = escape_at(rest, is_escaped);
        name.push(escape.map_or(first, char::from));
        rest = &rest[if escape.is_some() { 3 } else { first.len_utf8() }..];
    }
    name
}

/// `None` if a name has no localpart of its own. An invalid one would make the server end the stream.
fn localpart(name: &str, is_escaped: fn(u8) -> bool) -> Option<String> {
    let mut local = String::new();
    for (at, c) in name.char_indices() {
        let needs_escape = match c {
            '\\' => escape_at(&name[at..], is_escaped).is_some(),
            c => u8::try_from(c).is_ok_and(is_escaped),
        };
        if needs_escape {
            let _ = write!(local, "\\{:02x}", u32::from(c));
        } else {
            local.push(c.to_ascii_lowercase());
        }
    }
    // SIP ends a name at `;`, even if that is escaped.
    let is_valid = !local.contains(';')
        && (1..=LOCALPART_BYTES_MAX).contains(&local.len())
        && stringprep::nodeprep(&local).is_ok_and(|prepared| prepared == local);
    is_valid.then_some(local)
}

fn uri(name: &str, host: &str) -> String {
    format!("sip:{}@{host}", escape_user(name))
}
