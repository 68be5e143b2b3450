//! The tutorial and the how-tos work as they are written. `tests/manual/play.py` follows each page with a
//! real node, and with baresip, Kamailio and other programs as its peers.

use std::process::Command;

use sbc_kit::command::{binary, is_installed, outcome};
use sbc_tests::{can_make_namespaces, root, skip};

const TOOLS: [&str; 5] = ["python3", "baresip", "kamailio", "dnsmasq", "socat"];

fn follow(page: &str) {
    if let Some(tool) = TOOLS.into_iter().find(|tool| !is_installed(tool)) {
        return skip(page, &format!("no {tool} here"));
    }
    let has_asterisk = is_installed("asterisk") || root().join("target/asterisk").exists();
    if page.contains("asterisk") && !has_asterisk {
        return skip(page, "no Asterisk here: make deps installs it");
    }
    if page.contains("send-alarms") && !std::path::Path::new("/usr/sbin/rsyslogd").exists() {
        return skip(page, "no rsyslogd here");
    }
    if !can_make_namespaces(page) {
        return;
    }
    let node = binary("sbc-node");
    let mut player = Command::new("python3");
    player.arg("-B").arg(root().join("tests/manual/play.py"));
    player.arg(node.parent().expect("a folder")).arg(root().join("docs").join(page));
    let (status, logs, error) = outcome(&mut player);
    assert!(status == 0, "{error}\n{logs}");
}

#[test]
fn the_tutorial() {
    follow("tutorial.md");
}

/// One test for each page, with the page's name.
macro_rules! how_tos {
    ($($name:ident)*) => {
        const HOW_TOS: &[&str] = &[$(stringify!($name)),*];

        $(#[test]
        fn $name() {
            follow(&format!("how-to/{}.md", stringify!($name).replace('_', "-")));
        })*
    };
}

how_tos! {
    add_a_backup_carrier
    add_a_customer
    add_users
    back_up_and_restore
    block_destinations
    change_and_roll_back
    connect_a_carrier_by_ip_address
    connect_a_remote_phone
    connect_a_voice_bot
    connect_asterisk_or_freepbx
    connect_microsoft_teams
    debug_a_failed_call
    report_a_bug
    debug_one_way_audio
    encrypt_calls
    erase_personal_data
    grow_to_three_nodes
    install_the_appliance
    monitor_with_prometheus
    normalise_numbers
    record_calls
    register_with_a_carrier
    route_dids
    screen_caller_ids_in_germany
    send_alarms
    set_up_a_queue
    set_up_a_virtual_ip
    set_up_emergency_calls
    sign_and_screen_calls_in_the_usa
    upgrade_a_cluster
}

#[test]
fn every_how_to_has_a_test_and_the_usual_parts() {
    let parts = ["## Prerequisites", "## Steps", "## Verify", "## If it fails", "## See also"];
    for entry in root().join("docs/how-to").read_dir().expect("the folder") {
        let path = entry.expect("an entry").path();
        let name = path.file_stem().expect("a file").display().to_string();
        assert!(HOW_TOS.contains(&name.replace('-', "_").as_str()), "{name} has no test");
        let text = std::fs::read_to_string(&path).expect("a page");
        let headings: Vec<&str> = text.lines().filter(|line| line.starts_with("## ")).collect();
        assert_eq!(headings, parts, "{name}");
    }
}

#[test]
fn the_player_notices_a_page_that_differs_from_the_product() {
    let mut tests = Command::new("python3");
    tests.args(["-B", "-m", "unittest", "test_player"]).current_dir(root().join("tests/manual"));
    let (status, _, report) = outcome(&mut tests);
    assert!(status == 0, "{report}");
}
