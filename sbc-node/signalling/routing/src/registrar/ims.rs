//! Phones of an IMS core: their public identities, and the choice of those that the SBC asserts
//! (3GPP TS 24.229 §5.2.6.3.1).

use std::net::IpAddr;
use std::sync::Arc;

use super::aor::aor_of;
use super::flows::device;
use crate::sip::value::FromValue;
use crate::sip::{HeaderName, Message, NameAddr, Scheme, UriRef, bare_user};

/// Preferred identities of a request that are read. RFC 3325 §9.2 allows two.
const PREFERRED_MAX: usize = 4;

/// The parts of an IMS core's 200 to a REGISTER that later requests of the phone need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImsRegistration {
    /// The values of Service-Route, first hop first (RFC 3608).
    pub service_route: Vec<Box<str>>,
    /// The values of P-Associated-URI (RFC 7315 §4.1). The first is the default identity.
    pub identities: Vec<Box<str>>,
}

/// A contact that an IMS core has registered.
#[derive(Debug, PartialEq, Eq)]
pub struct ImsPhone {
    /// The identity in its REGISTER. A barred one, as that of an IMSI, is not among the associated ones.
    pub aor: Arc<str>,
    pub contact: Box<str>,
    /// The SBC's Contact for it at the core.
    pub held: Box<str>,
    /// See [`PhoneContact::key`](super::PhoneContact::key).
    pub device: u64,
    pub registration: Arc<ImsRegistration>,
}

impl ImsPhone {
    pub fn domain(&self) -> &str {
        self.aor.rsplit('@').next().unwrap_or_default()
    }

    /// The associated identity that a URI names, as the core has written it.
    pub fn identity(&self, uri: UriRef<'_>) -> Option<&str> {
        let all = self.registration.identities.iter().map(|identity| &**identity);
        let find = |is_same: fn(UriRef<'_>, UriRef<'_>) -> bool| {
            all.clone().find(|identity| uri_in(identity).is_some_and(|own| is_same(own, uri)))
        };
        find(is_same_address).or_else(|| find(is_same_number))
    }

    /// Whether a URI is the SBC's Contact for the phone.
    pub fn is_held_as(&self, uri: &str) -> bool {
        match (UriRef::parse(uri), UriRef::parse(&self.held)) {
            // RFC 3261 §19.1.4 ignores a parameter that only one of two URIs has.
            (Ok(uri), Ok(held)) => uri.params().has("rc") && uri.is_equivalent(&held),
            (Err(_), _) | (_, Err(_)) => false,
        }
    }

    /// Whether a Contact has the user and host of the registered one. The port changes with the transport.
    pub fn has_contact(&self, uri: &str) -> bool {
        device(uri).is_some_and(|named| device(&self.contact) == Some(named))
    }

    /// Whether the phone has registered by UDP, with `source` as its own address. No NAT lets others share that
    /// address then.
    pub fn is_by_udp_at(&self, source: IpAddr) -> bool {
        UriRef::parse(&self.contact).is_ok_and(|uri| {
            uri.scheme() == Scheme::Sip
                && uri.ip() == Some(source)
                && uri.params().get("transport").is_none_or(|it| it.eq_ignore_ascii_case("udp"))
        })
    }

    fn may_be_from(&self, uri: UriRef<'_>) -> bool {
        aor_of(&uri).is_some_and(|aor| *aor == *self.aor) || self.identity(uri).is_some()
    }
}

/// The phone that has sent a request outside dialogs.
#[derive(Debug, PartialEq, Eq)]
pub struct ImsCaller {
    pub phone: Arc<ImsPhone>,
    /// The values of P-Asserted-Identity: a SIP URI, a `tel` URI, or one of each (RFC 3325 §9.1).
    pub asserted: Vec<Box<str>>,
}

impl ImsCaller {
    /// Finds the sender among the phones on the request's flow. `None` if From belongs to none of them
    /// and is not anonymous: some cores believe From.
    pub fn of(phones: &[Arc<ImsPhone>], request: &Message, is_nameless: bool) -> Option<ImsCaller> {
        let from = request.from().ok()?.uri().ok()?;
        let preferred_headers = [HeaderName::PPreferredIdentity, HeaderName::PAssertedIdentity];
        let preferred_headers = preferred_headers.into_iter().flat_map(|name| request.values(name));
        let preferred: Vec<UriRef<'_>> =
            preferred_headers.take(PREFERRED_MAX).filter_map(uri_in).collect();
        let is_preferred =
            |phone: &ImsPhone| preferred.iter().any(|it| phone.identity(*it).is_some());
        let mut senders = phones.iter().filter(|phone| is_nameless || phone.may_be_from(from));
        let phone = senders.clone().find(|phone| is_preferred(phone)).or_else(|| senders.next())?;
        let is_sip = |identity: &str| uri_in(identity).is_some_and(|uri| uri.is_sip());
        let mut asserted: Vec<Box<str>> = Vec::new();
        for identity in preferred.iter().filter_map(|uri| phone.identity(*uri)) {
            if asserted.iter().all(|other| is_sip(other) != is_sip(identity)) {
                asserted.push(identity.into());
            }
        }
        if asserted.is_empty() {
            asserted.extend(phone.registration.identities.first().cloned());
        }
        Some(ImsCaller { phone: phone.clone(), asserted })
    }

    /// The user part or number of the first asserted identity.
    pub fn user(&self) -> Option<String> {
        let uri = uri_in(self.asserted.first()?)?;
        Some(bare_user(uri.user()?, uri.is_phone()).into_owned())
    }
}

/// A request of a phone on its way to its own core, or its emergency call to a trusted trunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImsHop {
    pub caller: Arc<ImsCaller>,
    /// It follows the Service-Route.
    pub has_route: bool,
}

impl ImsHop {
    /// The values of Route; empty if the request goes to the trunk's peer.
    pub fn service_route(&self) -> &[Box<str>] {
        if self.has_route { &self.caller.phone.registration.service_route } else { &[] }
    }
}

fn uri_in(name: &str) -> Option<UriRef<'_>> {
    NameAddr::from_value(name).ok()?.uri().ok()
}

fn is_same_address(a: UriRef<'_>, b: UriRef<'_>) -> bool {
    a.as_str() == b.as_str() || aor_of(&a).is_some_and(|aor| aor_of(&b) == Some(aor))
}

/// A `tel` URI and a SIP URI with `user=phone` are two forms of one number.
fn is_same_number(a: UriRef<'_>, b: UriRef<'_>) -> bool {
    let numbers = a.user().zip(b.user()).filter(|_| a.is_phone() && b.is_phone());
    numbers.is_some_and(|(a, b)| bare_user(a, true) == bare_user(b, true))
}
