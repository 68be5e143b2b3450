//! The states in which shares need no ticks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::calls;
use super::cluster::{Cluster, Kind, Limited, config};
use crate::routing::{CallLimits, Table};
use crate::shares::{Input, Output, ShareMembership, Shares};

fn table(limited: &[Limited], max_kbps: Option<u32>) -> Arc<Table> {
    let mut config = config(limited);
    config.admission.callers.retain(|limit| limit.limits != CallLimits::default());
    config.trunks[0].max_kbps = max_kbps;
    Arc::new(Table::build(config, None, Instant::now()).unwrap())
}

#[test]
fn ticks_may_pause_only_with_a_lease_an_announcement_and_no_limit_of_any_kind() {
    let cluster = Cluster::new(1, 1, Vec::new());
    let (log, now) = (cluster.log(0), Instant::now());
    let mut shares = Shares::new(Duration::from_secs(1), Duration::from_secs(1));
    let is_idle_after = |shares: &mut Shares, input, table: &Arc<Table>, has_lease| {
        shares.handle(now, input, table, &log);
        shares.work(
            now,
            ShareMembership { has_lease, nodes: 1, ..ShareMembership::default() },
            table,
            &log,
        );
        shares.is_idle(table)
    };
    let free = table(&[], None);
    assert!(!is_idle_after(&mut shares, Input::Tick, &free, true));
    let Some(Output::Reserve { id, .. }) = shares.poll() else { panic!("no announcement") };
    assert!(is_idle_after(&mut shares, Input::Written { id, is_committed: true }, &free, true));
    assert!(!is_idle_after(&mut shares, Input::Tick, &free, false));

    for kind in Kind::ALL {
        let limited = table(&[Limited { kind, limits: calls(5) }], None);
        assert!(is_idle_after(&mut shares, Input::Tick, &free, true));
        assert!(!shares.is_idle(&limited), "a new table needs a tick");
        assert!(!is_idle_after(&mut shares, Input::Tick, &limited, true), "{kind:?}");
    }
    assert!(!is_idle_after(&mut shares, Input::Tick, &table(&[], Some(200)), true));
}
