//! The shared lines of a PBX (Kamailio's `sca`) through a cluster that loses a node.

use std::path::Path;

use sbc_kit::dialog::Dialog;
use sbc_kit::message::header;
use sbc_tests::net::{run, wait_listening};
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, skip};

use crate::core_phone::{CorePhone, kill_holder, peer_file, sdp, with_core};
use crate::upstream::kamailio;

const MODULE: &str = "/usr/lib/x86_64-linux-gnu/kamailio/modules/sca.so";
const LINE: &str = "sip:10@core.example";
const OTHER: &str = "sip:20@core.example";
/// The phones name the SBC, which is all that they know of the PBX.
const KEY: &str = "Call-Info: <sip:10.1.0.100>;appearance-index=1\r\n";
const STATES: (&str, &str) = ("NOTIFY", "Event: call-info");

fn register(phone: &CorePhone, aor: &str) {
    let mut dialog = Dialog { target: "sip:core.example".into(), ..phone.dialog(aor, aor) };
    phone.expect(200, (&mut dialog, "REGISTER"), "Expires: 600\r\n", "");
}

#[test]
fn two_phones_share_a_line_of_the_pbx_and_one_takes_the_held_call_after_a_kill() {
    let name = "the shared lines of a PBX";
    if !can_make_namespaces(name) {
        return;
    }
    if !Path::new(MODULE).exists() {
        return skip(name, "kamailio-presence-modules is not installed");
    }
    let mut three = Three::with(Plan { edit: |_, it| with_core(&it, "", ""), ..Plan::default() });
    let dir = three.dir.path().to_owned();
    run("cp", &format!("-r /usr/share/kamailio/dbtext/kamailio {}/tables", dir.display()));
    let _pbx = kamailio(&three.net.ns("in"), &dir, &peer_file("kamailio-pbx-lines.cfg", &dir));
    wait_listening(&three.net.ns("in"), 5060);
    three.holder();
    let one = CorePhone::start(&three, "10", 5061, None);
    let two = CorePhone::start(&three, "10", 5062, Some(KEY));
    let other = CorePhone::start(&three, "20", 5063, Some(""));
    register(&other, OTHER);
    let watch = "Event: call-info\r\nExpires: 600\r\n";
    let [mut watching, _] = [&one, &two].map(|phone| {
        register(phone, LINE);
        let mut dialog = phone.dialog(LINE, LINE);
        phone.expect(202, (&mut dialog, "SUBSCRIBE"), watch, "");
        dialog
    });
    let both_show = |state: &str| {
        let states = format!("Call-Info: <sip:core.example>;appearance-index={state}");
        [&one, &two].map(|phone| phone.last_has(STATES, &states))
    };
    both_show("*;appearance-state=idle");

    let seize = format!("Event: line-seize\r\nExpires: 15\r\n{KEY}");
    one.expect(200, (&mut one.dialog(LINE, LINE), "SUBSCRIBE"), &seize, "");
    let granted = one.last_has(("NOTIFY", "Event: line-seize"), "Subscription-State: active");
    assert_eq!(header(&granted, "Call-Info"), "<sip:core.example>;appearance-index=1");
    both_show("1;appearance-state=seized");
    two.expect(480, (&mut two.dialog(LINE, LINE), "SUBSCRIBE"), &seize, "");
    let mut call = one.dialog(LINE, OTHER);
    one.expect(200, (&mut call, "INVITE"), KEY, &sdp(7_000, 1, "sendrecv"));
    both_show("1;appearance-state=active;appearance-uri=\"<sip:20@core.example>\"");
    let first = other.last_has(("INVITE", ""), "sendrecv");

    kill_holder(&mut three);
    one.expect(202, (&mut watching, "SUBSCRIBE"), watch, "");
    one.expect(200, (&mut call, "INVITE"), KEY, &sdp(7_000, 2, "sendonly"));
    both_show("1;appearance-state=held");
    let mut taken = two.dialog(LINE, LINE);
    two.expect(200, (&mut taken, "INVITE"), KEY, &sdp(7_002, 1, "sendrecv"));
    other.last_has(("INVITE", ""), &format!("Replaces: {};", header(&first, "Call-ID")));
    other.expect(200, (&mut Dialog::of_callee(&first, "callee"), "BYE"), "", "");
    one.last_has(("BYE", ""), &call.call_id);
    both_show("1;appearance-state=active");
    two.expect(200, (&mut taken, "BYE"), KEY, "");
    both_show("*;appearance-state=idle");

    // This PBX learns the key of an incoming call from the response of the phone that takes it.
    let mut incoming = other.dialog(OTHER, LINE);
    other.expect(200, (&mut incoming, "INVITE"), "", &sdp(7_004, 1, "sendrecv"));
    both_show("1;appearance-state=active");
    other.expect(200, (&mut incoming, "BYE"), "", "");
    both_show("*;appearance-state=idle");
    [one, two, other].iter().for_each(CorePhone::assert_core_is_hidden);
}
