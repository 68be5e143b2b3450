//! Tests of the standby flows of a call that was taken over.

use media_types::Latch;

use super::tests::{Bench, endpoint, remote};
use super::*;

/// A session that was just restored from the record of its call.
fn taken_over() -> Bench {
    let mut bench = Bench::new();
    let id = bench.id();
    bench.open();
    bench.command(Command::Inherit { id, stream: 0 });
    for side in Side::BOTH {
        bench.command(Command::Restore { id, stream: 0, side, latched: endpoint(side) });
    }
    for side in Side::BOTH {
        signal(&mut bench, side, remote(endpoint(side), Latch::Auto));
    }
    assert_eq!(bench.changes, [], "the standby flows go on");
    bench
}

fn signal(bench: &mut Bench, side: Side, remote: Remote) {
    let id = bench.id();
    bench.command(Command::Remote { id, stream: 0, side, remote, linked: false, relearn: false });
}

/// The senders of the standby flows that were removed.
fn removed(bench: &Bench) -> Vec<Side> {
    let sender = |change: &FlowChange| match change {
        FlowChange::Remove(id) if id.is_standby() => Some(id.from),
        FlowChange::Remove(_) | FlowChange::Install(_) => None,
    };
    bench.changes.iter().filter_map(sender).collect()
}

#[test]
fn the_end_of_a_session_or_stream_removes_its_standby_flows_at_once() {
    let id = Bench::new().id();
    for end in [Command::Close { id }, Command::DropStream { id, stream: 0 }] {
        let mut bench = taken_over();
        bench.command(end);
        assert_eq!(removed(&bench), Side::BOTH);
    }
}

#[test]
fn a_new_endpoint_removes_both_standby_flows_at_once() {
    let mut bench = taken_over();
    signal(&mut bench, Side::B, remote(SocketAddr::from(([198, 51, 100, 9], 6_000)), Latch::Auto));
    assert_eq!(removed(&bench), Side::BOTH);
}

#[test]
fn hold_removes_the_standby_flow_of_its_direction() {
    let mut bench = taken_over();
    signal(&mut bench, Side::B, Remote { sends: false, ..remote(endpoint(Side::B), Latch::Auto) });
    assert_eq!(removed(&bench), [Side::B]);
}

#[test]
fn an_unchanged_stream_installs_its_flows_over_the_standby_flows() {
    let mut bench = taken_over();
    signal(&mut bench, Side::B, remote(endpoint(Side::B), Latch::Auto));
    bench.pass(500);
    assert!(matches!(bench.changes[..], [FlowChange::Install(_), FlowChange::Install(_)]));
    bench.command(Command::Close { id: bench.id() });
    assert_eq!(removed(&bench), []);
}
