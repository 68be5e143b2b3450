//! Runs tests of this program on the kernels of Debian's releases.

use sbc_kit::guest::{Kernel, LINUX_5_10, LINUX_6_1, LINUX_6_12};

/// One call through the kernel relays, and one through the bypass.
const CALLS: [&str; 2] = [
    "anchored::a_call_moves_into_the_kernel_and_its_counters_come_along",
    "bypass::srtp_bypasses_the_stack_and_is_counted",
];

/// The other tests of behaviour that differs between kernels. None of them depends on the machine's speed.
const DETAILS: [&str; 11] = [
    "bypass::firewall::an_ordinary_firewall_leaves_the_bypass_on_and_a_ban_in_it_stops_a_stream",
    "bypass::frames_leave_by_the_uppermost_device",
    "changes::a_standby_relays_from_the_moment_the_address_comes",
    "changes::macvlan_devices_relay",
    "privileges::an_ordinary_user_has_ebpf_with_cap_perfmon_and_never_bypasses_unknown_rules",
    "recorded::ebpf_counts_gaps_and_copies_the_packets_of_recorded_flows",
    "renumbered::ebpf_renumbers_one_source_and_leaves_others_and_rtcp_to_userspace",
    "rewrite::ebpf::ipv6_marks_hop_limit_and_checksums",
    "rewrite::ebpf::marks_ttl_and_checksums",
    "rewrite::nft::marks_ttl_and_checksums",
    "rules::a_flow_stays_in_userspace_if_a_rule_might_act_on_it_and_the_status_names_the_chain",
];

#[test]
fn linux_6_1_loads_the_programs_and_carries_a_call_through_each() {
    LINUX_6_1.run_tests(&CALLS);
}

/// These take minutes, and belong to `make test-all`.
mod in_detail {
    use super::*;

    fn run_on(kernel: Kernel) {
        kernel.run_tests(&[&CALLS[..], &DETAILS].concat());
    }

    #[test]
    fn on_linux_5_10() {
        run_on(LINUX_5_10);
    }

    #[test]
    fn on_linux_6_1() {
        run_on(LINUX_6_1);
    }

    #[test]
    fn on_linux_6_12() {
        run_on(LINUX_6_12);
    }
}
