//! The commands and options of `sbcctl`.

use std::path::PathBuf;

use super::accounts::Accounts;
use super::bans::Bans;
use super::call::Call;
use super::cdr::Cdr;
use super::certificates::Certificates;
use super::cluster::Cluster;
use super::history::{Period, Search};
use super::kube::Kube;
use super::provisioning::callers::Callers;
use super::provisioning::entries::Entries;
use super::provisioning::numbers::Numbers;
use super::registrations::Registrations;
use super::users::Users;
use clap::{Parser, Subcommand, ValueEnum};

/// The heading that keeps these options apart from those of a command.
const GLOBAL: &str = "Global options";

/// Inspect and control a running sbc-node.
#[derive(Parser)]
#[command(name = "sbcctl")]
#[command(version = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("SBC_COMMIT"), ")"))]
pub(crate) struct Args {
    /// The node's management socket.
    #[arg(long, global = true, env = "SBC_SOCKET", default_value = "/run/sbc/admin.sock", help_heading = GLOBAL)]
    pub(super) socket: PathBuf,
    /// Connect to a remote node instead of the socket: https://HOST:PORT.
    #[arg(long, global = true, requires_all = ["ca", "cert", "key"], help_heading = GLOBAL)]
    pub(super) endpoint: Option<String>,
    /// The CA that signed the node's certificate (PEM).
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub(super) ca: Option<PathBuf>,
    /// The client certificate (PEM).
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub(super) cert: Option<PathBuf>,
    /// The client's private key (PEM).
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub(super) key: Option<PathBuf>,
    /// The name in the node's certificate, if that is not the host of --endpoint.
    #[arg(long, global = true, value_name = "NAME", requires = "endpoint", help_heading = GLOBAL)]
    pub(super) server_name: Option<String>,
    /// Act on all clusters that this file lists. Supports status, calls, registrations,
    /// configuration changes, provisioning and `cell`.
    #[arg(long, global = true, value_name = "FILE", conflicts_with = "endpoint", help_heading = GLOBAL)]
    pub(super) fleet: Option<PathBuf>,
    /// Tables for people, JSON for scripts.
    #[arg(long, short, global = true, value_enum, default_value_t = Format::Table, help_heading = GLOBAL)]
    pub(super) output: Format,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Table,
    Json,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Show a summary of the node's state.
    Status,
    /// The alarms of the cluster: active ones, then past ones.
    Alarms {
        /// Show only active alarms.
        #[arg(long)]
        current: bool,
        #[command(flatten)]
        period: Period,
    },
    /// Show the cluster's audit log of accepted and rejected changes, newest first.
    Audit {
        /// Only entries whose account, action or subject contains this text.
        #[arg(default_value = "", hide_default_value = true)]
        filter: String,
        #[command(flatten)]
        period: Period,
    },
    /// List and control active calls, and search past calls.
    #[command(subcommand)]
    Calls(Calls),
    /// Capture the media of calls. `calls export` saves a capture for Wireshark.
    #[command(subcommand, alias = "captures")]
    Capture(super::capture::Capture),
    /// Call detail records.
    #[command(subcommand, alias = "cdrs")]
    Cdr(Cdr),
    /// Erase a person's number from the history, the recordings and the stored messages of all nodes.
    Erase(super::erase::Erase),
    /// Trunks: the peers that calls come from and go to.
    #[command(subcommand)]
    Trunks(Trunks),
    /// Provision trunk groups for failover and load balancing.
    #[command(subcommand)]
    Groups(Entries),
    /// Assign DIDs and DID ranges to trunks or trunk groups.
    #[command(subcommand)]
    Numbers(Numbers),
    /// Blocked callers.
    #[command(subcommand)]
    Callers(Callers),
    /// Explain how a call is routed.
    #[command(subcommand, alias = "routes")]
    Route(Route),
    /// Media sessions and ports.
    #[command(subcommand)]
    Media(Media),
    /// Banned addresses.
    #[command(subcommand)]
    Bans(Bans),
    /// Call queues, their agents, and parked calls.
    #[command(subcommand)]
    Queues(super::queues::Queues),
    /// Registered users and their contacts.
    #[command(subcommand)]
    Registrations(Registrations),
    /// List recently rejected requests that produced no CDR, newest first. Examples are failed
    /// registrations and calls from an address that matches no trunk.
    Refusals {
        /// Show only requests whose user or source contains this text.
        #[arg(default_value = "")]
        filter: String,
    },
    /// Users who may register.
    #[command(subcommand)]
    Users(Users),
    /// CPL scripts, with which users decide about their calls.
    #[command(subcommand)]
    Cpl(super::cpl::Cpl),
    /// Accounts of the console, on all nodes.
    #[command(subcommand)]
    Accounts(Accounts),
    /// Show, check, change and roll back the configuration.
    #[command(subcommand)]
    Config(Config),
    /// The TLS certificates that the nodes present.
    #[command(subcommand)]
    Certificates(Certificates),
    /// The webhooks and syslog servers that receive alarms and the audit log.
    #[command(subcommand)]
    Notify(super::notify::Notify),
    /// Show or set the log level.
    #[command(subcommand)]
    Log(Log),
    /// All metrics.
    Stats {
        /// Only names that contain this.
        #[arg(default_value = "")]
        filter: String,
    },
    /// Show live statistics.
    Top {
        /// Seconds between two samples.
        #[arg(long, default_value_t = 1.0)]
        interval: f64,
        /// Stop after this number of samples.
        #[arg(long, short = 'n')]
        count: Option<u64>,
    },
    /// The cluster that the node is part of.
    #[command(subcommand)]
    Cluster(Cluster),
    /// Drain the node, or let it take calls again.
    #[command(subcommand)]
    Node(Node),
    /// With --fleet: drain a site cluster (cell), or let it accept calls again.
    #[command(subcommand)]
    Cell(super::fleet::CellCommand),
    /// Live events of the node.
    Events {
        /// Only kinds that begin with one of these: `call`, `cluster.leader`.
        kinds: Vec<String>,
        /// Resume after the event with this id.
        #[arg(long, default_value = "")]
        after: String,
        /// Stop after this number of events.
        #[arg(long, short = 'n')]
        count: Option<u64>,
    },
    /// Write one archive of the cluster's state for a bug report, without secrets and with pseudonyms
    /// for numbers and names. Also works if the node does not start. Nothing is sent anywhere.
    Support(super::support::Support),
    /// Place one test call through an SBC.
    Call(Call),
    /// Kubernetes helpers: node address lookup, the preStop hook and the Helm hook.
    #[command(subcommand)]
    Kube(Kube),
    /// Print a completion script.
    Completions { shell: clap_complete::Shell },
    /// Write the manual pages into a folder.
    #[command(hide = true)]
    Man { folder: PathBuf },
}

#[derive(Subcommand)]
pub(super) enum Calls {
    /// All calls, oldest first.
    List {
        /// Only calls whose id, users or trunks contain this.
        #[arg(default_value = "")]
        filter: String,
        /// Maximum number of rows; 0 for all.
        #[arg(long, default_value_t = 1_000)]
        limit: u32,
    },
    /// One call with both legs and its media.
    Show { id: String },
    /// Search the cluster's history for ended calls, newest first.
    Search(Box<Search>),
    /// Explain what happened to an ended call, using the cluster's history or CDRs.
    Explain {
        /// The call's id, or the Call-ID of one of its legs.
        id: String,
        /// Search this file of CDRs instead of asking the node.
        #[arg(long)]
        file: Option<PathBuf>,
        /// Also show the messages of both legs, if the history has kept them.
        #[arg(long, conflicts_with = "file")]
        ladder: bool,
        /// Show complete SIP messages instead of only their first lines.
        #[arg(long, short, requires = "ladder")]
        full: bool,
    },
    /// Save a call as pcap or text, or its recording as WAV files, and print their paths.
    Export(super::export::Export),
    /// Click-to-call: ring a user's phones, then connect the user to another party. With --bot, a
    /// voice bot places the call.
    Start {
        /// The user: a name, a number or an address of record. With --bot, the calling number.
        from: String,
        /// Number or user to call once a phone is answered, or the bot is connected.
        to: String,
        /// The trunk of the bot that calls.
        #[arg(long, value_name = "TRUNK")]
        bot: Option<String>,
    },
    /// End a call on both sides.
    Hangup { id: String },
    /// Stop the media between the sides of a call.
    Hold { id: String },
    /// Resume the media of a held call.
    Resume { id: String },
    /// Transfer one side of a call to another party, once that party answers.
    Transfer {
        id: String,
        /// Number, user or URI of the other party.
        to: String,
        /// The side to transfer.
        #[arg(long, value_enum, default_value_t = Party::Caller)]
        side: Party,
    },
    #[command(flatten)]
    Prompts(super::prompts::Prompts),
    #[command(flatten)]
    ThirdParty(super::third_party::ThirdParty),
    /// Start, pause, resume or stop the recording of a call.
    Record(super::recording::Record),
    /// Show a live SIP ladder of one call, or of all calls.
    Trace {
        id: Option<String>,
        /// Show complete SIP messages instead of only their first lines.
        #[arg(long, short)]
        full: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Party {
    Caller,
    Callee,
}

impl Party {
    /// The name of the side in requests.
    pub(super) fn word(self) -> &'static str {
        match self {
            Party::Caller => "caller",
            Party::Callee => "callee",
        }
    }
}

#[derive(Subcommand)]
pub(super) enum Trunks {
    List,
    /// Send OPTIONS pings now.
    Probe {
        name: String,
    },
    /// Allow new calls on the trunk. Applies to all nodes and survives restarts.
    Enable {
        name: String,
    },
    /// Stop new calls on the trunk; active calls continue. Applies to all nodes and survives
    /// restarts.
    Disable {
        name: String,
    },
    #[command(flatten)]
    Provisioned(Entries),
}

#[derive(Subcommand)]
pub(super) enum Route {
    /// Explain which trunks a call to this number would try.
    Explain {
        number: String,
        /// The trunk that the call comes from.
        #[arg(long)]
        from: String,
        /// The caller's number; on a trunk of phones, the user.
        #[arg(long, default_value = "")]
        caller: String,
        /// The caller's tenant. For a transfer by a bot or another trunk, the tenant of the
        /// transferred call.
        #[arg(long, value_name = "DOMAIN", default_value = "", hide_default_value = true)]
        tenant: String,
        /// The time of the call, in Unix seconds. Default: now.
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        at: u64,
        /// The method of a request that is not a call, such as MESSAGE.
        #[arg(long, default_value = "INVITE")]
        method: String,
        /// The event package of a SUBSCRIBE or PUBLISH, such as message-summary.
        #[arg(long, default_value = "", hide_default_value = true)]
        event: String,
        /// The Call-ID, for a group with order = "call-id".
        #[arg(long, default_value = "", hide_default_value = true)]
        call_id: String,
    },
}

#[derive(Subcommand)]
pub(super) enum Media {
    List {
        /// Maximum number of sessions; 0 for all.
        #[arg(long, default_value_t = 1_000)]
        limit: u32,
    },
}

#[derive(Subcommand)]
pub(super) enum Config {
    /// Show the active configuration, with secrets hidden.
    Show,
    /// Check a local file, or the node's own, without applying it.
    Check { file: Option<PathBuf> },
    /// Show what a reload would change, using the node's own file or a local file instead. With two
    /// version numbers, compare those versions of the shared configuration. With one number,
    /// compare that version with the active version.
    Diff {
        #[arg(value_name = "FILE|VERSION")]
        file: Option<PathBuf>,
        #[arg(value_name = "VERSION")]
        to: Option<u64>,
    },
    /// Reload the node's configuration file. If the file has errors, nothing changes.
    Reload {
        /// Also make the other nodes of the cluster apply their files; fails unless all do.
        #[arg(long)]
        cluster: bool,
    },
    #[command(flatten)]
    Versions(super::versions::Versions),
}

#[derive(Subcommand)]
pub(super) enum Log {
    /// Show or set the level: `debug`, or `info,sbc_b2bua=trace`.
    Level { level: Option<String> },
}

#[derive(Subcommand)]
pub(super) enum Node {
    /// Stop accepting new calls; active calls continue. Virtual IPs (floating addresses) move to
    /// other nodes, together with their calls.
    Drain {
        /// Accept calls again.
        #[arg(long, conflicts_with = "wait")]
        undo: bool,
        /// Move calls and addresses to the other nodes and wait until nothing is left here.
        #[arg(long)]
        wait: bool,
        /// Maximum wait in seconds. On timeout the exit code is 1.
        #[arg(long, default_value_t = 50, requires = "wait")]
        timeout: u64,
        /// Leave the cluster permanently after the drain.
        #[arg(long, requires = "wait")]
        leave: bool,
        /// Change nothing. The exit code is 1 if stopping the node would drop calls or
        /// registrations.
        #[arg(long, conflicts_with_all = ["wait", "undo"])]
        dry_run: bool,
    },
}
