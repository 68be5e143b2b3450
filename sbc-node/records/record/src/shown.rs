//! A CDR for views: without the placeholders of internal peers, and with their names.

use std::borrow::Cow;
use std::fmt;
use std::net::SocketAddr;
use std::ops::Deref;

use sbc_cdr_words::read::QueueOutcome;

use crate::peers::{self, InternalPeer, PeerKind, PeerNames, WAITING_ROOM_TRUNK};
use crate::record::{CallRecord, Side};

/// The status with which an SMSC refuses every call.
const NOT_A_MESSAGE: u16 = 405;

/// Stories, findings and the history take only this type. It reads as a [`CallRecord`] in which an
/// internal peer has no address, and a queue no trunk. [`ShownCall::endpoint`] says who is there.
#[derive(Clone, Debug)]
pub struct ShownCall {
    record: CallRecord,
    internal_peers: Vec<InternalPeer>,
    has_waited: bool,
}

/// One end of a call, or of an attempt. It prints as a part of a sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEndpoint<'a> {
    /// The trunk is empty for an unknown source.
    Sip {
        trunk: &'a str,
        peer: Option<SocketAddr>,
    },
    Internal(&'a InternalPeer),
}

impl ShownCall {
    pub fn new(mut record: CallRecord, names: &PeerNames) -> ShownCall {
        let internal_peers = internal_peers(&record, names);
        // A tenant's form of a CDR has no names of trunks.
        let has_waited = record.b.as_ref().is_some_and(|leg| leg.trunk == WAITING_ROOM_TRUNK)
            || record.queue.as_ref().is_some_and(|queue| queue.wait_ms > 0);
        // The URIs of a call may be those of a bot that has transferred it.
        if !internal_peers.is_empty() || record.transfer_of.is_some() {
            remove_placeholders(&mut record);
        }
        ShownCall { record, internal_peers, has_waited }
    }

    pub fn internal_peers(&self) -> &[InternalPeer] {
        &self.internal_peers
    }

    /// The queue or the slot that the call has come to, or that has made it.
    pub fn room(&self) -> Option<&InternalPeer> {
        self.internal_peers.iter().find(|peer| !peer.kind.is_gateway())
    }

    /// The time in a queue or a slot, if the call is a caller's wait.
    pub fn wait_ms(&self) -> Option<u64> {
        (self.has_waited && self.is_answered()).then_some(self.duration_ms)
    }

    /// The sides that send media. A queue sends none: the relay plays its music.
    pub fn senders(&self) -> &'static [Side] {
        // A third party that listens may have muted its phone.
        if self.record.third_party_of.is_some() {
            return &[];
        }
        if self.has_waited { &[Side::Caller] } else { &Side::BOTH }
    }

    /// The endpoint of a leg or an attempt of this call.
    pub fn endpoint<'a>(&'a self, trunk: &'a str, peer: Option<SocketAddr>) -> CallEndpoint<'a> {
        let is_there = |own: &&InternalPeer| match own.kind.is_gateway() {
            true => own.name == trunk,
            false => trunk.is_empty(),
        };
        match self.internal_peers.iter().find(is_there) {
            Some(internal) if peer.is_none() => CallEndpoint::Internal(internal),
            Some(_) | None => CallEndpoint::Sip { trunk, peer },
        }
    }

    /// `None` for the called side of a call that tried no target.
    pub fn endpoint_of(&self, side: Side) -> Option<CallEndpoint<'_>> {
        self.leg(side).map(|leg| self.endpoint(&leg.trunk, leg.peer))
    }
}

/// For readers that have no configuration.
impl From<CallRecord> for ShownCall {
    fn from(record: CallRecord) -> ShownCall {
        ShownCall::new(record, &PeerNames::default())
    }
}

impl Deref for ShownCall {
    type Target = CallRecord;

    fn deref(&self) -> &CallRecord {
        &self.record
    }
}

fn internal_peers(record: &CallRecord, names: &PeerNames) -> Vec<InternalPeer> {
    let mut all: Vec<InternalPeer> = Vec::new();
    let mut has_room = false;
    for (trunk, peer) in record.ends() {
        if trunk == WAITING_ROOM_TRUNK {
            has_room = true;
        } else if peer.is_some_and(|peer| peers::is_internal_peer(trunk, peer))
            && all.iter().all(|it| it.name != trunk)
        {
            let mut attempts = record.attempts.iter().filter(|attempt| attempt.trunk == trunk);
            let is_smsc = attempts.any(|attempt| attempt.status == NOT_A_MESSAGE);
            let kind = if is_smsc { PeerKind::Smsc } else { PeerKind::Bot };
            all.push(
                names.gateway(trunk).cloned().unwrap_or_else(|| InternalPeer::new(kind, trunk)),
            );
        }
    }
    match &record.queue {
        Some(queue)
            if matches!(queue.outcome, QueueOutcome::Retrieved | QueueOutcome::Returned) =>
        {
            all.push(InternalPeer::new(PeerKind::Slot, &queue.name));
        }
        Some(queue) => all.push(names.room(&queue.name)),
        None if let Some(watched) = &record.third_party_of => {
            all.push(InternalPeer::new(PeerKind::Mixer, watched));
        }
        None if has_room => all.push(names.room("")),
        None => {}
    }
    all
}

fn remove_placeholders(record: &mut CallRecord) {
    let legs = [&mut record.a].into_iter().chain(&mut record.b);
    for (leg, side) in legs.zip(Side::BOTH) {
        if !clear(&mut leg.trunk, &mut leg.peer) {
            continue;
        }
        leg.media_address = None;
        leg.our_media_address = None;
        for stream in &mut record.media {
            match side {
                Side::Caller => stream.a.latched = None,
                Side::Callee => stream.b.latched = None,
            }
        }
    }
    for attempt in &mut record.attempts {
        clear(&mut attempt.trunk, &mut attempt.peer);
    }
    record.source.take_if(|source| peers::is_internal_peer(&record.a.trunk, *source));
    record.trunk.take_if(|trunk| trunk == WAITING_ROOM_TRUNK);
    let texts = [&mut record.dialled, &mut record.from, &mut record.to].into_iter();
    let uris = record.contacts.iter_mut().map(|contact| &mut contact.uri);
    for text in texts.chain(uris).chain(&mut record.hangup) {
        if let Cow::Owned(shown) = peers::without_addresses(text) {
            *text = shown;
        }
    }
}

/// Returns whether the peer was internal.
fn clear(trunk: &mut String, peer: &mut Option<SocketAddr>) -> bool {
    let was_internal = peer.take_if(|peer| peers::is_internal_peer(trunk, *peer)).is_some();
    if trunk == WAITING_ROOM_TRUNK {
        trunk.clear();
    }
    was_internal
}

impl<'a> CallEndpoint<'a> {
    /// The name of the trunk, the queue or the slot.
    pub fn name(self) -> &'a str {
        match self {
            CallEndpoint::Sip { trunk, .. } => trunk,
            CallEndpoint::Internal(peer) => &peer.name,
        }
    }

    /// The address as a ladder has it; empty if there is none.
    pub fn address(self) -> String {
        match self {
            CallEndpoint::Sip { peer, .. } => peer.map(|peer| peer.to_string()).unwrap_or_default(),
            CallEndpoint::Internal(peer) => peer.address().to_owned(),
        }
    }
}

/// `trunk carrier (192.0.2.1:5060)`, `the bot of trunk survey (wss://example.com/)`, `queue 600@example.com`.
impl fmt::Display for CallEndpoint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = match self {
            CallEndpoint::Sip { trunk: "", .. } => {
                f.write_str("an unknown source").map(|()| self.address())
            }
            CallEndpoint::Sip { trunk, .. } => write!(f, "trunk {trunk}").map(|()| self.address()),
            CallEndpoint::Internal(InternalPeer { kind, name, server, .. })
                if kind.is_gateway() =>
            {
                write!(f, "the {} of trunk {name}", kind.as_str()).map(|()| server.clone())
            }
            CallEndpoint::Internal(room) => return f.write_str(&room.title()),
        }?;
        if address.is_empty() { Ok(()) } else { write!(f, " ({address})") }
    }
}
