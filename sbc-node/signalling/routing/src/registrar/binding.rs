//! One binding: a contact of an address of record, kept small (texts share one allocation).

use std::net::SocketAddr;

use super::gruu::{Device, device_fingerprint};
use super::push::PushTarget;
use super::upstream::{Upstream, device_key};
use crate::net::{ConnId, Flow, InterfaceId, Transport};

/// A phone over UDP that push notifications can wake counts as awake for this long after a REGISTER.
const AWAKE_S: u32 = 60;
/// A phone is woken this long before its binding ends. RFC 8599 §5.5 recommends at least 120 s.
const WAKE_AHEAD_S: u32 = 125;

/// One contact as a REGISTER describes it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ContactInfo<'a> {
    pub(super) contact: &'a str,
    pub(super) call_id: &'a str,
    pub(super) cseq: u32,
    /// The request has credentials, so a challenged one may have used a CSeq before it.
    pub(super) is_authorized: bool,
    /// Path values joined by commas (RFC 3327); empty without Path.
    pub(super) path: &'a str,
    /// The URN of `+sip.instance` without `<>`; empty without the parameter.
    pub(super) instance: &'a str,
    /// 0 without the parameter (RFC 5626 §4.2).
    pub(super) reg_id: u32,
    /// Thousandths.
    pub(super) q: u16,
    /// Methods that the contact accepts, one bit each; 0 if it does not list them.
    pub(super) methods: u32,
    pub(super) natted: bool,
    /// A push notification wakes the phone.
    pub(super) push: bool,
    pub(super) flow: Flow,
}

/// A binding in the table. Times are seconds since the table's epoch.
#[derive(Debug)]
pub(super) struct Binding {
    /// Contact, Call-ID, instance and path, concatenated.
    text: Box<str>,
    ends: [u16; 3],
    pub(super) interface: InterfaceId,
    pub(super) transport: Transport,
    pub(super) natted: bool,
    /// A push notification wakes the phone, so the contact outlives its connection.
    pub(super) push: bool,
    /// This node received the REGISTER. Bindings of other nodes are kept for lookups only.
    pub(super) own: bool,
    /// This node sends the keepalives, and the push notification before the binding ends.
    pub(super) keeper: bool,
    /// Keepalives in a row without an answer.
    pub(super) missed: u8,
    pub(super) q: u16,
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
    pub(super) conn: Option<ConnId>,
    pub(super) cseq: u32,
    pub(super) reg_id: u32,
    pub(super) methods: u32,
    pub(super) expires_s: u32,
    pub(super) refreshed_s: u32,
    /// The expiry of the replicated copy.
    pub(super) stored_s: u32,
    /// The time of the next keepalive; `u32::MAX` for never.
    pub(super) ping_s: u32,
    /// The time of the push notification that asks for a refresh; `u32::MAX` for never.
    pub(super) wake_s: u32,
    /// The registration at a core registrar that represents this binding.
    pub(super) upstream: Option<Box<Upstream>>,
    /// The core registrar may have lost the contact: the phone's next refresh goes there.
    pub(super) doubted: bool,
    /// It was written again without a REGISTER, so that write may have crossed its removal at another node.
    pub(super) rewritten: bool,
}

impl Binding {
    /// `None` if contact, Call-ID, instance and path together exceed 65,535 bytes.
    pub(super) fn new(said: &ContactInfo<'_>, now_s: u32, expires_s: u32) -> Option<Self> {
        let parts = [said.contact, said.call_id, said.instance, said.path];
        let mut text = String::with_capacity(parts.iter().map(|p| p.len()).sum());
        let mut ends = [0u16; 3];
        for (n, part) in parts.iter().enumerate() {
            text.push_str(part);
            let end = u16::try_from(text.len()).ok()?;
            if let Some(slot) = ends.get_mut(n) {
                *slot = end;
            }
        }
        let mut binding = Binding {
            text: text.into(),
            ends,
            interface: said.flow.interface,
            transport: said.flow.transport,
            natted: said.natted,
            push: said.push,
            own: true,
            keeper: true,
            missed: 0,
            q: said.q,
            local: said.flow.local,
            remote: said.flow.remote,
            conn: said.flow.conn,
            cseq: said.cseq,
            reg_id: said.reg_id,
            methods: said.methods,
            expires_s,
            refreshed_s: now_s,
            stored_s: 0,
            ping_s: u32::MAX,
            wake_s: u32::MAX,
            upstream: None,
            doubted: false,
            rewritten: false,
        };
        binding.plan_wake();
        Some(binding)
    }

    /// Sets the time at which a sleeping phone is woken to refresh. A short binding gets its
    /// notification at half its lifetime.
    pub(super) fn plan_wake(&mut self) {
        if !self.push || !self.keeper {
            self.wake_s = u32::MAX;
            return;
        }
        let lifetime_s = self.expires_s.saturating_sub(self.refreshed_s);
        self.wake_s = self.expires_s - WAKE_AHEAD_S.min(lifetime_s / 2);
    }

    /// Whether the contact has this push token.
    pub(super) fn has_token(&self, token: &str) -> bool {
        PushTarget::of(self.contact()).is_some_and(|push| *push.device == *token)
    }

    /// Whether both bindings name the same phone, by its instance or its push token.
    pub(super) fn is_phone_of(&self, other: &Binding) -> bool {
        if !self.instance().is_empty() && self.instance() == other.instance() {
            return true;
        }
        self.push
            && PushTarget::of(self.contact()).is_some_and(|push| other.has_token(&push.device))
    }

    fn part(&self, from: Option<u16>, to: Option<u16>) -> &str {
        let from = from.map_or(0, usize::from);
        let to = to.map_or(self.text.len(), usize::from);
        self.text.get(from..to).unwrap_or("")
    }

    pub(super) fn contact(&self) -> &str {
        self.part(None, Some(self.ends[0]))
    }

    pub(super) fn call_id(&self) -> &str {
        self.part(Some(self.ends[0]), Some(self.ends[1]))
    }

    pub(super) fn instance(&self) -> &str {
        self.part(Some(self.ends[1]), Some(self.ends[2]))
    }

    pub(super) fn path(&self) -> &str {
        self.part(Some(self.ends[2]), None)
    }

    /// Whether another node with a copy of `before` would still reach the contact.
    pub(super) fn is_reached_like(&self, before: &Binding) -> bool {
        self.contact() == before.contact()
            && self.instance() == before.instance()
            && self.path() == before.path()
            && (self.own, self.conn) == (before.own, before.conn)
            && self.upstream == before.upstream
            && (self.interface, self.transport, self.local, self.remote)
                == (before.interface, before.transport, before.local, before.remote)
            && (self.q, self.methods, self.reg_id, self.natted)
                == (before.q, before.methods, before.reg_id, before.natted)
    }

    /// Whether a later REGISTER only refreshes this binding: same texts, same flow, higher CSeq.
    /// Never for bindings of another node or with a registration at a core registrar.
    pub(super) fn is_said_again(&self, said: &ContactInfo<'_>) -> bool {
        self.own
            && self.keeper
            && self.upstream.is_none()
            && said.cseq > self.cseq
            && self.flow() == said.flow
            && (self.q, self.methods, self.reg_id, self.natted)
                == (said.q, said.methods, said.reg_id, said.natted)
            && (self.contact(), self.call_id(), self.instance(), self.path())
                == (said.contact, said.call_id, said.instance, said.path)
    }

    /// Whether the phone has sent a REGISTER elsewhere since its last one here (RFC 3261 §10.2.4). That may
    /// have removed the replicated record, though this node does not know it yet.
    pub(super) fn has_missed_a_request(&self, said: &ContactInfo<'_>) -> bool {
        said.cseq.saturating_sub(self.cseq) > 1 + u32::from(said.is_authorized)
            && self.call_id() == said.call_id
    }

    /// Whether the binding gets keepalives. Connections do not need any: the transport keeps them
    /// open and reports when they close. A front reports that only by its response.
    pub(super) fn is_pinged(&self) -> bool {
        let silent = match self.transport.is_fronted() {
            true => self.natted || self.transport.plain().is_reliable(),
            false => self.natted && self.conn.is_none() && self.path().is_empty(),
        };
        self.keeper && silent && !self.push
    }

    pub(super) fn flow(&self) -> Flow {
        Flow {
            interface: self.interface,
            transport: self.transport,
            local: self.local,
            remote: self.remote,
            conn: self.conn,
        }
    }

    /// Whether `contact` is the SBC's Contact at the core registrar for the binding.
    pub(super) fn is_held_as(&self, contact: &str) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| *upstream.contact == *contact)
    }

    /// Whether both were registered over the same flow.
    pub(super) fn has_flow_of(&self, other: &Binding) -> bool {
        (self.interface, self.transport, self.remote, self.conn)
            == (other.interface, other.transport, other.remote, other.conn)
    }

    /// Whether the binding ends with its connection (RFC 5626 §4.2), because the SBC cannot open
    /// another one to it.
    pub(super) fn by_conn_alone(&self) -> bool {
        self.path().is_empty() && (self.natted || self.reg_id != 0) && !self.push
    }

    pub(super) fn key(&self) -> u64 {
        contact_key(self.contact())
    }

    /// Whether requests go back by the flow of the REGISTER: behind NAT, on connections, and behind a front.
    pub(super) fn by_flow(&self) -> bool {
        self.transport.is_fronted()
            || (self.path().is_empty() && (self.natted || self.conn.is_some()))
    }

    pub(super) fn reach(&self) -> Reach {
        if self.by_flow() { Reach::Flow(self.flow()) } else { Reach::Uri(self.interface) }
    }

    /// The push service that wakes the phone, if it sleeps: its connection is closed or, over UDP, it
    /// has not registered for a while.
    fn sleeps(&self, now_s: u32) -> Option<Box<PushTarget>> {
        let silent = match self.transport.is_reliable() {
            true => self.conn.is_none(),
            false => now_s.saturating_sub(self.refreshed_s) > AWAKE_S,
        };
        (self.push && silent).then(|| PushTarget::of(self.contact()).map(Box::new)).flatten()
    }

    pub(super) fn reached(&self, now_s: u32) -> LocatedContact {
        LocatedContact {
            uri: self.contact().into(),
            path: split_path(self.path()),
            q: self.q,
            reach: self.reach(),
            transport: self.transport,
            local: self.local,
            age_s: now_s.saturating_sub(self.refreshed_s),
            push: self.sleeps(now_s),
        }
    }

    pub(super) fn record(&self, unix_ms_of: impl Fn(u32) -> u64) -> BindingRecord {
        BindingRecord {
            contact: self.contact().into(),
            call_id: self.call_id().into(),
            cseq: self.cseq,
            path: self.path().into(),
            instance: self.instance().into(),
            reg_id: self.reg_id,
            q: self.q,
            methods: self.methods,
            natted: self.natted,
            interface: self.interface,
            transport: self.transport,
            local: self.local,
            remote: self.remote,
            conn: self.conn,
            flow_only: self.conn.is_some() && self.by_conn_alone(),
            good_until_ms: unix_ms_of(self.stored_s),
            upstream: self.upstream.as_deref().cloned(),
        }
    }

    /// The binding of another node, made from its replicated record. `before` are the bindings
    /// that the user had here so far. `None` for a contact behind NAT whose connection is closed.
    pub(super) fn adopted(
        held: &ReplicatedBinding,
        before: &[Binding],
        now_s: u32,
        until_s: u32,
    ) -> Option<Binding> {
        let b = &held.record;
        let push = PushTarget::of(&b.contact).is_some();
        if b.natted && b.transport.is_reliable() && b.conn.is_none() && !push {
            // No node can reach this contact any more.
            return None;
        }
        let said = ContactInfo {
            contact: &b.contact,
            call_id: &b.call_id,
            cseq: b.cseq,
            is_authorized: false,
            path: &b.path,
            instance: &b.instance,
            reg_id: b.reg_id,
            q: b.q,
            methods: b.methods,
            natted: b.natted,
            push,
            flow: Flow {
                interface: b.interface,
                transport: b.transport,
                local: b.local,
                remote: b.remote,
                conn: b.conn,
            },
        };
        let mut binding = Binding::new(&said, now_s, until_s)?;
        binding.own = false;
        binding.keeper = held.keeper;
        binding.stored_s = until_s;
        binding.upstream = b.upstream.clone().map(Box::new);
        // A record arrives again with each change of the user or of the cluster. That must neither
        // put off its push notification nor repeat it.
        let is_unchanged = |old: &&Binding| {
            (old.contact(), old.call_id(), old.cseq) == (&*b.contact, &*b.call_id, b.cseq)
                && old.keeper == held.keeper
        };
        match before.iter().find(is_unchanged) {
            Some(old) => binding.wake_s = old.wake_s,
            None => binding.plan_wake(),
        }
        Some(binding)
    }

    pub(super) fn is_device(&self, device: &Device) -> bool {
        match device {
            Device::Any => true,
            Device::Instance(instance) => self.instance() == instance,
            Device::Sleeping(token) | Device::Silent(token) => self.has_token(token),
            Device::Temporary(_) if self.instance().is_empty() => false,
            Device::Contact(key) => self.device_key() == *key,
            Device::Temporary(known) => {
                device_fingerprint(self.instance(), self.call_id()) == *known
            }
        }
    }

    /// See [`device_key`].
    pub(super) fn device_key(&self) -> u64 {
        device_key(self.contact(), self.instance(), self.reg_id)
    }

    /// Whether a record describes the same contact, or the same flow of the same device.
    pub(super) fn is_device_of(&self, record: &BindingRecord) -> bool {
        let flow = (self.instance(), self.reg_id);
        *record.contact == *self.contact()
            || (self.reg_id != 0 && flow == (&*record.instance, record.reg_id))
    }

    /// Whether this binding has a newer REGISTER than a record (RFC 3261 §10.2.4).
    pub(super) fn is_after(&self, record: &BindingRecord) -> bool {
        *record.call_id == *self.call_id() && self.cseq > record.cseq
    }

    /// The command to delete this binding from the replicated state, unless the device has since
    /// registered at another node.
    pub(super) fn gone(&self) -> Gone {
        Gone { contact: self.key(), own_only: self.own }
    }

    pub(super) fn copy(&self) -> Binding {
        Binding { text: self.text.clone(), upstream: self.upstream.clone(), ..*self }
    }
}

fn split_path(path: &str) -> Vec<Box<str>> {
    if path.is_empty() {
        return Vec::new();
    }
    crate::sip::List::new(path).map(Into::into).collect()
}

/// The route to a contact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// By the flow on which its REGISTER arrived.
    Flow(Flow),
    /// By resolving the first Path URI or the contact, leaving by this interface.
    Uri(InterfaceId),
}

/// One contact found by a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocatedContact {
    /// The contact: the Request-URI to use.
    pub uri: Box<str>,
    /// Route header values, first hop first (RFC 3327 §5.3).
    pub path: Vec<Box<str>>,
    /// Thousandths.
    pub q: u16,
    pub reach: Reach,
    /// The transport of its REGISTER.
    pub transport: Transport,
    /// Our address that its REGISTER came to.
    pub local: SocketAddr,
    /// Seconds since its last REGISTER, or since this node learned of it.
    pub age_s: u32,
    /// The phone sleeps: this wakes it.
    pub push: Option<Box<PushTarget>>,
}

impl LocatedContact {
    /// The interface on which the phone registered.
    pub fn interface(&self) -> InterfaceId {
        match self.reach {
            Reach::Flow(flow) => flow.interface,
            Reach::Uri(interface) => interface,
        }
    }
}

/// Key of a contact within its address of record. It must stay the same on all nodes and in all
/// releases, because it is part of the replicated state.
pub fn contact_key(contact: &str) -> u64 {
    use sha2::{Digest, Sha256};
    let digest = Sha256::digest(contact.as_bytes());
    digest.iter().take(8).fold(0, |key, &byte| key << 8 | u64::from(byte))
}

/// Changes to one address of record that have to be replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AorRecord {
    pub aor: Box<str>,
    /// Bindings that are new or changed, or whose replicated copy is about to expire.
    pub bindings: Vec<BindingRecord>,
    pub gone: Vec<Gone>,
}

/// A contact to delete from the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone {
    /// See [`contact_key`].
    pub contact: u64,
    /// Delete it only if this node wrote it last: the device may have registered at another node
    /// since.
    pub own_only: bool,
}

/// The replicated state of one address of record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AorState {
    pub aor: Box<str>,
    pub bindings: Vec<ReplicatedBinding>,
    /// Keys ([`contact_key`]) of contacts that a device or an operator has just removed. This node may have
    /// written one again since, which `bindings` then has.
    pub deleted: Vec<u64>,
}

/// One replicated binding and this node's role for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedBinding {
    pub record: BindingRecord,
    /// This process wrote the record last, so its own table is more recent than the record.
    pub ours: bool,
    /// This node sends the keepalives and push notifications, because the writer is gone.
    pub keeper: bool,
}

/// One binding as it is replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindingRecord {
    pub contact: Box<str>,
    pub call_id: Box<str>,
    pub cseq: u32,
    /// Comma-separated Path values.
    pub path: Box<str>,
    pub instance: Box<str>,
    pub reg_id: u32,
    /// Thousandths.
    pub q: u16,
    pub methods: u32,
    pub natted: bool,
    pub interface: InterfaceId,
    pub transport: Transport,
    pub local: SocketAddr,
    pub remote: SocketAddr,
    /// The connection that reaches the contact, by its id on the node that holds it. On other nodes
    /// the edge substitutes an id that routes to that node.
    pub conn: Option<ConnId>,
    /// The binding ends when that connection closes.
    pub flow_only: bool,
    /// Unix milliseconds; then the binding expires unless it is written again.
    pub good_until_ms: u64,
    /// The registration at a core registrar that represents this binding.
    pub upstream: Option<Upstream>,
}

impl BindingRecord {
    /// The flow on which its REGISTER arrived.
    pub fn flow(&self) -> Flow {
        Flow {
            interface: self.interface,
            transport: self.transport,
            local: self.local,
            remote: self.remote,
            conn: self.conn,
        }
    }
}
