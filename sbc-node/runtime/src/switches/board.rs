//! The operators' switches of trunks, and their effect on a routing table. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sbc_contract::routing::{Table, Trunk};

/// Whether trunks are enabled, by name, in place of their key `enabled`.
pub(super) type Positions = BTreeMap<String, bool>;

/// Keeps each trunk of the routing table in force as its switch or else its configuration says.
pub(super) struct Board {
    routing: Arc<Table>,
    positions: Positions,
    /// The trunks whose last switch the cluster has not confirmed.
    unshared: BTreeSet<String>,
    /// The trunks with a switch that a new configuration has removed.
    removed: BTreeSet<String>,
}

impl Board {
    pub(super) fn new(routing: Arc<Table>, positions: Positions) -> Board {
        let board =
            Board { routing, positions, unshared: BTreeSet::new(), removed: BTreeSet::new() };
        board.apply_all();
        board
    }

    pub(super) fn positions(&self) -> &Positions {
        &self.positions
    }

    /// Takes an operator's command at this node. Returns the new position.
    pub(super) fn switch(&mut self, trunk: &Trunk, enabled: bool) -> Option<bool> {
        // A trunk that is disabled here by its configuration may be enabled in that of another node.
        let position = if enabled && trunk.config.enabled { None } else { Some(enabled) };
        self.set(trunk.name(), position);
        self.unshared.insert(trunk.name().to_string());
        position
    }

    /// Takes the position of one switch from the cluster.
    pub(super) fn set(&mut self, name: &str, position: Option<bool>) {
        self.unshared.remove(name);
        match position {
            Some(enabled) => self.positions.insert(name.to_owned(), enabled),
            None => self.positions.remove(name),
        };
        if let Some(trunk) = self.routing.trunk_by_name(name) {
            self.apply(trunk);
        }
    }

    /// Takes all positions from the cluster, except of trunks that were switched here alone.
    pub(super) fn set_all(&mut self, mut shared: Positions) {
        shared.retain(|name, _| !self.unshared.contains(name));
        self.positions.retain(|name, _| self.unshared.contains(name));
        self.positions.append(&mut shared);
        self.apply_all();
    }

    /// Takes a new routing table. Returns the trunks whose switch it ends: those that an operator
    /// has enabled, and whose key `enabled` has now become false.
    ///
    /// No configuration enables a trunk that an operator has disabled, because a node may take an
    /// old change late.
    pub(super) fn configure(&mut self, routing: Arc<Table>) -> Vec<String> {
        let old = std::mem::replace(&mut self.routing, routing);
        let enabled = self.positions.iter().filter(|(_, enabled)| **enabled).map(|(name, _)| name);
        let is_turned_off = |name: &&String| {
            configured(&old, name) == Some(true) && configured(&self.routing, name) == Some(false)
        };
        let ended: Vec<String> = enabled.filter(is_turned_off).cloned().collect();
        for name in &ended {
            self.set(name, None);
        }
        let is_removed = |name: &&String| {
            let was_known = self.removed.contains(*name) || configured(&old, name).is_some();
            was_known && configured(&self.routing, name).is_none()
        };
        self.removed = self.positions.keys().filter(is_removed).cloned().collect();
        self.apply_all();
        ended
    }

    /// Whether a switch in this position would change nothing: the trunk was removed, or its
    /// configuration says the same.
    pub(super) fn is_needless(&self, name: &str, position: Option<bool>) -> bool {
        match configured(&self.routing, name) {
            Some(enabled) => position == Some(enabled),
            // A trunk that this node has never had may be on its way, as during a restore.
            None => position.is_none() || self.removed.contains(name),
        }
    }

    /// Forgets the needless switches of a node without a cluster.
    pub(super) fn prune(&mut self) {
        let mut positions = std::mem::take(&mut self.positions);
        positions.retain(|name, enabled| !self.is_needless(name, Some(*enabled)));
        self.positions = positions;
        self.unshared.clear();
    }

    fn apply(&self, trunk: &Trunk) {
        let position = self.positions.get(&**trunk.name());
        trunk.set_enabled(position.copied().unwrap_or(trunk.config.enabled));
    }

    fn apply_all(&self) {
        self.routing.trunks().for_each(|trunk| self.apply(trunk));
    }
}

fn configured(routing: &Table, name: &str) -> Option<bool> {
    routing.trunk_by_name(name).map(|trunk| trunk.config.enabled)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Instant;

    use super::*;
    use sbc_config as config;

    /// A table with the trunk `a`, if its key `enabled` is given.
    fn table(enabled: Option<bool>) -> Arc<Table> {
        let mut text = "[[interface]]\nname = \"i\"\nlisten = \"udp://127.0.0.1:5060\"\n\
                        media = { ports = \"20000-20999\" }\n"
            .to_owned();
        let trunks = [("other", 1, Some(true)), ("a", 2, enabled)];
        for (name, host, enabled) in trunks {
            let Some(enabled) = enabled else { continue };
            text += &format!(
                "[[trunk]]\nname = \"{name}\"\ninterface = \"i\"\npeers = \"192.0.2.{host}\"\n\
                 enabled = {enabled}\n"
            );
        }
        text += "[[route]]\ntarget = \"other\"\n";
        let config = config::check(&text, Path::new(".")).unwrap();
        Arc::new(Table::build(config.routing, None, Instant::now()).unwrap())
    }

    fn switch(board: &mut Board, enabled: bool) -> Option<bool> {
        let trunk = Arc::clone(board.routing.trunk_by_name("a").unwrap());
        board.switch(&trunk, enabled)
    }

    fn is_enabled(board: &Board) -> bool {
        board.routing.trunk_by_name("a").unwrap().is_enabled()
    }

    #[test]
    fn no_configuration_enables_a_trunk_that_an_operator_has_disabled() {
        let mut board = Board::new(table(None), [("a".to_owned(), false)].into());
        for enabled in [true, false, true] {
            assert!(board.configure(table(Some(enabled))).is_empty());
            assert!(!is_enabled(&board));
        }
        assert_eq!(switch(&mut board, true), None);
        assert!(is_enabled(&board));
    }

    #[test]
    fn a_key_that_becomes_false_ends_an_operators_enable() {
        let mut board = Board::new(table(Some(false)), Positions::new());
        assert_eq!(switch(&mut board, true), Some(true));
        for enabled in [false, true] {
            assert!(board.configure(table(Some(enabled))).is_empty() && is_enabled(&board));
        }
        assert_eq!(board.configure(table(Some(false))), ["a"]);
        assert!(!is_enabled(&board));
    }

    #[test]
    fn a_switch_without_a_majority_lasts_until_the_cluster_switches_that_trunk() {
        let mut board = Board::new(table(Some(true)), Positions::new());
        switch(&mut board, false);
        board.set_all(Positions::new());
        assert!(!is_enabled(&board));
        board.set("a", Some(false));
        board.set_all(Positions::new());
        assert!(is_enabled(&board));
    }

    #[test]
    fn a_switch_is_needless_once_the_configuration_agrees_or_removes_the_trunk() {
        for (before, after, is_kept) in [
            (Some(true), Some(true), true),
            (Some(true), Some(false), false),
            (Some(true), None, false),
            (None, None, true),
        ] {
            let mut board = Board::new(table(before), [("a".to_owned(), false)].into());
            board.configure(table(after));
            board.prune();
            assert_eq!(board.positions().len(), usize::from(is_kept), "{before:?}, {after:?}");
        }
    }
}
