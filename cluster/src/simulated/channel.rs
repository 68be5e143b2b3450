//! The channel of a simulated member. Its decisions are the shipped ones, of `channel/removal.rs`,
//! `channel/validity.rs` and `channel/address_book.rs`. Connections are stand-ins: a handshake takes no time,
//! a certificate is only its validity, and keepalives carry the hints of the search for a missing peer.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::{AlertDescription, CertificateError, Error};
use rustls_pki_types::UnixTime;
use sbc_proto::cluster::v1 as pb;
use tokio::sync::broadcast;
use tonic::Status;

use crate::channel::address_book::AddressBook;
use crate::channel::removal::{Admission, REMOVED_SEND};
use crate::channel::validity::{self, Faults, Times, Validity};
use crate::channel::{FIRST_UPKEEP, UPKEEP_EVERY};
use crate::clock;
use crate::event::Event;
use crate::raft_node::{LeaseCell, Time};
use crate::state::Tables;
use crate::types::NodeId;

/// The interval of keepalives, and the silence that ends a stream.
const PING_EVERY: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// One end of a handshake. Every packet has its sender's, so that any packet can open a stream.
#[derive(Clone)]
pub(super) struct Greeting {
    pub(super) address: Arc<str>,
    /// The boot number at the start of the process; `None` for a request outside the streams.
    pub(super) process: Option<u64>,
    pub(super) certificate: Validity,
    wall_ms: u64,
    cluster_ms: u64,
}

impl Greeting {
    fn verify(&self, other: &Greeting) -> Result<(), Error> {
        let Validity { not_before_s, not_after_s } = other.certificate;
        let check = |at: UnixTime| match at.as_secs().cast_signed() {
            at_s if at_s < not_before_s => Err(CertificateError::NotValidYet.into()),
            at_s if at_s > not_after_s => Err(CertificateError::Expired.into()),
            _ => Ok(()),
        };
        let wall = UnixTime::since_unix_epoch(Duration::from_millis(self.wall_ms));
        validity::verify(wall, self.cluster_ms, check)
    }
}

/// The reason why a packet is not admitted.
pub(super) enum Rebuff {
    Handshake,
    /// The sender gets this error.
    Refusal(Status),
}

struct Stream {
    address: Arc<str>,
    process: u64,
    heard_at: Time,
    removed_since: Option<Time>,
}

/// The addresses that a member knows before it has read its tables.
pub(super) struct Network {
    pub(super) address: String,
    pub(super) seeds: Vec<String>,
    /// The members that the answer to its join has named. Only its first start knows them.
    pub(super) first_members: Vec<(NodeId, String)>,
}

pub(super) struct Channel {
    id: NodeId,
    tables: Arc<RwLock<Tables>>,
    admission: Admission,
    reports: broadcast::Receiver<Event>,
    own: Greeting,
    pub(super) faults: Faults,
    book: AddressBook,
    seeds: Vec<String>,
    /// The working addresses that each peer has named last.
    hints: BTreeMap<NodeId, Vec<String>>,
    incoming: BTreeMap<NodeId, Stream>,
    upkeep_at: Time,
    ping_at: Time,
    drop_removed_at: Option<Time>,
}

impl Channel {
    pub(super) fn open(
        (id, boot): (NodeId, u64),
        tables: Arc<RwLock<Tables>>,
        certificate: Validity,
        network: Network,
        lease: LeaseCell,
    ) -> Channel {
        let (events, reports) = broadcast::channel(1);
        let cluster_ms = tables.read().unix_ms();
        let mut book = AddressBook::new(id, network.address.clone());
        for (member, address) in &network.first_members {
            book.offer(*member, address, false);
        }
        Channel {
            id,
            tables,
            admission: Admission::new(id, events, lease),
            reports,
            own: Greeting {
                address: network.address.into(),
                process: Some(boot),
                certificate,
                wall_ms: clock::wall_ms(),
                cluster_ms,
            },
            faults: Faults::default(),
            book,
            seeds: network.seeds,
            hints: BTreeMap::new(),
            incoming: BTreeMap::new(),
            upkeep_at: clock::now() + FIRST_UPKEEP,
            ping_at: clock::now(),
            drop_removed_at: None,
        }
    }

    pub(super) fn greeting(&self) -> Greeting {
        self.own.clone()
    }

    /// The addresses for the next start.
    pub(super) fn into_network(self) -> Network {
        let address = self.own.address.to_string();
        Network { address, seeds: self.seeds, first_members: Vec::new() }
    }

    pub(super) fn address_of(&self, peer: NodeId) -> Option<String> {
        self.book.peers().find(|(id, _)| *id == peer).map(|(_, address)| address.to_owned())
    }

    pub(super) fn knows(&self, peer: NodeId) -> bool {
        self.book.peers().any(|(id, _)| id == peer)
    }

    /// The peers whose packets have lately come from the address at which they are called.
    fn connected(&self) -> BTreeSet<NodeId> {
        let is_connected = |(id, address): &(NodeId, &str)| {
            let stream = self.incoming.get(id);
            stream.is_some_and(|it| {
                *it.address == **address && clock::now() < it.heard_at + SILENCE_MAX
            })
        };
        self.book.peers().filter(is_connected).map(|(id, _)| id).collect()
    }

    pub(super) fn working_addresses(&self) -> Vec<String> {
        self.book.working(&self.connected())
    }

    pub(super) fn note_hints(&mut self, from: NodeId, addresses: Vec<String>) {
        self.hints.insert(from, addresses);
    }

    /// The correction of this member's row, if that has another address.
    pub(super) fn own_row_update(&self) -> Option<pb::UpdateNode> {
        let tables = self.tables.read();
        let row = tables.node(self.id).filter(|row| *row.address != *self.own.address)?;
        let address = self.own.address.to_string();
        Some(pb::UpdateNode { id: self.id.0, address, software: row.software.clone() })
    }

    pub(super) fn set_peers(&mut self, leaving: BTreeSet<NodeId>) {
        let tables = self.tables.read();
        if tables.members().next().is_none() {
            return;
        }
        self.admission.follow(&tables, leaving);
        if self.book.peers().any(|(id, _)| self.admission.is_removed(id, &tables)) {
            self.drop_removed_at.get_or_insert(clock::now() + REMOVED_SEND);
        }
        let connected = self.connected();
        for (id, address) in self.book.changed_rows(&tables) {
            self.book.offer(id, &address, connected.contains(&id));
        }
    }

    /// Does what is due. Returns the peers that get a keepalive now, each at its address and at those
    /// of the search.
    pub(super) fn run(&mut self) -> Vec<(NodeId, String)> {
        let now = clock::now();
        self.own.wall_ms = clock::wall_ms();
        if self.upkeep_at <= now {
            self.upkeep_at = now + UPKEEP_EVERY;
            self.keep_certificate_valid();
            self.admission.forget_report();
        }
        if self.drop_removed_at.take_if(|at| *at <= now).is_some() {
            let tables = self.tables.read();
            self.book.retain(|id| !self.admission.is_removed(id, &tables));
        }
        if now < self.ping_at {
            return Vec::new();
        }
        self.ping_at = now + PING_EVERY;
        let hints = self.hints.values().flatten().chain(&self.seeds).cloned().collect();
        let known = self.book.peers().map(|(id, address)| (id, address.to_owned()));
        known.chain(self.book.attempts(&self.connected(), hints)).collect()
    }

    fn keep_certificate_valid(&mut self) {
        let tables = self.tables.read();
        self.own.cluster_ms = tables.unix_ms();
        let times = Times::now(self.own.cluster_ms);
        // The key of the CA comes with the tables.
        if self.own.certificate.is_due(times) && tables.members().next().is_some() {
            self.own.certificate = self.own.certificate.renewed(times);
        }
    }

    pub(super) fn admit(&mut self, from: NodeId, greeting: &Greeting) -> Result<(), Rebuff> {
        let (now, tables) = (clock::now(), self.tables.read());
        let is_open = |stream: &&mut Stream| {
            Some(stream.process) == greeting.process && now < stream.heard_at + SILENCE_MAX
        };
        if let Some(stream) = self.incoming.get_mut(&from).filter(is_open) {
            stream.heard_at = now;
            let checked = self.admission.check_frame(from, &tables, &mut stream.removed_since);
            return checked.map_err(Rebuff::Refusal);
        }
        self.own.wall_ms = clock::wall_ms();
        // The caller checks first, and its alert ends the handshake.
        let alert = |_| Error::AlertReceived(AlertDescription::CertificateExpired);
        let handshake = greeting.verify(&self.own).map_err(alert);
        if let Err(error) = handshake.and_then(|()| self.own.verify(greeting)) {
            self.faults.note_handshake(&io::Error::other(error));
            return Err(Rebuff::Handshake);
        }
        self.admission.check_caller(from, &tables).map_err(Rebuff::Refusal)?;
        if let Some(process) = greeting.process {
            let address = Arc::clone(&greeting.address);
            self.book.offer(from, &address, false);
            self.incoming
                .insert(from, Stream { address, process, heard_at: now, removed_since: None });
        }
        Ok(())
    }

    pub(super) fn note_refusal(&self, status: &Status) {
        self.admission.note_refusal(status);
    }

    /// The report of this node's own removal.
    pub(super) fn poll(&mut self) -> Option<Event> {
        self.reports.try_recv().ok()
    }
}
