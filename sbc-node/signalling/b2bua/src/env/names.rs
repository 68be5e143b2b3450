//! Our Via and Contact for each listener, written once: nearly every message that we send has one
//! of them, and most of their text never changes.

use std::ops::Deref;
use std::sync::Arc;

use crate::contract::Config;
use crate::ids::Branch;
use crate::net::{Host, InterfaceId, Listener, Transport};
use crate::sip::{Builder, HeaderName, MAX_FORWARDS, Method};
use crate::text::push_number;

/// The configuration in force, with our Via and Contact for each of its listeners.
pub struct Settings {
    config: Arc<Config>,
    /// By interface.
    names: Vec<Vec<Names>>,
}

/// Our Via and Contact for one listener.
#[derive(Debug, Default)]
pub(crate) struct Names {
    via: Box<str>,
    contact: Box<str>,
    /// The Contact of a dialog of `sips:` URIs.
    secure: Box<str>,
}

impl Deref for Settings {
    type Target = Arc<Config>;

    fn deref(&self) -> &Arc<Config> {
        &self.config
    }
}

impl Settings {
    pub fn new(config: Arc<Config>) -> Self {
        let names = |l: &Listener| Names {
            via: via(l).into(),
            contact: contact(l, false).into(),
            secure: contact(l, true).into(),
        };
        let names = config.interfaces.iter().map(|i| i.listeners.iter().map(names).collect());
        Settings { names: names.collect(), config }
    }

    /// Our Via and Contact for a listener of this configuration.
    pub(crate) fn names(&self, id: InterfaceId, listener: &Listener) -> Option<&Names> {
        let at = usize::from(id.0);
        let listeners = &self.config.interfaces.get(at)?.listeners;
        let position = listeners.iter().position(|l| std::ptr::eq(l, listener))?;
        self.names.get(at)?.get(position)
    }
}

impl Names {
    /// The topmost Via up to the branch: `SIP/2.0/UDP host:port;branch=`.
    pub(crate) fn via(&self) -> &str {
        &self.via
    }

    /// Our Contact: see [`contact`].
    pub(crate) fn contact(&self, secure: bool) -> &str {
        if secure { &self.secure } else { &self.contact }
    }
}

/// Begins a request of the SBC itself that belongs to no call: its first line, Via and Max-Forwards.
pub fn begin_own_request(
    method: &Method,
    uri: &str,
    listener: &Listener,
    branch: Branch,
) -> Builder {
    begin_own_request_with(method, uri, listener, branch, "")
}

/// Like [`begin_own_request`], with further parameters of Via.
pub(crate) fn begin_own_request_with(
    method: &Method,
    uri: &str,
    listener: &Listener,
    branch: Branch,
    params: &str,
) -> Builder {
    let mut out = Builder::request(method, uri);
    out.header(HeaderName::Via, format_args!("{}{branch};rport{params}", via(listener)))
        .header(HeaderName::MaxForwards, MAX_FORWARDS);
    out
}

fn via(listener: &Listener) -> String {
    let mut text = String::with_capacity(64);
    text.push_str("SIP/2.0/");
    text.push_str(listener.transport.via_token());
    text.push(' ');
    if listener.transport.is_fronted() {
        // It advertises the front, which needs the cell's own address for responses.
        text.push_str(&listener.local.to_string());
    } else {
        listener.advertise_host.push_to(&mut text);
        text.push(':');
        push_number(&mut text, listener.advertise_port);
    }
    text.push_str(";branch=");
    text
}

/// `<sip:host:port;transport=…>`; `sips:` where the dialog is secure.
fn contact(listener: &Listener, secure: bool) -> String {
    contact_at(listener, "", &listener.advertise_host, "", secure)
}

/// Like [`contact`], with a user part unless that is empty, another host and further parameters.
pub(crate) fn contact_at(
    listener: &Listener,
    user: &str,
    host: &Host,
    params: &str,
    secure: bool,
) -> String {
    let mut text = String::with_capacity(64);
    text.push_str(if secure { "<sips:" } else { "<sip:" });
    if !user.is_empty() {
        text.push_str(user);
        text.push('@');
    }
    host.push_to(&mut text);
    text.push(':');
    push_number(&mut text, listener.advertise_port);
    // `sips:` already means TLS, and `transport=tls` is deprecated (RFC 3261 §26.2.2).
    let is_implied = secure && listener.transport.plain() == Transport::Tls;
    if !is_implied && let Some(transport) = listener.transport.uri_param() {
        text.push_str(";transport=");
        text.push_str(transport);
    }
    text.push_str(params);
    text.push('>');
    text
}
