//! Builds the configuration of the shards as the successor of the one in force.

use std::sync::Arc;
use std::time::Instant;

use sbc_contract::net::{Interface, InterfaceId, Listener};
use sbc_contract::stir::Signer;

use crate::{Config, Keys};

/// Parts of the shards' configuration that live longer than one reload, or are read from files.
#[derive(Default)]
pub struct Made {
    pub script: Option<Arc<dyn sbc_contract::script::Source>>,
    pub signer: Option<Arc<dyn Signer>>,
}

/// Builds the configuration of the shards' cores. Trunks keep their counters and health from
/// `previous`, and interfaces that calls may still use are kept.
///
/// # Errors
/// Every reason why the routing does not build.
pub fn core_config(
    config: &Config,
    previous: Option<&sbc_contract::Config>,
    keys: &Keys,
    made: Made,
) -> Result<sbc_contract::Config, Vec<String>> {
    let core = config.core(previous.map(|p| &*p.routing), keys, Instant::now());
    let mut core =
        core.map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<String>>())?;
    keep_modes(previous.map_or(&[], |p| &p.interfaces), &core.interfaces)?;
    (core.script, core.signer) = (made.script, made.signer);
    core.interfaces = merge(previous.map_or(&[], |p| &p.interfaces), &core.interfaces);
    if let Some(previous) = previous {
        core.elsewhere = Arc::clone(&previous.elsewhere);
        core.rules = Arc::new(config.rules.clone().continue_from(&previous.rules));
    }
    core.interfaces.iter_mut().for_each(|i| i.elsewhere = Arc::clone(&core.elsewhere));
    Ok(core)
}

/// Refuses to give an interface or a socket another mode, also after it was removed: the messages of its
/// calls would no longer reach them.
fn keep_modes(before: &[Interface], new: &[Interface]) -> Result<(), Vec<String>> {
    let is_continued = |old: &Interface, new: &Interface| {
        let is_kept = |socket: &Listener| new.listeners.iter().any(|it| same_socket(it, socket));
        old.id == new.id || old.listeners.iter().any(is_kept)
    };
    let mut changed = new
        .iter()
        .filter(|new| before.iter().any(|old| old.mode != new.mode && is_continued(old, new)));
    match changed.next() {
        Some(it) => {
            Err(vec![format!("the mode of interface \"{}\" changes only by a restart", it.name)])
        }
        None => Ok(()),
    }
}

/// Merges the interfaces in force with the new ones; their position is their id. Interfaces and
/// listeners that only `before` has are kept as retired.
fn merge(before: &[Interface], new: &[Interface]) -> Vec<Interface> {
    let find = |list: &[Interface], id: InterfaceId| list.iter().find(|i| i.id == id).cloned();
    let ids = before.iter().chain(new).map(|i| i.id.0).max();
    (0..=ids.unwrap_or(0))
        .map(InterfaceId)
        .filter_map(|id| {
            let (old, new) = (find(before, id), find(new, id));
            let gone = new.is_none();
            let mut merged = new.or_else(|| old.clone())?;
            if gone {
                merged.listeners.clear();
                merged.media = false;
            }
            for listener in old.into_iter().flat_map(|o| o.listeners) {
                if !merged.listeners.iter().any(|l| same_socket(l, &listener)) {
                    merged.listeners.push(Listener { retired: true, ..listener });
                }
            }
            Some(merged)
        })
        .collect()
}

/// Whether two listeners are the same socket.
pub fn same_socket(a: &Listener, b: &Listener) -> bool {
    (a.transport, a.local) == (b.transport, b.local)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sbc_contract::net::Transport;

    fn listener(port: u16) -> Listener {
        sbc_contract::fixtures::listener(Transport::Udp, ([192, 0, 2, 1], port).into())
    }

    fn interface(id: u16, name: &str, ports: &[u16]) -> Interface {
        let listeners = ports.iter().map(|p| listener(*p)).collect();
        Interface { large_by_tcp: true, ..sbc_contract::fixtures::interface(id, name, listeners) }
    }

    fn shown(interfaces: &[Interface]) -> Vec<(u16, Vec<(u16, bool)>)> {
        let ports = |i: &Interface| {
            i.listeners.iter().map(|l| (l.local.port(), l.retired)).collect::<Vec<_>>()
        };
        interfaces.iter().map(|i| (i.id.0, ports(i))).collect()
    }

    #[test]
    fn removed_interfaces_keep_their_index_and_retire() {
        let before = [interface(0, "a", &[1, 2]), interface(1, "b", &[3])];
        let after = merge(&before, &[interface(0, "a", &[2, 4]), interface(2, "c", &[5])]);
        let wanted = vec![
            (0, vec![(2, false), (4, false), (1, true)]),
            (1, vec![(3, true)]),
            (2, vec![(5, false)]),
        ];
        assert_eq!(shown(&after), wanted);
        assert!(!after[1].media);
        // The interface is added again, so none of its listeners stays retired.
        let again = merge(&after, &before);
        let wanted = vec![
            (0, vec![(1, false), (2, false), (4, true)]),
            (1, vec![(3, false)]),
            (2, vec![(5, true)]),
        ];
        assert_eq!(shown(&again), wanted);
    }
}
