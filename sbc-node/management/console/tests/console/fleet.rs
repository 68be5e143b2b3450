//! The pages of a fleet, whose own cell is east.

use std::sync::atomic::Ordering;

use sbc_console::Settings;
use sbc_proto::admin::v1 as pb;

use crate::browser::{Browser, PASSWORD, Site};
use crate::fake::FakeNode;
use crate::sample;

async fn with_west(url: Option<&str>) -> (Site, FakeNode, Browser) {
    let (site, west) = (Site::start().await, FakeNode::start("n1").await);
    sample::teach(&west);
    let file = site.dir.path().join("fleet.toml");
    let cell = |name| format!("[[cell]]\nname = \"{name}\"\nnodes = [\"{}\"]\n", west.address);
    std::fs::write(&file, cell("east") + &cell("west")).unwrap();
    let settings = Settings { fleet: Some(file), url: url.map(str::to_owned), ..site.settings() };
    let mut browser = site.console(0, settings).await;
    if url.is_some() {
        browser.origin = "http://example.net".to_owned();
    }
    assert_eq!(browser.sign_in("operate", PASSWORD).await.status, 303);
    (site, west, browser)
}

#[tokio::test]
async fn a_node_that_does_not_check_roles_gets_no_request_of_a_person() {
    let (_site, west, mut browser) = with_west(None).await;
    west.checks_roles.store(false, Ordering::Relaxed);
    let reason = "has a release that does not check roles";
    browser.get("/calls").await.says(200, &format!("lacks data from cell west, which {reason}"));
    browser.get("/cells/west/calls").await.says(503, reason);
    assert_eq!(west.requests("Calls/List"), [""; 0]);
    let token = browser.token().await;
    assert_eq!(browser.post("/cells/west/logout", &[("token", &token)]).await.status, 303);
    let login = browser.get("/cells/west/calls").await;
    assert_eq!(login.header("location"), "/login?next=%2Fcells%2Fwest%2Fcalls");
}

#[tokio::test]
async fn a_cell_that_stops_answering_within_a_page_is_not_asked_again() {
    let (_site, west, mut browser) = with_west(None).await;
    west.hang("Trunks/List");
    browser.get("/").await.says(200, "west: This page lacks data from node n1");
    // The marks of the charts would have asked a second time.
    assert_eq!(west.requests("History/Alarms").len(), 1);
}

#[tokio::test]
async fn a_page_of_a_search_ends_where_the_first_cell_has_more() {
    let (site, west, mut browser) = with_west(None).await;
    let answer = |node: &FakeNode, calls: &'static [u64], next_page: &'static str| {
        node.on("History/Search", move |_: pb::SearchCallsRequest| {
            let call = |ms: &u64| pb::PastCall {
                id: format!("c{ms}"),
                started_ms: *ms,
                ..Default::default()
            };
            let (calls, next_page) = (calls.iter().map(call).collect(), next_page.to_owned());
            Ok(pb::SearchCallsReply { calls, next_page, ..Default::default() })
        });
    };
    answer(site.node(0), &[40, 10], "");
    answer(&west, &[50, 30], "30-0");
    let page = browser.get("/search?outcome=failed").await.html;
    let rows = page.split("class=\"row\" href=\"/cells/").skip(1);
    let rows: Vec<_> = rows.filter_map(|rest| rest.split('"').next()).collect();
    assert_eq!(rows, ["west/calls/c50", "east/calls/c40", "west/calls/c30"]);
    assert!(
        page.contains("page=30-0") && page.contains("href=\"/cells/west/export/search?"),
        "{page}"
    );
}

#[tokio::test]
async fn a_form_says_that_it_changes_one_cell() {
    let (_site, _west, mut browser) = with_west(None).await;
    assert_eq!(browser.sign_in("administer", PASSWORD).await.status, 303);
    for path in ["/edit/blocked-caller", "/cells/west/blocked-callers"] {
        browser
            .get(path)
            .await
            .says(200, "A change here applies only to this site cluster (cell).");
    }
}

#[tokio::test]
async fn links_stay_in_their_cell_and_below_the_path_of_a_proxy() {
    let (_site, _west, mut browser) = with_west(Some("http://example.net/sbc")).await;
    let page = browser.get("/sbc/cells/west/nodes").await.html;
    assert!(page.contains("href=\"/sbc/cells/west/nodes/n1\""), "{page}");
    for (link, target) in [
        ("/sbc/cells/west/cells?name=east&page=%2Fnodes", "/sbc/cells/east/nodes"),
        ("/sbc/cells/west/cells?page=%2Fcalls", "/sbc/calls"),
        ("/sbc/cells?name=west&page=%2F%2Fexample.org", "/sbc/cells/west/"),
    ] {
        assert_eq!(browser.get(link).await.header("location"), target);
    }
}
