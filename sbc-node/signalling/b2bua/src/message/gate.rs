//! Decides which headers and body parts of a message cross from one trunk to another.
//! `routing/headers.rs` has the table of headers and rules.

use std::cell::OnceCell;

use super::body::{Other, is_multipart, is_of_session, others, part};
use super::{body, identity, ims};
use crate::contract::ScreenedAs;
use crate::digest::Credentials;
use crate::routing::{HeaderPolicy, HeaderRule, TrunkConfig, has_esnet, is_personal};
use crate::sip::{Builder, Header, HeaderName, Message, Params, percent_decode};

/// Decides which parts of one message cross from one trunk to another.
pub(crate) struct Gate<'a> {
    pub(crate) message: &'a Message,
    pub(crate) from: &'a TrunkConfig,
    pub(crate) to: &'a TrunkConfig,
    pub(crate) emergency: bool,
    /// See [`Crossing::private`].
    pub(crate) private: bool,
    /// See [`Crossing::is_apart`].
    pub(crate) is_apart: bool,
    /// See [`Crossing::screened_as`].
    pub(crate) screened_as: Option<ScreenedAs>,
    pub(crate) withheld: OnceCell<bool>,
}

impl<'a> Gate<'a> {
    pub(crate) fn new(
        message: &'a Message,
        from: &'a TrunkConfig,
        to: &'a TrunkConfig,
        emergency: bool,
    ) -> Self {
        Gate {
            message,
            from,
            to,
            emergency,
            private: false,
            is_apart: false,
            screened_as: None,
            withheld: OnceCell::new(),
        }
    }

    /// Whether both trunks are in the trust domain (RFC 3325 §2).
    pub(crate) fn is_trusted(&self) -> bool {
        self.from.trusted && self.to.trusted
    }

    /// Whether the target trunk may see the identity that we assert for the caller.
    pub(crate) fn asserts(&self) -> bool {
        let passes = || self.to.headers.passes(HeaderName::PAssertedIdentity);
        self.to.trusted || (passes() && !self.withholds())
    }

    /// Whether the sender's identity must be kept from the target trunk.
    pub(crate) fn withholds(&self) -> bool {
        let withholds = || {
            self.screened_as == Some(ScreenedAs::Withheld)
                || identity::privacy(self.message).unwrap_or(self.private)
        };
        !self.to.trusted && *self.withheld.get_or_init(withholds)
    }

    pub(crate) fn is_named(&self, header: &Header<'_>) -> bool {
        HeaderPolicy::crosses(&self.from.headers, &self.to.headers, header.id, header.name)
    }

    /// Whether a header is a signature that goes on with its request, although no policy names it.
    fn is_passed_signature(&self, header: &Header<'_>) -> bool {
        header.id == HeaderName::Identity
            && self.message.is_request()
            && self.to.gets_signatures_of(self.from)
    }

    /// Whether a header would name a screened sender again, or end the privacy that a rule has given it.
    fn undoes_screening(&self, header: &Header<'_>) -> bool {
        let Some(screened_as) = self.screened_as else { return false };
        match header.id {
            HeaderName::PAssertedIdentity
            | HeaderName::PPreferredIdentity
            | HeaderName::RemotePartyId
            | HeaderName::ReferredBy
            | HeaderName::Identity => true,
            HeaderName::Privacy => {
                screened_as == ScreenedAs::Withheld && identity::privacy(self.message) != Some(true)
            }
            _ => false,
        }
    }

    /// Whether a header crosses.
    pub(crate) fn passes(&self, header: &Header<'_>) -> bool {
        if self.undoes_screening(header) {
            return false;
        }
        if self.emergency && header.id == HeaderName::CallInfo && is_emergency_data(header.value) {
            return true;
        }
        // The next hop would take it for the mark of an emergency call (RFC 7135).
        if header.id == HeaderName::ResourcePriority && self.from.users && !self.emergency {
            return !has_esnet(header.value);
        }
        if self.is_apart && !self.emergency && !crosses_tenants(header.id) {
            return false;
        }
        let crosses = match HeaderRule::of(header.id) {
            HeaderRule::Own => false,
            HeaderRule::Always => true,
            // If the body has other parts too, these headers are written with them.
            HeaderRule::Body => !body::is_of_session(self.message),
            HeaderRule::Identity => ims::decides(header, self.from, self.to)
                .unwrap_or_else(|| self.is_trusted() || self.is_named(header)),
            HeaderRule::Network => self.from.is_believed_for(header.id),
            HeaderRule::Location => self.emergency || self.is_named(header),
            HeaderRule::Product => self.is_named(header),
            HeaderRule::Policy => ims::decides(header, self.from, self.to)
                .unwrap_or_else(|| self.is_named(header) || self.is_passed_signature(header)),
            HeaderRule::Challenge => challenges_pass(self.from, self.to),
            HeaderRule::Credentials => {
                self.from.users
                    && self
                        .to
                        .pass_challenges
                        .as_deref()
                        .is_some_and(|own| is_for_others(header.value, own))
            }
        };
        crosses && !(is_personal(header.id) && self.withholds())
    }

    /// Whether a body of a type such as `application/isup` crosses. A header that crosses may also
    /// let it pass by naming its Content-ID.
    pub(crate) fn passes_body(&self, kind: &str, id: Option<&str>) -> bool {
        let lets = |trunk: &TrunkConfig| trunk.passes_body(kind);
        body::is_free(self.message, kind)
            || (lets(self.from) && lets(self.to))
            || ims::is_instruction(kind, self.from, self.to)
            || id.is_some_and(|id| self.refers_to(id))
    }

    /// Whether a header that crosses names a part of the body by `cid:` (RFC 2392).
    pub(crate) fn refers_to(&self, id: &str) -> bool {
        let names = |value: &str| {
            value.split("cid:").skip(1).any(|rest| {
                let end = rest.find(['>', '"', ',', ';', ' ']).unwrap_or(rest.len());
                *percent_decode(rest.get(..end).unwrap_or("")) == *id
            })
        };
        let mut headers = self.message.headers();
        headers.any(|header| names(header.value) && self.passes(&header))
    }
}

/// Whether a header may reach the phone of another tenant. Any header that crosses by policy may name
/// an extension, or ask for an automatic answer: each vendor has its own for that (RFC 5373 §7.4).
fn crosses_tenants(name: HeaderName) -> bool {
    let rule = HeaderRule::of(name);
    !matches!(rule, HeaderRule::Policy | HeaderRule::Identity | HeaderRule::Location)
        && name != HeaderName::ReferredBy
}

/// Whether a Call-Info has emergency data of a device (RFC 7852 §3.2, eCall in RFC 8147).
pub(crate) fn is_emergency_data(value: &str) -> bool {
    const PURPOSE: &[u8] = b"emergencycalldata";
    value.as_bytes().windows(PURPOSE.len()).any(|w| w.eq_ignore_ascii_case(PURPOSE))
}

/// Whether the phones of one trunk answer the challenges of another.
pub(crate) fn challenges_pass(from: &TrunkConfig, to: &TrunkConfig) -> bool {
    from.pass_challenges.is_some() && to.users
}

/// Whether credentials are for another realm than our own. Unreadable ones do not cross.
fn is_for_others(value: &str, own: &[Box<str>]) -> bool {
    Credentials::parse(value).is_ok_and(|c| own.iter().all(|realm| **realm != *c.realm))
}

/// Attaches the parts that may cross to `out`.
pub(crate) fn attach(out: &mut Builder, message: &Message, gate: &Gate<'_>) {
    let body = message.body_bytes();
    for Other { head, body: content } in others(message, &body) {
        if crosses(&head, gate) {
            out.attach(head, body.slice_ref(content));
        }
    }
}

/// Whether a trunk may get every part that the sender requires to be understood
/// (`handling=required`, RFC 3261 §20.11). In a multipart body, a part without the parameter is
/// treated as optional, because many senders omit it without requiring anything. The body of a
/// request outside offer/answer crosses whole or not at all.
pub(crate) fn is_honoured(message: &Message, from: &TrunkConfig, to: &TrunkConfig) -> bool {
    let gate = Gate::new(message, from, to, false);
    let whole = !is_multipart(message) || !is_of_session(message);
    others(message, message.body()).iter().all(|other| {
        let value = part(&other.head).header("Content-Disposition").unwrap_or("");
        let params = value.find(';').and_then(|at| value.get(at..)).unwrap_or("");
        let required = match Params(params).get("handling") {
            Some(said) => !said.eq_ignore_ascii_case("optional"),
            None => whole,
        };
        !required || crosses(&other.head, &gate)
    })
}

/// Whether the part with these header lines crosses.
fn crosses(head: &str, gate: &Gate<'_>) -> bool {
    let part = part(head);
    let id = part.header("Content-ID").map(|id| id.trim_matches(['<', '>']));
    match part.content_type() {
        Some(kind) => gate.passes_body(&format!("{}/{}", kind.main, kind.sub), id),
        None => gate.passes_body("text/plain", id),
    }
}
