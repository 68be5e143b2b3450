//! The Route of a request: the values that name the proxy, and the rest (RFC 3261 §16.4).

use super::contacts;
use super::directory::Directory;
use super::token::{ROUTE_TOKEN_MIN, RouteToken};
use crate::net::Flow;
use crate::sip::value::FromValue;
use crate::sip::{HeaderName, Message, NameAddr, UriRef};

/// The shortest URI that can hold a token.
const OWN_URI_MIN: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteFault {
    Malformed,
    /// A value for the proxy has a token that the proxy has not written for this dialog.
    Forged,
}

/// The part of a request's route that ends at the proxy.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RouteSet {
    /// The number of values at the top that name the proxy.
    pub(super) own: usize,
    /// A strict router has put our URI into the Request-URI, and the target into the last value.
    pub(super) is_from_strict_router: bool,
    /// The Request-URI is our Path or a Contact that we have rewritten, and so stands for a registered phone.
    pub(super) is_for_binding: bool,
    /// A value for another element follows the proxy's.
    has_next: bool,
}

impl RouteSet {
    /// Finds the Route values that name the proxy, and verifies the signed token in them or in the Request-URI.
    /// Fails if a value is malformed, or if one for the proxy has an invalid token.
    pub(super) fn read(
        directory: &Directory,
        flow: &Flow,
        request: &Message,
    ) -> Result<(RouteSet, Option<RouteToken>), RouteFault> {
        let mut set = RouteSet::default();
        let open = |text| directory.signer.open_route(text, request, flow.remote);
        let has_route = request.has(HeaderName::Route);
        let mut token: Option<RouteToken> = None;
        let mut last_text = "";
        // Our URI is in the Request-URI after a strict router (RFC 3261 §16.4), or in a request for a binding.
        if request.request_uri_str().len() >= OWN_URI_MIN
            && let Ok(uri) = request.request_uri()
            && let Some(text) = token_in(&uri)
        {
            let is_contact = contacts::is_rewritten(&uri);
            token = open(text);
            match &token {
                // Some registrars put the Path into the Request-URI, and send no Route.
                Some(opened) if opened.is_path() && (is_contact || !has_route) => {
                    set.is_for_binding = true;
                }
                Some(_) if has_route => {
                    set.is_from_strict_router = true;
                    set.target(request).ok_or(RouteFault::Malformed)?;
                }
                None if is_contact && directory.names_us(&uri) => return Err(RouteFault::Forged),
                Some(_) | None => token = None,
            }
            if token.is_some() {
                last_text = text;
            }
        }
        if !has_route {
            return Ok((set, token));
        }
        // Count our values from the top, and stop at the first one for another element.
        for value in set.rest(request) {
            set.has_next = true;
            let uri = uri_of(value).ok_or(RouteFault::Malformed)?;
            // The first value has led the request here, so a name in it names the proxy.
            let is_first = set.own == 0 && (token.is_none() || set.is_for_binding);
            let is_ours = || (is_first && uri.ip().is_none()) || directory.names_us(&uri);
            match token_in(&uri) {
                // The second of two Record-Route values (RFC 5658).
                Some(text) if text == last_text => {}
                Some(text) => {
                    match (open(text), &mut token) {
                        (Some(opened), None) => token = Some(opened),
                        // The dialog spiralled through an element that did not record-route, so two of our
                        // tokens follow each other. The sender comes from the first, and the receiver from the
                        // second.
                        (Some(opened), Some(first)) if first.leads_to(&opened) => {
                            let RouteToken { sender, sender_flow, sender_reach, .. } = *first;
                            *first = opened;
                            first.sender = sender;
                            first.sender_flow = sender_flow;
                            first.sender_reach = sender_reach;
                        }
                        (None, _) if is_ours() => return Err(RouteFault::Forged),
                        (_, _) => break,
                    }
                    last_text = text;
                }
                None if is_ours() => {}
                None => break,
            }
            set.own += 1;
            set.has_next = false;
        }
        Ok((set, token))
    }

    /// The values that the forwarded request keeps.
    pub(super) fn rest(self, request: &Message) -> impl Iterator<Item = &str> {
        let values = request.values(HeaderName::Route);
        let count = match self.is_from_strict_router {
            true => values.clone().count().saturating_sub(1),
            false => usize::MAX,
        };
        values.take(count).skip(self.own)
    }

    pub(super) fn next_route(self, request: &Message) -> Option<UriRef<'_>> {
        if !self.has_next {
            return None;
        }
        uri_of(self.rest(request).next()?)
    }

    /// The URI of the next element: the next Route, or else the target (RFC 3261 §16.6, step 7).
    pub(super) fn next_uri(self, request: &Message) -> Option<UriRef<'_>> {
        self.next_route(request).or_else(|| self.target(request))
    }

    /// The Request-URI as its sender has meant it.
    pub(super) fn target(self, request: &Message) -> Option<UriRef<'_>> {
        match self.is_from_strict_router {
            true => uri_of(request.values(HeaderName::Route).last()?),
            false => request.request_uri().ok(),
        }
    }
}

pub(super) fn uri_of(value: &str) -> Option<UriRef<'_>> {
    NameAddr::from_value(value).ok()?.uri().ok()
}

fn token_in<'a>(uri: &UriRef<'a>) -> Option<&'a str> {
    uri.user().filter(|user| user.len() >= ROUTE_TOKEN_MIN)
}
