//! Finds the sources by which one provisioned trunk would get the calls of another.
//!
//! A change is checked and not a version, because an earlier release has accepted such trunks.

use sbc_contract::routing::{Source, TrunkConfig};

use crate::Config;
use crate::diff::by_name;

/// The most that are named.
const SHOWN_MAX: usize = 10;

/// A sentence for each source that is new in `new`, and takes requests from another provisioned trunk.
pub fn taken_sources(old: &Config, new: &Config) -> Vec<String> {
    let provisioned = new.routing.trunks.iter().filter(|it| new.portal.is_provisioned(&it.name));
    let all: Vec<(&TrunkConfig, Vec<Source>)> =
        provisioned.map(|trunk| (trunk, trunk.effective_sources())).collect();
    let before = by_name(&old.routing.trunks, |trunk| &trunk.name);
    let mut taken = Vec::new();
    for (trunk, sources) in &all {
        let former = before.get(&*trunk.name).filter(|it| it.interface == trunk.interface);
        let former = former.map(|it| it.effective_sources()).unwrap_or_default();
        for source in sources.iter().filter(|source| !former.contains(source)) {
            let mut neighbours = all.iter().filter(|(other, theirs)| {
                other.name != trunk.name
                    && other.interface == trunk.interface
                    && theirs.iter().any(|wider| takes_from(source, wider))
            });
            if let Some((neighbour, _)) = neighbours.next() {
                taken.push(format!(
                    "trunk \"{}\" would get calls of trunk \"{}\" from {}",
                    trunk.name, neighbour.name, source.net
                ));
            }
            if taken.len() == SHOWN_MAX {
                return taken;
            }
        }
    }
    taken
}

/// Whether some request fits both sources, and `narrow` may win. A trunk for all addresses is meant to
/// get only the rest.
fn takes_from(narrow: &Source, wide: &Source) -> bool {
    fn may_meet<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
        one.is_none() || other.is_none() || one == other
    }
    let is_narrower = narrow.net != wide.net
        || (narrow.port.is_some() && wide.port.is_none())
        || (narrow.transport.is_some() && wide.transport.is_none());
    wide.net.prefix_len() > 0
        && wide.net.covers(&narrow.net)
        && may_meet(narrow.port, wide.port)
        && may_meet(narrow.transport, wide.transport)
        && is_narrower
}
