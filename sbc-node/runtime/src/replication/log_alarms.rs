//! The alarms of a replicated log that has forked, or that does not advance although heartbeats pass.

use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_cluster::{NodeId, RaftNodeStatus, Tables};

pub(super) fn check(tables: &Tables, core: &RaftNodeStatus, has_lease: bool) -> Vec<Alarm> {
    let name = |id: &NodeId| tables.node(*id).map_or_else(|| id.to_string(), |it| it.name.clone());
    let mut alarms = Vec::new();
    let diverged: Vec<String> = core.diverged.iter().map(name).collect();
    // A lease shows that a majority shares this node's log.
    if has_lease {
        let problem = "its log has diverged from the majority's, as after machines were restored \
                       from snapshots. It is ignored, and may have newer data: `sbcctl status` on \
                       it says what to do";
        alarms.extend(diverged.iter().map(|peer| Alarm::of_node(peer, problem).part("log")));
    } else if !diverged.is_empty() {
        alarms.push(Alarm::new(AlarmKind::Quorum, "log diverged", remedy(&diverged)));
    }
    let problem = "heartbeats pass between it and this node, but large messages are not answered: \
                   check the MTU of the cluster's network";
    let blocked = core.blocked.iter().map(name);
    alarms.extend(blocked.map(|peer| Alarm::of_node(&peer, problem).part("mtu")));
    if has_lease && core.is_log_stalled {
        let problem = "the log does not advance although heartbeats pass, so new calls are \
                       unprotected: check the MTU of the cluster's network, and the members' disks";
        alarms.push(Alarm::new(AlarmKind::Quorum, "no commits", problem));
    }
    alarms
}

fn remedy(peers: &[String]) -> String {
    format!(
        "this node has other committed writes than {}, as after machines were restored from \
         snapshots. It takes no part in their cluster, and its files are kept. To keep their data, \
         stop this node, move its data directory away, and let it join again. To keep this node's \
         data, stop all members, run `sbcctl cluster recover --data DIR --calls drop` here, and let \
         the others join with empty directories",
        peers.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use sbc_cluster::TestTables;

    use super::*;

    fn texts(core: &RaftNodeStatus, has_lease: bool) -> Vec<String> {
        let alarms = check(TestTables::new(3).tables(), core, has_lease);
        alarms.into_iter().map(|alarm| alarm.text).collect()
    }

    #[test]
    fn the_majority_names_a_diverged_member_and_that_member_names_both_remedies() {
        let core = RaftNodeStatus { diverged: [NodeId(2)].into(), ..RaftNodeStatus::default() };
        let [of_majority] = &texts(&core, true)[..] else { panic!("one alarm") };
        assert!(of_majority.starts_with("node n2: its log has diverged"), "{of_majority}");
        let [own] = &texts(&core, false)[..] else { panic!("one alarm") };
        assert!(own.starts_with("log diverged: this node has other committed writes than n2,"));
        assert!(own.contains("join again") && own.contains("cluster recover"), "{own}");
    }

    #[test]
    fn a_log_that_does_not_advance_points_to_the_mtu() {
        let blocked = [NodeId(3)].into();
        let core = RaftNodeStatus { blocked, is_log_stalled: true, ..RaftNodeStatus::default() };
        let [link, log] = &texts(&core, true)[..] else { panic!("two alarms") };
        assert!(link.starts_with("node n3:") && link.contains("MTU"), "{link}");
        assert!(log.starts_with("no commits:") && log.contains("MTU"), "{log}");
        assert_eq!(texts(&RaftNodeStatus::default(), true), [""; 0]);
    }
}
