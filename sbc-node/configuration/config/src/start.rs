//! Judges a file for a node that is about to start with it, without the help of its cluster.

use std::collections::BTreeMap;
use std::path::Path;

use crate::convert::certain_problems;
use crate::documents::{Version, load_in};
use crate::{Config, Origin, Problem, Surroundings, check_in, on_this_machine};

/// A file with which a node starts.
pub struct Startable {
    /// For a file that needs the cluster's provisioned trunks, this is the machine's part alone.
    pub config: Config,
    /// The [mistakes](crate::Config::mistakes), and for a node that follows the cluster the problems of the shared
    /// sections that come from missing entries. These may be provisioned trunks, which only the cluster knows.
    pub warnings: Vec<Problem>,
}

/// Loads this text of a file in `base` as a node does that starts with it.
///
/// # Errors
/// The node would not start.
pub fn check_start(text: &str, base: &Path) -> Result<Startable, Vec<Problem>> {
    on_this_machine(base, &[], |around| match check_in(text, around) {
        Ok(config) => Ok(Startable { warnings: config.mistakes.clone(), config }),
        Err(warnings) => {
            let Some(config) = machine_part(text, around) else { return Err(warnings) };
            let certain = certain_problems(text, around);
            if certain.is_empty() { Ok(Startable { config, warnings }) } else { Err(certain) }
        }
    })
}

/// The machine's part, if it loads alone and takes the rest from the cluster.
fn machine_part(text: &str, around: &Surroundings<'_>) -> Option<Config> {
    let empty = Version { document: "", provisioned: "", files: &BTreeMap::new() };
    let machine = load_in(text, &empty, around).ok()?;
    (machine.node.configuration == Origin::Cluster).then_some(machine)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: &str = "[cluster]\ndata = \"data\"\n\
        [[interface]]\nname = \"in\"\nlisten = \"udp://192.0.2.1\"\nmedia.ports = \"20000-20999\"\n";
    const FOLLOWS: &str = "[node]\nconfiguration = \"cluster\"\n";
    const TRUNK: &str = "[[trunk]]\nname = \"pbx\"\ninterface = \"in\"\npeers = \"192.0.2.2\"\n";

    fn route(target: &str) -> String {
        format!("[[route]]\nsource = \"pbx\"\ntarget = \"{target}\"\n")
    }

    fn judged(node: &str, more: &str) -> Result<usize, usize> {
        let text = format!("{node}{MACHINE}{TRUNK}{more}");
        check_start(&text, Path::new("/")).map(|it| it.warnings.len()).map_err(|found| found.len())
    }

    #[test]
    fn a_route_that_is_never_reached_keeps_no_node_from_starting() {
        assert_eq!(judged("", &route("pbx")), Ok(0));
        assert_eq!(judged("", &route("pbx").repeat(2)), Ok(1));
    }

    #[test]
    fn only_a_node_that_follows_the_cluster_may_name_trunks_that_its_file_lacks() {
        assert_eq!(judged(FOLLOWS, &route("provisioned")), Ok(1));
        assert_eq!(judged("", &route("provisioned")), Err(1));
    }

    #[test]
    fn a_file_that_names_a_provisioned_trunk_still_gives_its_ports() {
        let interfaces = |node: &str| {
            let text = format!("{node}{MACHINE}{TRUNK}{}", route("provisioned"));
            check_start(&text, Path::new("/")).map(|it| it.config.interfaces.len()).ok()
        };
        assert_eq!((interfaces(FOLLOWS), interfaces("")), (Some(1), None));
    }

    #[test]
    fn a_bad_value_or_file_of_the_shared_sections_is_not_left_to_the_cluster() {
        let provisioned = route("provisioned");
        for wrong in [
            "[[route]]\nreject = 200\n",
            "[[route]]\nprefixes = \"nowhere.csv\"\n",
            "[[trunk.credentials]]\nrealm = \"*\"\nusername = \"a\"\npassword-file = \"nowhere\"\n",
        ] {
            assert_eq!(judged(FOLLOWS, &format!("{wrong}{provisioned}")), Err(1), "{wrong}");
        }
    }

    #[test]
    fn syntax_keys_types_and_the_machine_are_judged_for_every_node() {
        for wrong in ["max-calls = \"1", "max-cals = 1", "max-calls = true", "[log]\nformat = 1"] {
            assert!(judged(FOLLOWS, wrong).is_err(), "{wrong}");
        }
        assert!(judged(FOLLOWS, "[media]\nkernel-devices = \"a/b\"").is_err());
    }
}
