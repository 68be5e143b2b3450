//! Preconditions, direct media and admission by bandwidth in a cluster.

use std::path::Path;

use sbc_kit::message::{header, media_of, status};
use sbc_tests::three::{LONG, Plan, Three};

use super::peer::{Peer, audio, body, call, sdp};
use super::{kill_holder, with_keys};

fn mobile(local: &str, port: u16) -> String {
    let qos = format!("a=curr:qos local {local}\na=curr:qos remote none\n");
    let desired = "a=des:qos mandatory local sendrecv\na=des:qos optional remote sendrecv\n";
    sdp("10.1.0.10", &format!("m=audio {port} RTP/AVP 8\n{qos}{desired}"))
}

#[test]
fn the_sbc_fulfils_preconditions_for_a_callee_without_them_also_after_a_kill() {
    if !sbc_tests::can_make_namespaces("preconditions") {
        return;
    }
    let edit = |_: &Path, config: String| with_keys(&config, "inside", "preconditions = \"never\"");
    let mut three = Three::with(Plan { edit, ..Plan::default() });
    let (mut caller, mut callee) = (Peer::outside(&three, 5060), Peer::inside(&three));
    caller.invite("100", "Require: precondition\r\nSupported: 100rel\r\n", &mobile("none", 4_000));
    let (early, _) = caller.phone.expect("SIP/2.0 183", LONG);
    assert!(body(&early).contains("a=conf:qos remote sendrecv"), "{early}");
    caller.dialog.follow(&early);
    let rack = format!("{} 1 INVITE", header(&early, "RSeq"));
    let prack = caller.request("PRACK").header("RAck", rack).end();
    assert_eq!(status(&caller.ask(&prack)), Some(200));
    assert_eq!(callee.phone.next(std::time::Duration::from_millis(1)), None);
    let update = caller.request("UPDATE").sdp(&mobile("sendrecv", 4_000));
    assert_eq!(status(&caller.ask(&update)), Some(200));
    assert!(!callee.answer(&audio("10.2.0.10")).contains("qos"));
    assert!(body(&caller.acknowledge()).contains("a=curr:qos remote sendrecv"));

    kill_holder(&mut three, 1);
    caller.repeat_ack();
    let again = caller.request("INVITE").sdp(&mobile("sendrecv", 4_002));
    caller.send(&again);
    assert!(!callee.accept("INVITE", &audio("10.2.0.10")).contains("qos"));
    assert!(body(&caller.acknowledge()).contains("a=curr:qos local sendrecv"));
    caller.hang_up(&mut callee);
}

fn with_zone_and_limit(_: &Path, config: String) -> String {
    let config = with_keys(&config, "outside", "direct-media = \"lan\"");
    let host =
        config.split("10.3.0.").nth(1).and_then(|rest| rest.get(..2)).expect("the node's host");
    // Addresses of its own, so that a call can begin on a node that does not hold the floating addresses.
    let config = ["10.1.0", "10.2.0"].iter().fold(config.clone(), |config, net| {
        let floating = format!("\"udp://{net}.100:5060\",");
        config.replace(&floating, &format!("{floating} \"udp://{net}.{host}:5060\","))
    });
    with_keys(&config, "outside", "max-kbps = 100")
        .replace("name = \"inside\"\n", "name = \"inside\"\ndirect-media = \"lan\"\n")
}

#[test]
fn direct_media_and_its_bandwidth_outlast_a_kill_and_count_on_every_node() {
    if !sbc_tests::can_make_namespaces("direct media") {
        return;
    }
    let mut three =
        Three::with(Plan { edit: with_zone_and_limit, media_timeout_s: 2, ..Plan::default() });
    let (mut caller, mut callee) = (Peer::outside(&three, 5060), Peer::inside(&three));
    let [invite, ok] =
        call((&mut caller, &audio("10.1.0.10")), "100", (&mut callee, &audio("10.2.0.10")));
    assert_eq!(
        [&invite, &ok].map(|it| media_of(it).to_string()),
        ["10.1.0.10:4000", "10.2.0.10:4000"]
    );

    let survivor = kill_holder(&mut three, 1);
    // No packet reaches the relay, which reports that again and again.
    let is_bye = |message: &str| message.starts_with("BYE");
    assert_eq!(callee.phone.find(std::time::Duration::from_secs(5), is_bye), None);
    let mut second = Peer::outside(&three, 5070);
    for node in (1..=3).filter(|node| three.nodes[node - 1].is_some()) {
        second.next_hop = ([10, 1, 0, 10 + u8::try_from(node).expect("a node")], 5060).into();
        second.invite("100", "", &audio("10.1.0.10"));
        let id = second.dialog.call_id.clone();
        let is_final = |it: &str| header(it, "Call-ID") == id && status(it) >= Some(200);
        let (refusal, _) = second.phone.wait("a refusal", LONG, is_final);
        assert!(refusal.starts_with("SIP/2.0 503 Insufficient Bandwidth"), "{refusal}");
    }
    assert_eq!(three.calls(survivor), 1);
    caller.hang_up(&mut callee);
    call((&mut caller, &audio("10.1.0.10")), "100", (&mut callee, &audio("10.2.0.10")));
}

const PHONES: &str = r#"
[[trunk]]
name = "phones"
interface = "access"
direct-media-behind-nat = true

[registrar]
trunk = "phones"
domains = "10.1.0.100"
auth = false

[[route]]
source = "phones"
target = "phones"
"#;

#[test]
fn phones_behind_one_nat_send_to_each_other_if_they_share_a_network() {
    if !sbc_tests::can_make_namespaces("phones behind one NAT") {
        return;
    }
    let edit = |_: &Path, config: String| {
        config.replace("peers = \"10.1.0.10\"", "peers = \"10.1.0.9\"") + PHONES
    };
    let mut three = Three::with(Plan { edit, ..Plan::default() });
    let [mut alice, mut bob] = [("alice", 5070), ("bob", 5072)].map(|(user, port)| {
        let mut phone = Peer { user, ..Peer::outside(&three, port) };
        phone.address(user);
        let register = phone.request("REGISTER").end().replacen(&format!("sip:{user}@"), "sip:", 1);
        assert_eq!(status(&phone.ask(&register)), Some(200));
        phone
    });
    let (of_alice, of_bob) = (audio("192.168.1.20"), audio("192.168.1.21"));
    let [invite, _] = call((&mut alice, &of_alice), "bob", (&mut bob, &of_bob));
    assert_eq!(media_of(&invite).ip().to_string(), "10.1.0.100");
    assert_eq!(media_of(&alice.accept("INVITE", &of_alice)).to_string(), "192.168.1.21:4000");
    assert_eq!(media_of(&bob.accept("INVITE", &of_bob)).to_string(), "192.168.1.20:4000");
    alice.phone.expect("ACK", LONG);
    bob.phone.expect("ACK", LONG);

    // Bob moves to the network of the guests, which Alice cannot reach.
    kill_holder(&mut three, 1);
    let of_guest = audio("192.168.7.21");
    let moving = bob.request("INVITE").sdp(&of_guest);
    bob.send(&moving);
    assert_eq!(media_of(&alice.accept("INVITE", &of_alice)).ip().to_string(), "10.1.0.100");
    let ok = bob.acknowledge();
    assert_eq!(media_of(&ok).ip().to_string(), "10.1.0.100");
}
