//! The work of the holder on a connection that the server has accepted: it carries out the queued requests, and gives
//! each stanza to its part.
//!
//! XMPP confirms no message. So a ping to the recipient follows each. The server keeps their order (RFC 6120
//! §10.1), and any answer to the ping proves that the message has not bounced.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::address::{Jid, Pair};
use crate::contacts::Contacts;
use crate::deliveries::Deliveries;
use crate::errors::{Condition, reply_to, status_of};
use crate::link::PING;
use crate::rows::{QueuedRequest, REQUEST_TTL};
use crate::shared::Shared;
use crate::subscribers::Subscribers;
use crate::xml::Element;

const DISCO: &str = "http://jabber.org/protocol/disco#info";
const WRITE_AGAIN_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct Session {
    pub(crate) contacts: Contacts,
    pub(crate) subscribers: Subscribers,
    /// The messages without a verdict, by the keys of their queued requests, which are their ids too.
    unconfirmed: BTreeMap<String, Pair>,
}

impl Session {
    pub(crate) fn new(shared: &mut Shared) -> Session {
        let mut session = Session {
            contacts: Contacts::new(shared),
            subscribers: Subscribers::new(shared),
            unconfirmed: BTreeMap::new(),
        };
        for key in Vec::from_iter(shared.queued_requests.keys_from("").map(str::to_owned)) {
            session.request_changed(shared, &key);
        }
        session
    }

    pub(crate) fn request_changed(&mut self, shared: &mut Shared, key: &str) {
        match shared.queued_requests.get(key) {
            Some(QueuedRequest::Message { pair, text, until_ms }) if shared.now_ms < until_ms => {
                shared.send(&text.fill(pair.stanza("message", &shared.config).with("id", key)));
                let iq = pair.stanza("iq", &shared.config).with("id", key).with("type", "get");
                shared.send(&iq.and(Element::new("ping").with("xmlns", PING)));
                self.unconfirmed.insert(key.to_owned(), pair);
            }
            Some(QueuedRequest::Notify(notice)) => {
                let status = self.subscribers.notified(shared, notice);
                finish(shared, key, status);
            }
            Some(QueuedRequest::Message { .. } | QueuedRequest::Done(_)) | None => {
                self.unconfirmed.remove(key);
            }
        }
    }

    pub(crate) fn write_failed(&mut self, shared: &Shared, name: &str) {
        let at = shared.now + WRITE_AGAIN_AFTER;
        if let Some(key) = shared.contacts.key(name) {
            self.contacts.write_again(key, at);
        } else if let Some(key) = shared.subscribers.key(name) {
            self.subscribers.write_again(key, at);
        }
    }

    pub(crate) fn receive(
        &mut self,
        shared: &mut Shared,
        deliveries: &mut Deliveries,
        stanza: &Element,
    ) {
        let pair = Pair::of_stanza(stanza, &shared.config);
        let result = match (&*stanza.name, stanza.attribute("type")) {
            ("message", "error") => return self.confirm(shared, stanza, status_of(stanza)),
            ("iq", "error") if is_unreachable(stanza) => {
                return self.confirm(shared, stanza, status_of(stanza));
            }
            ("iq", "result" | "error") => return self.confirm(shared, stanza, 200),
            ("iq", _) => answer_query(shared, stanza),
            ("message", "groupchat") => Err(Condition::UNAVAILABLE),
            ("message", _) => pair.and_then(|pair| deliveries.add(shared, &pair, stanza)),
            ("presence", "subscribe" | "probe") => {
                pair.map(|pair| self.subscribers.subscribe(shared, &pair, stanza))
            }
            ("presence", "unsubscribe") => {
                pair.map(|pair| self.subscribers.unsubscribe(shared, &pair))
            }
            ("presence", _) => pair.map(|pair| self.contacts.receive(shared, &pair, stanza)),
            _ => Ok(()),
        };
        if let Err(condition) = result {
            shared.refuse(stanza, condition);
        }
    }

    pub(crate) fn work(&mut self, shared: &mut Shared) {
        self.contacts.work(shared);
        self.subscribers.work(shared);
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.contacts.deadline().into_iter().chain(self.subscribers.deadline()).min()
    }

    /// Takes a bounce or a pong. Only the recipient, its server and the component's own one may send it.
    fn confirm(&mut self, shared: &mut Shared, stanza: &Element, status: u16) {
        let key = stanza.attribute("id");
        let Some(pair) = self.unconfirmed.get(key) else { return };
        let (from, to) = (Jid::parse(stanza.attribute("from")), Jid::parse(&pair.contact));
        let is_recipient = from.domain == to.domain && [to.local, ""].contains(&from.local);
        if is_recipient || from.domain == shared.config.component {
            self.unconfirmed.remove(key);
            finish(shared, key, status);
        }
    }
}

fn is_unreachable(error: &Element) -> bool {
    error.child("error").is_some_and(|it| it.condition().starts_with("remote-server-"))
}

fn finish(shared: &mut Shared, key: &str, status: u16) {
    shared.write(shared.queued_requests.put(key, &QueuedRequest::Done(status), REQUEST_TTL));
}

/// RFC 6120 §8.2.3: every query gets an answer. None says whether a user exists.
fn answer_query(shared: &mut Shared, iq: &Element) -> Result<(), Condition> {
    if !shared.config.domains.contains(&Jid::parse(iq.attribute("from")).domain) {
        return Err(Condition::FORBIDDEN);
    }
    let query = iq.children.first().filter(|_| iq.attribute("type") == "get");
    let query = query.filter(|it| it.attribute("node").is_empty());
    let result = reply_to(iq).with("type", "result");
    let answer = match query.map_or("", |it| it.attribute("xmlns")) {
        PING => result,
        DISCO => {
            let identity = match Jid::parse(iq.attribute("to")).local {
                "" => Element::new("identity").with("category", "gateway").with("type", "simple"),
                _ => Element::new("identity").with("category", "client").with("type", "phone"),
            };
            let features = [DISCO, PING].map(|name| Element::new("feature").with("var", name));
            let query = Element::new("query").with("xmlns", DISCO).and(identity);
            result.and(features.into_iter().fold(query, Element::and))
        }
        // Clients ask each contact for its vCard and its keys, so this is not counted as a refusal.
        _ => Condition::UNAVAILABLE.into_error(reply_to(iq)),
    };
    shared.send(&answer);
    Ok(())
}
