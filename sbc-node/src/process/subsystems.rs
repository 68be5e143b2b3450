//! The list from which the process and the simulation assemble a node.

use sbc_runtime::{
    Assembly, agreement, audit, captures, cdr_search, cdrs, certificates, connections, guard,
    history, interfaces, lines, media, monitor, numbers, prepare, queues, recordings, reload,
    replay, replication, room, route_check, services, standby, switches, trunk_series, users,
    versions,
};

use super::node_handle::telemetry;

/// Builds a subsystem from the parts of earlier ones, and registers its components, metrics and ports.
///
/// # Errors
/// The reason why the node cannot start.
pub type Assemble = fn(&mut Assembly) -> anyhow::Result<()>;

pub struct Subsystem {
    pub name: &'static str,
    pub assemble: Assemble,
    /// Whether it runs on virtual time. The simulation leaves the others out, or has stand-ins for them.
    pub is_simulated: bool,
}

const fn simulated(name: &'static str, assemble: Assemble) -> Subsystem {
    Subsystem { name, assemble, is_simulated: true }
}

const fn real(name: &'static str, assemble: Assemble) -> Subsystem {
    Subsystem { name, assemble, is_simulated: false }
}

/// A node starts in this order, and stops in the reverse one. So charging and the history still have the
/// cluster when they stop, and the cluster can still write the CDRs of its last calls.
pub const SUBSYSTEMS: &[Subsystem] = &[
    // These use only the machine's part of the configuration.
    real("CDR file", cdrs::file),
    real("CDR sinks", cdrs::sinks),
    real("log level", services::log_level),
    real("kernel relay", media::kernel),
    real("outcomes of calls", monitor::observe),
    real("cluster", replication::join),
    real("version", versions::start::assemble),
    // These carry calls.
    real("history", history::assemble),
    real("ladders", telemetry::ladders),
    real("metrics of calls", telemetry::call_metrics),
    simulated("events", telemetry::events),
    real("CDR archive", cdrs::archive),
    real("recordings", recordings::assemble),
    real("captures", captures::assemble),
    real("guard", guard::assemble),
    real("script", services::script),
    simulated("configuration of the shards", prepare::for_shards),
    real("configuration in force", versions::start::in_force),
    real("functions of the core", core_functions),
    real("media relay", media::relay),
    real("numbers", numbers::assemble),
    simulated("tables", replication::follow),
    real("transport", services::transport),
    real("connections at floating addresses", connections::assemble),
    real("DNS", services::dns),
    real("services", services::for_calls),
    real("lookup of users", services::for_users),
    // These serve calls from beside the core. Bots stay first: their port takes the messages for any internal
    // peer that no later port has.
    #[cfg(feature = "full")]
    real("bots", sbc_bot_subsystem::assemble),
    simulated("queues", queues::assemble),
    simulated("shared lines", lines::assemble),
    #[cfg(feature = "full")]
    real("MSRP", sbc_msrp::assemble),
    #[cfg(feature = "full")]
    simulated("prepaid calls", sbc_prepaid::assemble),
    #[cfg(feature = "full")]
    real("SMS", sbc_sms::assemble),
    #[cfg(feature = "full")]
    simulated("XMPP", sbc_xmpp::assemble),
    #[cfg(feature = "full")]
    real("chat rooms", sbc_chat::assemble),
    // These serve operators.
    real("retired listeners", interfaces::assemble),
    real("metrics of removed trunks", trunk_series::assemble),
    real("room for the log", room::assemble),
    real("certificates", certificates::assemble),
    real("switches", switches::assemble),
    // These two serve users. They are here because XCAP needs a certificate, and "users" deletes their documents.
    #[cfg(feature = "full")]
    real("XCAP", sbc_xcap::assemble),
    #[cfg(feature = "full")]
    real("CPL", sbc_cpl::assemble),
    real("users", users::assemble),
    real("routing check", route_check::assemble),
    real("agreement", agreement::assemble),
    real("search of CDRs", cdr_search::assemble),
    real("notifications", sbc_notify::assemble),
    real("audit", audit::assemble),
    #[cfg(feature = "full")]
    real("audit of third parties", sbc_supervision::assemble),
    // These work on the ports and components of all others, and so stay last.
    simulated("ports", Assembly::connect_ports),
    real("reload", reload::assemble),
    real("monitor", monitor::assemble),
];

/// Adds the functions that need the core. The crates that call them depend only on the contract.
fn core_functions(node: &mut Assembly) -> anyhow::Result<()> {
    node.put::<standby::StandbySettings>(sbc_core::standby_settings);
    node.put::<replay::Replayer>(sbc_rehearsal::replay::run);
    Ok(())
}
