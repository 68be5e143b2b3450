//! Starts and stops the anchor's threads, and sums up the counters of all sessions.

use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use media_crypto::Fingerprint;
use media_crypto::dtls::{self, Identity};
use media_sockets::InternalNetwork;
use media_types::InterfaceId;

use crate::address::{Addresses, TooManyAddresses};
use crate::config::{BypassMode, Config};
use crate::dormant::Dormant;
use crate::driver::Driver;
use crate::engine::{Engine, KernelStats};
use crate::events::EventSink;
use crate::handle::Handle;
use crate::links::Links;
use crate::offload::{Firewall, MediaPorts, NO_INTAKE, Offload};
use crate::ports::PortCounts;
use crate::record::{self, Notify, Recorders};
use crate::relay::{Bypass, Mailbox, Message, Relay, ThreadTotals};
use crate::services::{ServiceTotals, Services};
use crate::shared::{Dormants, Shared};
use crate::standby::Standby;
use crate::stats::DropReason;
use crate::steer::{SteeredSockets, Steering};
use crate::workers::{self, Queues};

/// The reason why the anchor did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("media relay: {0}")]
    Io(#[from] std::io::Error),
    #[error("certificate for encrypted media: {0}")]
    Identity(#[from] dtls::Error),
}

/// Minimum quarantine of a port pair: relay threads close released sockets well within this time.
const MIN_QUARANTINE: Duration = Duration::from_millis(100);

/// Totals over all sessions since start, for metrics and status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Datagrams relayed in userspace, RTP and RTCP together.
    pub relayed: u64,
    /// Their UDP payload bytes.
    pub bytes: u64,
    /// Dropped datagrams by reason, in the order of [`DropReason::ALL`].
    pub dropped: [u64; DropReason::COUNT],
    /// Datagrams that relay threads have received past the network stack.
    pub bypassed_in: u64,
    /// Datagrams that they have sent past it.
    pub bypassed_out: u64,
    /// Number of times that relay threads woke up.
    pub wakes: u64,
    /// Open media ports, with or without a socket of their own.
    pub sockets: u64,
    /// Datagrams that the kernel dropped before a relay thread saw them, because one port exceeded
    /// its share of the thread's socket.
    pub flooded: u64,
    /// Sessions, including closed ones that wait for their last kernel counters.
    pub sessions: u64,
    /// Port pairs by interface and address.
    pub ports: Vec<(InterfaceId, IpAddr, PortCounts)>,
    pub services: ServiceTotals,
}

impl Totals {
    /// Datagrams dropped for one reason.
    pub fn dropped_for(&self, reason: DropReason) -> u64 {
        self.dropped.get(reason.index()).copied().unwrap_or(0)
    }
}

/// The path of the packets of relay threads through the kernel, for the status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserspacePath {
    /// `bypass` or `stack`.
    pub backend: &'static str,
    pub reason: String,
}

/// The running anchor. Dropping it stops its threads, closes every media socket and finishes
/// every recording.
pub struct MediaAnchor {
    shared: Arc<Shared>,
    totals: Vec<Arc<ThreadTotals>>,
    threads: Vec<JoinHandle<()>>,
    recorders: Arc<Recorders>,
    /// The threads of recordings, which end after the others.
    recording_threads: Vec<JoinHandle<()>>,
    kernel: Option<&'static str>,
    standby: Option<Standby>,
    own_sockets: Option<String>,
    /// The firewall if the bypass depends on it, or the reason why there is no bypass.
    bypass: Result<Option<Arc<dyn Firewall>>, String>,
    fingerprint: Fingerprint,
}

impl MediaAnchor {
    /// Starts the relay threads, the workers, the writers of recordings, and the kernel driver if
    /// there is an `offload`.
    pub fn start(
        config: Config,
        mut offload: Option<Box<dyn Offload>>,
    ) -> Result<MediaAnchor, StartError> {
        let threads = config.relay_threads.max(1);
        let identity = match &config.identity {
            Some(identity) => identity.clone(),
            None => Identity::generate()?,
        };
        let (steering, own_sockets) = match steer(&config, threads) {
            Ok(steering) => (Some(steering), None),
            Err(reason) => (None, Some(reason)),
        };
        let (steering, sockets) = steering.unzip();
        if let Some(offload) = &mut offload {
            offload.prepare(&media_ports(&config));
        }
        let (bypasses, bypass) = match bypasses(&config, offload.as_mut(), sockets.as_deref()) {
            Ok((bypasses, firewall)) => (bypasses, Ok(firewall)),
            Err(reason) => {
                tracing::info!(reason, "no media bypasses the network stack");
                (Vec::new(), Err(reason))
            }
        };
        let mut bypasses = bypasses.into_iter();
        let addresses = Arc::new(Addresses::new(&config, steering));
        let kernel = offload.as_ref().map(|offload| offload.name());
        let relays =
            (0..threads).map(|_| Mailbox::new().map(Arc::new)).collect::<Result<Vec<_>, _>>()?;
        let quarantine = config.quarantine.max(MIN_QUARANTINE);
        let (changes, from_relays) = mpsc::channel();
        let services = Arc::new(Services::new(&config));
        let (internal, internal_queues) = InternalNetwork::new(threads)?;
        let shared = Arc::new(Shared {
            services: services.clone(),
            addresses: addresses.clone(),
            links: Links::default(),
            dormants: Dormants::default(),
            sessions: AtomicUsize::new(0),
            max_sessions: config.max_sessions,
            quarantine,
            early: quarantine.saturating_sub(config.quarantine_min.max(MIN_QUARANTINE)),
            relays: relays.clone(),
            internal,
        });
        let copies = offload.as_ref().and_then(|offload| offload.copies());
        let insight = if copies.is_some() { KernelStats::Packets } else { KernelStats::Counts };
        let (standby, standby_calls) = Standby::new(addresses.clone(), config.offload, insight);
        let mut anchor = MediaAnchor {
            shared,
            totals: Vec::new(),
            threads: Vec::new(),
            recorders: Arc::new(Recorders::new(config.workers, copies, services.clone())),
            recording_threads: Vec::new(),
            kernel,
            standby: kernel.map(|_| standby),
            own_sockets,
            bypass,
            fingerprint: identity.fingerprint(),
        };
        anchor.follow_ports(&config);
        anchor.start_recorders()?;
        let queues = anchor.start_workers()?;
        let mut sockets = sockets.into_iter().flatten();
        for (index, (mailbox, internal)) in relays.iter().zip(internal_queues).enumerate() {
            let totals = Arc::new(ThreadTotals::default());
            anchor.totals.push(totals.clone());
            let engine =
                Engine::new(addresses.clone(), config.learning, config.offload, kernel.is_some())
                    .with_identity(identity.clone())
                    .with_services(services.clone(), insight);
            let driver = kernel.map(|_| changes.clone());
            let (mailbox, steered) = (mailbox.clone(), sockets.next());
            let relay = Relay::new(engine, mailbox, totals, driver, config.coalesce, steered)?
                .with_internal(internal)?
                .with_bypass(bypasses.next())?
                .with_helpers(queues.for_relay(index), anchor.recorders.clone(), services.clone());
            let services = services.clone();
            let report_load = move |percent| services.relay_loads[index].set(percent);
            anchor.spawn(format!("media-{index}"), move || relay.run(report_load))?;
        }
        drop(changes);
        if let Some(offload) = offload {
            let driver = Driver::new(
                offload,
                from_relays,
                relays,
                config.offload.counters_every,
                standby_calls,
            );
            anchor.spawn("media-kernel".to_owned(), move || driver.run())?;
        }
        Ok(anchor)
    }

    fn start_workers(&mut self) -> Result<Queues, StartError> {
        let (queues, workers) = workers::workers(&self.shared.services);
        for (index, worker) in workers.into_iter().enumerate() {
            let relays = self.shared.relays.clone();
            let hand_back = move |relay: usize, results| relays[relay].post(Message::Done(results));
            self.spawn(format!("media-codec-{index}"), move || worker.run(hand_back))?;
        }
        Ok(queues)
    }

    fn start_recorders(&mut self) -> Result<(), StartError> {
        let shared = self.shared.clone();
        let notify: Notify = Arc::new(move |session, shard, event| {
            if let Some(relay) = shared.relay(session) {
                relay.post(Message::Event { shard, event });
            }
        });
        let services = self.shared.services.clone();
        for (name, run) in self.recorders.threads(&notify) {
            self.recording_threads.push(std::thread::Builder::new().name(name).spawn(run)?);
        }
        if let Some(directory) = services.directory() {
            // The search of a large directory must delay neither the start nor the end.
            let recover = move || record::recover(&directory, &services);
            std::thread::Builder::new().name("media-recover".to_owned()).spawn(recover)?;
        }
        Ok(())
    }

    /// The handle of one signalling shard. Events of its sessions go to `sink`. Create one per
    /// shard: a second handle of the same shard takes over its events.
    pub fn handle(&self, shard: usize, sink: &EventSink) -> Handle {
        for relay in &self.shared.relays {
            relay.post(Message::Sink { shard, sink: sink.clone() });
        }
        Handle::new(self.shared.clone(), shard)
    }

    /// Whether [`MediaAnchor::update`] would accept `config`. Nothing changes.
    ///
    /// # Errors If too many former interfaces are still in use.
    pub fn check(&self, config: &Config) -> Result<(), TooManyAddresses> {
        self.shared.addresses.check(config)
    }

    /// Applies new interfaces, port ranges, address policy, prompts, directory of recordings and
    /// `transcode_max`. The other fields of `config` must be the same as at the start. Sessions
    /// keep their ports.
    ///
    /// # Errors If too many former interfaces are still in use. Nothing changes then.
    pub fn update(&self, config: &Config) -> Result<(), TooManyAddresses> {
        self.shared.addresses.update(config)?;
        self.shared.services.update(config);
        self.follow_ports(config);
        Ok(())
    }

    fn follow_ports(&self, config: &Config) {
        if let Ok(Some(firewall)) = &self.bypass {
            firewall.set_media_ports(media_ports(config));
        }
    }

    /// The fingerprint of our DTLS certificate, for SDP.
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint.clone()
    }

    /// The path of peers inside the process to the ports at [`InternalMedia::relay`](crate::config::InternalMedia).
    pub fn internal_network(&self) -> Arc<InternalNetwork> {
        Arc::clone(&self.shared.internal)
    }

    /// The kernel relay in use: `nftables` or `ebpf`.
    pub fn kernel(&self) -> Option<&'static str> {
        self.kernel
    }

    /// The reason why every media port has its own socket. `None` if the kernel steers the
    /// datagrams of all ports to one socket per relay thread.
    pub fn own_sockets(&self) -> Option<&str> {
        self.own_sockets.as_deref()
    }

    /// The path of the packets of relay threads through the kernel.
    pub fn userspace_path(&self) -> UserspacePath {
        let (backend, reason) = match &self.bypass {
            Ok(Some(firewall)) => match firewall.obstacle() {
                Some(obstacle) => ("stack", obstacle),
                None => ("bypass", "no firewall rule must see each packet".to_owned()),
            },
            Ok(None) => ("bypass", "asked for in the configuration".to_owned()),
            Err(reason) => ("stack", reason.clone()),
        };
        UserspacePath { backend, reason }
    }

    /// The interface for calls of other nodes, whose media this node's kernel is prepared to relay.
    /// Returns it once; `None` without a kernel relay.
    pub fn take_standby(&mut self) -> Option<Standby> {
        self.standby.take()
    }

    /// The interface for encrypted calls of other nodes. Create one per node. `None` if each port
    /// needs sockets: calls that are never taken over must not use up this process's file
    /// descriptors.
    pub fn dormant(&self) -> Option<Dormant> {
        self.shared.addresses.steering()?;
        Some(Dormant::new(Arc::clone(&self.shared)))
    }

    /// While this is set, recordings fail as they do on a full disk.
    pub fn set_no_room(&self, no_room: bool) {
        let services = &self.shared.services;
        services.room.set_used_up(no_room);
        if let Err(error) = services.room.check() {
            services.fail_by(&error);
        }
    }

    /// Unlike [`MediaAnchor::totals`], this visits no port.
    pub fn service_totals(&self) -> ServiceTotals {
        self.shared.services.totals()
    }

    /// Totals over all sessions.
    pub fn totals(&self) -> Totals {
        let addresses = &self.shared.addresses;
        let flooded = addresses.steering().map_or(0, Steering::dropped);
        let services = self.service_totals();
        let mut totals =
            Totals { ports: addresses.counts(), flooded, services, ..Totals::default() };
        for thread in &self.totals {
            totals.relayed += thread.relayed.load(Ordering::Relaxed);
            totals.bytes += thread.bytes.load(Ordering::Relaxed);
            totals.bypassed_in += thread.bypassed_in.load(Ordering::Relaxed);
            totals.bypassed_out += thread.bypassed_out.load(Ordering::Relaxed);
            totals.wakes += thread.wakes.load(Ordering::Relaxed);
            totals.sockets += thread.sockets.load(Ordering::Relaxed);
            totals.sessions += thread.sessions.load(Ordering::Relaxed);
            for (sum, cell) in totals.dropped.iter_mut().zip(&thread.dropped) {
                *sum += cell.load(Ordering::Relaxed);
            }
        }
        totals
    }

    fn spawn(
        &mut self,
        name: String,
        run: impl FnOnce() + Send + 'static,
    ) -> Result<(), StartError> {
        self.threads.push(std::thread::Builder::new().name(name).spawn(run)?);
        Ok(())
    }
}

/// Opens one socket per relay thread for all media ports, or returns the reason why it cannot.
fn steer(config: &Config, threads: usize) -> Result<(Arc<Steering>, Vec<SteeredSockets>), String> {
    if !config.steer {
        return Err("asked for in the configuration".to_owned());
    }
    let (steering, sockets) = Steering::open(threads).map_err(|error| error.to_string())?;
    for interface in config.interfaces.iter().filter(|it| !config.policy.is_in_process(it)) {
        let count = steering.uncovered(&interface.ports);
        if count > 0 {
            let (first, last) = (interface.ports.start(), interface.ports.end());
            tracing::warn!(
                first,
                last,
                count,
                "media ports that the kernel may give to other programs have sockets of their own: \
                 see docs/reference/media.md, Sockets"
            );
        }
    }
    Ok((Arc::new(steering), sockets))
}

/// The ports that exchange packets with a network.
fn media_ports(config: &Config) -> Vec<MediaPorts> {
    let mut ports = Vec::new();
    for interface in config.interfaces.iter().filter(|it| !config.policy.is_in_process(it)) {
        for address in interface.v4.iter().chain(&interface.v6) {
            ports.push(MediaPorts { address: address.local, range: interface.ports.clone() });
        }
    }
    ports
}

/// The bypass of each relay thread, and the firewall if they depend on it.
type Bypasses = (Vec<Bypass>, Option<Arc<dyn Firewall>>);

/// Opens the bypass of each relay thread, or returns the reason why it cannot.
fn bypasses(
    config: &Config,
    offload: Option<&mut Box<dyn Offload>>,
    sockets: Option<&[SteeredSockets]>,
) -> Result<Bypasses, String> {
    if config.bypass == BypassMode::Off {
        return Err("switched off in the configuration".to_owned());
    }
    let sockets = sockets.ok_or("each port has its own socket")?;
    let offload = offload.ok_or(NO_INTAKE)?;
    let intakes = offload.intakes(sockets.len())?;
    let firewall = match config.bypass {
        BypassMode::Auto => Some(offload.firewall().ok_or("the firewall cannot be read")?),
        BypassMode::Always | BypassMode::Off => None,
    };
    let opened = intakes.into_iter().zip(sockets);
    let opened = opened.map(|(intake, sockets)| Bypass::open(intake, sockets, firewall.clone()));
    Ok((opened.collect::<Result<_, _>>().map_err(|error| error.to_string())?, firewall))
}

impl Drop for MediaAnchor {
    fn drop(&mut self) {
        for relay in &self.shared.relays {
            relay.post(Message::Stop);
        }
        join(&mut self.threads);
        self.recorders.stop();
        join(&mut self.recording_threads);
    }
}

fn join(threads: &mut Vec<JoinHandle<()>>) {
    for thread in threads.drain(..) {
        if thread.join().is_err() {
            tracing::error!("a media thread had panicked");
        }
    }
}
