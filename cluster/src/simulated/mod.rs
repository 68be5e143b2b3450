//! A cluster node without threads, sockets or files, for simulations in other crates. The rest of
//! the node uses it through an ordinary [`Handle`].
//!
//! Call order: [`Member::receive`] and [`Member::sync`] as packets arrive and the disk completes,
//! then [`Member::run`]. Call that again after [`Member::due_in`], and after any use of the handle.
//! Time is that of the process's clocks, which the simulation controls.

mod channel;
pub(crate) mod disk;
mod mtu;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};

use bytes::Bytes;
use channel::{Channel, Greeting, Network, Rebuff};
use disk::{CLUSTER, Disk};
pub use mtu::LogConnection;
use parking_lot::Mutex;
use sbc_proto::cluster::v1::command::Op;
use sbc_proto::cluster::v1::{self as pb, DeathNotice};
use tokio::sync::{broadcast, watch};
use tonic::Status;

use crate::channel::pki::SECRET;
use crate::channel::validity::{NODE_DAYS, Times, Validity};
use crate::clock;
use crate::cluster::core_config;
use crate::command::Command;
use crate::config::Config;
use crate::driver::DISK_RETRY;
use crate::event::Event;
use crate::handle::{Handle, Shared};
use crate::mailbox::{Inbox, Mailbox, Message, Reply};
use crate::raft_node::{
    Input, LeaseCell, Output, ProposeError, RaftNode, ReplyId, Time, is_urgent,
};
use crate::state::{FORMAT_VERSION, Node, Position, Tables};
use crate::types::{CommandResult, NodeId, Table};

/// The length of each queue. A queue is allocated in full at every start, and simulated loads are
/// small.
const QUEUE_MAX: usize = 512;
const TOKEN_TTL_MS: u64 = 3_600_000;

/// The disk of a member that does not run.
pub struct Volume {
    id: NodeId,
    disk: Disk,
    certificate: Validity,
    network: Network,
}

impl Volume {
    /// The disks of a cluster whose members have the ids 1, 2, 3 and so on. `members` has their names, and
    /// whether each is a witness. Their certificates are `age_days` old.
    pub fn of_new_cluster(members: &[(&str, bool)], age_days: i64) -> Vec<Volume> {
        let row = |&(name, witness): &(&str, bool)| Node {
            witness,
            ..Node::founder(name.to_owned(), format!("{name}:1"), FORMAT_VERSION)
        };
        let members: Vec<_> = (1..).map(NodeId).zip(members.iter().map(row)).collect();
        let ids: Vec<NodeId> = members.iter().map(|(id, _)| *id).collect();
        let mut tables = Tables::genesis(CLUSTER, &members);
        tables.preset(SECRET, b"the secret of a simulated cluster");
        let position = Position::genesis(&ids);
        let volume = |(id, row): &(NodeId, Node)| Volume {
            id: *id,
            disk: Disk::first(&tables, &position),
            certificate: Validity::lasting(NODE_DAYS - age_days, Times::now(0)),
            network: Network {
                address: row.address.clone(),
                seeds: Vec::new(),
                first_members: Vec::new(),
            },
        };
        members.iter().map(volume).collect()
    }

    /// Asks a member to admit the node `name`, and returns its empty disk. `None` if the node has to try
    /// again, with the same `token`.
    pub async fn of_joining(
        member: &Handle,
        name: &str,
        witness: bool,
        token: [u8; 32],
    ) -> Option<Volume> {
        let hash = Bytes::copy_from_slice(&token);
        if !member.read(|tables| tables.has_token(&token)) {
            let put = pb::PutToken { hash: hash.clone(), ttl_ms: TOKEN_TTL_MS };
            member.propose(Command::new(Op::PutToken(put))).await.ok()?;
        }
        let add = pb::AddNode {
            witness,
            name: name.to_owned(),
            address: format!("{name}:1"),
            voter: true,
            joiner: hash.clone(),
            token: hash,
            format: FORMAT_VERSION,
        };
        let id = match member.propose(Command::new(Op::AddNode(add))).await.ok()?.outcome {
            CommandResult::Node(id) => id,
            CommandResult::Done { .. } | CommandResult::Rejected(_) => return None,
        };
        Some(member.read(|tables| Volume {
            id,
            disk: Disk::empty(),
            certificate: Validity::lasting(NODE_DAYS, Times::now(tables.unix_ms())),
            network: Network {
                address: format!("{name}:1"),
                seeds: Vec::new(),
                first_members:
                    tables.members().map(|(id, row)| (id, row.address.clone())).collect(),
            },
        }))
    }

    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The address of its peer channel.
    pub fn address(&self) -> &str {
        &self.network.address
    }

    /// Gives the machine another address, and its configuration other seeds.
    pub fn readdress(&mut self, address: String, seeds: Vec<String>) {
        self.network.address = address;
        self.network.seeds = seeds;
    }

    /// Gives the disk the end of a branch that the other members have lost by a restore: `entries` more
    /// committed entries, in a term that is `terms` later. They continue the cluster's clock from `clock_ms`.
    pub fn fork(&mut self, terms: u64, entries: u64, clock_ms: u64) {
        let clock = |number| {
            let clock = pb::Clock { now_ms: clock_ms + number, wall_clocks: None };
            let command = Some(pb::Command { op: Some(Op::Clock(clock)) });
            let proposal = pb::Proposal { version: FORMAT_VERSION, command, ..Default::default() };
            prost::Message::encode_to_vec(&proposal).into()
        };
        self.disk.commit_alone(terms, (1..=entries).map(clock));
    }

    /// Whether its certificate has ended before it got the cluster's state. A start then joins again.
    pub fn has_lapsed(&self) -> bool {
        !self.disk.has_state() && self.certificate.has_ended()
    }
}

/// A message from one member to another.
pub struct Packet {
    greeting: Greeting,
    /// The address that the sender has called; `None` for a response and for a guardian's notice.
    destination: Option<String>,
    content: Content,
}

impl Packet {
    /// Whether the packet reaches the member that it is for, if that member has this address.
    pub fn reaches(&self, address: &str) -> bool {
        self.destination.as_ref().is_none_or(|destination| destination == address)
    }

    /// Its size, if it travels with the entries of the log.
    pub fn size_on_log_connection(&self) -> Option<usize> {
        match &self.content {
            Content::Raft(bytes) if is_urgent(bytes) => None,
            Content::Raft(bytes) | Content::Relayed(bytes) => Some(bytes.len()),
            Content::Snapshot { file, .. } => Some(file.len()),
            Content::Death(_) | Content::Keepalive(_) | Content::Refusal(_) => None,
        }
    }
}

enum Content {
    Raft(Bytes),
    Snapshot {
        message: Bytes,
        file: Vec<u8>,
    },
    Relayed(Bytes),
    Death(DeathNotice),
    /// With the addresses at which the sender reaches its peers.
    Keepalive(Vec<String>),
    /// The error with which the sender has ended a stream of the receiver.
    Refusal(Status),
}

/// A running member. Its methods panic where a real node would stop.
pub struct Member {
    core: RaftNode,
    config: Config,
    disk: Disk,
    channel: Channel,
    /// The refusals that the next [`Member::run`] sends.
    refusals: Vec<(NodeId, Status)>,
    is_removed: bool,
    has_room: bool,
    /// Set while the member waits for its disk to take writes again: the time of the next attempt.
    retry_at: Option<Time>,
    handle: Handle,
    inbox: Inbox,
    /// The messages of [`Handle::relay`].
    relays: Receiver<(NodeId, Bytes)>,
    replies: BTreeMap<ReplyId, Reply>,
    next_reply: u64,
    /// Whether the core has had an input since its outputs were drained.
    has_input: bool,
    /// Whether the users of the handle have got something since the last [`Member::run`].
    has_published: bool,
    /// The applied index at the last [`Member::run`], and the confirmations since then.
    applied: u64,
    confirmations: watch::Receiver<()>,
}

fn open(config: &Config, id: NodeId, disk: &mut Disk, lease: &LeaseCell) -> RaftNode {
    let recovered = disk.recover(config.format);
    let settings = core_config(config, id, disk.boot);
    RaftNode::new(settings, recovered, lease.clone(), clock::now()).expect("the log is sound")
}

impl Member {
    /// Starts a member from its disk. `config` gives the timing and the limits.
    pub fn start(config: &Config, volume: Volume) -> Member {
        let Volume { id, mut disk, certificate, network } = volume;
        let lease = LeaseCell::default();
        let core = open(config, id, &mut disk, &lease);
        let mut channel =
            Channel::open((id, disk.boot), core.tables(), certificate, network, lease.clone());
        channel.set_peers(core.leaving());
        let (mailbox, inbox) = Mailbox::with_capacity(QUEUE_MAX);
        let (events, first_subscriber) = broadcast::channel(QUEUE_MAX);
        let (relay_queue, relays) = sync_channel(QUEUE_MAX);
        let confirmations = lease.renewals();
        let shared = Shared {
            id,
            timing: config.timing,
            mailbox,
            tables: core.tables(),
            lease,
            boot: Arc::new(AtomicU64::new(disk.boot)),
            events,
            first_subscriber: Mutex::new(Some(first_subscriber)),
            changes: broadcast::channel(QUEUE_MAX).0,
            relayed: broadcast::channel(QUEUE_MAX).0,
            published: Arc::default(),
            channel: None,
            simulated_relay: Some(relay_queue),
            seal_keys: Default::default(),
            thread: Mutex::new(None),
            runtime: Mutex::new(None),
        };
        shared.published.status.store(Arc::new(core.progress()));
        Member {
            core,
            config: config.clone(),
            disk,
            channel,
            refusals: Vec::new(),
            is_removed: false,
            has_room: true,
            retry_at: None,
            handle: Handle { shared: Arc::new(shared) },
            inbox,
            relays,
            replies: BTreeMap::new(),
            next_reply: 0,
            has_input: true,
            has_published: false,
            applied: 0,
            confirmations,
        }
    }

    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    pub fn is_leader(&self) -> bool {
        self.core.progress().is_leader
    }

    /// Whether the member counts in majorities, as far as it knows, and can write its log.
    pub fn can_vote(&self) -> bool {
        self.retry_at.is_none() && self.core.progress().voters.contains(&self.handle.id())
    }

    /// The members that count in majorities, as far as this one knows.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.core.progress().voters
    }

    /// Whether the member has reported its own removal.
    pub fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// The end of its certificate, in Unix seconds.
    pub fn certified_until_s(&self) -> i64 {
        self.channel.greeting().certificate.not_after_s
    }

    /// Whether the node would raise the alarm about its certificate.
    pub fn has_certificate_fault(&self) -> bool {
        !self.channel.faults.list(self.handle.lease_valid()).is_empty()
    }

    /// Whether the member has found that a peer's log has diverged from its own.
    pub fn sees_fork(&self) -> bool {
        !self.core.progress().diverged.is_empty()
    }

    pub fn term(&self) -> u64 {
        self.core.progress().term
    }

    /// The notice that the member's guardian would send after it has `removed` these addresses.
    pub fn death_notice(&self, removed: Vec<String>) -> Option<Packet> {
        let status = self.core.progress();
        let led = status.leader? == status.id;
        let (node, boot) = (status.id.0, self.disk.boot);
        let notice = DeathNotice { node, boot, term: status.term, led, removed };
        let mut packet = self.packet(Content::Death(notice));
        packet.greeting.process = None;
        Some(packet)
    }

    fn packet(&self, content: Content) -> Packet {
        Packet { greeting: self.channel.greeting(), destination: None, content }
    }

    /// A packet in the stream to a known peer.
    fn addressed(&self, to: NodeId, content: Content) -> (NodeId, Packet) {
        (to, Packet { destination: self.channel.address_of(to), ..self.packet(content) })
    }

    /// The power fails. `kept` chooses how many of the unsynced writes have reached the disk.
    pub fn crash(mut self, kept: impl FnOnce(u64) -> u64) -> Volume {
        self.disk.crash(kept);
        let certificate = self.channel.greeting().certificate;
        Volume {
            id: self.handle.id(),
            disk: self.disk,
            certificate,
            network: self.channel.into_network(),
        }
    }

    pub fn receive(&mut self, from: NodeId, packet: Packet) {
        let Packet { greeting, content, .. } = packet;
        // A refusal is the response in a stream that this member has opened.
        if !matches!(content, Content::Refusal(_)) {
            match self.channel.admit(from, &greeting) {
                Ok(()) => {}
                Err(Rebuff::Handshake) => return,
                Err(Rebuff::Refusal(status)) => return self.refusals.push((from, status)),
            }
        }
        match content {
            Content::Keepalive(addresses) => self.channel.note_hints(from, addresses),
            Content::Refusal(status) => self.channel.note_refusal(&status),
            Content::Raft(bytes) => self.give(Input::Message { from, bytes }),
            Content::Snapshot { message, file } => {
                let restored = Tables::restore(&mut file.as_slice(), FORMAT_VERSION);
                let (tables, position) = restored.expect("the snapshot is sound");
                self.disk.snapshots.insert(position.index, file);
                self.give(Input::Snapshot { from, message, tables: Box::new(tables), position });
            }
            Content::Death(notice) => self.give(Input::Death(notice)),
            Content::Relayed(data) => {
                self.has_published = true;
                // Sending fails only if nobody subscribes.
                let _ = self.handle.shared.relayed.send((from, data));
            }
        }
    }

    /// Whether writes wait for [`Member::sync`].
    pub fn needs_sync(&self) -> bool {
        self.disk.has_cached()
    }

    /// Without room, every write fails.
    pub fn set_room(&mut self, has_room: bool) {
        self.has_room = has_room;
    }

    /// Makes all writes durable, or fails them.
    pub fn sync(&mut self) {
        if !self.has_room && self.needs_sync() {
            return self.wait_for_disk();
        }
        if let Some(number) = self.disk.sync() {
            self.give(Input::Persisted(number));
        }
    }

    /// As the driver does after a write has failed.
    fn wait_for_disk(&mut self) {
        tracing::error!("writing to the disk failed");
        self.disk.crash(|_| 0);
        self.retry_at = Some(clock::now() + DISK_RETRY);
        self.has_input = false;
        self.handle.shared.lease.revoke();
        for reply in std::mem::take(&mut self.replies).into_values() {
            reply(Err(ProposeError::Stopped));
        }
        self.publish(Event::QuorumLost);
    }

    fn retry_disk(&mut self) {
        if !self.has_room {
            self.retry_at = Some(clock::now() + DISK_RETRY);
            return;
        }
        let shared = &self.handle.shared;
        let mut core = open(&self.config, shared.id, &mut self.disk, &shared.lease);
        shared.boot.store(self.disk.boot, Ordering::Relaxed);
        core.continue_from(&self.core);
        self.core = core;
        self.retry_at = None;
        self.has_input = true;
    }

    /// The time until the member has something to do by itself.
    pub fn due_in(&self) -> std::time::Duration {
        self.retry_at.unwrap_or_else(|| self.core.deadline()).saturating_sub(clock::now())
    }

    /// Does all that is due, and adds the packets for other members to `sent`. True if the users of
    /// the handle have got an event, a reply, a confirmation or a relayed message.
    pub fn run(&mut self, sent: &mut Vec<(NodeId, Packet)>) -> bool {
        let keepalives = self.channel.run();
        if !keepalives.is_empty()
            && let Some(update) = self.channel.own_row_update()
        {
            self.handle.submit(
                Command::new(Op::UpdateNode(update)),
                self.config.timing.propose,
                drop,
            );
        }
        for (peer, address) in keepalives {
            let packet = self.packet(Content::Keepalive(self.channel.working_addresses()));
            sent.push((peer, Packet { destination: Some(address), ..packet }));
        }
        for (peer, status) in std::mem::take(&mut self.refusals) {
            sent.push((peer, self.packet(Content::Refusal(status))));
        }
        if self.retry_at.is_some_and(|at| at <= clock::now()) {
            self.retry_disk();
        }
        if self.due_in().is_zero() {
            self.core.set_wall_origin(clock::wall_origin_ms());
            self.give(Input::Tick);
        }
        self.take_mail();
        while std::mem::take(&mut self.has_input) {
            self.core.flush().expect("the log is sound");
            self.handle.clock().follow(self.core.origins());
            while let Some(output) = self.core.poll() {
                self.carry_out(output, sent);
            }
            self.take_mail();
        }
        let relays = self.relays.try_iter().filter(|(to, _)| self.channel.knows(*to));
        sent.extend(relays.map(|(to, data)| self.addressed(to, Content::Relayed(data))));
        if let Some(removal) = self.channel.poll() {
            self.is_removed = true;
            self.publish(removal);
        }
        if std::mem::replace(&mut self.applied, self.core.applied()) != self.applied {
            self.handle.shared.published.written.send_replace(());
        }
        let is_confirmed = self.confirmations.borrow_and_update().has_changed();
        std::mem::take(&mut self.has_published) || is_confirmed
    }

    fn give(&mut self, input: Input) {
        if self.retry_at.is_some() {
            return;
        }
        self.has_input = true;
        self.core.handle(clock::now(), input).expect("the log is sound");
    }

    fn take_mail(&mut self) {
        while let Ok(message) = self.inbox.try_recv() {
            match message {
                Message::Input(input) => self.give(input),
                Message::Propose { reply, .. } if self.retry_at.is_some() => {
                    self.has_published = true;
                    reply(Err(ProposeError::Stopped));
                }
                Message::Propose { command, timeout, reply } => {
                    self.next_reply += 1;
                    let id = ReplyId(self.next_reply);
                    self.replies.insert(id, reply);
                    self.give(Input::Propose { id, command, timeout });
                }
                Message::StorageFailed(_)
                | Message::Damaged { .. }
                | Message::Refused(_)
                | Message::Stop => {
                    unreachable!("there is no thread")
                }
            }
        }
    }

    fn carry_out(&mut self, output: Output, sent: &mut Vec<(NodeId, Packet)>) {
        match output {
            Output::Send { to, .. } if !self.channel.knows(to) => self.give(Input::Unreachable(to)),
            Output::Send { to, bytes } => sent.push(self.addressed(to, Content::Raft(bytes))),
            Output::SendSnapshot { to, message, index } => {
                let file =
                    self.disk.snapshots.get(&index).filter(|_| self.channel.knows(to)).cloned();
                self.give(Input::SnapshotSent { to, ok: file.is_some() });
                sent.extend(
                    file.map(|file| self.addressed(to, Content::Snapshot { message, file })),
                );
            }
            Output::Persist(persist) => self.disk.cache(persist),
            Output::TakeSnapshot { .. } if !self.has_room => self.give(Input::SnapshotFailed),
            Output::Compact { .. } if !self.has_room => {}
            Output::TakeSnapshot { rows, position } => {
                self.disk.save(&rows, &position);
                self.give(Input::SnapshotTaken { position, bytes: 0 });
            }
            Output::Compact { snapshot, entries } => {
                if let Some(number) = self.disk.compact(snapshot, entries) {
                    self.give(Input::Persisted(number));
                }
            }
            Output::Reply { id, result } => {
                self.has_published = true;
                if let Some(reply) = self.replies.remove(&id) {
                    reply(result);
                }
            }
            Output::Event(event) => self.publish(event),
        }
    }

    fn publish(&mut self, event: Event) {
        self.has_published = true;
        if matches!(
            event,
            Event::TableChanged(Table::Nodes) | Event::MembersChanged | Event::Reloaded
        ) {
            self.channel.set_peers(self.core.leaving());
        }
        let shared = &self.handle.shared;
        shared.published.status.store(Arc::new(self.core.progress()));
        let is_row = matches!(event, Event::BanChanged { .. } | Event::BindingChanged { .. });
        // Sending fails only if nobody subscribes.
        if is_row || event == Event::Reloaded {
            let _ = shared.changes.send(event.clone());
        }
        if !is_row {
            let _ = shared.events.send(event);
        }
    }
}
