//! Calls and registrations through a front, on virtual time.

use sbc_contract::ShardCore;
use sbc_contract::fleet::SealFault;
use sbc_contract::net::Transport;
use sbc_contract::sip::{Edit, HeaderName, Limits, Message};

use super::lab::{Datagram, FRONT, Lab, Party};
use super::*;

const CARRIER: Party = Party(Transport::Udp, "198.51.100.1:5060");
const PBX: Party = Party(Transport::Tcp, "198.51.100.2:5060");
const ANN: Party = Party(Transport::Udp, "203.0.113.1:40001");
const BOB: Party = Party(Transport::Tcp, "203.0.113.2:40002");
const NUMBERS: [&str; 2] = ["+4940123456@carrier.example", "+4930999999@sip.example.com"];

fn register(lab: &mut Lab, phone: Party, aor: &str) {
    lab.request(phone, "REGISTER", [aor, aor], "");
    lab.take(phone, "SIP/2.0 200");
}

/// The CANCEL of an INVITE, or the ACK of its failure without the To tag.
fn following(invite: &str, method: &str) -> String {
    let (head, _) = invite.split_once("Content-Type").unwrap();
    format!("{}Content-Length: 0\r\n\r\n", head.replace("INVITE", method))
}

fn faults(lab: &Lab, node: usize, fault: SealFault) -> u64 {
    lab.nodes[node].core.stats().seal_faults[fault as usize]
}

#[test]
fn a_cell_records_the_real_peers_and_either_of_them_hangs_up() {
    let mut lab = Lab::new(SHARED);
    let (ok, _) = lab.call(CARRIER, NUMBERS, PBX);
    lab.hang_up(CARRIER, &ok, PBX);
    let (ok, invite) = lab.call(PBX, NUMBERS, CARRIER);
    lab.hang_up(CARRIER, &invite, PBX);
    for message in [&ok, &invite] {
        assert!(message.header(HeaderName::Contact).unwrap().contains("sip.example.com"));
    }
    // The callee has the Vias of the front and the cell, and nothing of the caller's leg.
    assert_eq!(invite.values(HeaderName::Via).count(), 2);
    let of_caller: Vec<&str> = ok.values(HeaderName::RecordRoute).collect();
    assert!(invite.values(HeaderName::RecordRoute).all(|it| !of_caller.contains(&it)));

    let mut cdrs: Vec<_> = lab.nodes.iter().flat_map(|node| &node.cdrs).collect();
    cdrs.sort_by_key(|cdr| cdr.a.trunk.clone());
    assert_eq!(cdrs.len(), 2);
    for (cdr, (trunk, from, to)) in
        cdrs.iter().zip([("carrier", CARRIER, PBX), ("pbx", PBX, CARRIER)])
    {
        assert_eq!((&*cdr.a.trunk, cdr.a.peer), (trunk, Some(from.addr())));
        assert_eq!(cdr.b.as_ref().unwrap().peer, Some(to.addr()));
        assert_eq!(cdr.billing.source, Some((from.0.fronted(), from.addr())));
    }
    let traces: Vec<_> = lab.nodes[1..].iter().flat_map(|node| &node.traces).collect();
    let is_party = |remote| [CARRIER.addr(), PBX.addr()].contains(&remote);
    let of_calls =
        traces.iter().filter(|it| !it.data.redacted().windows(7).any(|word| word == b"OPTIONS"));
    assert!(
        !traces.is_empty() && of_calls.clone().all(|it| is_party(it.remote)),
        "{:#?}",
        of_calls.collect::<Vec<_>>()
    );
}

#[test]
fn a_source_with_a_transport_is_no_trunk_by_another() {
    let mut lab =
        Lab::new(&SHARED.replace("auth = false", "").replace("aliases", "locked = true\naliases"));
    let stranger = Party(Transport::Udp, PBX.1);
    lab.request(stranger, "INVITE", ["ann@a.example", NUMBERS[1]], "");
    lab.take(stranger, "SIP/2.0 407");
}

#[test]
fn a_cancel_reaches_the_callee() {
    let mut lab = Lab::new(SHARED);
    let text = lab.request(CARRIER, "INVITE", NUMBERS, "");
    let invite = lab.take(PBX, "INVITE");
    lab.answer(PBX, &invite, 180);
    lab.send(CARRIER, following(&text, "CANCEL"));
    lab.take(CARRIER, "SIP/2.0 487");
    lab.take(PBX, "CANCEL");
    lab.answer(PBX, &invite, 487);
    lab.take(PBX, "ACK");
    assert!(lab.nodes.iter().all(|node| node.core.stats().seal_faults == [0; 5]));
}

#[test]
fn the_next_node_of_a_front_passes_the_answer_of_a_ringing_call() {
    let mut lab = Lab::new(SHARED);
    register(&mut lab, ANN, "ann@a.example");
    for (called, callee) in [("+4930111111@sip.example.com", ANN), (NUMBERS[1], CARRIER)] {
        let caller = if callee == ANN { CARRIER } else { ANN };
        lab.request(caller, "INVITE", ["ann@a.example", called], "");
        let invite = lab.take(callee, "INVITE");
        lab.answer(callee, &invite, 180);
        lab.replace(FRONT, &front(SHARED));
        lab.answer(callee, &invite, 200);
        let ok = lab.take(caller, "SIP/2.0 200");
        lab.in_dialog(caller, "ACK", &ok);
        lab.take(callee, "ACK");
        lab.hang_up(callee, &invite, caller);
    }
}

#[test]
fn the_next_node_of_a_front_cancels_a_call_in_a_cell_that_gets_no_new_ones() {
    let to_ann = "+4930111111@sip.example.com";
    for (called, callee) in [(NUMBERS[1], PBX), (to_ann, ANN)] {
        for is_drained in [true, false] {
            let mut lab = Lab::new(SHARED);
            register(&mut lab, ANN, "ann@a.example");
            let text = lab.request(CARRIER, "INVITE", [NUMBERS[0], called], "");
            let invite = lab.take(callee, "INVITE");
            lab.answer(callee, &invite, 180);
            let cell = if lab.nodes[1].core.stats().attempts > 0 { 1 } else { 2 };
            lab.replace(FRONT, &front(SHARED));
            let table = lab.nodes[FRONT].core.routing().table().clone();
            let trunk = table.trunk_by_name(["cell:a", "cell:b"][cell - 1]).unwrap();
            trunk.set_enabled(!is_drained);
            // A node that drains fails its probes too.
            lab.nodes[cell].is_dead = !is_drained;
            lab.wait(8);
            lab.nodes[cell].is_dead = false;
            assert!(!trunk.is_up());

            lab.send(CARRIER, following(&text, "CANCEL"));
            let refusal = lab.take(CARRIER, "SIP/2.0 487");
            let to = format!("To: {}", refusal.header(HeaderName::To).unwrap());
            lab.send(CARRIER, following(&text, "ACK").replace(&format!("To: <sip:{called}>"), &to));
            lab.wait(2);
            assert!(lab.outside.iter().all(|it| it.2.status() != Some(487)), "the ACK is lost");
            assert_eq!(lab.nodes[cell].cdrs[0].status, 487);
        }
    }
}

#[test]
fn a_forged_changed_or_replayed_claim_counts_for_nothing() {
    let mut lab = Lab::new(&with_carrier("cell = \"a\""));
    lab.link.clear();
    let plain = lab.request(CARRIER, "INVITE", NUMBERS, "");
    let invite = lab.take(PBX, "INVITE");
    lab.answer(PBX, &invite, 486);
    let genuine = lab.link[0].clone();
    let changed = |from: &str, to: &str| {
        let text = String::from_utf8_lossy(&genuine.data).replacen(from, to, 1);
        Datagram { data: text.into(), ..genuine.clone() }
    };
    // The transaction of the INVITE has ended by now.
    lab.wait(10);
    for (datagram, node, fault) in [
        (Datagram { data: plain.into(), ..genuine.clone() }, 1, SealFault::Missing),
        (changed("udp 198.51.100.1", "tcp 198.51.100.2"), 1, SealFault::Key),
        (changed("+4930999999", "+1900999999"), 1, SealFault::Key),
        (Datagram { to: "10.0.2.1:5090".parse().unwrap(), ..genuine.clone() }, 2, SealFault::Key),
        (genuine.clone(), 1, SealFault::Replayed),
    ] {
        let before = faults(&lab, node, fault);
        lab.deliver(datagram);
        assert_eq!(faults(&lab, node, fault), before + 1, "{fault:?}");
    }
    lab.wait(6);
    lab.deliver(genuine);
    assert_eq!(faults(&lab, 1, SealFault::Time), 1);
    assert_eq!([1, 2].map(|cell| lab.nodes[cell].core.stats().attempts), [1, 0]);
}

#[test]
fn a_seal_that_a_peer_writes_itself_changes_nothing() {
    let mut lab = Lab::new(SHARED);
    let seal = format!("Fleet-Seal: {:032} 1800000002000 outside tcp {} 0\r\n", 0, PBX.1);
    lab.request(CARRIER, "INVITE", NUMBERS, &seal);
    lab.take(PBX, "INVITE");
}

#[test]
fn a_cell_bans_the_peer_and_never_its_front() {
    let mut lab = Lab::new(SHARED);
    let ann = ["ann@a.example"; 2];
    lab.request(ANN, "REGISTER", ann, "User-Agent: friendly-scanner\r\n");
    let guard = lab.nodes[1].guard.clone();
    assert!(guard.find(lab.now, ANN.addr().ip()).is_some());
    lab.request(ANN, "REGISTER", ann, "");
    assert!(lab.outside.is_empty());
    assert!(guard.check_ban(&"10.0.0.1".parse().unwrap()).is_err());
    register(&mut lab, BOB, ann[0]);
}

#[test]
fn phones_and_numbers_find_the_cell_of_their_tenant() {
    let mut lab = Lab::new(SHARED);
    register(&mut lab, ANN, "ann@a.example");
    register(&mut lab, BOB, "bob@b.example");
    for (cell, aor, phone) in [(1, "ann@a.example", ANN), (2, "bob@b.example", BOB)] {
        let registration =
            lab.nodes[cell].core.registrar().unwrap().registration(lab.now, aor).unwrap();
        let contact = &registration.contacts[0];
        assert_eq!(
            (contact.transport.plain(), contact.remote, contact.natted),
            (phone.0, phone.addr(), true)
        );
    }
    for _ in 0..4 {
        lab.call(CARRIER, [NUMBERS[0], "+4930111111@192.0.2.1"], ANN);
    }
    let (ok, _) = lab.call(CARRIER, [NUMBERS[0], "+4930222222@sip.example.com"], BOB);
    assert_eq!(lab.calls(), [4, 1]);
    lab.hang_up(CARRIER, &ok, BOB);
    // Cells do not call each other, so the number of another cell's tenant takes the next route.
    let (_, invite) = lab.call(BOB, ["bob@b.example", "+4930111111@b.example"], CARRIER);
    assert_eq!(lab.calls(), [4, 1]);
    lab.hang_up(CARRIER, &invite, BOB);
}

#[test]
fn the_cell_keeps_the_nat_of_a_phone_open_through_the_front() {
    let mut lab = Lab::new(&SHARED.replace("auth = false", "auth = false\nkeepalive = \"crlf\""));
    register(&mut lab, ANN, "ann@a.example");
    register(&mut lab, BOB, "bob@b.example");
    lab.wait(31);
    lab.take(ANN, "OPTIONS sip:me@192.168.0.2");
    // Only so does the cell learn that a connection has closed.
    lab.take(BOB, "OPTIONS sip:me@192.168.0.2");
}

#[test]
fn a_registration_names_the_front_and_comes_from_it() {
    let mut lab =
        Lab::new(&with_carrier("cell = \"b\"\nregister = [{ aor = \"me@carrier.example\" }]"));
    lab.wait(3);
    let request = lab.take(CARRIER, "REGISTER sip:carrier.example ");
    assert!(
        request.header(HeaderName::Contact).unwrap().starts_with("<sip:me@sip.example.com:5060")
    );
    assert!(request.header(HeaderName::Path).is_none());
    for _ in 0..4 {
        lab.call(CARRIER, NUMBERS, PBX);
        lab.call(PBX, NUMBERS, CARRIER);
    }
    assert_eq!(lab.calls(), [0, 8]);
}

#[test]
fn a_full_cell_leaves_its_calls_to_the_other_until_the_whole_limit_is_used() {
    let mut lab = Lab::new(&with_carrier("max-calls = 30"));
    for _ in 0..30 {
        lab.call(CARRIER, NUMBERS, PBX);
    }
    assert_eq!(lab.calls(), [10, 20]);
    lab.request(CARRIER, "INVITE", NUMBERS, "");
    lab.take(CARRIER, "SIP/2.0 503");
    // Other trunks are not held up by that refusal.
    register(&mut lab, ANN, "ann@a.example");
}

#[test]
fn a_cell_that_drains_keeps_its_calls_and_tenants_and_gets_no_others() {
    let mut lab = Lab::new(SHARED);
    let calls: Vec<_> = (0..8).map(|_| lab.call(CARRIER, NUMBERS, PBX)).collect();
    let [in_a, in_b] = lab.calls();
    assert!(in_a > 0 && in_b > 0);
    lab.nodes[FRONT].core.routing().table().trunk_by_name("cell:b").unwrap().set_enabled(false);
    for (at, (ok, invite)) in calls.iter().enumerate() {
        lab.call(CARRIER, NUMBERS, PBX);
        match at % 2 {
            0 => lab.hang_up(CARRIER, ok, PBX),
            _ => lab.hang_up(PBX, invite, CARRIER),
        }
    }
    assert_eq!(lab.calls(), [8, 0]);
    register(&mut lab, BOB, "bob@b.example");
    lab.call(BOB, ["bob@b.example", NUMBERS[0]], CARRIER);
}

#[test]
fn calls_go_around_a_dead_cell_before_and_after_the_probes_notice() {
    let mut lab = Lab::new(SHARED);
    lab.nodes[2].is_dead = true;
    for _ in 0..6 {
        lab.request(CARRIER, "INVITE", NUMBERS, "");
    }
    lab.wait(3);
    for _ in 0..6 {
        let invite = lab.take(PBX, "INVITE");
        lab.answer(PBX, &invite, 100);
    }
    assert_eq!(lab.nodes[1].core.stats().attempts, 6);
    lab.wait(4);
    lab.outside.clear();
    for _ in 0..6 {
        lab.call(CARRIER, NUMBERS, PBX);
    }
}

#[test]
fn a_cell_that_has_stood_still_connects_no_call_that_the_front_has_given_to_another() {
    let mut lab = Lab::new(SHARED);
    lab.nodes[2].is_dead = true;
    lab.link.clear();
    for _ in 0..6 {
        lab.request(CARRIER, "INVITE", NUMBERS, "");
    }
    lab.wait(5);
    lab.outside.clear();
    lab.nodes[2].is_dead = false;
    let queued = std::mem::take(&mut lab.link).into_iter();
    queued.filter(|it| it.to.to_string() == "10.0.2.1:5090").for_each(|it| lab.deliver(it));
    let late = lab.nodes[2].core.stats().attempts;
    assert!(late > 0);
    let invites: Vec<_> = lab.outside.iter().map(|it| it.2.clone()).collect();
    for invite in invites.iter().filter(|it| it.as_bytes().starts_with(b"INVITE")) {
        lab.answer(PBX, invite, 200);
        lab.take(PBX, "BYE");
    }
    let cancelled = lab.nodes[2].cdrs.iter().filter(|cdr| cdr.status == 487).count();
    assert_eq!((lab.calls()[1], cancelled as u64), (0, late));
}

#[test]
fn a_front_fails_its_probes_only_while_no_cell_takes_calls() {
    let mut lab = Lab::new(SHARED);
    for (dead, status) in [([true, false], "200"), ([true; 2], "503"), ([false, true], "200")] {
        [lab.nodes[1].is_dead, lab.nodes[2].is_dead] = dead;
        lab.wait(8);
        lab.request(CARRIER, "OPTIONS", [NUMBERS[0], "sip.example.com"], "");
        lab.take(CARRIER, &format!("SIP/2.0 {status}"));
    }
}

#[test]
fn a_dead_cell_costs_only_its_own_tenants_and_cells_exchange_nothing() {
    let mut lab = Lab::new(SHARED);
    register(&mut lab, ANN, "ann@a.example");
    register(&mut lab, BOB, "bob@b.example");
    let (ok, _) = lab.call(CARRIER, [NUMBERS[0], "+4930111111@sip.example.com"], ANN);
    lab.call(CARRIER, [NUMBERS[0], "+4930222222@sip.example.com"], BOB);
    lab.nodes[2].is_dead = true;
    lab.wait(6);
    lab.request(CARRIER, "INVITE", [NUMBERS[0], "+4930222222@sip.example.com"], "");
    lab.take(CARRIER, "SIP/2.0 503");
    lab.hang_up(CARRIER, &ok, ANN);
    register(&mut lab, ANN, "ann@a.example");
    lab.call(ANN, ["ann@a.example", NUMBERS[0]], CARRIER);
    let front = "10.0.0.1:5090".parse().unwrap();
    assert!(lab.link.iter().all(|it| [it.from, it.to].contains(&front)));
}

#[test]
fn a_cell_takes_no_request_that_another_cell_has_meant_for_the_front() {
    let mut lab = Lab::new(&with_carrier("cell = \"a\""));
    let invite = lab.request(CARRIER, "INVITE", NUMBERS, "");
    let peer = sbc_contract::net::Target::new(Transport::Udp, CARRIER.addr());
    let claim =
        sbc_contract::fleet::Claim { interface: "outside", peer, cell: Some("a"), name: None };
    let (from, to) = ("10.0.1.1:5090".parse().unwrap(), "10.0.2.1:5090".parse().unwrap());
    let keys = sbc_contract::fleet::Keys::new(["the key of this fleet"]);
    let data = keys.seal(invite.as_bytes(), Some(claim), to, 1_800_000_002_000).unwrap();
    lab.deliver(Datagram { from, to, data });
    assert_eq!((faults(&lab, 2, SealFault::Claim), lab.nodes[2].core.stats().attempts), (1, 0));
}

#[test]
fn a_call_waits_for_the_only_cell_that_can_take_it() {
    let mut lab = Lab::new(&with_carrier("cell = \"a\""));
    lab.nodes[1].is_dead = true;
    lab.request(CARRIER, "INVITE", NUMBERS, "");
    lab.wait(3);
    lab.nodes[1].is_dead = false;
    lab.wait(1);
    lab.take(PBX, "INVITE");
}

#[test]
fn a_cell_serves_no_user_of_another_cell() {
    let mut lab = Lab::new(SHARED);
    let named = "P-Preferred-Identity: <sip:bob@b.example>\r\n";
    for _ in 0..6 {
        lab.request(BOB, "INVITE", ["anonymous@anonymous.invalid", NUMBERS[1]], named);
    }
    assert_eq!(lab.nodes[1].core.stats().attempts + lab.nodes[1].cdrs.len() as u64, 0);
    // From leads this one to the cell of a.example.
    lab.request(ANN, "REGISTER", ["ann@a.example", "bob@b.example"], "");
    lab.take(ANN, "SIP/2.0 403");
}

#[test]
fn the_cell_of_a_user_goes_before_that_of_a_trunk() {
    let mut lab = Lab::new(&with_carrier("cell = \"a\""));
    register(&mut lab, BOB, "bob@b.example");
    lab.call(CARRIER, [NUMBERS[0], "+4930222222@sip.example.com"], BOB);
    assert_eq!(lab.calls(), [0, 1]);
}

#[test]
fn a_slow_text_goes_to_one_cell_and_a_call_rings_as_long_as_its_trunk_allows() {
    let shared = with_carrier("ring-timeout = \"20s\"") + "\n[calls]\nring-timeout = \"10s\"\n";
    let mut lab = Lab::new(&shared);
    lab.request(PBX, "INVITE", NUMBERS, "");
    let invite = lab.take(CARRIER, "INVITE");
    lab.answer(CARRIER, &invite, 180);
    lab.request(CARRIER, "MESSAGE", NUMBERS, "");
    lab.wait(15);
    let count =
        |start: &[u8]| lab.outside.iter().filter(|it| it.2.as_bytes().starts_with(start)).count();
    assert_eq!((count(b"MESSAGE"), count(b"CANCEL")), (1, 0));
}

#[test]
fn a_node_of_a_cell_is_known_by_its_seal_and_not_by_its_address() {
    let mut lab = Lab::new(&with_carrier("cell = \"a\""));
    let (ok, _) = lab.call(CARRIER, NUMBERS, PBX);
    lab.nodes[1].moved_to = Some("10.0.1.77:5090".parse().unwrap());
    lab.in_dialog(CARRIER, "BYE", &ok);
    lab.take(PBX, "BYE");
}

#[test]
fn the_key_changes_in_three_steps_without_a_failed_message() {
    let mut lab = Lab::new(SHARED);
    let (first, _) = lab.call(CARRIER, NUMBERS, PBX);
    let (old, new) = ("\"the key of this fleet\"", "\"the next key of this fleet\"");
    for keys in [format!("[{old}, {new}]"), format!("[{new}, {old}]"), new.to_owned()] {
        let shared = SHARED.replace(old, &keys);
        for (node, text) in [(1, cell(1, &shared)), (2, cell(2, &shared)), (FRONT, front(&shared))]
        {
            lab.reload(node, &text);
            let (ok, _) = lab.call(CARRIER, NUMBERS, PBX);
            lab.hang_up(CARRIER, &ok, PBX);
        }
    }
    lab.hang_up(CARRIER, &first, PBX);
    assert!(lab.nodes.iter().all(|node| node.core.stats().seal_faults == [0; 5]));
}

#[test]
fn rfc3261_21_5_7_a_request_that_no_datagram_of_the_link_can_hold_gets_513() {
    let mut lab = Lab::new(SHARED);
    let request = lab.request(PBX, "MESSAGE", NUMBERS, "");
    lab.take(CARRIER, "MESSAGE");
    let body = format!("Content-Length: 65000\r\n\r\n{}", "x".repeat(65_000));
    let large = request.replace("Content-Length: 0\r\n\r\n", &body);
    lab.send(PBX, large.replace("z9hG4bK", "z9hG4bKlarge").replace("call-", "large-"));
    lab.take(PBX, "SIP/2.0 513");
}

/// The 2xx or the INVITE of a dialog as a peer reads it that ignores Record-Route.
fn without_routes(message: &Message) -> Message {
    let mut edit = Edit::of(message);
    edit.remove_first(HeaderName::RecordRoute, usize::MAX);
    sbc_contract::sip::parse(edit.finish(), &Limits::default()).unwrap()
}

#[test]
fn a_trunk_that_ignores_record_route_finds_its_dialog_in_any_cell_and_a_phone_does_not() {
    let mut lab = Lab::new(SHARED);
    // The Call-ID of a call to the carrier says nothing about its cell.
    for _ in 0..6 {
        let (_, invite) = lab.call(PBX, NUMBERS, CARRIER);
        lab.hang_up(CARRIER, &without_routes(&invite), PBX);
    }
    lab.request(CARRIER, "INVITE", NUMBERS, "");
    let invite = lab.take(PBX, "INVITE");
    lab.answer(PBX, &invite, 200);
    let ok = without_routes(&lab.take(CARRIER, "SIP/2.0 200"));
    for name in ["cell:a", "cell:b"] {
        lab.nodes[FRONT].core.routing().table().trunk_by_name(name).unwrap().set_enabled(false);
    }
    lab.in_dialog(CARRIER, "ACK", &ok);
    lab.take(PBX, "ACK");
    lab.in_dialog(CARRIER, "INFO", &ok);
    let info = lab.take(PBX, "INFO");
    lab.answer(PBX, &info, 501);
    lab.take(CARRIER, "SIP/2.0 501");
    lab.in_dialog(ANN, "BYE", &ok);
    lab.take(ANN, "SIP/2.0 403");
    lab.hang_up(CARRIER, &ok, PBX);
    assert_eq!(lab.calls(), [0, 0]);
}

#[test]
fn a_call_follows_a_phone_that_registers_or_sends_a_request_from_another_place() {
    let names = [NUMBERS[0], "+4930111111@sip.example.com"];
    let moved = Party(Transport::Udp, "203.0.113.1:40009");
    for registers in [true, false] {
        let mut lab = Lab::new(SHARED);
        let first = lab.request(ANN, "REGISTER", ["ann@a.example"; 2], "");
        let (ok, invite) = lab.call(CARRIER, names, ANN);
        if registers {
            let between = Party(Transport::Udp, "203.0.113.1:40005");
            lab.send(between, first.replace("z9hG4bK", "z9hG4bK-").replace("CSeq: 1", "CSeq: 2"));
            lab.wait(1);
            lab.in_dialog(moved, "OPTIONS", &invite);
            lab.send(moved, first.replace("z9hG4bK", "z9hG4bK+").replace("CSeq: 1", "CSeq: 3"));
        } else {
            lab.in_dialog(moved, "UPDATE", &invite);
        }
        lab.wait(1);
        lab.in_dialog(CARRIER, "BYE", &ok);
        lab.take(moved, "BYE");
    }
}

#[test]
fn a_bye_to_a_dead_cell_gets_504_before_its_sender_gives_up() {
    let mut lab = Lab::new(&with_carrier("cell = \"a\""));
    let (ok, _) = lab.call(CARRIER, NUMBERS, PBX);
    lab.nodes[1].is_dead = true;
    lab.in_dialog(CARRIER, "BYE", &ok);
    lab.wait(30);
    lab.take(CARRIER, "SIP/2.0 504");
}
