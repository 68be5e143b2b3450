//! Reads the facts that routing needs from a SIP request, for the B2BUA and the proxy alike.

use super::{Phones, Reject, RouteQuery, Table, Trunk};
use crate::sip::value::FromValue;
use crate::sip::{HeaderName, Message, NameAddr, Scheme, UriRef};

/// The number of P-Asserted-Identity values that are screened; RFC 3325 §9.1 allows two.
const IDENTITIES_MAX: usize = 4;

/// The reason why routing cannot read a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unroutable {
    MalformedUri,
    MalformedParty,
    UnknownScheme,
}

impl Unroutable {
    /// The status and the reason phrase of the response. An empty phrase stands for the usual one.
    pub fn response(self) -> (u16, &'static str) {
        match self {
            Unroutable::MalformedUri => (400, "Bad Request: malformed URI"),
            Unroutable::MalformedParty => (400, ""),
            Unroutable::UnknownScheme => (416, ""),
        }
    }
}

impl<'m> RouteQuery<'m> {
    /// The names in a request that the peer of `trunk` has written.
    ///
    /// # Errors
    /// A URI that routing needs is malformed, or has an unknown scheme.
    pub fn read(message: &'m Message, trunk: &Trunk, unix_s: u64) -> Result<Self, Unroutable> {
        let bad = |_| Unroutable::MalformedUri;
        let ruri = message.request_uri().map_err(bad)?;
        let from = message.from().map_err(|_| Unroutable::MalformedParty)?.uri().map_err(bad)?;
        let to = message.to().map_err(|_| Unroutable::MalformedParty)?.uri().map_err(bad)?;
        if ruri.scheme() == Scheme::Other && ruri.service().is_none() {
            return Err(Unroutable::UnknownScheme);
        }
        let pai = match trunk.config.is_believed_for(HeaderName::PAssertedIdentity) {
            true => message.first::<NameAddr<'_>>(HeaderName::PAssertedIdentity).ok().flatten(),
            false => None,
        };
        let pai = pai.and_then(|p| p.uri().ok());
        let event = message.header(HeaderName::Event);
        Ok(RouteQuery {
            method: message.method(),
            event: event.map(|event| event.split(';').next().unwrap_or(event).trim()),
            call_id: message.header(HeaderName::CallId).unwrap_or(""),
            ruri_user: called(ruri),
            ruri_host: ruri.host(),
            from_user: from.user().unwrap_or(""),
            from_host: from.host(),
            to_user: called(to),
            pai_user: pai.and_then(|p| p.user()),
            // `rn` may be a parameter of the number or of the whole URI.
            routing_number: ruri.number_params().get("rn").or_else(|| ruri.params().get("rn")),
            phones: Phones {
                ruri: ruri.is_phone(),
                from: from.is_phone(),
                to: to.is_phone(),
                pai: pai.is_some_and(|p| p.is_phone()),
            },
            unix_s,
            ..RouteQuery::default()
        })
    }
}

/// The service URN or the user part of a called URI.
pub fn called(uri: UriRef<'_>) -> &str {
    uri.service().or(uri.user()).unwrap_or("")
}

impl Table {
    /// Looks for a blocked number in From and P-Asserted-Identity. An identity counts also from an untrusted
    /// trunk: it can only harm its sender.
    ///
    /// # Errors
    /// The caller is blocked.
    pub fn screen_request(&self, source: &Trunk, message: &Message) -> Result<(), Reject> {
        if self.rows().blocked.is_empty() {
            return Ok(());
        }
        let from = message.from().ok().and_then(|from| from.uri().ok());
        let asserted = message.values(HeaderName::PAssertedIdentity).take(IDENTITIES_MAX);
        let asserted = asserted.filter_map(|value| NameAddr::from_value(value).ok()?.uri().ok());
        for uri in from.into_iter().chain(asserted) {
            self.screen_caller(source, uri.user().unwrap_or(""))?;
            if let Some(global) = in_context(uri) {
                self.screen_caller(source, &global)?;
            }
        }
        Ok(())
    }
}

/// The global form of a local number whose `phone-context` is a prefix (RFC 3966 §5.1.5).
pub(super) fn in_context(uri: UriRef<'_>) -> Option<String> {
    let context = uri.number_params().get("phone-context").filter(|c| c.starts_with('+'))?;
    let local = uri.user()?;
    Some(format!("{context}{}", local.strip_prefix('0').unwrap_or(local)))
}
