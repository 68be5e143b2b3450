//! Failover while a disk hangs.

use std::time::Duration;

use sbc_tests::can_make_namespaces;

use crate::three::{Load, Plan, Three, until_new_calls};

const CALLS: u64 = 10;
/// The longest allowed audio gap: much shorter than the disk hangs, and longer than any busy
/// machine needs.
const GAP_MAX: Duration = Duration::from_secs(5);

/// The node whose disk hangs leads the cluster and has the calls. Another node soon takes over
/// both, the calls continue with audio and end with one CDR each, and the node is a member
/// again once its disk works.
#[test]
fn calls_leave_a_node_whose_disk_hangs() {
    if !can_make_namespaces("a disk that hangs") {
        return;
    }
    let three = Three::with(Plan { own_disks: true, ..Plan::default() });
    let owner = three.holder();
    three.lead(owner);
    let load = Load::start(&three, CALLS, CALLS);
    load.mark();
    let hung = three.hang_disk(owner);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], load.total());
    let gaps = load.heard_again();
    assert!(gaps.longest < GAP_MAX, "silent for {:?}", gaps.longest);
    until_new_calls(&three);
    drop(hung);
    three.wait_up(3);
    load.end(&three);
}
