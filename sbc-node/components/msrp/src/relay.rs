//! The relay of MSRP: two endpoints back to back for each stream, as the core's settings describe them.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use media_anchor::config::MediaInterface;
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source};
use sbc_base::samples;
use sbc_config::Config;
use sbc_config::interconnect::MsrpConfig;
use sbc_contract::media::{MediaId, MsrpSide, MsrpStream, MsrpTerms, SideSpec};
use sbc_runtime::ports::Port;
use sbc_runtime::{Activation, Assembly, Component};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::endpoint::{Counts, Endpoint, Queue};
use crate::tls::Identity;

/// The alarms about single peers that are raised at once.
const ALARMS_MAX: usize = 8;

struct Msrp {
    runtime: Handle,
    settings: Mutex<Option<Arc<Settings>>>,
    /// The streams of each call, by their position.
    calls: Mutex<HashMap<MediaId, HashMap<usize, Relay>>>,
    counts: Arc<Counts>,
}

struct Settings {
    config: MsrpConfig,
    interfaces: Vec<MediaInterface>,
    identity: Arc<Identity>,
}

/// One stream. Both arrays have side A first.
#[derive(Default)]
struct Relay {
    queues: [Arc<Queue>; 2],
    /// Each with the task that ends with it.
    endpoints: [Option<(Arc<Endpoint>, JoinSet<()>)>; 2],
}

impl Settings {
    /// The media address of an address group, or else that of its interface.
    fn address(
        &self,
        SideSpec { interface, ipv6, group }: SideSpec,
        port: u16,
    ) -> Option<SocketAddr> {
        let of = |group| self.interfaces.iter().find(|it| it.id == interface && it.group == group);
        let media = of(group).or_else(|| of(0))?;
        Some((if ipv6 { media.v6 } else { media.v4 }?.local, port).into())
    }
}

/// # Errors
/// The certificate of the relay cannot be made.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let msrp: Arc<Msrp> = node.add_with_metrics(Msrp {
        runtime: Handle::current(),
        settings: Mutex::default(),
        calls: Mutex::default(),
        counts: Arc::default(),
    });
    Arc::clone(&msrp).prepare(&node.config, &node.config)?();
    node.add_port(msrp);
    Ok(())
}

impl Msrp {
    fn settings_of(&self, new: &Config) -> anyhow::Result<Option<Settings>> {
        let Some(config) = new.interconnect.msrp else { return Ok(None) };
        let known = self.settings.lock().as_ref().map(|known| Arc::clone(&known.identity));
        let identity = known.map_or_else(|| Identity::generate().map(Arc::new), Ok)?;
        Ok(Some(Settings { config, interfaces: new.media.interfaces.clone(), identity }))
    }

    fn begin(
        &self,
        side: &MsrpSide,
        queues: [Arc<Queue>; 2],
    ) -> Option<(Arc<Endpoint>, JoinSet<()>)> {
        let settings = self.settings.lock().clone()?;
        let endpoint = Arc::new(Endpoint {
            local: settings.address(side.spec, side.port)?,
            uri: side.uri.clone(),
            tls: side.is_tls.then(|| Arc::clone(&settings.identity)),
            max_bytes: settings.config.max_bytes,
            peer: watch::Sender::new(side.peer.clone()),
            is_muted: side.is_muted.into(),
            queues,
            counts: Arc::clone(&self.counts),
            fault: Mutex::default(),
            has_ended: watch::Sender::new(false),
        });
        // The port must be open before the SDP that names it leaves.
        let _inside = self.runtime.enter();
        let listener = endpoint.listen().ok();
        let mut task = JoinSet::new();
        let own = Arc::clone(&endpoint);
        task.spawn(async move { own.run(listener).await });
        Some((endpoint, task))
    }
}

impl Component for Msrp {
    /// Streams that run keep their settings.
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let settings = self.settings_of(new)?.map(Arc::new);
        Ok(Box::new(move || *self.settings.lock() = settings))
    }

    fn alarms(&self) -> Vec<Alarm> {
        let calls = self.calls.lock();
        let relays = calls.values().flat_map(HashMap::values);
        let endpoints = relays.flat_map(|relay| relay.endpoints.iter().flatten());
        let faults: BTreeSet<String> =
            endpoints.filter_map(|(it, _)| it.fault.lock().clone()).collect();
        faults
            .iter()
            .take(ALARMS_MAX)
            .map(|why| Alarm::new(AlarmKind::Service, "msrp", why))
            .collect()
    }
}

impl Port for Msrp {
    fn msrp_terms(&self) -> Option<MsrpTerms> {
        let settings = self.settings.lock().clone()?;
        Some(MsrpTerms {
            fingerprint: settings.identity.fingerprint.clone(),
            max_bytes: settings.config.max_bytes,
            has_room: self.calls.lock().len() < settings.config.max_calls,
        })
    }

    fn relay_msrp(&self, id: MediaId, streams: &[MsrpStream]) {
        let mut former = self.calls.lock().remove(&id).unwrap_or_default();
        let mut relays = HashMap::new();
        for MsrpStream { index, sides } in streams {
            let mut relay = former.remove(index).unwrap_or_default();
            let [a, b] = &relay.queues;
            let queues = [[a, b], [b, a]].map(|both| both.map(Arc::clone));
            for ((running, side), queues) in relay.endpoints.iter_mut().zip(sides).zip(queues) {
                running.take_if(|(endpoint, _)| {
                    !side.as_ref().is_some_and(|it| continues(endpoint, it))
                });
                let Some(side) = side else { continue };
                let Some((endpoint, _)) = running else {
                    *running = self.begin(side, queues);
                    continue;
                };
                endpoint.is_muted.store(side.is_muted, Ordering::Relaxed);
                // Without one, the peer has yet to answer a further offer for the same session.
                if let Some(peer) = &side.peer {
                    endpoint.peer.send_replace(Some(peer.clone()));
                }
            }
            relays.insert(*index, relay);
        }
        for (endpoint, mut task) in former.into_values().flat_map(|it| it.endpoints).flatten() {
            endpoint.has_ended.send_replace(true);
            task.detach_all();
        }
        if !relays.is_empty() {
            self.calls.lock().insert(id, relays);
        }
    }
}

impl Source for Msrp {
    fn samples(&self, out: &mut Vec<Sample>) {
        if self.settings.lock().is_none() {
            return;
        }
        for (result, count) in
            [("relayed", &self.counts.relayed), ("refused", &self.counts.refused)]
        {
            samples! { out;
                /// MSRP requests and responses received.
                counter "sbc_msrp_chunks" {result} = count;
            }
        }
        samples! { out;
            /// MSRP connections that could not be opened, were refused, or broke.
            counter "sbc_msrp_failed_connections" = &self.counts.failed_connections;
            /// Calls with an MSRP stream.
            gauge "sbc_msrp_calls" = self.calls.lock().len();
        }
    }
}

/// Whether the settings are for the session that an endpoint has. A new path needs a new connection (RFC 6135
/// §4.2.2).
fn continues(endpoint: &Endpoint, side: &MsrpSide) -> bool {
    let known = endpoint.peer.borrow();
    let has_other_peer =
        known.as_ref().zip(side.peer.as_ref()).is_some_and(|(a, b)| a.path != b.path);
    endpoint.uri == side.uri && !has_other_peer
}
