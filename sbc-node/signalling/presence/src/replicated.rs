//! The presence state that other nodes need, as plain data: the edge encodes it for the replicated
//! table.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::calls::UserCall;
use super::inbox::Envelope;
use super::mwi::Mwi;
use super::pidf::Document;
use super::{Package, WatcherRoute};
use crate::dialog::Dialog;
use crate::registrar::PasswordId;
use crate::user_id::UserId;

/// One row of the replicated table: `None` as its value deletes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The address of record that it is about.
    pub aor: Arc<str>,
    pub value: Value,
    /// The lifetime of the row; `None`: until it is deleted.
    pub ttl: Option<Duration>,
}

/// The value of a row. All but `Calls` are the same whichever node writes them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A subscription, identified by our tag.
    Watcher {
        tag: Arc<str>,
        held: Option<Box<HeldWatcher>>,
    },
    /// The calls of a user on one node; empty deletes the row.
    Calls(Vec<UserCall>),
    /// A published document. The id is the prefix of all its entity tags.
    Publication {
        id: Box<str>,
        held: Option<Box<HeldDocument>>,
    },
    Mwi(Mwi),
    /// A message that waits for its user.
    Message {
        id: u64,
        held: Option<Box<StoredMessage>>,
    },
}

/// A subscription as another node needs it to send the next NOTIFY.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldWatcher {
    pub package: Package,
    /// The subscriber's Event header.
    pub event: Box<str>,
    /// The line key of a subscription to `line-seize`; otherwise 0.
    pub seized_index: u8,
    pub dialog: Dialog,
    /// The user that has subscribed; `None` in rows of earlier releases.
    pub subscriber: Option<UserId>,
    /// The password of that user, if it is a configured one; `None` in rows of earlier releases.
    pub password: Option<PasswordId>,
    pub route: WatcherRoute,
    /// Version of the last document.
    pub version: u32,
    /// The seconds granted by the last SUBSCRIBE; 0 in rows of earlier releases.
    pub lifetime_s: u32,
    /// The expiry of the row. The subscription ends earlier unless it is refreshed.
    pub until_ms: u64,
}

/// A published document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldDocument {
    /// The number of times that the device has renewed or changed it; the suffix of the entity tag.
    pub revision: u32,
    pub document: Document,
    /// The password of the user that has published it; `None` for a server, and in rows of earlier releases.
    pub password: Option<PasswordId>,
    pub published_ms: u64,
    pub until_ms: u64,
}

/// A message that waits for its user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    pub envelope: Envelope,
    /// The keys of the phones that still lack the message.
    pub awaited: Vec<u64>,
    /// A phone has got the message. Until then it is for whichever phones the user has.
    pub is_seen: bool,
    pub content_type: Box<str>,
    pub body: Bytes,
    /// The times at which it was sent and at which it expires, in Unix milliseconds.
    pub sent_ms: u64,
    pub until_ms: u64,
}

/// A row that another node, or an earlier run of this one, has written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    pub row: Row,
    /// The node that wrote it.
    pub node: u64,
    /// The node is gone, and this node takes over its subscriptions.
    pub orphan: bool,
    /// The node is gone.
    pub gone: bool,
}
