//! The file of a witness, which has only what a member without calls needs.

use media_anchor::kernel::KernelMode;
use toml::de::DeTable;

use super::Context;
use crate::{Config, raw};

/// The sections of a witness, each with its keys that concern only calls.
const SECTIONS: &[(&str, &[&str])] = &[
    ("node", &["apply-edits", "configuration", "shards", "user-agent"]),
    (
        "cluster",
        &[
            "address",
            "balance",
            "cloud",
            "early-dialogs",
            "failover",
            "on-quorum-loss",
            "probe-addresses",
            "reinvite-rate",
        ],
    ),
    ("admin", &[]),
    ("log", &[]),
    ("metrics", &[]),
];

impl raw::File {
    pub(crate) fn is_witness(&self) -> bool {
        let witness = self.cluster.as_ref().and_then(|cluster| cluster.get_ref().witness.as_ref());
        witness.is_some_and(|witness| *witness.get_ref())
    }
}

/// Refuses what a witness would not use, so that nobody takes it for a node.
pub(super) fn check(cx: &mut Context<'_>, file: &raw::File, document: &DeTable<'_>) {
    if !file.is_witness() {
        return;
    }
    if let Some(cluster) = &file.cluster
        && cluster.get_ref().join.is_none()
    {
        cx.problem(cluster.span(), "a witness founds no cluster: it needs [cluster.join]");
    }
    let mut refuse = |span, path: &str| {
        cx.problem(span, format!("a witness takes no calls: leave out {path}"));
    };
    for (section, value) in document {
        let name: &str = section.get_ref();
        let Some((_, unused)) = SECTIONS.iter().find(|(known, _)| *known == name) else {
            refuse(section.span(), name);
            continue;
        };
        for (key, _) in value.get_ref().as_table().into_iter().flatten() {
            if unused.contains(&&**key.get_ref()) {
                refuse(key.span(), &format!("{name}.{}", key.get_ref()));
            }
        }
    }
}

/// Leaves a witness the fewest threads, and nothing that needs a privilege.
pub(super) fn shrink(config: &mut Config) {
    config.node.shards = 1;
    config.media.relay_threads = 1;
    config.media.workers = 1;
    config.kernel = KernelMode::Off;
    config.ban_set.kernel = false;
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{Surroundings, check_in};

    const WITNESS: &str =
        "[cluster]\nwitness = true\ndata = \"raft\"\nlisten = \"192.0.2.3:7000\"\n";
    const JOIN: &str = "join = { token = \"t\", seeds = [\"192.0.2.1\"] }\n";

    /// The configuration, or its problems with their lines.
    fn checked(text: &str) -> Result<Config, Vec<(usize, String)>> {
        let base = Path::new("/");
        let around =
            Surroundings { base, env: &|_| None, hostname: "n", cores: 8, interfaces: &[] };
        check_in(text, &around)
            .map_err(|all| all.into_iter().map(|p| (p.line, p.message)).collect())
    }

    #[test]
    fn a_witness_needs_no_interface_and_no_privilege() {
        let config = checked(&format!("{WITNESS}{JOIN}")).unwrap();
        assert!(config.cluster.unwrap().witness && config.interfaces.is_empty());
        assert_eq!((config.node.shards, config.kernel), (1, KernelMode::Off));
        assert!(!config.ban_set.kernel);
    }

    #[test]
    fn the_keys_of_a_node_are_refused_at_their_line() {
        for (more, line, path) in [
            ("[[interface]]\nname = \"in\"\nlisten = \"udp://192.0.2.3\"", 6, "interface"),
            ("[cdr]\nfile = \"cdr.jsonl\"", 6, "cdr"),
            ("[node]\nconfiguration = \"cluster\"", 7, "node.configuration"),
            ("failover = \"reinvite\"", 6, "cluster.failover"),
        ] {
            let problem = (line, format!("a witness takes no calls: leave out {path}"));
            assert_eq!(checked(&format!("{WITNESS}{JOIN}{more}\n")).err(), Some(vec![problem]));
        }
    }

    #[test]
    fn a_witness_founds_no_cluster() {
        let problems = checked(WITNESS).err().unwrap();
        assert_eq!(problems, [(1, "a witness founds no cluster: it needs [cluster.join]".into())]);
    }
}
