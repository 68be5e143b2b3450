//! The rows of a gateway. Their times are those of the cluster's clock, and all of them expire, so a removed
//! trunk leaves none behind.

use std::time::Duration;

use sbc_table::item_kinds::*;
use sbc_table::{JsonRow, Kind};
use serde::{Deserialize, Serialize};

use crate::address::Pair;
use crate::availability::{Availability, Clients};
use crate::text::Text;

pub(crate) const ALL_KINDS: &[&Kind] =
    &[&XMPP_CONNECTIONS, &XMPP_CONTACTS, &XMPP_REQUESTS, &XMPP_SUBSCRIBERS, &XMPP_WATCHERS];
pub(crate) const REQUEST_TTL: Option<Duration> = Some(Duration::from_secs(30));

/// A request that waits at some node for the holder. The keys sort by time.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum QueuedRequest {
    /// Its sender is refused at `until_ms`.
    Message {
        pair: Pair,
        text: Text,
        until_ms: u64,
    },
    Notify(Notice),
    /// The status of its response.
    Done(u16),
}

/// A NOTIFY about a user.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Notice {
    pub(crate) tag: String,
    pub(crate) dialog: RemoteDialog,
    pub(crate) seq: u32,
    pub(crate) state: SubscriptionState,
    /// The rest of the subscription's lifetime, or the pause before another one.
    pub(crate) seconds: Option<u32>,
}

/// The core's part of the identifiers of a dialog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemoteDialog {
    pub(crate) call_id: String,
    pub(crate) tag: String,
}

/// RFC 6665 §4.1.3
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SubscriptionState {
    Pending,
    Active(Availability),
    /// Another subscription may succeed.
    Interrupted,
    NoResource,
    Rejected,
}

/// The subscription of a phone to a contact. Its key is the gateway's tag.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Watcher {
    pub(crate) pair: Pair,
    /// The node that has had its latest SUBSCRIBE, and so has the core's dialogs.
    pub(crate) node: u64,
    pub(crate) dialog: RemoteDialog,
    /// The URIs of the gateway and of the core in that dialog.
    pub(crate) local: String,
    pub(crate) remote: String,
    pub(crate) event: String,
    /// The address by which the phone knows the contact.
    pub(crate) entity: String,
    pub(crate) began_ms: u64,
    pub(crate) until_ms: u64,
    /// It wants the present state only (RFC 8048 §7.2).
    pub(crate) is_poll: bool,
}

/// All that a user may know of a contact. Without this row its request is pending. The key is that of the pair.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Contact {
    Approved(Clients),
    Refused(EndReason),
}

/// RFC 6665 §4.1.3
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EndReason {
    Rejected,
    NoResource,
    Probation,
}

/// The subscription of a contact to a user, which lasts longer than any dialog. The key is that of the pair.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Subscriber {
    pub(crate) pair: Pair,
    pub(crate) renewed_ms: u64,
}

impl JsonRow for QueuedRequest {
    const KIND: &'static Kind = &XMPP_REQUESTS;
}

impl JsonRow for Watcher {
    const KIND: &'static Kind = &XMPP_WATCHERS;
}

impl JsonRow for Contact {
    const KIND: &'static Kind = &XMPP_CONTACTS;
}

impl JsonRow for Subscriber {
    const KIND: &'static Kind = &XMPP_SUBSCRIBERS;
}
