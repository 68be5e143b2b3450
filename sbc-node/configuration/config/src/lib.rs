//! The configuration file: one strict TOML form, converted once into component configs.
//!
//! ```text
//! text ─ parse.rs ─▶ raw.rs (as written) ─ convert.rs, interface.rs, trunk.rs, route.rs ─▶ Config
//! ```
//!
//! Every problem of a file is reported together, with its line. A component is given only its own
//! part of [`Config`], in its own types. Applying a configuration never happens here.

mod acme;
mod alarms;
mod audio;
mod bot;
mod captures;
mod chat;
mod class;
mod cloud;
pub mod combine;
mod conceal;
mod console;
mod control;
mod convert;
pub mod country;
mod cpl;
mod decks;
mod dialect;
mod diff;
mod directory;
pub mod documents;
mod empty_prefix;
mod fingerprint;
mod fleet;
mod floating;
mod guard;
mod history;
pub mod interconnect;
mod interface;
mod internal;
mod lookup;
mod machine;
mod mentioned;
pub mod notify;
mod overlap;
mod parse;
mod platform;
pub mod portal;
mod prefixes;
mod presence;
pub mod provisioned;
mod proxy;
mod push;
mod queues;
mod raw;
mod raw_guard;
mod raw_trunk;
mod reach;
mod reader;
mod recording;
mod registrar;
mod route;
pub mod route_check;
mod rule;
mod schedule;
pub mod schema;
mod screen;
mod secret;
mod secure;
mod services;
mod settings;
mod sinks;
mod snmp;
mod speech;
mod speed_dials;
mod start;
mod stir;
mod stun;
pub mod succession;
mod supervision;
pub mod template;
mod tenants;
mod trunk;
mod trunk_keys;
mod turn;
mod users;
mod value;
mod variables;
mod xcap;
pub mod xmpp;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_contract::ProxyKey;
use sbc_contract::digest::NonceKey;
use sbc_contract::ids::HintKey;
use sbc_contract::registrar::GruuKey;
use sbc_contract::routing::{BuildError, RouteTarget, Table};
use sbc_files::tables::Text;

pub use console::{ConsoleConfig, OidcConfig};
pub use control::ControlConfig;
pub use decks::DeckFiles;
pub use diff::{Change, changed_entries, diff};
pub use guard::load_zone;
pub use history::HistoryConfig;
pub use mentioned::{Mentioned, warnings};
pub use parse::{Document, Problem};
pub use queues::RouteFault;
pub use raw::{LogFormat, Origin};
pub use registrar::changed_settings;
pub use sbc_cdrs::CdrConfig;
pub use sbc_edge::cluster::config::{
    ClusterConfig, FailoverMode, FloatingConfig, JoinConfig, JoinToken, OnQuorumLoss,
};
pub use sbc_edge::telemetry::tap::Share;
pub use sbc_health::thresholds::{AlarmThresholds, CallCheck};
pub use snmp::{AgentxAddress, RootOid, SnmpConfig};
pub use speech::{SpeechConfig, SpeechEngine};
pub use start::{Startable, check_start};
pub use turn::TurnConfig;
pub use xcap::XcapConfig;

/// A whole, checked configuration.
#[derive(Clone, Debug)]
pub struct Config {
    pub node: NodeConfig,
    /// Value of the SBC's `Server` and `User-Agent` headers.
    pub product: Arc<str>,
    /// Signalling interfaces, sorted by name. A name that the running node knows keeps its id.
    pub interfaces: Vec<sbc_contract::net::Interface>,
    /// TLS, trusted load balancers and web origins of each interface. Every load builds them again,
    /// so that renewed certificates take effect.
    pub connection_policies: hashbrown::HashMap<
        sbc_contract::net::InterfaceId,
        Arc<sbc_edge::transport::connection_policy::ConnectionPolicy>,
    >,
    pub calls: sbc_contract::CallPolicy,
    /// Trunks, groups, routes and admission, checked: a routing table builds from them.
    pub routing: sbc_contract::routing::RoutingConfig,
    /// The checks that raise no alarm, by the name of the trunk.
    pub muted_alarms: hashbrown::HashMap<String, Vec<CallCheck>>,
    /// The thresholds of alarms that differ from the defaults, by the name of the trunk.
    pub alarm_thresholds: hashbrown::HashMap<String, AlarmThresholds>,
    /// The provisioned trunks, and the bounds of a portal.
    pub portal: Arc<portal::Portal>,
    /// The origins of the rate decks in files.
    pub decks: decks::DeckFiles,
    /// Changes of the messages of trunks.
    pub rules: sbc_contract::rules::Rules,
    pub script: Option<sbc_policy::script::ScriptConfig>,
    /// Signs statements about callers, if configured.
    pub signer: Option<sbc_policy::stir::KeyRingConfig>,
    /// The services for new calls.
    pub services: sbc_policy::services::ServicesConfig,
    pub bots: Vec<sbc_bot_types::BotSettings>,
    pub speech: Option<SpeechConfig>,
    pub interconnect: interconnect::InterconnectConfig,
    pub xmpp: Vec<xmpp::XmppConfig>,
    pub guard: sbc_contract::guard::GuardConfig,
    pub ban_set: BanSetConfig,
    pub overload: sbc_contract::guard::OverloadConfig,
    /// Timers and bounds of the transaction layer.
    pub transactions: sbc_contract::transaction::Config,
    /// `None` when the file has no `[registrar]`.
    pub registrar: Option<sbc_contract::RegistrarConfig>,
    /// The TURN servers of browsers.
    pub turn: Option<TurnConfig>,
    /// BLF, presence, MWI and stored messages; `None` when the file has no `[presence]`.
    pub presence: Option<sbc_contract::presence::Policy>,
    /// The sources of the registrar's users.
    pub users: Option<sbc_policy::users::Source>,
    /// The database or the RADIUS servers that know further users.
    pub lookup: Option<sbc_policy::users::lookup::LookupConfig>,
    /// Limits of the SIP parser.
    pub sip_limits: sbc_contract::sip::Limits,
    pub media: media_anchor::config::Config,
    pub kernel: media_anchor::kernel::KernelMode,
    /// Network devices for the kernel relay, besides those that have the media addresses.
    pub kernel_devices: Vec<String>,
    /// Maximum number of flows in the kernel relay. A flow is one direction of one stream
    /// component.
    pub kernel_flows_max: u32,
    pub transport: TransportConfig,
    /// The STUN server on its own ports, if there is one.
    pub stun: Option<sbc_edge::transport::stun_server::StunConfig>,
    /// The settings of the resolver.
    pub dns: sbc_edge::resolve::dns::Settings,
    pub cdr: Option<CdrConfig>,
    pub log: LogConfig,
    /// The address that Prometheus scrapes, if any.
    pub metrics: Option<SocketAddr>,
    /// The AgentX subagent, if the node is one.
    pub snmp: Option<SnmpConfig>,
    /// The webhooks and syslog servers for alarms, the audit log and events.
    pub notify: Vec<notify::ReceiverConfig>,
    pub trace: Option<sbc_edge::telemetry::tap::TraceConfig>,
    pub hep: Option<sbc_edge::telemetry::hep::HepConfig>,
    pub admin: AdminConfig,
    /// The certificates that are ordered, and their authority.
    pub acme: Option<Arc<sbc_acme::AcmeConfig>>,
    /// The HTTP API for applications, if there is one.
    pub control: Option<ControlConfig>,
    /// The web console, if the node serves it.
    pub console: Option<ConsoleConfig>,
    /// The XCAP server, if the node is one.
    pub xcap: Option<XcapConfig>,
    /// `None` if the node keeps no history.
    pub history: Option<HistoryConfig>,
    /// The handling of the files of recordings; `None` without their directory.
    pub recordings: Option<sbc_recordings::RecordingsConfig>,
    /// `None` for a node on its own.
    pub cluster: Option<ClusterConfig>,
    /// The file with variables filled in and without secrets, for `config show` and [`diff`].
    pub document: toml::Table,
    /// The same with its secrets, which only [`diff`] compares.
    written: diff::Written,
    file_digests: fingerprint::FileDigests,
    /// The texts that it was read from.
    texts: documents::join::Texts,
    /// Mistakes that `check` refuses although a node can run with them, such as a route that no
    /// call reaches. A node starts with such a file, because an earlier release may have accepted
    /// it.
    pub mistakes: Vec<Problem>,
    /// The messages of those that are about an empty prefix.
    empty_prefixes: Vec<String>,
    /// Names and own addresses, for the warnings of `check`.
    pub mentioned: Mentioned,
    /// The location of each route, without a message.
    route_lines: Vec<Problem>,
    unlisted_users: queues::UnlistedUsers,
    unrouted_agents: queues::UnroutedAgents,
    /// The names that views show in place of the addresses of bots, SMSCs and queues.
    pub peer_names: Arc<sbc_record::peers::PeerNames>,
}

impl Config {
    /// The mistakes for which a reload is refused: all of them, unless the running configuration
    /// has at least as many. So a node that started with mistakes, which an earlier release
    /// accepted, can still be reloaded. A new empty prefix, and a prefix file whose numbers have all
    /// lost their `+`, are always refused.
    pub fn new_mistakes(&self, running: &Config) -> Vec<Problem> {
        let known = self.mistakes.len() <= running.mistakes.len();
        let is_new_empty =
            |text| self.empty_prefixes.contains(text) && !running.empty_prefixes.contains(text);
        let mistakes = self.mistakes.iter().filter(|one| !known || is_new_empty(&one.message));
        let mut mistakes: Vec<Problem> = mistakes.cloned().collect();
        for (before, route) in diff::continued_routes(running, self) {
            if let (RouteTarget::Table(new), RouteTarget::Table(old)) =
                (&route.target, &before.target)
                && old.has_plus()
                && !new.has_plus()
            {
                let message = format!(
                    "prefixes of route \"{}\": no number begins with + any more: did a spreadsheet \
                     remove it? If this is meant, give the route another name",
                    route.name
                );
                mistakes.push(Problem::general(message));
            }
        }
        mistakes
    }

    /// The shared sections and the provisioned entries as they are written: with their secrets, and
    /// with `${…}` not filled in. Nodes with the same configuration have equal ones.
    pub fn shared_part(&self) -> toml::Table {
        self.texts.shared_part()
    }

    /// The core configuration of every shard, without the guard, which all shards share. The
    /// routing table takes over counters, health and ids from the `running` one. The routing was
    /// checked before, so building its table again does not fail.
    pub fn core(
        &self,
        running: Option<&Table>,
        keys: &Keys,
        now: Instant,
    ) -> Result<sbc_contract::Config, Vec<BuildError>> {
        Ok(sbc_contract::Config {
            product: self.product.clone(),
            interfaces: self.interfaces.clone(),
            calls: self.calls.clone(),
            routing: Arc::new(Table::build(self.routing.clone(), running, now)?),
            rules: Arc::new(self.rules.clone()),
            elsewhere: Arc::default(),
            consulting: Arc::new(self.services.consulting()),
            signer: None,
            script: None,
            transactions: self.transactions,
            limits: self.sip_limits,
            presence: self.presence.clone().map(|policy| {
                let replicated = keys.node.is_some();
                Arc::new(sbc_contract::presence::Policy { replicated, ..policy })
            }),
            hint_key: keys.hint,
            proxy_key: keys.proxy.clone(),
            moved_dialogs: Arc::default(),
            node: keys.node,
            guard: None,
            overload: None,
            registrar: self.registrar.clone().map(|registrar| keys.add_to(registrar)),
        })
    }
}

/// The enforcement of bans, and the configured ban lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BanSetConfig {
    /// Drop banned sources in the kernel, if it permits that.
    pub kernel: bool,
    /// Network devices that drop banned sources; all when empty.
    pub devices: Vec<String>,
    pub lists: Vec<BanList>,
}

/// A file of bans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BanList {
    /// The file's name without its folder. It names the origin of these bans.
    pub name: String,
    pub bans: Vec<sbc_base::cidr::Cidr>,
}

/// Keys that let the nodes of a cluster read each other's identifiers. They are secret: no `Debug`.
#[derive(Clone)]
pub struct Keys {
    /// Key of the shard hints. With it, any node finds the owner of a call or user from the message
    /// alone.
    pub hint: HintKey,
    /// This node's number; `None` on a node by itself.
    pub node: Option<u16>,
    /// Key of the digest nonces. With it, a node verifies credentials for another node's challenge.
    pub nonce: NonceKey,
    /// Secret of the certificate for DTLS on media ports. With it, the fingerprint that an endpoint
    /// knows stays valid on the node that takes its call over.
    pub certificate: [u8; 32],
    pub proxy: ProxyKey,
}

impl Keys {
    /// Random keys for a node without a cluster, made once per process.
    pub fn drawn() -> Keys {
        Keys::standalone(ProxyKey::new(rand::random()))
    }

    /// The same with a key of the proxy that outlasts the process. The hints follow from it, because the
    /// proxy's branches contain them.
    pub fn standalone(proxy: ProxyKey) -> Keys {
        Keys {
            hint: HintKey::derive(proxy.expose()),
            proxy,
            nonce: NonceKey(rand::random()),
            certificate: rand::random(),
            node: None,
        }
    }

    /// Puts the keys into a registrar's configuration, for the shards.
    pub fn add_to(
        &self,
        mut registrar: sbc_contract::RegistrarConfig,
    ) -> sbc_contract::RegistrarConfig {
        let mut policy = (*registrar.policy).clone();
        if let Some(auth) = &mut policy.auth {
            auth.key = self.nonce.clone();
        }
        policy.replicated = self.node.is_some();
        policy.gruu_key = GruuKey(NonceKey::derive(&[&self.nonce.0[..], b"gruu"].concat()).0);
        registrar.policy = Arc::new(policy);
        registrar
    }
}

impl Config {
    /// Whether addresses come and go while the node runs.
    pub fn has_floating_addresses(&self) -> bool {
        self.cluster.as_ref().is_some_and(|c| c.failover == FailoverMode::Address)
    }

    /// The location of a small file that outlasts a restart; `None` on a node that stores nothing.
    pub fn state_file(&self, name: &str) -> Option<PathBuf> {
        let directory = (self.history.as_ref().map(|history| history.directory.as_path()))
            .or_else(|| Some(self.cluster.as_ref()?.data.as_path()))
            .or_else(|| self.cdr.as_ref()?.file.parent())?;
        // The CDR file may be `/dev/stdout`.
        let is_device = directory == Path::new("/dev")
            || directory.starts_with("/dev/fd")
            || directory.starts_with("/proc");
        (!is_device).then(|| directory.join(name))
    }

    /// Whether the node is a proxy on any interface.
    pub fn has_proxy(&self) -> bool {
        self.interfaces.iter().any(|interface| interface.mode == sbc_contract::net::Mode::Proxy)
    }

    /// The file with the key of the proxy; `None` if the node needs none, or gets it from its cluster.
    pub fn proxy_key_file(&self) -> Option<PathBuf> {
        const NAME: &str = "proxy.key";
        if self.node.proxy_key_file.is_some() || self.cluster.is_some() || !self.has_proxy() {
            return self.node.proxy_key_file.clone();
        }
        // The default must not move with other sections. A stop or a boot empties the usual location of the socket.
        let socket = &self.admin.socket;
        if socket.starts_with("/run") || socket.starts_with("/var/run") {
            return Some(Path::new("/var/lib/sbc").join(NAME));
        }
        Some(socket.with_file_name(NAME))
    }

    /// The files and directories in which the node keeps its data.
    pub fn data_paths(&self) -> Vec<PathBuf> {
        let locations = [
            self.cluster.as_ref().map(|cluster| cluster.data.clone()),
            self.history.as_ref().map(|history| history.directory.clone()),
            self.cdr.as_ref().map(|cdr| cdr.file.clone()),
            self.cdr.as_ref().map(|cdr| sbc_files::call_records::copies_directory(&cdr.file)),
            self.acme.as_ref().and_then(|acme| acme.data.clone()),
            self.recordings.as_ref().map(|recordings| recordings.directory.clone()),
        ];
        locations.into_iter().flatten().collect()
    }
}

/// `[node]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    pub name: Arc<str>,
    /// Signalling shards; never 0.
    pub shards: usize,
    /// The time for which calls may go on after SIGTERM.
    pub drain_time: Duration,
    /// The time for which calls may go on after SIGINT, if no other node takes the new ones.
    pub prompt_drain_time: Duration,
    pub configuration: Origin,
    /// A reload makes the next version from an edit of the file's shared sections.
    pub apply_edits: bool,
    /// See [`Config::proxy_key_file`].
    pub proxy_key_file: Option<PathBuf>,
}

/// `[transport]`: sockets of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransportConfig {
    pub udp_buffer_bytes: usize,
    /// Maximum number of datagrams that wait while the socket is full.
    pub udp_queue: usize,
    /// DSCP of signalling packets.
    pub dscp: u8,
    pub connect_timeout: Duration,
    pub idle_timeout: Duration,
    /// Longest time from the first to the last byte of a message.
    pub half_message_timeout: Duration,
    /// Longest time for a TLS or WebSocket handshake.
    pub handshake_timeout: Duration,
    /// Longest life of a connection; `None` for no limit.
    pub lifetime: Option<Duration>,
    /// Silence after which a WebSocket gets a ping.
    pub websocket_ping: Option<Duration>,
    /// Silence after which the kernel sends a TCP keepalive.
    pub tcp_keepalive: Option<Duration>,
    /// Maximum number of STUN answers per second of one shard.
    pub stun_per_second: u32,
    pub max_connections: usize,
    pub max_connections_per_source: usize,
    /// Maximum number of unfinished TLS handshakes with one remote address.
    pub max_handshakes_per_source: usize,
    /// Longest time until an accepted connection has brought a whole message.
    pub first_message_timeout: Option<Duration>,
    /// Maximum number of bytes of unfinished messages, on all connections of the node together.
    pub unfinished_bytes: usize,
    pub write_queue_bytes: usize,
}

/// `[log]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// A `tracing` filter: `info`, or `info,sbc_b2bua=debug`.
    pub level: String,
    pub format: LogFormat,
}

/// `[admin]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminConfig {
    pub socket: PathBuf,
    /// A TCP endpoint with mutual TLS beside the socket.
    pub remote: Option<(SocketAddr, TlsFiles)>,
}

/// Files of a mutual TLS endpoint, PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// The surroundings of a conversion: everything that it uses besides the text of the file.
pub struct Surroundings<'a> {
    /// Relative paths start here: the directory of the file.
    pub base: &'a Path,
    /// Environment variables.
    pub env: &'a dyn Fn(&str) -> Option<String>,
    pub hostname: &'a str,
    /// Cores of the machine.
    pub cores: usize,
    /// Names of the running node's interfaces, indexed by id, including removed ones.
    pub interfaces: &'a [Arc<str>],
}

/// Reads and checks a file, as `sbc-node check` and a reload do. An error holds all problems.
pub fn load(path: &Path) -> Result<Config, Vec<Problem>> {
    load_known(path, &[])
}

/// Like [`load`], for a running node: interfaces with these names keep their ids.
pub fn load_known(path: &Path, interfaces: &[Arc<str>]) -> Result<Config, Vec<Problem>> {
    check_known(&read(path)?, path.parent().unwrap_or(Path::new(".")), interfaces)
}

/// The text of a configuration file.
pub fn read(path: &Path) -> Result<String, Vec<Problem>> {
    let text = std::fs::read(path).map_err(|e| e.to_string()).and_then(Text::certain);
    text.map_err(|e| vec![Problem::general(format!("cannot read {}: {e}", path.display()))])
}

/// Whether a file has the section `[cluster]`, whatever problems it has.
pub fn has_cluster(path: &Path) -> bool {
    let Ok(text) = read(path) else { return false };
    text.parse::<toml::Table>().is_ok_and(|sections| sections.contains_key("cluster"))
}

/// Whether a file needs the address of a network device that has none yet.
pub fn awaits_device(path: &Path) -> bool {
    read(path).is_ok_and(|text| variables::awaits_device(&text))
}

/// Checks a text as if it were a file in `base`.
pub fn check(text: &str, base: &Path) -> Result<Config, Vec<Problem>> {
    check_known(text, base, &[])
}

/// Like [`check`], for a running node: interfaces with these names keep their ids.
pub fn check_known(
    text: &str,
    base: &Path,
    interfaces: &[Arc<str>],
) -> Result<Config, Vec<Problem>> {
    on_this_machine(base, interfaces, |around| check_in(text, around))
}

/// Runs a conversion in the surroundings of this process.
fn on_this_machine<T>(
    base: &Path,
    interfaces: &[Arc<str>],
    convert: impl FnOnce(&Surroundings<'_>) -> T,
) -> T {
    let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname");
    convert(&Surroundings {
        base,
        env: &|name| std::env::var(name).ok(),
        hostname: hostname.as_deref().map_or("sbc", str::trim),
        cores: std::thread::available_parallelism().map_or(1, usize::from),
        interfaces,
    })
}

/// Checks a text in the given surroundings; it may read the files that the text names.
pub fn check_in(text: &str, surroundings: &Surroundings<'_>) -> Result<Config, Vec<Problem>> {
    convert::convert(text, None, surroundings)
}

#[cfg(test)]
mod tests;
