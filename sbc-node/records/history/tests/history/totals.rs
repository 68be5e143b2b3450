//! Totals over time, and by trunk.

use sbc_history::Error;
use sbc_proto::admin::v1 as pb;
use serde_json::json;

use crate::node::*;

#[test]
fn a_trunk_that_was_passed_over_counts_one_failure_and_has_the_error() {
    let mut node = Node::new("sbc1");
    node.add(&[failed_over("1", NOW), refused("2", NOW, 486), refused("3", NOW, 503)]);
    let reply = trunks(&[&node], &pb::TrunkSumsRequest::default());
    let [alpha, carrier, pbx] = &reply.trunks[..] else { panic!("{reply:?}") };

    let failure = pb::CallSums { attempts: 1, status_5xx: 1, ..Default::default() };
    assert_eq!((alpha.inbound, alpha.outbound), (Some(Default::default()), Some(failure)));
    let error = pb::TrunkError {
        at_ms: NOW,
        call: "1".into(),
        status: 503,
        peer: "192.0.2.2:5060".into(),
        text: "answered 503 (Full)".into(),
    };
    assert_eq!(alpha.errors, [error]);

    let expected = pb::CallSums {
        attempts: 3,
        answered: 1,
        effective: 2,
        status_4xx: 1,
        status_5xx: 1,
        delay_ms: 1_000,
        delays: 1,
        duration_ms: 60_000,
        score_hundredths: 420,
        scores: 1,
        packets: 2_990,
        lost: 10,
        jitter_us: 2_000,
        jitters: 1,
        ..Default::default()
    };
    assert_eq!(carrier.outbound, Some(expected));
    assert_eq!(carrier.errors.iter().map(|error| &error.call).collect::<Vec<_>>(), ["3"]);
    let from_pbx = pb::CallSums { score_hundredths: 441, packets: 3_000, lost: 0, ..expected };
    assert_eq!(pbx.inbound, Some(pb::CallSums { jitter_us: 500, ..from_pbx }));
    assert_eq!(reply.total, Some(pb::CallSums { packets: 5_990, ..expected }));
}

#[test]
fn a_call_that_no_trunk_could_take_counts_at_each_of_them() {
    let refused_here = |id: &str, changes| {
        let base = json!({
            "b": null, "trunk": null, "attempts": [], "cause": "refused", "refusal": "no-trunk",
        });
        with(with(refused(id, NOW, 503), base), changes)
    };
    let limit = |of: &str| json!({ "setting": "max-calls", "value": "1", "of": of });
    let both = json!([{ "trunk": "acme", "state": "full" }, { "trunk": "spare", "state": "down" }]);
    let late = json!([{ "trunk": "acme", "status": 503, "cause": "full", "failure": "full" }]);
    let mut node = Node::new("sbc1");
    node.add(&[
        refused_here("group", json!({ "unusable_trunks": both, "limit": limit("group g") })),
        refused_here("earlier-release", json!({ "limit": limit("trunk acme") })),
        refused_here("late", json!({ "attempts": late, "cause": null, "refusal": null })),
        refused_here("own", json!({ "refusal": "max-calls", "limit": limit("trunk pbx") })),
    ]);
    let reply = trunks(&[&node], &pb::TrunkSumsRequest::default());
    let [acme, pbx, spare] = &reply.trunks[..] else { panic!("{reply:?}") };
    let counts = |sums: Option<pb::CallSums>| sums.map(|s| (s.attempts, s.effective, s.limited));
    assert_eq!(counts(acme.outbound), Some((3, 0, 3)));
    assert_eq!(counts(spare.outbound), Some((1, 0, 0)));
    assert_eq!([pbx.inbound, pbx.outbound].map(counts), [Some((4, 0, 1)), Some((0, 0, 0))]);
    assert_eq!(counts(reply.total), Some((4, 0, 4)));
    assert_eq!(
        (acme.errors.len(), &*spare.errors[0].text),
        (3, "refused here: the trunk was down")
    );
    assert_eq!(found(&[&node], |search| search.trunk = "spare".into()), ["group"]);
}

#[test]
fn a_period_counts_exactly_its_minutes_and_has_the_last_five_errors() {
    let mut node = Node::new("sbc1");
    let times: Vec<u64> = (0..200).map(|n| NOW - n * 23 * MINUTE).collect();
    node.add(&times.iter().map(|at| refused(&at.to_string(), *at, 503)).collect::<Vec<_>>());
    for (first, last) in [(199, 0), (170, 3), (40, 30), (2, 1), (9, 9)] {
        let (from_ms, to_ms) = (times[first], times[last] + 1);
        let request =
            pb::TrunkSumsRequest { from_ms, to_ms, trunk: "carrier".into(), local: false };
        let reply = trunks(&[&node], &request);
        assert_eq!(reply.total.unwrap().attempts, (first - last + 1) as u64);
        let [carrier] = &reply.trunks[..] else { panic!("{reply:?}") };
        let errors: Vec<u64> = carrier.errors.iter().map(|error| error.at_ms).collect();
        assert_eq!(errors, times[last..=first.min(last + 4)]);
    }
}

#[test]
fn charts_have_a_point_for_each_step_with_calls() {
    let mut node = Node::new("sbc1");
    node.add(&[answered("1", TODAY - 1), answered("2", TODAY)]);
    node.add(&[answered("3", TODAY + 1), failed_over("4", TODAY + MINUTE)]);
    let points = |fill: fn(&mut pb::CurvesRequest)| {
        let mut request = pb::CurvesRequest::default();
        fill(&mut request);
        let points = curves(&[&node], &request).points.into_iter();
        points.map(|point| (point.at_ms, point.sums.unwrap().attempts)).collect::<Vec<_>>()
    };
    assert_eq!(points(|_| {}), [(TODAY - HOUR, 1), (TODAY, 3)]);
    assert_eq!(points(|r| r.step_ms = DAY), [(TODAY - DAY, 1), (TODAY, 3)]);
    let minutes = points(|r| (r.step_ms, r.from_ms) = (MINUTE, TODAY + 5));
    assert_eq!(minutes, [(TODAY, 2), (TODAY + MINUTE, 1)]);
    assert_eq!(points(|r| r.trunk = "alpha".into()), [(TODAY, 1)]);
    assert_eq!(points(|r| (r.trunk, r.direction) = ("alpha".into(), "in".into())), []);
    let each = points(|r| (r.each_trunk, r.from_ms) = (true, TODAY));
    assert_eq!(each, [(TODAY, 1), (TODAY, 3), (TODAY, 3)]);
    let odd = pb::CurvesRequest { step_ms: 7, ..Default::default() };
    assert!(matches!(node.writer.reader().curves(&odd, later()), Err(Error::Request(_))));
}

#[test]
fn above_the_rate_failures_stay_and_all_calls_count_once() {
    let mut node = Node::with("sbc1", |settings| settings.rate = 3);
    let mut records: Vec<_> = (0..10).map(|n| answered(&format!("good{n}"), NOW + n)).collect();
    records.extend([refused("down", NOW + 10, 503), answered("next", NOW + 1_000)]);
    let added = node.add(&records);
    assert_eq!((added.stored, added.omitted), (5, 7));
    assert_eq!(found(&[&node], |_| {}), ["next", "down", "good2", "good1", "good0"]);
    assert!(search(&[&node], &pb::SearchCallsRequest::default()).sampled);

    let mut node = node.restart(|_| {});
    assert_eq!(node.add(&records).repeated, 12);
    let total = total(&[&node]);
    assert_eq!((total.attempts, total.answered, total.omitted), (12, 11, 7));
}

#[test]
fn peaks_of_load_are_added_over_nodes_but_not_over_time_and_copies_count_once() {
    let [mut one, mut two] = ["sbc1", "sbc2"].map(Node::new);
    let load = |samples, call_ms, peak_calls| pb::LoadSums {
        samples,
        call_ms,
        until_ms: 0,
        peak_calls,
        peak_calls_per_second: peak_calls,
    };
    let add = |node: &mut Node, at_ms, load| {
        node.writer.add_load(at_ms, &[("", load), ("carrier", load)]).unwrap();
    };
    one.add(&[answered("1", NOW)]);
    add(&mut one, NOW, load(10, 40_000, 5));
    one.copy_to(&mut two);
    add(&mut one, NOW + MINUTE, load(10, 20_000, 3));
    add(&mut two, NOW, load(10, 10_000, 1));
    let hour = |nodes: &[&Node], trunk: &str| {
        let request = pb::CurvesRequest { trunk: trunk.into(), ..Default::default() };
        let sums = curves(nodes, &request).points[0].sums.unwrap();
        (sums.attempts, sums.load)
    };
    for trunk in ["", "carrier"] {
        assert_eq!(hour(&[&two, &one], trunk), (1, Some(load(30, 70_000, 6))));
        assert_eq!(hour(&[&two], trunk), (1, Some(load(20, 50_000, 6))));
    }
    let total = total(&[&one, &two]);
    assert_eq!((total.attempts, total.load), (1, None));
}

#[test]
fn a_caller_in_a_queue_is_one_answered_call_whatever_its_agents_do() {
    let room = json!({ "trunk": "(queues)", "peer": "127.83.66.68:5060", "status": 200 });
    let wait = json!({
        "b": room, "attempts": [room], "trunk": "(queues)",
        "queue": { "name": "6@x", "outcome": "answered" },
    });
    let offer = json!({ "transfer_of": "wait", "queue": { "name": "6@x", "outcome": "offer" } });
    let offline = json!({
        "b": null, "cause": "refused", "attempts": [{ "trunk": "phones", "status": 480, "cause": "offline", "failure": "f" }],
    });
    let mut node = Node::new("sbc1");
    node.add(&[
        with(answered("wait", NOW), wait),
        with(with(refused("no-phone", NOW, 480), offer.clone()), offline),
        with(refused("switched-off", NOW, 408), offer.clone()),
        with(refused("carrier-fails", NOW, 503), offer.clone()),
        with(answered("talk", NOW), offer),
    ]);
    let reply = trunks(&[&node], &pb::TrunkSumsRequest::default());
    let [carrier, pbx] = &reply.trunks[..] else { panic!("{reply:?}") };
    let counts = |sums: Option<pb::CallSums>| sums.map(|s| (s.attempts, s.answered, s.duration_ms));
    assert_eq!([pbx.inbound, reply.total].map(counts), [Some((1, 1, 120_000)); 2]);
    assert_eq!(counts(carrier.outbound), Some((2, 1, 60_000)));
    assert_eq!(found(&[&node], |search| search.outcome = "failed".into()), ["carrier-fails"]);
}

#[test]
fn totals_and_searches_count_every_fault_that_the_page_of_an_answered_call_names() {
    let good = json!({ "packets": 3_000, "mos": 4.4 });
    let from_carrier = |id, b| with(answered(id, NOW), json!({ "media": [{ "a": good, "b": b }] }));
    let silence = json!([{ "a": { "packets": 0 }, "b": { "packets": 0 } }]);
    let mut node = Node::new("sbc1");
    node.add(&[
        from_carrier("good", good.clone()),
        from_carrier("paging", json!({ "packets": 0, "receive_only": true })),
        from_carrier("one-way", json!({ "packets": 0 })),
        from_carrier("loss", json!({ "packets": 2_880, "lost": 120, "mos": 3.9 })),
        from_carrier("delay", json!({ "packets": 3_000, "round_trip_ms": 700, "mos": 3.6 })),
        with(answered("timeout", NOW), json!({ "cause": "media-timeout", "media": silence })),
        with(answered("no-ack", NOW), json!({ "cause": "no-ack" })),
    ]);
    let reply = trunks(&[&node], &pb::TrunkSumsRequest::default());
    let [carrier, pbx] = &reply.trunks[..] else { panic!("{reply:?}") };
    let counts = |sums: Option<pb::CallSums>| {
        sums.map(|sums| [sums.bad_audio, sums.missing_audio, sums.bad_scores, sums.dropped])
    };
    assert_eq!(counts(reply.total), Some([4, 2, 2, 2]));
    assert_eq!(counts(carrier.outbound), Some([4, 2, 2, 2]));
    assert_eq!(counts(pbx.inbound), Some([1, 1, 1, 2]));

    let sorted = |mut ids: Vec<String>| {
        ids.sort();
        ids
    };
    let by_cause = |cause: &str| sorted(found(&[&node], |search| search.cause = cause.into()));
    assert_eq!(by_cause("bad-audio"), ["delay", "loss", "one-way", "timeout"]);
    assert_eq!(by_cause("missing-audio"), ["one-way", "timeout"]);
    assert_eq!(by_cause("dropped"), ["no-ack", "timeout"]);
    assert_eq!(sorted(found(&[&node], |search| search.score_below = 3.5)), ["one-way", "timeout"]);
}
