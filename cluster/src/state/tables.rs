//! The rows of the tables. Rows change only by the write methods here, so that the digest and the
//! indexes always agree with them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use sbc_proto::cluster::v1 as pb;

use super::OLDEST_FORMAT;
use super::changes::{ChangeCursor, Changes};
use super::cow::CowMap;
use super::digest::Hasher;
use super::lookups::Lookups;
use super::record::{
    Address, Ban, BanKey, Binding, BindingKey, Count, Dialog, Item, ItemKey, Node, Token,
};
use super::versions::Versions;
use crate::types::{AorKey, DialogKey, NodeId, Table};

/// Prefix of the cluster's own settings, which readers do not see.
pub(super) const RESERVED: &str = "cluster/";

/// The replicated tables at one log index.
#[derive(Clone)]
pub struct Tables {
    /// The part that a snapshot holds. Cloning it costs a few thousand references.
    pub(super) rows: Rows,
    by_lookup: Lookups,
    changes: Changes<DialogKey>,
    pub(super) item_changes: Changes<ItemKey>,
    /// The highest format version that this node reads. Not replicated.
    pub(super) reads: u32,
}

/// The bindings as they were at one moment.
pub struct BindingRows(CowMap<BindingKey, Binding>);

impl BindingRows {
    /// All bindings. Contacts of one AOR are adjacent.
    pub fn iter(&self) -> impl Iterator<Item = (&BindingKey, &Binding)> {
        self.0.iter()
    }
}

#[derive(Clone)]
pub(super) struct Rows {
    pub(super) dialogs: CowMap<DialogKey, Dialog>,
    pub(super) bindings: CowMap<BindingKey, Binding>,
    pub(super) bans: CowMap<BanKey, Ban>,
    pub(super) items: CowMap<ItemKey, Item>,
    pub(super) nodes: Arc<BTreeMap<NodeId, Node>>,
    pub(super) addresses: Arc<BTreeMap<String, Address>>,
    pub(super) settings: Arc<BTreeMap<String, Arc<[u8]>>>,
    pub(super) counts: Arc<BTreeMap<(u64, NodeId), Count>>,
    pub(super) sessions: Arc<BTreeMap<NodeId, (u64, u64)>>,
    pub(super) tokens: Arc<BTreeMap<[u8; 32], Token>>,
    pub(super) versions: Versions,
    pub(super) clock_ms: u64,
    /// From the last entry of the clock. Earlier releases do not keep them, so the digest leaves them out.
    pub(super) wall_clocks: Option<pb::WallClocks>,
    /// The last gaps in the clock, oldest first. The digest leaves them out for the same reason.
    pub(super) outages: Vec<pb::Outage>,
    /// The last election, by the clock. Neither the digest nor a snapshot has it.
    pub(super) last_election: Range<u64>,
    pub(super) next_node: u64,
    /// The next chunk to be checked for expired bindings, bans and items.
    pub(super) sweep: u32,
    pub(super) cluster_id: Arc<[u8]>,
    /// Sum of the fingerprints of dialogs, bindings, bans and items. The small tables are hashed on
    /// demand.
    pub(super) digest: u128,
}

impl Tables {
    pub(crate) fn new(cluster_id: &[u8]) -> Self {
        Tables {
            rows: Rows {
                dialogs: CowMap::new(),
                bindings: CowMap::new(),
                bans: CowMap::new(),
                items: CowMap::new(),
                nodes: Arc::default(),
                addresses: Arc::default(),
                settings: Arc::default(),
                counts: Arc::default(),
                sessions: Arc::default(),
                tokens: Arc::default(),
                versions: Versions::default(),
                clock_ms: 0,
                wall_clocks: None,
                outages: Vec::new(),
                last_election: 0..0,
                next_node: 1,
                sweep: 0,
                cluster_id: cluster_id.into(),
                digest: 0,
            },
            by_lookup: Lookups::new(),
            changes: Changes::new(),
            item_changes: Changes::new(),
            reads: super::FORMAT_VERSION,
        }
    }

    /// The tables of a new cluster, whose first members are already up.
    pub(crate) fn genesis(cluster_id: &[u8], members: &[(NodeId, Node)]) -> Self {
        let mut tables = Tables::new(cluster_id);
        for (id, node) in members {
            tables.rows.next_node = tables.rows.next_node.max(id.0 + 1);
            tables.put_node(*id, node.clone());
        }
        tables
    }

    pub fn dialog(&self, key: &DialogKey) -> Option<&Dialog> {
        self.rows.dialogs.get(key)
    }

    /// The dialog that was written last with this lookup hash.
    pub fn find_dialog(&self, lookup: u64) -> Option<(DialogKey, &Dialog)> {
        let key = self.by_lookup.get(lookup)?;
        Some((key, self.rows.dialogs.get(&key)?))
    }

    pub fn dialogs(&self) -> impl Iterator<Item = (&DialogKey, &Dialog)> {
        self.rows.dialogs.iter()
    }

    /// The dialogs of one node. Visits every row, so it is not meant for handling a packet.
    pub fn dialogs_of(&self, owner: NodeId) -> impl Iterator<Item = (&DialogKey, &Dialog)> {
        self.rows.dialogs.iter().filter(move |(_, dialog)| dialog.owner == owner)
    }

    /// Keys of dialogs that were written, moved or removed since `cursor`, oldest first and at most
    /// `max`, and advances `cursor`. `None` if the reader must look at all dialogs.
    pub fn dialogs_since(&self, cursor: &mut ChangeCursor, max: usize) -> Option<Vec<DialogKey>> {
        self.changes.since(cursor, max)
    }

    /// The contacts of an AOR that have not expired.
    pub fn bindings(&self, aor: AorKey) -> impl Iterator<Item = (u64, &Binding)> {
        let first = BindingKey { aor, contact: 0 };
        self.rows
            .bindings
            .range_from(first)
            .take_while(move |(key, _)| key.aor == aor)
            .filter(|(_, binding)| binding.expires_ms > self.rows.clock_ms)
            .map(|(key, binding)| (key.contact, binding))
    }

    /// All bindings as they are now, to be read without the lock. Costs a few thousand references.
    pub fn freeze_bindings(&self) -> BindingRows {
        BindingRows(self.rows.bindings.clone())
    }

    /// The contacts that `node` has written in the `earlier` tables, and that were removed on purpose since.
    pub(crate) fn removed_bindings_of(
        &self,
        node: NodeId,
        earlier: &Tables,
    ) -> Vec<(BindingKey, Binding)> {
        let is_removed = |(key, row): &(&BindingKey, &Binding)| {
            row.writer().0 == node
                && !row.flow
                && row.expires_ms > self.rows.clock_ms
                && self.rows.bindings.get(key).is_none()
        };
        earlier.all_bindings().filter(is_removed).map(|(key, row)| (*key, row.clone())).collect()
    }

    pub fn all_bindings(&self) -> impl Iterator<Item = (&BindingKey, &Binding)> {
        self.rows.bindings.iter()
    }

    pub fn ban(&self, key: &[u8]) -> Option<&Ban> {
        let ban = self.rows.bans.get(&BanKey::from(key))?;
        (ban.expires_ms > self.rows.clock_ms).then_some(ban)
    }

    pub fn bans(&self) -> impl Iterator<Item = (&BanKey, &Ban)> {
        self.rows.bans.iter().filter(|(_, ban)| ban.expires_ms > self.rows.clock_ms)
    }

    /// The version in which entries and snapshots must be written: the highest that every member
    /// reads, whether it is up or down.
    pub fn format(&self) -> u32 {
        self.rows.format()
    }

    /// Whether the id was already assigned when these tables were current.
    pub(crate) fn has_assigned(&self, id: NodeId) -> bool {
        id.0 < self.rows.next_node
    }

    /// Sets the highest format version that this node reads. Tests override the build's version to
    /// emulate later releases.
    pub(crate) fn read_up_to(&mut self, format: u32) {
        self.reads = format;
    }

    /// The row of a member, which may be a witness.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.rows.nodes.get(&id)
    }

    /// The members that are not witnesses. All work of the cluster is divided among these.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.members().filter(|(_, node)| !node.witness)
    }

    /// The nodes and the witnesses.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.rows.nodes.iter().map(|(id, node)| (*id, node))
    }

    pub fn is_witness(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|node| node.witness)
    }

    pub fn address(&self, address: &str) -> Option<&Address> {
        self.rows.addresses.get(address)
    }

    pub fn addresses(&self) -> impl Iterator<Item = (&str, &Address)> {
        self.rows.addresses.iter().map(|(name, row)| (name.as_str(), row))
    }

    /// A setting. The cluster's own ones (`cluster/`) are hidden.
    pub fn setting(&self, key: &str) -> Option<&[u8]> {
        if key.starts_with(RESERVED) {
            return None;
        }
        self.reserved_setting(key)
    }

    /// Writes a setting of a cluster that is being created.
    pub(crate) fn preset(&mut self, key: &str, value: &[u8]) {
        Arc::make_mut(&mut self.rows.settings).insert(key.to_owned(), value.into());
    }

    pub(crate) fn reserved_setting(&self, key: &str) -> Option<&[u8]> {
        self.rows.settings.get(key).map(|value| &**value)
    }

    /// Settings by prefix, in order. The cluster's own ones (`cluster/`) are left out.
    pub fn settings(&self, prefix: &str) -> impl Iterator<Item = (&str, &[u8])> {
        self.rows
            .settings
            .range(prefix.to_owned()..)
            .take_while(move |(key, _)| key.starts_with(prefix))
            .filter(|(key, _)| !key.starts_with(RESERVED))
            .map(|(key, value)| (key.as_str(), &**value))
    }

    /// Calls of a trunk on all nodes, or the sum of their shares where those are used.
    pub fn count(&self, trunk: u64) -> u64 {
        self.rows
            .counts
            .range((trunk, NodeId(0))..=(trunk, NodeId(u64::MAX)))
            .map(|(_, count)| u64::from(count.calls))
            .sum()
    }

    /// Calls of a trunk on one node.
    pub fn count_of(&self, trunk: u64, node: NodeId) -> u32 {
        self.rows.counts.get(&(trunk, node)).map_or(0, |count| count.calls)
    }

    /// The cluster's own clock in milliseconds. Only log entries advance it.
    pub fn clock_ms(&self) -> u64 {
        self.rows.clock_ms
    }

    /// The agreed time of day at the last entry of the clock, in Unix milliseconds.
    pub(crate) fn unix_ms(&self) -> u64 {
        let agreed_ms = self.wall_clocks().map_or(0, |clocks| clocks.agreed_ms);
        self.rows.clock_ms.saturating_add_signed(agreed_ms)
    }

    pub(crate) fn wall_clocks(&self) -> Option<&pb::WallClocks> {
        self.rows.wall_clocks.as_ref()
    }

    /// A node's wall clock minus the cluster's clock, as the node has last reported it.
    pub(crate) fn wall_offset_ms(&self, id: NodeId) -> Option<i64> {
        super::offset_of(self.wall_clocks()?, id)
    }

    pub fn cluster_id(&self) -> &[u8] {
        &self.rows.cluster_id
    }

    pub fn len(&self, table: Table) -> usize {
        match table {
            Table::Dialogs => self.rows.dialogs.len(),
            Table::Bindings => self.rows.bindings.len(),
            Table::Bans => self.rows.bans.len(),
            Table::Nodes => self.rows.nodes.len(),
            Table::Addresses => self.rows.addresses.len(),
            Table::Settings => self.rows.settings.len(),
            Table::Counts => self.rows.counts.len(),
            Table::Tokens => self.rows.tokens.len(),
            Table::Items => self.rows.items.len(),
            Table::Versions => self.rows.versions.iter().count(),
        }
    }

    /// Whether a token with this hash exists, used or not.
    pub(crate) fn has_token(&self, hash: &[u8; 32]) -> bool {
        self.rows.tokens.contains_key(hash)
    }

    /// Equal on two nodes exactly if their tables are equal (except for a chance of 2⁻¹²⁸).
    pub fn digest(&self) -> u128 {
        self.rows.digest()
    }

    /// Boot and sequence number of a node's last applied proposal.
    pub(crate) fn session_of(&self, node: NodeId) -> (u64, u64) {
        self.rows.sessions.get(&node).copied().unwrap_or((0, 0))
    }

    pub(super) fn set_session(&mut self, node: NodeId, boot: u64, seq: u64) {
        // Only members have a session.
        if self.rows.nodes.contains_key(&node) {
            Arc::make_mut(&mut self.rows.sessions).insert(node, (boot, seq));
        }
    }

    pub(super) fn drop_session(&mut self, node: NodeId) {
        Arc::make_mut(&mut self.rows.sessions).remove(&node);
    }

    pub(super) fn put_dialog(&mut self, key: DialogKey, dialog: Dialog) {
        self.rows.digest = self.rows.digest.wrapping_add(dialog.fingerprint(&key));
        if let Some(old) = self.rows.dialogs.insert(key, dialog.clone()) {
            let dropped = old.lookups().filter(|old| dialog.lookups().all(|new| new != *old));
            dropped.for_each(|lookup| self.by_lookup.remove(lookup, &key));
            self.rows.digest = self.rows.digest.wrapping_sub(old.fingerprint(&key));
        }
        for lookup in dialog.lookups() {
            self.by_lookup.insert(lookup, key);
        }
        self.changes.note(key);
    }

    /// Gives a dialog another owner. It is kept cheap, because the calls of a dead node wait until
    /// all of them have a new owner.
    pub(super) fn give_dialog(&mut self, key: &DialogKey, to: NodeId) {
        let Some(dialog) = self.rows.dialogs.get_mut(key) else { return };
        let before = key.owned_by(dialog.owner);
        dialog.owner = to;
        self.rows.digest = self.rows.digest.wrapping_sub(before).wrapping_add(key.owned_by(to));
        self.changes.note(*key);
    }

    pub(super) fn remove_dialog(&mut self, key: &DialogKey) -> bool {
        let Some(old) = self.rows.dialogs.remove(key) else {
            return false;
        };
        old.lookups().for_each(|lookup| self.by_lookup.remove(lookup, key));
        self.rows.digest = self.rows.digest.wrapping_sub(old.fingerprint(key));
        self.changes.note(*key);
        true
    }

    pub(super) fn put_binding(&mut self, key: BindingKey, binding: Binding) {
        self.remove_binding(&key);
        self.rows.digest = self.rows.digest.wrapping_add(binding.fingerprint(&key));
        self.rows.bindings.insert(key, binding);
    }

    pub(super) fn remove_binding(&mut self, key: &BindingKey) -> bool {
        let Some(old) = self.rows.bindings.remove(key) else {
            return false;
        };
        self.rows.digest = self.rows.digest.wrapping_sub(old.fingerprint(key));
        true
    }

    pub(super) fn put_ban(&mut self, key: BanKey, ban: Ban) {
        self.remove_ban(&key);
        self.rows.digest = self.rows.digest.wrapping_add(ban.fingerprint(&key));
        self.rows.bans.insert(key, ban);
    }

    pub(super) fn remove_ban(&mut self, key: &BanKey) -> bool {
        let Some(old) = self.rows.bans.remove(key) else {
            return false;
        };
        self.rows.digest = self.rows.digest.wrapping_sub(old.fingerprint(key));
        true
    }

    pub(super) fn put_node(&mut self, id: NodeId, node: Node) {
        Arc::make_mut(&mut self.rows.nodes).insert(id, node);
    }

    pub(super) fn remove_node(&mut self, id: NodeId) {
        Arc::make_mut(&mut self.rows.nodes).remove(&id);
    }
}

impl Rows {
    pub(super) fn format(&self) -> u32 {
        self.nodes.values().map(|node| node.format).min().unwrap_or(OLDEST_FORMAT)
    }

    pub(super) fn digest(&self) -> u128 {
        let mut hasher = Hasher::new(9)
            .u64(self.clock_ms)
            .u64(self.next_node)
            .u64(u64::from(self.sweep))
            .bytes(&self.cluster_id);
        for (id, node) in &*self.nodes {
            hasher = hasher
                .u64(id.0)
                .bytes(node.name.as_bytes())
                .bytes(node.address.as_bytes())
                .bytes(node.state.to_pb().as_str_name().as_bytes())
                .u64(node.epoch)
                .u64(u64::from(node.voter))
                .bytes(node.software.as_bytes())
                .u64(u64::from(node.format));
            if node.drains != 0 {
                hasher = hasher.u64(node.drains);
            }
            if node.witness {
                hasher = hasher.bytes(b"witness");
            }
        }
        for (name, row) in &*self.addresses {
            let record = row.to_pb(name);
            hasher = hasher
                .bytes(name.as_bytes())
                .u64(u64::from(record.group))
                .u64(record.holder)
                .u64(record.next)
                .u64(record.prefer);
            if record.asked != 0 {
                hasher = hasher.u64(record.asked);
            }
        }
        for (key, value) in &*self.settings {
            hasher = hasher.bytes(key.as_bytes()).bytes(value);
        }
        for ((trunk, node), count) in &*self.counts {
            let calls = u64::from(count.calls);
            hasher = hasher.u64(*trunk).u64(node.0).u64(calls).u64(count.until_ms);
        }
        for (node, (boot, seq)) in &*self.sessions {
            hasher = hasher.u64(node.0).u64(*boot).u64(*seq);
        }
        for (hash, token) in &*self.tokens {
            let used_by = token.used_by.map_or(0, |node| node.0);
            hasher = hasher.bytes(hash).u64(token.expires_ms).u64(used_by);
            if let Some(joiner) = &token.joiner {
                hasher = hasher.bytes(joiner);
            }
        }
        self.digest.wrapping_add(hasher.finish()).wrapping_add(self.versions.digest())
    }
}
