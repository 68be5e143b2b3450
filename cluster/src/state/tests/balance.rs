//! Tests of the placement of address groups.

use super::*;

/// Three nodes that are up, with a group for each of `holders`, and the preferred node if there is
/// one.
fn with(holders: &[(u64, u64)]) -> Machine {
    let mut m = Machine::new();
    for (group, (holder, prefer)) in (1..).zip(holders) {
        let prefer = (*prefer != 0).then_some(NodeId(*prefer));
        let address = format!("a{group}");
        m.write(1, Command::put_address(&address, group, prefer));
        move_to(&mut m, group, *holder);
    }
    m
}

fn holder(m: &Machine, group: u32) -> NodeId {
    let address = m.tables.address(&format!("a{group}")).expect("declared");
    address.holder.expect("held")
}

fn move_to(m: &mut Machine, group: u32, to: u64) {
    let from = holder(m, group);
    m.write(1, Command::move_addresses(group, NodeId(to)));
    let row = *m.tables.address(&format!("a{group}")).expect("declared");
    if let Some(asked) = row.is_asked_of(from) {
        assert_eq!(m.tables.next_to_balance(), None, "one group at a time");
        m.system(Op::ReleaseAddresses(pb::ReleaseAddresses { group, node: from.0, asked }));
    }
    assert_eq!(holder(m, group), NodeId(to));
}

/// Follows the advice until there is none. Returns the moves.
fn settle(m: &mut Machine) -> Vec<(u32, u64)> {
    let mut moves = Vec::new();
    while let Some((group, to)) = m.tables.next_to_balance() {
        assert!(moves.len() < 12, "without end: {moves:?}");
        moves.push((group, to.0));
        move_to(m, group, to.0);
    }
    moves
}

#[test]
fn groups_go_to_their_preferred_node_and_others_spread_evenly() {
    assert_eq!(settle(&mut with(&[(1, 0), (2, 0), (3, 0), (1, 0)])), []);
    assert_eq!(settle(&mut with(&[(1, 0), (1, 0), (2, 0)])), [(1, 3)]);
    assert_eq!(settle(&mut with(&[(1, 0), (1, 0), (1, 0), (1, 0)])), [(1, 2), (2, 3)]);
    // All prefer one node, although the others then have nothing.
    assert_eq!(settle(&mut with(&[(1, 2), (2, 2), (3, 2)])), [(1, 2), (3, 2)]);
    // The preferred group stays, and the others make room.
    assert_eq!(settle(&mut with(&[(1, 1), (1, 0), (1, 0)])), [(2, 2), (3, 3)]);
    // A preferred node that does not exist.
    assert_eq!(settle(&mut with(&[(1, 9), (1, 0)])), [(1, 2)]);
}

#[test]
fn nothing_moves_while_a_node_is_not_up() {
    let mut m = with(&[(1, 0), (2, 0), (3, 0)]);
    m.down(3);
    let counts = [1, 2].map(|id| m.tables.held_groups()[&NodeId(id)].len());
    assert_eq!(counts.iter().sum::<usize>(), 3);
    assert_eq!(m.tables.next_to_balance(), None);
    m.write(1, Command::drain(NodeId(1), false));
    assert_eq!(m.tables.next_to_balance(), None);
}

/// The prediction follows the same rule as the take-over.
#[test]
fn a_node_inherits_what_it_gets_when_the_holder_dies() {
    for holders in [
        &[(1, 0), (2, 0), (3, 0)][..],
        &[(1, 0), (1, 0), (2, 0), (2, 0), (3, 0), (3, 0)],
        &[(1, 2), (1, 3), (1, 0)],
    ] {
        for dead in 1..=3 {
            let mut m = with(holders);
            let ids: Vec<u64> = (1..=3).filter(|id| *id != dead).collect();
            let before: Vec<_> =
                ids.iter().map(|id| m.tables.groups_to_prepare(NodeId(*id))).collect();
            let groups = m.tables.held_groups().remove(&NodeId(dead)).expect("it is up");
            m.down(dead);
            for group in groups {
                let successor = ids.iter().position(|id| NodeId(*id) == holder(&m, group));
                let ready = before.iter().map(|groups| groups.contains(&group));
                assert!(
                    ready.clone().nth(successor.expect("alive")) == Some(true),
                    "{holders:?}: {group}"
                );
                assert_eq!(ready.filter(|ready| *ready).count(), 1, "nobody else prepares");
            }
        }
    }
}
