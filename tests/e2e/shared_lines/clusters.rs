//! A shared line at three nodes.

use std::path::Path;

use sbc_kit::message::{headers, media_of, status};
use sbc_tests::agent::Audio;
use sbc_tests::net::ip;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};

use super::office::{BACK, FRONT, OTHER, Office, PHONES, key, media};

const KEYS: usize = 20;
const PAIRS: usize = 1_000;

fn with_phones(_: &Path, config: String) -> String {
    // The phones send each round as soon as the cluster has answered the last one. On a fast machine that is
    // more than pike allows one address, so it would ban them.
    let guard = "[guard]\ntrusted = [\"10.1.0.20/32\"]\n";
    config.replacen("[[route]]", &format!("{PHONES}\n{guard}\n[[route]]"), 1)
}

/// Returns the namespace of the phones too.
fn cluster(failover: &'static str) -> (Three, String) {
    let three = Three::with(Plan { failover, edit: with_phones, ..Plan::default() });
    let out = three.net.ns("out");
    ip(&format!("-n {out} addr add 10.1.0.20/24 dev to-swo"));
    (three, out)
}

#[test]
fn a_thousand_pairs_of_seizures_at_two_nodes_have_one_winner_each_and_a_call_passes_between_them() {
    if !can_make_namespaces("competing seizures") {
        return;
    }
    let (three, out) = cluster("reinvite");
    // Neither phone is nearer to the log.
    three.lead(3);
    let mut office = Office::open(&out, ["10.1.0.11", "10.1.0.12", "10.1.0.13"]);
    let (mut wins, mut undecided) = ([0; 2], 0);
    while wins[FRONT] + wins[BACK] < PAIRS {
        let winners = compete(&mut office, wins[FRONT]);
        undecided += KEYS - winners.len();
        assert!(undecided < PAIRS / 10, "{undecided} pairs have had no winner");
        winners.into_iter().for_each(|phone| wins[phone] += 1);
    }
    println!("the two phones have won {wins:?} times, and {undecided} pairs had no winner");

    let mut call = office.dialog(FRONT, "20");
    office.sends(FRONT, &mut call, "INVITE", &key(1, ""), Some("sendrecv"));
    let invite = office.rings(OTHER, "");
    office.responds(OTHER, &invite, "200 OK", "");
    office.result(FRONT, &mut call);
    office.is_acknowledged(OTHER);
    office.offers(FRONT, &mut call, &key(1, ""), "sendonly");
    office.is_acknowledged(OTHER);
    office.shows(&["1 held"]);
    let mut taken = office.dialog(BACK, "10");
    office.offers(BACK, &mut taken, &key(1, ""), "sendrecv");
    office.gets(FRONT, "the BYE", |it| it.starts_with("BYE "));
    office.shows(&["1 active"]);
    office.succeeds(BACK, &mut taken, "BYE", "");
    office.shows::<&str>(&[]);
}

/// Both phones seize all keys at once, and free them again. Returns the winners. A key has none if a stalled
/// cluster has not decided: the phones then get a 200 that names no key.
fn compete(office: &mut Office, turn: usize) -> Vec<usize> {
    let seize = |index: usize| {
        let order = if (turn + index).is_multiple_of(2) { [FRONT, BACK] } else { [BACK, FRONT] };
        (index, order.map(|phone| (phone, office.seizes(phone, &key(index, "")))))
    };
    let pairs: Vec<_> = (1..=KEYS).map(seize).collect();
    let mut winners = Vec::new();
    for (index, pair) in pairs {
        let mut results = pair.map(|(phone, mut seizure)| {
            let response = office.result(phone, &mut seizure);
            assert!(matches!(status(&response), Some(200 | 480)), "{response}");
            let has_key =
                status(&response) == Some(200) && headers(&response, "Call-Info").next().is_some();
            (has_key, phone, seizure)
        });
        results.sort_by_key(|(has_key, ..)| !has_key);
        let [(is_won, phone, seizure), (is_won_twice, ..)] = results;
        assert!(!is_won_twice, "key {index}");
        if is_won {
            winners.push((phone, seizure, index));
        }
    }
    office.shows(&Vec::from_iter(winners.iter().map(|(.., index)| format!("{index} seized"))));
    for (phone, seizure, index) in &mut winners {
        office.releases(*phone, seizure, *index);
    }
    office.shows::<&str>(&[]);
    office.forget_messages();
    winners.into_iter().map(|(phone, ..)| phone).collect()
}

#[test]
fn a_held_call_is_taken_at_the_other_phone_after_its_node_was_killed() {
    if !can_make_namespaces("a held call after a kill") {
        return;
    }
    let (mut three, out) = cluster("address");
    let first = three.holder();
    let mut office = Office::open(&out, ["10.1.0.100"; 3]);
    let mut call = office.dialog(OTHER, "10");
    office.sends(OTHER, &mut call, "INVITE", "", Some("sendrecv"));
    let [front, back] = [FRONT, BACK].map(|phone| office.rings(phone, &key(1, "")));
    office.shows(&["1 alerting"]);
    let mut held = office.responds(FRONT, &front, "200 OK", &key(1, ""));
    let answer = office.result(OTHER, &mut call);
    office.gets(BACK, "the CANCEL", |it| it.starts_with("CANCEL "));
    office.responds(BACK, &back, "487 Request Terminated", "");
    office.is_acknowledged(FRONT);
    office.offers(FRONT, &mut held, &key(1, ""), "sendonly");
    office.shows(&["1 held"]);
    // The log keeps the order of a node's writes, so it has the call and the subscriptions once it has this key.
    let mut seizure = office.seizes(FRONT, &key(2, ""));
    assert_eq!(status(&office.result(FRONT, &mut seizure)), Some(200));
    office.shows(&["1 held", "2 seized"]);

    three.kill(first);
    let successor = three.survivor(first);
    three.wait_carried(&[successor], 1);
    // The phone never ends its seizure.
    office.shows(&["1 held"]);
    office.forget_messages();
    let mut taken = office.dialog(BACK, "10");
    let ok = office.offers(BACK, &mut taken, &key(1, ""), "sendrecv");
    office.gets(FRONT, "the BYE", |it| it.starts_with("BYE "));
    office.shows(&["1 active"]);

    let [mut near, mut far] = [BACK, OTHER].map(|phone| Audio::new(&out, &media(phone)));
    (near.to, far.to) = (media_of(&ok), media_of(&answer));
    wait_for("audio in both directions", LONG, || {
        near.send();
        far.send();
        far.receive().and(near.receive())
    });
    office.succeeds(OTHER, &mut call, "BYE", "");
    office.gets(BACK, "the BYE", |it| it.starts_with("BYE "));
    office.shows::<&str>(&[]);
    assert_eq!(three.node(successor).sum("sbc_appearances"), 0.0);
}
