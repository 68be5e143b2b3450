//! Diameter Rf and Ro against the codec and the node of python-diameter.
//!
//! ```text
//! three nodes ─ TLS ─ freeDiameter as a relay agent ─ tests/peers/charging.py
//! ```

use std::path::Path;

use sbc_kit::certificates::{Authority, for_names};
use sbc_kit::command::in_namespace;
use sbc_kit::message::{header, status};
use sbc_tests::bed::{Bed, V4};
use sbc_tests::proc::Proc;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::wait_for;
use serde_json::Value;

use super::one_node::PREPAID;
use super::peer::{Peer, audio, call};
use super::{kill_holder, python_peer, python_peer_in, reports, wait_alarm, with_keys};

const AGENT: &str = "/usr/bin/freeDiameterd";

fn with_charging(dir: &Path, config: String) -> String {
    if !dir.join("billing.pem").exists() {
        let authority = Authority::named("billing");
        authority.write(&dir.join("billing.pem"));
        authority.issue(&for_names(&["agent.billing.example", "10.2.0.10"])).write(dir, "agent");
        // The agent compares a certificate with the Origin-Host.
        authority.issue(&for_names(&["*.sbc.example"])).write(dir, "client");
    }
    let at = dir.display();
    let peers = format!(
        "{{ peers = '10.2.0.10:5868', origin-realm = 'sbc.example', destination-realm = 'billing.example', \
         tls = true, ca = '{at}/billing.pem', certificate = '{at}/client.pem', key = '{at}/client.key' }}"
    );
    let config = with_keys(&config, "outside", "prepaid = true\ntrusted = true");
    format!(
        "{config}\n[prepaid]\ndiameter = {peers}\n\n\
         [[cdr.sink]]\nname = \"rf\"\ndiameter = {peers}\ninterim = \"2s\"\nunanswered = true\n"
    )
}

fn start_agent(three: &Three) -> Proc {
    let dir = three.dir.path();
    let at = dir.display();
    let config = format!(
        r#"Identity = "agent.billing.example"; Realm = "billing.example"; Port = 3868; SecPort = 5868;
        No_SCTP; No_IPv6; ListenOn = "10.2.0.10"; TcTimer = 1;
        TLS_Cred = "{at}/agent.pem", "{at}/agent.key"; TLS_CA = "{at}/billing.pem";
        LoadExtension = "/usr/lib/freeDiameter/acl_wl.fdx" : "{at}/clients.conf";
        ConnectPeer = "ocs.billing.example" {{ ConnectTo = "10.2.0.10"; Port = 3870; No_TLS; }};
        "#
    );
    std::fs::write(dir.join("agent.conf"), config).expect("a file");
    std::fs::write(dir.join("clients.conf"), "*.sbc.example\n").expect("a file");
    let mut command = in_namespace(&three.net.ns("in"), "stdbuf");
    let agent =
        Proc::spawn(command.args(["-oL", AGENT, "-c"]).arg(dir.join("agent.conf")), dir, "agent");
    agent.wait_output("'STATE_OPEN'\t'ocs.billing.example'", LONG);
    agent
}

/// The requests about a call that have this AVP, once the last of them has the value `last`.
fn requests(server: &Proc, call: &Value, avp: &str, last: u64) -> Vec<Value> {
    wait_for(&format!("{avp} {last} of {call}"), LONG, || {
        let mut found = reports(server);
        found.retain(|it| it["IMS-Charging-Identifier"] == call["call"] && !it[avp].is_null());
        found.iter().any(|it| it[avp] == last).then_some(found)
    })
}

fn wait_connected(three: &Three) {
    for node in three.nodes.iter().flatten() {
        wait_for("connections to the agent", LONG, || {
            (!node.ctl_text("status").1.contains("5868")).then_some(())
        });
    }
}

#[test]
fn a_prepaid_call_is_charged_once_over_a_kill_and_its_cdr_outlasts_the_agent() {
    if !super::can_run(AGENT) {
        return;
    }
    let mut three = Three::with(Plan { edit: with_charging, ..Plan::default() });
    let (mut caller, mut callee) = (Peer::outside(&three, 5060), Peer::inside(&three));
    let (offer, answer) = (audio("10.1.0.10"), audio("10.2.0.10"));
    let refusal = |caller: &mut Peer, user| {
        caller.user = user;
        caller.invite("+4930123", "", &offer);
        let id = caller.dialog.call_id.clone();
        status(
            &caller
                .phone
                .wait("a refusal", LONG, |it| {
                    header(it, "Call-ID") == id && status(it) >= Some(200)
                })
                .0,
        )
    };
    let first = three.holder();
    wait_alarm(three.node(first), "prepaid", "10.2.0.10:5868: Connection refused");
    assert_eq!(refusal(&mut caller, "+491"), Some(503));
    wait_alarm(three.node(first), "cdr sink rf", "CDRs wait");

    let server = python_peer(
        &three,
        "charging.py",
        &["ocs", "10.2.0.10", "3870", "491=16", "492=0", "493=100", "495=9999"],
    );
    let _agent = start_agent(&three);
    wait_connected(&three);
    let refused = &three.node(first).wait_cdrs(1)[0];
    assert_eq!(requests(&server, refused, "Accounting-Record-Type", 1)[0]["Cause-Code"], 503);
    assert_eq!(
        [refusal(&mut caller, "+492"), refusal(&mut caller, "+494")],
        [Some(402), Some(403)]
    );

    let mut caller = Peer { user: "+491", ..Peer::outside(&three, 5070) };
    call((&mut caller, &offer), "+4930123", (&mut callee, &answer));
    wait_for("a renewal", LONG, || {
        reports(&server).iter().any(|it| it["CC-Request-Type"] == 2).then_some(())
    });
    let survivor = kill_holder(&mut three, 1);
    assert!(caller.accept("BYE", "").contains("cause=402"));
    callee.accept("BYE", "");
    let find_cdr = |cause: &str, by: &str| {
        let is_it = |cdr: &Value| cdr["status"] == 200 && cdr[cause] == by;
        wait_for("the CDR", LONG, || three.node(survivor).cdrs().into_iter().find(is_it))
    };
    let cdr = find_cdr("cause", "no-credit");
    let credit = requests(&server, &cdr, "CC-Request-Type", 3);
    let numbers: Vec<_> = credit.iter().filter_map(|it| it["CC-Request-Number"].as_u64()).collect();
    assert_eq!(numbers, Vec::from_iter(0..numbers.len() as u64));
    let [initial, .., last] = &credit[..] else { panic!("{credit:?}") };
    assert_eq!(
        (&initial["Called-Party-Address"], &last["left"]),
        (&"tel:+4930123".into(), &0.into())
    );
    assert_eq!(initial["Session-Id"], last["Session-Id"]);
    assert_ne!(initial["Origin-Host"], last["Origin-Host"]);

    let records = requests(&server, &cdr, "Accounting-Record-Type", 4);
    let [start, interim, .., stop] = &records[..] else { panic!("{records:?}") };
    assert_eq!([&start["Accounting-Record-Type"], &interim["Accounting-Record-Type"]], [2, 3]);
    assert_eq!(
        (&stop["Session-Id"], &stop["Acct-Session-Time"]),
        (&start["Session-Id"], &cdr["billable_s"])
    );
    let first_host = start["Origin-Host"].as_str().expect("a name");
    assert!(stop["Session-Id"].as_str().is_some_and(|id| id.starts_with(first_host)), "{stop}");
    assert_eq!(start["User-Session-ID"], cdr["a"]["call_id"]);
    assert_eq!(stop["Calling-Party-Address"], "tel:+491");
    assert_eq!(stop["Outgoing-Trunk-Group-ID"], "inside");

    caller.user = "+493";
    call((&mut caller, &offer), "+4930123", (&mut callee, &answer));
    caller.hang_up(&mut callee);
    requests(&server, &find_cdr("ended_by", "caller"), "CC-Request-Type", 3);

    // The server asks this account for a report, and then ends its call.
    caller.user = "+495";
    call((&mut caller, &offer), "+4930123", (&mut callee, &answer));
    assert!(caller.accept("BYE", "").contains("cause=402"));
    callee.accept("BYE", "");
    for command in [258, 274] {
        server.wait_output(&format!(r#"{{"command": {command}, "result": 200"#), LONG);
    }
    wait_for("no session", LONG, || {
        (three.node(survivor).metric("sbc_credit_sessions", "") == 0).then_some(())
    });
}

#[test]
fn a_session_moves_to_the_second_server_when_the_first_dies() {
    if !super::can_run(AGENT) {
        return;
    }
    let bed = Bed::prepared(V4, "udp", |_, config| {
        let both = PREPAID.replace("\"10.2.0.10:3868\"", "['10.2.0.10:3868', '10.2.0.10:3869']");
        with_keys(&config, "outside", "prepaid = true\ntrusted = true") + &both
    });
    let [first, second] = [("one", "3868"), ("two", "3869")].map(|(name, port)| {
        let dir = bed.dir.path().join(name);
        std::fs::create_dir(&dir).expect("a folder");
        python_peer_in(&bed.net.ns("in"), &dir, "charging.py", &[name, "10.2.0.10", port, "491=99"])
    });
    wait_for("the connections to the servers", LONG, || {
        (!bed.node().ctl_text("status").1.contains("10.2.0.10:386")).then_some(())
    });
    let caller = Peer::new(&bed.net.ns("out"), "10.1.0.10:5060", "203.0.113.5:5060");
    let mut caller = Peer { user: "+491", ..caller };
    let mut callee = Peer::new(&bed.net.ns("in"), "10.2.0.10:5060", "10.2.0.1:5060");
    call((&mut caller, &audio("10.1.0.10")), "1000", (&mut callee, &audio("10.2.0.10")));
    let until_type = |server: &Proc, kind: u64| {
        wait_for(&format!("a request of type {kind}"), LONG, || {
            Some(reports(server)).filter(|all| all.iter().any(|it| it["CC-Request-Type"] == kind))
        })
    };
    let before = until_type(&first, 2);
    drop(first);
    until_type(&second, 2);
    caller.hang_up(&mut callee);

    let after = until_type(&second, 3);
    assert_eq!(before[0]["Session-Id"], after[0]["Session-Id"]);
    assert!(after[0]["Destination-Host"].is_null(), "{after:?}");
    let used_s: u64 = before.iter().chain(&after).filter_map(|it| it["used"].as_u64()).sum();
    assert_eq!(bed.node().wait_cdrs(1)[0]["billable_s"], used_s);
}
