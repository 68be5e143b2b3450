//! The rows of one gateway, and all else that its parts share.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use sbc_config::xmpp::XmppConfig;
use sbc_table::item_kinds::XMPP_CONNECTIONS;
use sbc_table::{Claim, NodeMembership, Table, Write};

use crate::address::fingerprint;
use crate::contract::{Counts, Output, Request};
use crate::errors::{Condition, reply_to};
use crate::rows::{Contact, QueuedRequest, Subscriber, Watcher};
use crate::xml::Element;

/// Longer than timer F, after which the core answers for a silent phone.
pub(crate) const STATUS_WITHIN: Duration = Duration::from_secs(40);

pub(crate) struct Shared {
    pub(crate) config: XmppConfig,
    pub(crate) node: u64,
    pub(crate) now: Instant,
    /// The cluster's clock.
    pub(crate) now_ms: u64,
    pub(crate) membership: NodeMembership,
    /// No node has had a connection for longer than a takeover lasts.
    pub(crate) is_down: bool,
    pub(crate) claim: Claim,
    /// The key of the claim, and the key prefix in the tables.
    key: String,
    pub(crate) queued_requests: Table<QueuedRequest>,
    pub(crate) watchers: Table<Watcher>,
    pub(crate) contacts: Table<Contact>,
    pub(crate) subscribers: Table<Subscriber>,
    pub(crate) counts: Counts,
    pub(crate) out: VecDeque<Output>,
    /// The stanzas of this turn, or the errors that wait for a connection.
    pub(crate) unsent: String,
    /// The names with an open write, each with the write that follows it.
    writes: BTreeMap<String, Option<Write>>,
    rng: StdRng,
}

impl Shared {
    pub(crate) fn new(config: XmppConfig, node: u64, now: Instant, seed: u64) -> Shared {
        // With another component or another tenant, the names in the rows would stand for other people.
        let key = fingerprint(&[&config.component, &config.sip_domain]);
        let key_prefix = &format!("{key}/");
        Shared {
            config,
            node,
            now,
            now_ms: 0,
            membership: NodeMembership { has_lease: false, live_nodes: Vec::new() },
            is_down: false,
            claim: Claim::new(&XMPP_CONNECTIONS, &key, node),
            queued_requests: Table::within(key_prefix),
            watchers: Table::within(key_prefix),
            contacts: Table::within(key_prefix),
            subscribers: Table::within(key_prefix),
            key,
            counts: Counts::default(),
            out: VecDeque::new(),
            unsent: String::new(),
            writes: BTreeMap::new(),
            rng: StdRng::seed_from_u64(seed),
        }
    }

    /// The node that has the connection.
    pub(crate) fn holder(&self) -> Option<u64> {
        self.claim.bound_node(&self.key, &self.membership.live_nodes)
    }

    /// A tag that names this node.
    pub(crate) fn new_tag(&mut self) -> String {
        format!("{}-{:016x}", self.node, self.rng.next_u64())
    }

    /// Begins a write, or lets it follow the open one of its name in place of any other.
    pub(crate) fn write(&mut self, write: Write) {
        match self.writes.entry(write.name.clone()) {
            Entry::Occupied(mut next) => *next.get_mut() = Some(write),
            Entry::Vacant(vacant) => {
                vacant.insert(None);
                self.out.push_back(Output::Write(write));
            }
        }
    }

    /// Takes the end of a write. Returns whether it was this gateway's last one of that name.
    pub(crate) fn end_write(&mut self, name: &str) -> bool {
        match self.writes.remove(name) {
            Some(Some(next)) => {
                self.write(next);
                false
            }
            Some(None) => true,
            None => false,
        }
    }

    pub(crate) fn is_open(&self, name: &str) -> bool {
        self.writes.contains_key(name)
    }

    pub(crate) fn open_writes(&self) -> usize {
        self.writes.len()
    }

    pub(crate) fn request(&mut self, request: Request) {
        self.out.push_back(Output::Request(Box::new(request)));
    }

    pub(crate) fn send(&mut self, stanza: &Element) {
        let _ = write!(self.unsent, "{stanza}");
    }

    pub(crate) fn refuse(&mut self, stanza: &Element, condition: Condition) {
        self.counts.refused += 1;
        // RFC 6120 §8.3.1: an answer to an error or a result would begin a loop.
        let needs_answer = match (&*stanza.name, stanza.attribute("type")) {
            (_, "error") => false,
            ("iq", kind) => kind != "result",
            ("presence", kind) => kind == "subscribe",
            (name, _) => name == "message",
        };
        let has_addresses = ["from", "to"].iter().all(|name| !stanza.attribute(name).is_empty());
        if needs_answer && has_addresses {
            self.send(&condition.into_error(reply_to(stanza)));
        }
    }
}
