//! The content of the pages, also when nodes are missing and text is hostile.

use std::time::Duration;

use sbc_console::Role;
use sbc_proto::admin::v1 as pb;

use crate::browser::Site;
use crate::sample::{HOSTILE, PAST_CALL};

/// Each view, with words that it makes of the sample.
const VIEWS: [(&str, &str); 37] = [
    ("/", "Calls now 14"),
    ("/search?q=4930123", "Trunk alpha does not allow this call."),
    ("/search?q=192.0.2.66", "192.0.2.66 is banned: it behaved like a scanner."),
    ("/calls", "1 call in progress"),
    ("/calls/00000000000000aa", "Call in progress"),
    ("/calls/8a3f5c0e9b1d2746", "Ask its operator."),
    ("/trunks", "4 0 10 60 % 80 %"),
    ("/trunks/alpha", "To the trunk 10 2 60.0 % 80.0 %"),
    ("/trunks/alpha?period=24h", "192.0.2.7 up 12 days left"),
    ("/routes", "ruri +49 and 2 more alpha"),
    ("/routes?source=alpha&number=%2B49%2030-1&caller=7", "1. alpha peer +49301 7"),
    ("/routes?source=alpha&number=1", "Rejected with 404 Not Found."),
    ("/routes?source=gamma&number=1", "The test has not run. Node n1: no such trunk."),
    ("/users", "busy → 4711"),
    ("/registrations", "connected to n2"),
    ("/bans?node=n2&page=2", "101 to 200 of 250 Previous Next"),
    ("/curves?period=7d", "Failed 2 NER 80.0 %"),
    ("/quality?period=30d", "alpha 4.2 6 0 0 1.0 %"),
    ("/alarms", "Trunk gamma: all peers are down"),
    ("/nodes", "192.0.2.100 0 n2"),
    ("/nodes/n2", "If you drain it now 7 calls move to n1."),
    ("/configuration?node=n2", "Active on n2"),
    ("/versions", "42 active"),
    ("/versions/41", "-a = 1 +a = 2"),
    ("/numbers", "The first 100 of 1,000,000 Next"),
    ("/blocked-callers", "+49666 spam"),
    ("/queues/report?period=7d", "within 20 s"),
    ("/queues/setup", "600 10, 11"),
    ("/edit/queue?name=600", "Change queue 600"),
    ("/edit/ring-group?name=500", "Change ring group 500"),
    ("/edit/trunk?name=acme", "Change trunk acme"),
    ("/edit/group?name=acme", "Change failover group acme"),
    ("/edit/route?name=out", "Unchanged: 1 of 2"),
    ("/edit/barring?name=bar", "Change barring rule bar"),
    ("/edit/document", "Shared configuration, version 42"),
    ("/edit/number?name=1", "Change number +4930555*"),
    ("/edit/blocked-caller?name=1", "Change blocked caller +49666"),
];

#[tokio::test]
async fn every_view_shows_its_data_and_hostile_text_stays_text() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    for (path, words) in VIEWS {
        let page = browser.get(path).await;
        page.says(200, words);
        assert!(page.html.contains("&#60;script&#62;alert(1)"), "{path} has no hostile text");
        assert!(!page.html.contains("<script>") && !page.html.contains("\"'>"), "{path}");
        assert!(!page.html.contains(r#"class="gaps""#), "{path}: {}", page.text());
        assert!(!page.html.contains(" style="), "{path}: the policy forbids inline styles");
        assert!(page.header("content-security-policy").starts_with("default-src 'none';"));
        assert_eq!(page.header("cache-control"), "no-store");
    }
}

#[tokio::test]
async fn a_list_says_if_its_node_has_ignored_the_page_or_has_no_users() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    site.node(0).on("Bans/List", |_: pb::ListBansRequest| Ok(pb::ListBansReply::default()));
    browser.get("/bans?filter=x").await.says(200, "Node n1 runs an earlier release.");
    site.node(0).on("Users/List", |_: pb::ListUsersRequest| {
        Err::<pb::ListUsersReply, _>(tonic::Status::failed_precondition(""))
    });
    browser.get("/users").await.says(200, "This node has no [registrar]");
}

#[tokio::test]
async fn hostile_addresses_stay_text() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    let hostile: String = HOSTILE.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let names = "q filter trunk user outcome cause status score from to page period direction node next \
         source caller number at name after";
    let query: Vec<_> = names.split(' ').map(|name| format!("{name}={hostile}")).collect();
    let views = VIEWS.iter().filter_map(|(path, _)| path.split('?').next()).chain(["/login"]);
    let filtered = views.map(|path| format!("{path}?{}", query.join("&")));
    let named = ["/calls", "/trunks", "/nodes", ""].map(|path| format!("{path}/{hostile}"));
    for path in filtered.chain(named) {
        let page = browser.get(&path).await;
        assert!([200, 400, 404].contains(&page.status), "{path}: {}", page.status);
        assert!(page.html.starts_with("<!doctype html>"), "{path}: {}", page.html);
        assert!(!page.html.contains("<script>") && !page.html.contains("\"'>"), "{path}");
    }
}

#[tokio::test]
async fn a_call_shows_both_legs_media_takeovers_links_and_fields_of_later_releases() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    // A Call-ID leads straight to its call, unless it is also a party of other calls.
    let search = format!("/search?q={PAST_CALL}");
    browser.get(&search).await.says(200, "Ended calls");
    site.node(0)
        .on("History/Search", |_: pb::SearchCallsRequest| Ok(pb::SearchCallsReply::default()));
    site.node(1).on("Calls/List", |_: pb::ListCallsRequest| Ok(pb::ListCallsReply::default()));
    let found = browser.get(&search).await;
    let page = browser.get(found.header("location")).await;
    for words in [
        "pbx 192.0.2.1:5060 SBC alpha 192.0.2.7:5060",
        "INVITE sip:x SIP/2.0 From:",
        "3.3 % lost",
        "nothing received",
        "08:00:30.000 Another node took the call over",
        "Caller 3.1",
        "2027/call.wavab12 1 gap",
        "vault failedThe recorder refused.",
        ".release.017",
    ] {
        page.says(200, words);
    }
    assert!(page.html.contains(r#"href="/calls/00000000000000bb""#));
    browser.get("/calls/0000000000000001").await.says(404, "No node has a call 0000000000000001.");
}

#[tokio::test]
async fn the_filters_of_an_address_reach_the_history_and_the_next_page() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    let filters = "q=%2B49%2030&trunk=alpha&status=5xx&score=3.5&from=1970-01-01T00:01";
    let page = browser.get(&format!("/search?{filters}")).await;
    let expected = pb::SearchCallsRequest {
        number: "+49 30".into(),
        trunk: "alpha".into(),
        status: 5,
        score_below: 3.5,
        from_ms: 60_000,
        limit: 50,
        ..Default::default()
    };
    assert_eq!(site.node(0).requests("History/Search"), [format!("by view as view: {expected:?}")]);
    let older = format!("/search?{filters}&page=7.1").replace('&', "&#38;");
    assert!(page.html.contains(&older), "{}", page.html);
    browser.get("/search?from=yesterday").await.says(400, "is not a time such as");
}

#[tokio::test]
async fn the_overview_names_an_alarm_of_several_nodes_once() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    let page = browser.get("/").await;
    page.says(200, "Alarm on n1, n2 since");
    assert_eq!(page.text().matches("all peers are down").count(), 1);
    site.node(0).on("History/Alarms", |_: pb::AlarmsRequest| Ok(pb::AlarmsReply::default()));
    browser.get("/").await.says(200, "All systems normal.");
}

#[tokio::test]
async fn a_witness_is_listed_and_is_missed_when_it_is_down() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    site.node(0).on("Cluster/Status", |_: pb::ClusterStatusRequest| {
        let witness = pb::ClusterNode {
            id: 3,
            name: "far".into(),
            state: "down".into(),
            role: "witness".into(),
            ..Default::default()
        };
        Ok(pb::ClusterStatusReply { quorum: true, nodes: vec![witness], ..Default::default() })
    });
    browser.get("/").await.says(200, "The witness far is down.");
    browser.get("/nodes").await.says(200, "far down witness");
}

#[tokio::test]
async fn nodes_that_are_down_silent_or_old_are_named() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    site.node(1).hang("Calls/List");
    browser
        .get("/calls")
        .await
        .says(200, "lacks data from node n2, which did not answer within 2 s.");
    site.node(1).forget_all_methods();
    browser
        .get("/trunks")
        .await
        .says(200, "lacks data from node n2, which does not support this request");
    *site.node(1).channel.lock() = Err("is down".to_owned());
    let page = browser.get("/").await;
    page.says(200, "Node n2 does not answer.");
    assert_eq!(page.text().matches("lacks data from node n2, which is down.").count(), 1);
}

#[tokio::test]
async fn no_page_is_empty_when_nothing_answers() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.cluster.nodes.iter().for_each(|node| node.forget_all_methods());
    for (path, _) in VIEWS {
        let text = browser.get(path).await.text();
        assert!(text.contains("does not support this request"), "{path}: {text}");
        for claim in [
            "All systems normal",
            "No call in the history",
            "No call failed",
            "Failed 0",
            "0 calls in progress",
        ] {
            assert!(!text.contains(claim), "{path}: {text}");
        }
    }
}

#[tokio::test]
async fn a_search_says_what_it_does_not_cover() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    site.node(0).on("History/Search", |_: pb::SearchCallsRequest| {
        let coverage = pb::Coverage {
            missing: vec![pb::UnsearchedNode { node: "n3".into(), reason: "is down".into() }],
            behind_ms: 90_000,
            covered_from_ms: 86_400_000,
            problems: vec!["the file of a day is damaged".into()],
        };
        Ok(pb::SearchCallsReply { coverage: Some(coverage), sampled: true, ..Default::default() })
    });
    let page = browser.get("/search").await;
    for words in [
        "lacks data from node n3, which is down.",
        "The history is 1 min 30 s behind",
        "reaches back only to 1970-01-02 00:00:00.",
        "The file of a day is damaged.",
        "only a sample of the other calls",
    ] {
        page.says(200, words);
    }
}

#[tokio::test]
async fn the_thirty_third_search_at_once_is_refused_with_the_reason() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    site.node(0).hang("History/Search");
    for _ in 0..32 {
        let mut other = browser.clone();
        tokio::spawn(async move { other.get("/search?outcome=failed").await });
    }
    let all_wait = async {
        while site.node(0).requests("History/Search").len() < 32 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), all_wait).await.unwrap();
    browser.get("/search").await.says(503, "its limit of 32 pages at once");
}
