//! Prepares this node's kernel relay for calls of other nodes: follows the dialogs table and gives
//! their streams to the media anchor, so that media continues at once after a takeover. Streams
//! that pass unchanged go to the kernel, encrypted ones get sessions of the relay. Only the node that
//! would take over an address group prepares its calls.
//!
//! Used only with floating addresses (`failover = "address"`). Interfaces are looked up by name: a
//! record contains interface names and the addresses that peers were given, never a device or an
//! index.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use media_anchor::{
    Behind, Dormant, MediaAnchor, SecuredStream, SessionId, SideSpec, Standby, StandbySide,
    StandbyStream,
};
use sbc_base::supervisor::supervised;
use sbc_cluster::{ChangeCursor, Dialog, DialogKey, Handle};
use sbc_config::{Config, FailoverMode};
use sbc_contract::media::{Keys, Processing, Protection, StreamSettings};
use sbc_contract::{ReplicatedCall, ReplicatedStream, ReplicatedStreamSide};
use sbc_edge::cluster::keys::call_of;
use sbc_store::beat::Beat;
use sbc_store::replicated_call;

use crate::in_force::InForce;
use crate::replication::Replication;

/// The interval at which to look at the table while it changes.
const TICK: Duration = Duration::from_millis(50);
/// The number of dialogs read each time the table's lock is taken.
const AT_ONCE: usize = 256;
/// Dialogs handled in one tick: 40,000 a second.
const PER_TICK: usize = 2_048;

/// Derives the relay's settings for each stream from the SDPs in a call's record. That is a rule of the B2BUA, so
/// the process passes it in.
pub type StandbySettings = fn(&ReplicatedCall) -> Vec<StreamSettings>;

/// The state of a call in the table.
enum CallStatus {
    Ended,
    /// A third node would take it over.
    Elsewhere,
    Ours,
    Theirs(Dialog),
}

/// The task that follows the dialogs table.
struct DialogFollower {
    handle: Handle,
    standby: Standby,
    settings_of: StandbySettings,
    dormant: Option<Dormant>,
    /// Encrypted calls of other nodes that have sessions here.
    prepared: HashMap<DialogKey, ChangedStreams>,
    /// Calls that this node has or had. They get no dormant session.
    ours: HashSet<DialogKey>,
    /// Address groups whose calls are prepared here.
    groups: BTreeSet<u32>,
    cursor: ChangeCursor,
    /// Dialogs to look at next.
    pending: VecDeque<DialogKey>,
    /// Calls of other nodes that the anchor has on standby.
    on_standby: HashSet<DialogKey>,
    /// Load time of the configuration by which the standby calls were prepared.
    loaded_ms: u64,
    /// Whether this node has had a lease since its start.
    leased: bool,
}

/// Follows the table until the node ends. Does nothing without a cluster with floating addresses,
/// or without the kernel relay.
pub(crate) fn spawn(
    in_force: &Arc<InForce>,
    cluster: Option<&Replication>,
    anchor: &MediaAnchor,
    standby: Option<Standby>,
    settings_of: StandbySettings,
) {
    let running = in_force.load_full();
    let (Some(standby), Some(cluster), Some(settings)) =
        (standby, cluster, &running.config.cluster)
    else {
        return;
    };
    if settings.failover != FailoverMode::Address || settings.addresses.is_empty() {
        return;
    }
    let follower = DialogFollower {
        handle: cluster.handle.clone(),
        standby,
        dormant: anchor.dormant(),
        prepared: HashMap::new(),
        ours: HashSet::new(),
        groups: BTreeSet::new(),
        cursor: ChangeCursor::default(),
        pending: VecDeque::new(),
        on_standby: HashSet::new(),
        settings_of,
        loaded_ms: running.loaded_ms,
        leased: false,
    };
    tokio::spawn(supervised("standby media", follower.run(Arc::clone(in_force), cluster.beat)));
}

impl DialogFollower {
    async fn run(mut self, in_force: Arc<InForce>, beat: Beat) {
        let mut tick = beat.every(TICK);
        let mut writes = self.handle.writes();
        let mut reloads = in_force.changes();
        let mut has_caught_up = false;
        loop {
            if has_caught_up {
                tokio::select! {
                    biased;
                    () = writes.next() => {}
                    Ok(()) = reloads.changed() => {}
                }
            }
            tick.tick().await;
            // Records are readable from the first lease on: by then this node has the keys.
            self.leased |= self.handle.lease_valid();
            if !self.leased {
                continue;
            }
            let running = in_force.load_full();
            if running.loaded_ms != self.loaded_ms {
                // The interfaces' addresses may have changed.
                self.loaded_ms = running.loaded_ms;
                self.cursor = ChangeCursor::default();
            }
            let id = self.handle.id();
            let groups = self.handle.read(|tables| tables.groups_to_prepare(id));
            if groups != self.groups {
                self.groups = groups;
                self.cursor = ChangeCursor::default();
            }
            self.gather();
            has_caught_up = self.pending.is_empty();
            self.work(&running.config);
        }
    }

    /// Collects the dialogs that have changed since the last call.
    fn gather(&mut self) {
        if self.pending.len() >= PER_TICK {
            return;
        }
        let cursor = &mut self.cursor;
        let known = self.on_standby.iter().chain(&self.ours);
        let keys = self.handle.read(|tables| {
            tables.dialogs_since(cursor, PER_TICK).unwrap_or_else(|| {
                let gone = known.filter(|key| tables.dialog(key).is_none());
                tables.dialogs().map(|(key, _)| key).chain(gone).copied().collect()
            })
        });
        self.pending.extend(keys);
    }

    fn work(&mut self, config: &Config) {
        for _ in 0..PER_TICK / AT_ONCE {
            let keys: Vec<DialogKey> =
                self.pending.drain(..self.pending.len().min(AT_ONCE)).collect();
            if keys.is_empty() {
                return;
            }
            let seen: Vec<CallStatus> = self.look(&keys);
            for (at, (key, seen)) in keys.iter().zip(seen).enumerate() {
                if self.apply(config, *key, seen).is_err() {
                    // The kernel relay lags behind: continue here at the next tick.
                    for key in keys.iter().skip(at).rev() {
                        self.pending.push_front(*key);
                    }
                    return;
                }
            }
        }
    }

    fn look(&self, keys: &[DialogKey]) -> Vec<CallStatus> {
        let id = self.handle.id();
        self.handle.read(|tables| {
            let seen = |key: &DialogKey| match tables.dialog(key) {
                Some(dialog) if dialog.owner == id => CallStatus::Ours,
                Some(dialog) if self.groups.contains(&dialog.group) => {
                    CallStatus::Theirs(dialog.clone())
                }
                Some(_) => CallStatus::Elsewhere,
                None => CallStatus::Ended,
            };
            keys.iter().map(seen).collect()
        })
    }

    fn apply(&mut self, config: &Config, key: DialogKey, seen: CallStatus) -> Result<(), Behind> {
        let call = SessionId(call_of(key).0);
        match seen {
            CallStatus::Theirs(row) => match replicated_call::read(&self.handle, row.value()) {
                Ok(record) if record.end().is_some() => self.dismiss(key, call)?,
                Ok(record) => {
                    let (plain, changed) =
                        streams(config, &record, self.settings_of, self.standby.can_renumber());
                    self.standby.put(call, &plain)?;
                    self.on_standby.insert(key);
                    self.prepare(key, changed);
                }
                // Logged for debugging only; the takeover reports an error if it needs the record.
                Err(error) => {
                    tracing::debug!(call = %call_of(key), %error, "no media is prepared for this call of another node")
                }
            },
            CallStatus::Ours => {
                if self.on_standby.contains(&key) {
                    self.standby.adopted(call)?;
                    self.on_standby.remove(&key);
                }
                self.ours.insert(key);
            }
            CallStatus::Elsewhere => self.dismiss(key, call)?,
            CallStatus::Ended => {
                self.dismiss(key, call)?;
                self.ours.remove(&key);
            }
        }
        Ok(())
    }

    /// Drops what was prepared for a call.
    fn dismiss(&mut self, key: DialogKey, call: SessionId) -> Result<(), Behind> {
        if self.on_standby.contains(&key) {
            self.standby.remove(call)?;
            self.on_standby.remove(&key);
        }
        if self.prepared.remove(&key).is_some()
            && let Some(dormant) = &mut self.dormant
        {
            dormant.dismiss(call);
        }
        Ok(())
    }

    /// Opens sessions for the encrypted and transcoded streams of a call, or changes them.
    fn prepare(&mut self, key: DialogKey, changed: ChangedStreams) {
        let Some(dormant) = &mut self.dormant else { return };
        let is_known = match self.prepared.get(&key) {
            Some(known) => *known == changed,
            None => changed.streams.iter().all(Option::is_none),
        };
        if is_known || self.ours.contains(&key) {
            return;
        }
        let call = call_of(key);
        let ChangedStreams { streams, processings } = &changed;
        // Without a prepared session, media stops until this node has taken the call over.
        if let Err(error) = dormant.prepare_processed(SessionId(call.0), streams, processings) {
            tracing::debug!(%call, %error, "no session is prepared for this call of another node");
        }
        self.prepared.insert(key, changed);
    }
}

/// The streams of a call whose packets the relay has to change, by `m=` line.
#[derive(Default, PartialEq, Eq)]
struct ChangedStreams {
    streams: Vec<Option<SecuredStream>>,
    processings: Vec<[Processing; 2]>,
}

/// The streams of a record that the kernel can relay, and the others. A stream is in neither list if its
/// interface is not configured here, or if its DTLS handshake is incomplete: only the call can use the
/// new keys.
fn streams(
    config: &Config,
    record: &ReplicatedCall,
    settings_of: StandbySettings,
    can_renumber: bool,
) -> (Vec<Option<StandbyStream>>, ChangedStreams) {
    let has_keys =
        |protection: &Protection| !matches!(protection.keys, Keys::Dtls { agreed: None, .. });
    let groups = [record.a.group, record.b.group];
    let mut plain = Vec::new();
    let mut changed = ChangedStreams::default();
    let settings = match record.streams.iter().all(|stream| stream.is_plain) {
        true => vec![StreamSettings::default(); record.streams.len()],
        false => settings_of(record),
    };
    for (record, settings) in record.streams.iter().zip(settings) {
        let conversions = settings.converts().then_some(settings.processings);
        let protections = settings.protections;
        let stream = stream(config, record, groups);
        let is_renumbered = record.a.source.is_some() || record.b.source.is_some();
        let fits_kernel = conversions.is_none() && (can_renumber || !is_renumbered);
        if protections == <[Protection; 2]>::default() && fits_kernel {
            plain.push(stream);
            changed.streams.push(None);
        } else {
            plain.push(None);
            let stream = if protections.iter().all(has_keys) { stream } else { None };
            changed.streams.push(stream.map(|stream| SecuredStream { stream, protections }));
        }
        changed.processings.push(conversions.unwrap_or_default());
    }
    (plain, changed)
}

/// One stream, whose sides have ports at addresses of these groups.
fn stream(config: &Config, stream: &ReplicatedStream, groups: [u32; 2]) -> Option<StandbyStream> {
    let a = side(config, &stream.a, groups[0])?;
    let b = side(config, &stream.b, groups[1])?;
    Some(StandbyStream { kind: stream.kind, a, b })
}

fn side(config: &Config, side: &ReplicatedStreamSide, group: u32) -> Option<StandbySide> {
    let interface = config.interfaces.iter().find(|i| *i.name == *side.interface)?;
    Some(StandbySide {
        spec: SideSpec { interface: interface.id, ipv6: side.ipv6, group },
        port: side.local?.rtp.port(),
        remote: side.remote,
        source: side.source,
        latched: side.latched,
    })
}
