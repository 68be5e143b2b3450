//! The keys that stay in a node's own file when the cluster keeps the configuration.
//!
//! These are the keys that describe the machine, need a restart, or could cut off the management.
//! All others form the shared part. `make docs` writes both lists of the manual from this table.

/// The moment at which the change of a key takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Applied {
    Reload,
    Restart,
}

use Applied::{Reload, Restart};

/// Each row holds for its key and everything below it, unless a longer row says otherwise.
const MACHINE_KEYS: &[(&str, Applied)] = &[
    ("node", Reload),
    ("node.name", Restart),
    ("node.cell", Restart),
    ("node.shards", Restart),
    ("node.proxy-key-file", Restart),
    ("interface", Reload),
    ("certificate", Reload),
    ("acme", Reload),
    ("media", Reload),
    ("media.relay-threads", Restart),
    ("media.codec-threads", Restart),
    ("media.max-sessions", Restart),
    ("media.kernel", Restart),
    ("media.kernel-devices", Restart),
    ("media.kernel-flows-max", Restart),
    ("media.sockets", Restart),
    ("media.bypass", Restart),
    ("media.coalesce", Restart),
    ("media.quarantine", Restart),
    ("media.learning-packets", Restart),
    ("media.learning-grace", Restart),
    ("media.learning-window", Restart),
    ("dns", Restart),
    ("cdr", Restart),
    ("cdr.sink", Reload),
    ("log", Reload),
    ("log.format", Restart),
    ("transport", Restart),
    ("stun", Restart),
    ("sip.t1", Restart),
    ("sip.t2", Restart),
    ("sip.t4", Restart),
    // Most keys of these two need a restart: `diff.rs` compares the connections that they describe.
    ("registrar.sql", Reload),
    ("registrar.radius", Reload),
    ("guard.kernel", Restart),
    ("guard.devices", Restart),
    // Interfaces need it for their countries.
    ("guard.country-file", Reload),
    ("metrics", Restart),
    // It may name a program.
    ("speech", Reload),
    ("snmp", Restart),
    ("admin", Restart),
    ("control", Restart),
    ("control.token", Reload),
    ("control.provision-token", Reload),
    ("control.provision-users", Reload),
    ("control.config-token", Reload),
    ("control.tenant-tokens", Reload),
    ("console", Restart),
    ("xcap", Restart),
    ("history", Restart),
    ("trace", Restart),
    ("hep", Restart),
    ("cluster", Restart),
    // The token for joining is of no use to a member.
    ("cluster.join.token", Reload),
];

/// The owner of a key, with everything below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Machine,
    Cluster,
    /// A section with keys of both.
    Both,
}

fn is_within(path: &str, outer: &str) -> bool {
    path.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// The owner of the key with this dotted path.
pub(crate) fn owner(path: &str) -> Owner {
    if MACHINE_KEYS.iter().any(|(key, _)| is_within(path, key)) {
        Owner::Machine
    } else if MACHINE_KEYS.iter().any(|(key, _)| is_within(key, path)) {
        Owner::Both
    } else {
        Owner::Cluster
    }
}

/// Whether only a restart changes the key with this dotted path.
pub(crate) fn needs_restart(path: &str) -> bool {
    let rows = MACHINE_KEYS.iter().filter(|(key, _)| is_within(path, key));
    rows.max_by_key(|(key, _)| key.len()).is_some_and(|(_, applied)| *applied == Restart)
}

/// The dotted path of a key in the table at `path`.
pub(crate) fn below(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}
