//! The troubles that customers feel: refused calls, silence, wrong passwords, and their causes.

use sbc_console::Role;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;

use crate::browser::Site;
use crate::sample::HOSTILE;

fn list_trunks(site: &Site, trunks: &[(String, &'static str)]) {
    let trunk = |(name, state): &(String, &str)| pb::TrunkStatus {
        name: name.clone(),
        state: (*state).into(),
        enabled: true,
        class: "customers".into(),
        ..Default::default()
    };
    for node in &site.cluster.nodes {
        let trunks: Vec<_> = trunks.iter().map(trunk).collect();
        node.on("Trunks/List", move |_: pb::ListTrunksRequest| {
            Ok(pb::ListTrunksReply { trunks: trunks.clone() })
        });
    }
}

#[tokio::test]
async fn trunks_are_listed_the_worst_first_unless_another_order_is_chosen() {
    let site = Site::start().await;
    // Each has its calls, the failed ones, and those with bad audio.
    let worst_first = [
        ("t-failing", "failing", 0, 0, 0),
        ("t-many", "up", 100, 60, 0),
        ("t-single", "up", 1, 1, 0),
        ("t-noisy", "up", 500, 0, 100),
        ("t-busy", "up", 9_000, 200, 0),
        ("t-good", "up", 50, 0, 0),
        ("t-idle", "unknown", 0, 0, 0),
    ];
    list_trunks(&site, &worst_first.map(|(name, state, ..)| (name.to_owned(), state)));
    site.node(0).on("History/Trunks", move |_: pb::TrunkSumsRequest| {
        let trunks = worst_first.map(|(name, _, attempts, failed, bad_scores)| {
            let effective = attempts - failed;
            let sums = pb::CallSums { attempts, effective, bad_scores, ..Default::default() };
            pb::TrunkSums { trunk: name.into(), outbound: Some(sums), ..Default::default() }
        });
        Ok(pb::TrunkSumsReply { trunks: trunks.into(), ..Default::default() })
    });
    let mut browser = site.signed_in(Role::View).await;
    for (query, expected) in [
        ("", "t-failing t-many t-single t-noisy t-busy t-good t-idle"),
        ("?order=calls", "t-busy t-noisy t-many t-good t-single t-failing t-idle"),
        ("?order=name", "t-busy t-failing t-good t-idle t-many t-noisy t-single"),
    ] {
        let text = browser.get(&format!("/trunks{query}")).await.text();
        let names: Vec<_> = text.split(' ').filter(|word| word.starts_with("t-")).collect();
        assert_eq!(names.join(" "), expected);
    }
}

#[tokio::test]
async fn a_trunk_shows_its_class_its_numbers_and_the_calls_over_its_limit() {
    let site = Site::start().await;
    list_trunks(&site, &[("acme".to_owned(), "up")]);
    site.node(0).on("History/Trunks", |_: pb::TrunkSumsRequest| {
        let sums = pb::CallSums {
            attempts: 6,
            answered: 1,
            effective: 1,
            limited: 5,
            duration_ms: 90_000,
            score_hundredths: 420,
            scores: 1,
            ..Default::default()
        };
        let acme =
            pb::TrunkSums { trunk: "acme".into(), outbound: Some(sums), ..Default::default() };
        Ok(pb::TrunkSumsReply { trunks: vec![acme], ..Default::default() })
    });
    let mut browser = site.signed_in(Role::View).await;
    let list = browser.get("/trunks").await;
    list.says(200, "17 % 17 % 90 s 4.2");
    list.says(200, "5 over limit");
    let page = browser.get("/trunks/acme").await;
    for words in ["customers", "1,000,000 numbers", "+4930555*", "Over limit", "90 s 4.2 5"] {
        page.says(200, words);
    }
    assert!(site.node(0).requests("Provisioning/ListNumbers")[0].contains(r#"to: "acme""#));
}

#[tokio::test]
async fn thousands_of_trunks_are_typed_instead_of_listed() {
    let site = Site::start().await;
    list_trunks(&site, &(0..2_000).map(|n| (format!("t{n}"), "up")).collect::<Vec<_>>());
    let mut browser = site.signed_in(Role::View).await;
    for (path, field) in
        [("/search", "trunk"), ("/curves", "trunk"), ("/quality", "trunk"), ("/routes", "source")]
    {
        let html = browser.get(&format!("{path}?{field}=t7")).await.html;
        assert!(html.contains(&format!(r#"<input name="{field}" value="t7""#)), "{path}");
        assert!(!html.contains("t1999"), "{path}");
    }
}

#[tokio::test]
async fn forms_suggest_classes_and_trunks() {
    let site = Site::start().await;
    list_trunks(&site, &[("acme".to_owned(), "up"), ("beta".to_owned(), "up")]);
    let mut browser = site.signed_in(Role::Administer).await;
    for (path, name) in [("/edit/trunk", "customers"), ("/edit/number", "beta")] {
        let html = browser.get(path).await.html;
        assert_eq!(html.matches(&format!(r#"<option value="{name}">"#)).count(), 1, "{path}");
    }
}

#[tokio::test]
async fn a_live_call_without_audio_says_so_once_audio_is_due() {
    let site = Site::start().await;
    site.node(1).on("Calls/List", |_: pb::ListCallsRequest| {
        let call = |sides: &[&str], duration_ms| pb::CallSummary {
            state: "up".into(),
            answered_ms: 1,
            duration_ms,
            unheard_sides: sides.iter().map(ToString::to_string).collect(),
            ..Default::default()
        };
        let calls = vec![
            call(&["A", "B"], 9_000),
            call(&["B"], 9_000),
            call(&["A"], 500),
            call(&[], 9_000),
        ];
        Ok(pb::ListCallsReply { total: 4, calls })
    });
    let page = site.signed_in(Role::View).await.get("/calls").await;
    for words in ["audio is missing in 2 of", "no audio", "the called side is not heard"] {
        page.says(200, words);
    }
    assert!(!page.text().contains("the caller is not heard"));
}

#[tokio::test]
async fn a_refused_phone_has_the_number_of_its_attempts() {
    let site = Site::start().await;
    site.node(0).on("Node/Refusals", |_: pb::RefusalsRequest| {
        let refusal = pb::Refusal { method: "REGISTER".into(), times: 7, ..Default::default() };
        Ok(pb::RefusalsReply { refusals: vec![refusal] })
    });
    site.signed_in(Role::View).await.get("/registrations").await.says(200, "7 since");
}

#[tokio::test]
async fn charts_mark_the_versions_and_the_alarms_that_concern_them() {
    let site = Site::start().await;
    let began_ms = unix_ms() - 60_000;
    site.node(0).on("Versions/List", move |_: pb::ListVersionsRequest| {
        let version = |version, at_ms| pb::ConfigVersion {
            version,
            at_ms,
            author: "ada".into(),
            message: HOSTILE.repeat(30),
            ..Default::default()
        };
        Ok(pb::ListVersionsReply {
            versions: vec![version(42, began_ms), version(41, 1)],
            running: 42,
            ..Default::default()
        })
    });
    site.node(0).on("History/Alarms", move |_: pb::AlarmsRequest| {
        let alarms = ["trunk alpha", "trunk gamma", "node n3"].map(|subject| pb::AlarmEntry {
            node: "n1".into(),
            subject: subject.into(),
            text: subject.into(),
            began_ms,
            ..Default::default()
        });
        Ok(pb::AlarmsReply { alarms: alarms.into(), coverage: None })
    });
    let mut browser = site.signed_in(Role::View).await;
    for (path, has_all_trunks) in [
        ("/", true),
        ("/curves", true),
        ("/quality", true),
        ("/curves?trunk=alpha", false),
        ("/trunks/alpha", false),
    ] {
        let html = browser.get(path).await.html;
        for mark in ["Version 42 by ada", "Alarm on n1: trunk alpha", "Alarm on n1: node n3"] {
            assert!(html.contains(mark), "{path}: {mark}");
        }
        assert_eq!(html.contains("Alarm on n1: trunk gamma"), has_all_trunks, "{path}");
        assert!(!html.contains("Version 41") && !html.contains("<script>"), "{path}");
    }
}

#[tokio::test]
async fn the_overview_names_the_trunk_behind_bad_audio_and_the_beginning_of_a_cause() {
    let site = Site::start().await;
    let bad = |bad_scores| {
        Some(pb::CallSums {
            attempts: 30,
            effective: 30,
            scores: 30,
            bad_scores,
            ..Default::default()
        })
    };
    site.node(0).on("History/Alarms", |_: pb::AlarmsRequest| Ok(pb::AlarmsReply::default()));
    site.node(0).on("History/Curves", move |request: pb::CurvesRequest| {
        let at_ms = request.to_ms - request.step_ms;
        let points = vec![pb::CurvePoint { at_ms, trunk: request.trunk, sums: bad(20) }];
        Ok(pb::CurvesReply { points, ..Default::default() })
    });
    site.node(0).on("History/Trunks", move |_: pb::TrunkSumsRequest| {
        let trunks = [("alpha", 3), ("mobile", 17), ("pbx", 0)].map(|(trunk, calls)| {
            pb::TrunkSums { trunk: trunk.into(), inbound: bad(calls), ..Default::default() }
        });
        Ok(pb::TrunkSumsReply { trunks: trunks.into(), ..Default::default() })
    });
    site.node(0).on("History/Search", |_: pb::SearchCallsRequest| {
        let calls = [3_000, 2_000, 1_000]
            .map(|started_ms| pb::PastCall { started_ms, ..Default::default() });
        Ok(pb::SearchCallsReply { calls: calls.into(), ..Default::default() })
    });
    let page = site.signed_in(Role::View).await.get("/").await;
    page.says(200, "Bad audio came most often from trunk mobile.");
    page.says(200, "20 calls with bad audio, most from mobile");
    let text = page.text();
    assert!(text.find("00:00:01").unwrap() < text.find("00:00:03").unwrap(), "{text}");
}

#[tokio::test]
async fn the_overview_warns_of_one_way_audio_and_of_dropped_calls() {
    let site = Site::start().await;
    let calls = pb::CallSums { attempts: 30, answered: 30, effective: 30, ..Default::default() };
    let sums = pb::CallSums { scores: 30, bad_audio: 12, missing_audio: 12, dropped: 11, ..calls };
    site.node(0).on("History/Alarms", |_: pb::AlarmsRequest| Ok(pb::AlarmsReply::default()));
    site.node(0).on("History/Curves", move |request: pb::CurvesRequest| {
        let at_ms = request.to_ms - request.step_ms;
        let points = vec![pb::CurvePoint { at_ms, trunk: request.trunk, sums: Some(sums) }];
        Ok(pb::CurvesReply { points, ..Default::default() })
    });
    let page = site.signed_in(Role::View).await.get("/").await;
    page.says(200, "12 of 30 calls had one-way audio or none in the last hour.");
    page.says(200, "11 of 30 calls were dropped by a fault in the last hour.");
}
