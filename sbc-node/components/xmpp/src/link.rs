//! The stream of a component (XEP-0114): its handshake, and the proof that the server still reads it.

use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use sha1::{Digest as _, Sha1};

use crate::contract::Output;
use crate::reader::{BadStream, Reader, StreamPart};
use crate::shared::Shared;
use crate::xml::Element;

pub(crate) const PING: &str = "urn:xmpp:ping";
const PING_ID: &str = "alive";
const PING_EVERY: Duration = Duration::from_secs(10);
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// The reason why a connection is of no further use.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("{0}")]
    Connection(String),
    #[error("it does not speak XMPP: {0}")]
    NotXmpp(#[from] BadStream),
    #[error("no answer within {ANSWER_WITHIN:?}")]
    Silent,
    #[error("it ends the stream with {0:.64}")]
    Refused(String),
    #[error("it has ended the stream")]
    Ended,
    #[error("no majority confirms this node as the holder")]
    Deposed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Connecting,
    Opening,
    Handshaking,
    Ready,
    /// Ready, with a ping under way.
    Pinging,
}

pub(crate) enum LinkEvent {
    /// The server has accepted the component.
    Ready,
    Stanza(Element),
    Unreadable(Element),
}

pub(crate) struct Link {
    phase: Phase,
    /// The end of the phase.
    until: Instant,
    reader: Reader,
}

impl Link {
    pub(crate) fn new(now: Instant) -> Link {
        Link { phase: Phase::Connecting, until: now + ANSWER_WITHIN, reader: Reader::new() }
    }

    pub(crate) fn close(&self, shared: &mut Shared) {
        if self.phase != Phase::Connecting {
            send_ahead(shared, "</stream:stream>".to_owned());
        }
    }

    pub(crate) fn connected(&mut self, shared: &mut Shared) {
        self.phase = Phase::Opening;
        // The configuration has checked that the name needs no escapes.
        let header = format!(
            "<stream:stream xmlns='jabber:component:accept' \
             xmlns:stream='http://etherx.jabber.org/streams' to='{}'>",
            shared.config.component
        );
        send_ahead(shared, header);
    }

    /// Reads up to the next event. `None` once all of `data` is used.
    pub(crate) fn read(
        &mut self,
        shared: &mut Shared,
        data: &mut &[u8],
    ) -> Result<Option<LinkEvent>, Fault> {
        while let Some(part) = self.reader.read(data)? {
            let is_ready = matches!(self.phase, Phase::Ready | Phase::Pinging);
            match part {
                StreamPart::Header(header) => self.shake_hands(shared, header.attribute("id")),
                StreamPart::End => return Err(Fault::Ended),
                StreamPart::Stanza(error) if error.name == "stream:error" => {
                    return Err(Fault::Refused(error.condition().to_owned()));
                }
                StreamPart::Stanza(it) if it.name == "handshake" && !is_ready => {
                    self.rest(shared.now);
                    return Ok(Some(LinkEvent::Ready));
                }
                StreamPart::Stanza(_) | StreamPart::Unreadable(_) if !is_ready => {}
                StreamPart::Stanza(it) if is_own_ping(shared, &it) => self.rest(shared.now),
                StreamPart::Stanza(it) => return Ok(Some(LinkEvent::Stanza(it))),
                StreamPart::Unreadable(it) => return Ok(Some(LinkEvent::Unreadable(it))),
            }
        }
        Ok(None)
    }

    pub(crate) fn work(&mut self, shared: &mut Shared) -> Result<(), Fault> {
        if shared.now < self.until {
            return Ok(());
        }
        if self.phase != Phase::Ready {
            return Err(Fault::Silent);
        }
        // The server routes it back to us, so it needs neither a module nor another domain.
        let own = &shared.config.component;
        let iq = Element::new("iq").with("from", own).with("to", own).with("id", PING_ID);
        shared.send(&iq.with("type", "get").and(Element::new("ping").with("xmlns", PING)));
        self.phase = Phase::Pinging;
        self.until = shared.now + ANSWER_WITHIN;
        Ok(())
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.until
    }

    /// XEP-0114 §3
    fn shake_hands(&mut self, shared: &mut Shared, stream_id: &str) {
        let digest = Sha1::digest([stream_id, shared.config.secret.expose()].concat());
        send_ahead(shared, format!("<handshake>{}</handshake>", HEXLOWER.encode(&digest)));
        self.phase = Phase::Handshaking;
    }

    fn rest(&mut self, now: Instant) {
        self.phase = Phase::Ready;
        self.until = now + PING_EVERY;
    }
}

fn is_own_ping(shared: &Shared, stanza: &Element) -> bool {
    stanza.attribute("id") == PING_ID && stanza.attribute("from") == shared.config.component
}

/// Passes the stanzas that wait, none of which may leave before the handshake is accepted.
fn send_ahead(shared: &mut Shared, xml: String) {
    shared.out.push_back(Output::Send(xml.into()));
}
