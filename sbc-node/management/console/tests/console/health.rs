//! The overview's verdict, the load of nodes, and ranges of time.

use sbc_console::Role;
use sbc_proto::admin::v1 as pb;
use tonic::Status;

use crate::browser::Site;

fn alarm(node: &str, id: &str, severity: &str, text: &str) -> pb::AlarmEntry {
    pb::AlarmEntry {
        id: id.into(),
        node: node.into(),
        severity: severity.into(),
        text: text.into(),
        began_ms: 1,
        ..Default::default()
    }
}

#[tokio::test]
async fn the_worst_alarm_comes_first_and_once_although_its_figures_differ() {
    let site = Site::start().await;
    site.node(0).on("History/Alarms", |_: pb::AlarmsRequest| {
        let alarms = vec![
            alarm("n1", "asr/trunk alpha", "warning", "its ASR has fallen"),
            alarm("n1", "calls/trunk alpha", "critical", "calls to it fail: 30"),
            alarm("n2", "calls/trunk alpha", "critical", "calls to it fail: 12"),
        ];
        Ok(pb::AlarmsReply { alarms, coverage: None })
    });
    let mut browser = site.signed_in(Role::View).await;
    for path in ["/", "/alarms"] {
        let text = browser.get(path).await.text();
        assert!(text.find("Calls to it fail").unwrap() < text.find("Its ASR").unwrap(), "{text}");
    }
    assert_eq!(browser.get("/").await.text().matches("Calls to it fail").count(), 1);
}

#[tokio::test]
async fn the_overview_is_not_green_after_many_poor_calls_without_an_alarm() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    site.node(0).on("History/Alarms", |_: pb::AlarmsRequest| Ok(pb::AlarmsReply::default()));
    site.node(0).on("History/Curves", |request: pb::CurvesRequest| {
        let sums = pb::CallSums {
            attempts: 48,
            effective: 26,
            scores: 25,
            bad_scores: 12,
            ..Default::default()
        };
        let at_ms = request.to_ms - request.step_ms;
        let points = vec![pb::CurvePoint { at_ms, trunk: request.trunk, sums: Some(sums) }];
        Ok(pb::CurvesReply { points, ..Default::default() })
    });
    let page = browser.get("/").await;
    page.says(200, "22 of 48 calls failed in the last hour.");
    page.says(200, "12 of 25 calls had bad audio in the last hour.");
    assert!(!page.text().contains("All systems normal"));
}

#[tokio::test]
async fn the_overview_is_not_green_when_it_may_have_missed_something() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    site.node(0).on("History/Alarms", |_: pb::AlarmsRequest| {
        Err::<pb::AlarmsReply, _>(Status::unavailable("is too busy"))
    });
    browser.get("/").await.says(200, "The state of the cluster is not fully known.");

    site.node(0).on("History/Alarms", |_: pb::AlarmsRequest| Ok(pb::AlarmsReply::default()));
    site.node(0).on("History/Curves", |_: pb::CurvesRequest| {
        let missing =
            vec![pb::UnsearchedNode { node: "n2".into(), reason: "keeps no history".into() }];
        let coverage = Some(pb::Coverage { missing, ..Default::default() });
        Ok(pb::CurvesReply { coverage, ..Default::default() })
    });
    browser.get("/").await.says(200, "All systems normal.");

    site.node(1).on("Node/Status", |_: pb::StatusRequest| {
        Ok(pb::StatusReply { state: "running".into(), ..Default::default() })
    });
    let page = browser.get("/").await;
    page.says(200, "The release on n2 raises no alarm when calls fail.");
    page.says(200, "– new calls per second");
    browser.get("/nodes/n2").await.says(200, "does not report its load");
}

#[tokio::test]
async fn a_trunk_without_peers_is_not_down_even_if_an_earlier_release_says_so() {
    let site = Site::start().await;
    for node in &site.cluster.nodes {
        node.on("Trunks/List", |_: pb::ListTrunksRequest| {
            let (name, state) = ("inbound".into(), "down".into());
            let trunk = pb::TrunkStatus { name, state, enabled: true, ..Default::default() };
            Ok(pb::ListTrunksReply { trunks: vec![trunk] })
        });
    }
    site.signed_in(Role::View).await.get("/trunks").await.says(200, "inbound not probed");
}

#[tokio::test]
async fn the_load_of_each_node_is_shown_and_a_full_disk_is_marked() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    browser.get("/").await.says(200, "3.0 new calls per second");
    for path in ["/nodes", "/nodes/n2"] {
        let page = browser.get(path).await;
        for words in ["25 %", "512 MiB of 1.0 GiB", "95 %, high", "14 of 100 pairs"] {
            page.says(200, words);
        }
    }
}

#[tokio::test]
async fn a_range_reaches_the_history_and_its_charts_have_the_load() {
    let site = Site::start().await;
    site.node(0).on("History/Curves", |request: pb::CurvesRequest| {
        assert_eq!((request.from_ms, request.to_ms), (60_000, 600_000));
        let load = pb::LoadSums {
            samples: 60,
            call_ms: 420_000,
            peak_calls: 9,
            peak_calls_per_second: 5,
            until_ms: 180_000,
        };
        let sums = pb::CallSums { attempts: 120, load: Some(load), ..Default::default() };
        let point = pb::CurvePoint { at_ms: 120_000, trunk: request.trunk, sums: Some(sums) };
        Ok(pb::CurvesReply { points: vec![point], ..Default::default() })
    });
    let mut browser = site.signed_in(Role::View).await;
    for path in ["/curves", "/trunks/alpha"] {
        let page = browser.get(&format!("{path}?from=1970-01-01T00:01&to=1970-01-01T00:10")).await;
        for values in ["peak: 9, mean: 7", "peak: 5, mean: 2"] {
            assert!(page.html.contains(values), "{path}: {values}");
        }
    }
    browser.get("/alarms?from=yesterday").await.says(200, "The period is ignored");
}
