//! Downloads, the right to hear recordings, and the form that erases a number.

use sbc_console::{Rights, Role, accounts};
use sbc_proto::admin::v1 as pb;
use tonic::Status;

use crate::browser::{PASSWORD, Site};

fn file(name: &str, data: &'static str) -> pb::ExportChunk {
    pb::ExportChunk { name: name.to_owned(), data: data.into(), ..Default::default() }
}

#[tokio::test]
async fn a_viewer_downloads_a_call_and_all_pages_of_a_search() {
    let site = Site::start().await;
    site.node(0).on("Export/Call", |request: pb::ExportCallRequest| match &*request.id {
        "8a" => Ok(file("call-8a.pcap", "capture")),
        _ => Err(Status::not_found("the history has no such call")),
    });
    site.node(0).on("Export/Search", |request: pb::SearchCallsRequest| {
        assert_eq!((&*request.number, &*request.outcome, &*request.page), ("4567", "failed", ""));
        Ok(file("calls.csv", "call,node"))
    });
    let mut browser = site.signed_in(Role::View).await;
    let capture = browser.get("/export/calls/8a/pcap").await;
    assert_eq!(capture.header("content-disposition"), "attachment; filename=\"call-8a.pcap\"");
    assert_eq!(capture.html, "capture");
    browser.get("/export/calls/9b/text").await.says(404, "The history has no such call.");

    let search = browser.get("/search?q=4567&outcome=failed&page=7-1").await;
    assert!(search.html.contains("href=\"/export/search?q=4567&"), "{}", search.html);
    let sheet = browser.get("/export/search?q=4567&outcome=failed&page=7-1").await;
    assert_eq!(
        (sheet.header("content-type"), &*sheet.html),
        ("text/csv; charset=utf-8", "call,node")
    );
    browser.get("/export/search?status=x5").await.says(400, "is not a status");
}

#[tokio::test]
async fn a_recording_is_served_whole_and_in_ranges() {
    let site = Site::start().await;
    site.node(0).on("Export/Recording", |request: pb::ExportRecordingRequest| {
        let (data, start) = match request.offset {
            0 => ("RIFF", 0),
            2 => ("FF", 2),
            _ => ("", 4),
        };
        let range = Some(pb::FileRange { start, end: 4, file_bytes: 4 });
        Ok(pb::ExportChunk { range, ..file("call-8a-1.wav", data) })
    });
    let mut browser = site.signed_in(Role::View).await;
    for (range, status, content_range, body) in [
        ("none", 200, "", "RIFF"),
        ("bytes=2-", 206, "bytes 2-3/4", "FF"),
        ("bytes=9-", 416, "bytes */4", ""),
    ] {
        let request = browser.request("/export/recordings/8a/1").header("range", range);
        let page = browser.send(request).await;
        assert_eq!(
            (page.status, page.header("content-range"), &*page.html),
            (status, content_range, body)
        );
    }
}

#[tokio::test]
async fn only_an_account_with_the_right_gets_a_player_and_only_while_it_has_the_right() {
    let site = Site::start().await;
    site.node(0).on("History/Call", |_: pb::PastCallRequest| {
        let record = r#"{"call":"8a","recordings":[{"recorder":"srs"},{"file":"a.wav"}]}"#;
        Ok(pb::PastCallReply { record: record.to_owned(), ..Default::default() })
    });
    let player = r#"src="/export/recordings/8a/2""#;
    let mut administrator = site.signed_in(Role::Administer).await;
    assert!(!administrator.get("/calls/8a").await.html.contains(player));

    let rights = Rights { role: Role::View, recordings: true, tenant: None };
    accounts::add(&site.accounts(), "quality", rights, PASSWORD).unwrap();
    let mut browser = site.console(0, site.settings()).await;
    browser.sign_in("quality", PASSWORD).await;
    assert!(browser.get("/calls/8a").await.html.contains(player));
    site.edit_accounts(":view+recordings:", ":view:");
    let page = browser.get("/calls/8a").await;
    page.says(200, "needs the right recordings");
    assert!(!page.html.contains(player));
}

#[tokio::test]
async fn an_administrator_counts_first_and_sees_the_node_that_did_not_erase() {
    let site = Site::start().await;
    site.node(0).on("Erasure/Erase", |request: pb::EraseRequest| {
        let problems = if request.dry_run { vec![] } else { vec!["is down".to_owned()] };
        let nodes = vec![pb::NodeErasure { node: "n2".to_owned(), problems, ..Default::default() }];
        let left = vec!["Backups stay.".to_owned()];
        Ok(pb::EraseReply { calls: 2, nodes, left, ..Default::default() })
    });
    let number = ("number", "+49301234567");
    let mut operator = site.signed_in(Role::Operate).await;
    operator.submit("/erase", &[number, ("action", "erase")]).await.says(403, "role administer");
    assert!(site.node(0).requests("Erasure/Erase").is_empty());

    let mut browser = site.signed_in(Role::Administer).await;
    let counted = browser.submit("/erase", &[number]).await;
    for words in ["Nothing is erased yet.", "2 calls", "Erase +49301234567", "Backups stay."] {
        counted.says(200, words);
    }
    let erased = browser.submit("/erase", &[number, ("action", "erase")]).await;
    erased.says(200, "The erasure is incomplete.");
    erased.says(200, "is down");
}
