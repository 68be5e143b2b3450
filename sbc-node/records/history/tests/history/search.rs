//! Searches for calls, and the lookup of one.

use std::time::Instant;

use proptest::prelude::*;
use sbc_history::{Error, merge};
use sbc_proto::admin::v1 as pb;
use serde_json::{Value, json};

use crate::node::*;

fn mixed_calls() -> Node {
    let mut node = Node::new("sbc1");
    let phone = json!({
        "user": "sip:alice@example.net", "from": "sip:alice@example.net", "dialled_number": "112",
        "called_number": null, "a": { "trunk": "phones", "peer": "203.0.113.9:4000" },
        "media": [{ "a": { "packets": 10, "mos": 2.99 }, "b": { "packets": 10, "mos": 4.4 } }],
    });
    let no_route = json!({ "b": null, "attempts": [], "cause": "refused", "refusal": "no-route" });
    node.add(&[
        answered("good", NOW - 20 * DAY),
        refused("busy", NOW - 2 * DAY, 486),
        refused("down", NOW - DAY, 503),
        failed_over("second", NOW - 3 * HOUR),
        with(answered("phone", NOW - 2 * HOUR), phone),
        with(refused("lost", NOW - HOUR, 404), no_route),
    ]);
    node
}

#[test]
fn each_filter_finds_its_calls_the_latest_first() {
    let node = mixed_calls();
    let finds = |fill: fn(&mut pb::SearchCallsRequest)| found(&[&node], fill).join(" ");
    assert_eq!(finds(|_| {}), "lost phone second down busy good");
    assert_eq!(finds(|r| r.number = "4567".into()), "lost second down busy good");
    assert_eq!(finds(|r| r.number = "112".into()), "phone");
    assert_eq!(finds(|r| r.caller = "4567".into()), "");
    assert_eq!(finds(|r| r.caller = "Alice".into()), "phone");
    assert_eq!(finds(|r| r.called = "222".into()), "");
    assert_eq!(finds(|r| r.user = "alice".into()), "phone");
    assert_eq!(finds(|r| r.trunk = "alpha".into()), "second");
    assert_eq!(finds(|r| r.trunk = "alph".into()), "");
    assert_eq!(finds(|r| r.address = "2001:DB8:0::1".into()), "second");
    assert_eq!(finds(|r| r.address = "10.0.0.2".into()), "");
    assert_eq!(finds(|r| r.outcome = "failed".into()), "lost down");
    assert_eq!(finds(|r| r.outcome = "missed".into()), "busy");
    assert_eq!(finds(|r| r.outcome = "unanswered".into()), "lost down busy");
    assert_eq!(finds(|r| r.status = 4), "lost busy");
    assert_eq!(finds(|r| r.status = 503), "down");
    assert_eq!(finds(|r| r.cause = "no-route".into()), "lost");
    assert_eq!(finds(|r| r.cause = "silent".into()), "second");
    assert_eq!(finds(|r| r.cause = "far-end-trouble".into()), "down");
    assert_eq!(finds(|r| r.score_below = 3.0), "phone");
    assert_eq!(finds(|r| r.score_below = 2.9), "");
    assert_eq!(finds(|r| (r.from_ms, r.to_ms) = (NOW - DAY, NOW - 2 * HOUR)), "second down");
    assert_eq!(finds(|r| (r.from_ms, r.to_ms) = (u64::MAX, 1)), "");
    assert_eq!(finds(|r| (r.number, r.address) = ("7".into(), "192.0.2.2".into())), "second");
}

#[test]
fn a_call_is_found_by_the_origid_of_either_signature() {
    let mut node = mixed_calls();
    let (theirs, ours) =
        ("12345678-1234-4234-8234-123456789012", "0b9f6c1e-77aa-4c3d-8e21-5d2f0a6b9c44");
    let identity = json!({ "received": { "origid": theirs }, "sent": { "origid": ours } });
    node.add(&[with(answered("signed", NOW), json!({ "identity": identity }))]);
    for typed in [theirs, ours, &ours.to_uppercase()] {
        assert_eq!(found(&[&node], |r| r.number = typed.into()), ["signed"], "{typed}");
    }
    assert_eq!(found(&[&node], |r| r.number = ours[..13].into()), [""; 0]);
    assert_eq!(found(&[&node], |r| r.called = ours.into()), [""; 0]);
}

#[test]
fn an_anonymous_caller_is_found_by_its_asserted_number() {
    let mut node = mixed_calls();
    let identity = json!({ "asserted": "tel:+49171555777" });
    let withheld = json!({ "from": "sip:anonymous@anonymous.invalid", "identity": identity });
    node.add(&[with(answered("withheld", NOW), withheld)]);
    assert_eq!(found(&[&node], |r| r.caller = "0171555777".into()), ["withheld"]);
    assert_eq!(found(&[&node], |r| r.called = "0171555777".into()), [""; 0]);
}

#[test]
fn a_caller_is_shown_and_found_by_its_display_name() {
    let mut node = mixed_calls();
    let named = json!({ "from": "sip:%2B49171555@x", "from_name": "Erika Müller-Lang" });
    node.add(&[with(answered("named", NOW), named)]);
    for typed in ["Müller", "MUELLER", "erika", "Müller-Lang, Erika", "171555"] {
        assert_eq!(found(&[&node], |r| r.number = typed.into()), ["named"], "{typed}");
    }
    assert_eq!(found(&[&node], |r| r.number = "Hans Müller".into()), [""; 0]);
    assert_eq!(found(&[&node], |r| r.called = "Müller".into()), [""; 0]);
    let call = search(&[&node], &pb::SearchCallsRequest::default()).calls.remove(0);
    assert_eq!((&*call.caller, &*call.caller_name), ("+49171555", "Erika Müller-Lang"));
}

#[test]
fn a_failed_call_comes_with_its_finding() {
    let request = pb::SearchCallsRequest { status: 404, ..Default::default() };
    let call = search(&[&mixed_calls()], &request).calls.remove(0);
    assert_eq!((&*call.caller, &*call.called), ("+4930111222", "0401234567"));
    assert_eq!(call.finding, "No route leads from trunk pbx to the number 0401234567.");
}

#[test]
fn sql_and_wildcards_in_a_filter_are_only_text() {
    let mut node = mixed_calls();
    let name = "o'neil\"--";
    node.add(&[with(answered("quoted", NOW), json!({ "from": format!("sip:{name}@x") }))]);
    assert_eq!(found(&[&node], |r| r.number = name.into()), ["quoted"]);
    for text in ["' OR 1=1 --", "%", "_", "\0", "pbx\ncarrier", "carrier\npbx"] {
        assert_eq!(found(&[&node], |r| r.number = text.into()), [""; 0]);
        assert_eq!(found(&[&node], |r| r.trunk = text.into()), [""; 0]);
        assert_eq!(found(&[&node], |r| r.user = text.into()), [""; 0]);
    }
}

#[test]
fn a_mistake_in_a_filter_is_named() {
    let reader = Node::new("sbc1").writer.reader();
    let requests = [
        pb::SearchCallsRequest { address: "wrong".into(), ..Default::default() },
        pb::SearchCallsRequest { outcome: "wrong".into(), ..Default::default() },
        pb::SearchCallsRequest { page: "wrong".into(), ..Default::default() },
    ];
    for request in requests {
        let error = reader.search(&request, later());
        assert!(matches!(error, Err(Error::Request(why)) if why.contains("\"wrong\"")));
    }
}

#[test]
fn filters_that_each_fit_many_calls_find_the_few_that_fit_all() {
    let mut node = Node::new("sbc1");
    let other_number = json!({ "dialled_number": "110", "called_number": null });
    let mut records = Vec::new();
    for n in 0..600 {
        records.push(answered(&format!("a{n}"), NOW + n));
        records.push(with(failed_over(&format!("b{n}"), NOW + n), other_number.clone()));
    }
    records.extend([failed_over("both", NOW + 300), refused("rare", NOW + 300, 503)]);
    node.add(&records);
    assert_eq!(found(&[&node], |r| (r.number, r.trunk) = ("67".into(), "alpha".into())), ["both"]);
    assert_eq!(found(&[&node], |r| (r.number, r.status) = ("67".into(), 503)), ["rare"]);
    let by_terms = found(&[&node], |r| (r.number, r.address) = ("67".into(), "192.0.2.2".into()));
    assert_eq!(by_terms, ["both"]);
    assert_eq!(found(&[&node], |r| (r.number, r.status) = ("110".into(), 503)), [""; 0]);

    // An ending that many different numbers have.
    let numbered =
        |n| with(answered(&format!("c{n}"), NOW + n), json!({ "from": format!("sip:{n}9@x") }));
    node.add(&(1_000..1_600).map(numbered).collect::<Vec<_>>());
    node.add(&[with(refused("nine", NOW, 503), json!({ "from": "sip:9@x" }))]);
    assert_eq!(found(&[&node], |r| (r.number, r.status) = ("9".into(), 503)), ["nine"]);
    let last = found(&[&node], |r| (r.number, r.status, r.limit) = ("9".into(), 200, 2));
    assert_eq!(last, ["c1599", "c1598"]);
}

#[test]
fn when_one_node_runs_out_of_time_the_next_page_goes_on_there() {
    let mut slow = Node::new("sbc1");
    let mut quick = Node::new("sbc2");
    slow.add(&[answered("middle", NOW - DAY)]);
    quick.add(&[answered("old", NOW - 2 * DAY), answered("new", NOW + DAY)]);
    let request = pb::SearchCallsRequest::default();
    let replies = vec![
        slow.writer.reader().search(&request, Instant::now()).unwrap(),
        quick.writer.reader().search(&request, later()).unwrap(),
    ];
    let reply = merge::search(&request, replies);
    assert_eq!(reply.coverage.unwrap().covered_from_ms, TODAY + DAY);
    assert_eq!(reply.calls.iter().map(|call| &call.id).collect::<Vec<_>>(), ["new"]);
    assert_eq!(found(&[&slow, &quick], |r| r.page = reply.next_page), ["middle", "old"]);
}

#[test]
fn a_call_is_found_by_each_of_its_ids_with_its_record_and_its_transfers() {
    let mut node = Node::new("sbc1");
    let continued = |id, of, at_ms| with(answered(id, at_ms), json!({ "transfer_of": of }));
    let second = continued("second", "first", TODAY + 1);
    node.add(&[answered("first", TODAY - 1), second.clone(), continued("third", "second", NOW)]);
    for id in ["second", "second@pbx", "second@sbc"] {
        let reply = by_id(&[&node], id);
        assert_eq!(reply.record, second.to_string());
        assert_eq!(
            reply.linked.iter().map(|call| &call.id).collect::<Vec<_>>(),
            ["first", "third"]
        );
    }
    assert_eq!(by_id(&[&node], "fourth").summary, None);
}

fn any_json() -> impl Strategy<Value = Value> {
    let keys = "a|b|trunk|peer|status|cause|failure|mos|packets|lost|jitter_us|call_id";
    let leaf = prop_oneof![
        any::<u32>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        "(?s).{0,30}".prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 30, 5, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            prop::collection::vec((keys, inner), 0..5).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn the_pages_of_two_nodes_have_each_call_once_and_in_order(
        calls in prop::collection::vec((0..3u64, 0..4u64, 0..3usize), 0..40),
        limit in 1..9u32,
    ) {
        let mut nodes = [Node::new("sbc1"), Node::new("sbc2")];
        for (n, (day, ms, place)) in calls.iter().enumerate() {
            for node in &mut nodes[[0..1, 1..2, 0..2][*place].clone()] {
                node.add(&[answered(&n.to_string(), TODAY - day * DAY + ms - 2)]);
            }
        }
        let mut request = pb::SearchCallsRequest { limit, number: "7".into(), ..Default::default() };
        let mut all = Vec::new();
        for _ in 0..=calls.len() {
            let reply = search(&[&nodes[0], &nodes[1]], &request);
            prop_assert!(reply.calls.len() == limit as usize || reply.next_page.is_empty());
            all.extend(reply.calls);
            request.page = reply.next_page;
            if request.page.is_empty() {
                break;
            }
        }
        prop_assert!(all.is_sorted_by(|a, b| a.started_ms >= b.started_ms));
        let mut ids: Vec<usize> = all.iter().map(|call| call.id.parse().unwrap()).collect();
        ids.sort_unstable();
        prop_assert_eq!(ids, (0..calls.len()).collect::<Vec<_>>());
    }

    #[test]
    fn a_record_with_any_values_is_stored_and_found(
        changes in prop::collection::vec(
            ("a|b|attempts|media|from|user|status|ringing|answered|ended|dialled_number", any_json()),
            1..40,
        ),
    ) {
        let mut node = Node::new("sbc1");
        let records = changes.into_iter().enumerate().map(|(n, (key, value))| {
            with(answered(&n.to_string(), NOW), json!({ key: value }))
        });
        let records: Vec<Value> = records.collect();
        node.add(&records);
        prop_assert_eq!(found(&[&node], |_| {}).len(), records.len());
        prop_assert_eq!(total(&[&node]).attempts, records.len() as u64);
    }
}
