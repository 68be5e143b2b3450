//! The media capture on the page of a call.

use sbc_console::{Rights, Role, accounts};
use sbc_proto::admin::v1 as pb;

use crate::browser::{PASSWORD, Site};

fn lists(site: &Site, parts: Vec<pb::CapturePart>) {
    site.node(0).on("Captures/List", move |_: pb::ListCapturesRequest| {
        Ok(pb::ListCapturesReply { parts: parts.clone(), ..Default::default() })
    });
}

#[tokio::test]
async fn an_operator_captures_a_live_call_and_only_a_listener_is_offered_its_audio() {
    let site = Site::start().await;
    site.node(0).on("Calls/Show", |pb::ShowCallRequest { id }| {
        let summary = Some(pb::CallSummary { id, ..Default::default() });
        Ok(pb::ShowCallReply { summary, ..Default::default() })
    });
    site.node(0).on("Captures/Start", |_: pb::StartCaptureRequest| Ok(pb::CapturePart::default()));
    site.node(0).on("Captures/Export", |request: pb::ExportCaptureRequest| {
        let data = format!("audio: {}", request.audio).into();
        Ok(pb::ExportChunk { name: "call-8a.pcapng".to_owned(), data, ..Default::default() })
    });
    let mut operator = site.signed_in(Role::Operate).await;
    let page = operator.get("/calls/8a").await;
    assert!(!page.html.contains("Capture"), "a node of an earlier release cannot capture");

    lists(&site, Vec::new());
    let page = operator.get("/calls/8a").await;
    assert!(page.html.contains("Capture headers") && !page.html.contains("with audio"));
    operator.submit("/change/capture", &[("id", "8a"), ("action", "headers")]).await;
    let started = site.node(0).requests("Captures/Start");
    assert!(started[0].ends_with(r#"{ id: "8a", audio: false }"#), "{started:?}");

    lists(&site, vec![pb::CapturePart { audio: true, running: true, ..Default::default() }]);
    let page = operator.get("/calls/8a").await;
    page.says(200, "Stop capture");
    page.says(200, "needs the right recordings");
    assert!(page.html.contains("/export/captures/8a/headers") && !page.html.contains("8a/audio"));
    assert_eq!(operator.get("/export/captures/8a/headers").await.html, "audio: false");

    let rights = Rights { role: Role::View, recordings: true, tenant: None };
    accounts::add(&site.accounts(), "quality", rights, PASSWORD).unwrap();
    let mut listener = site.console(0, site.settings()).await;
    listener.sign_in("quality", PASSWORD).await;
    let page = listener.get("/calls/8a").await;
    assert!(page.html.contains("/export/captures/8a/audio") && !page.html.contains("Stop capture"));
    assert_eq!(listener.get("/export/captures/8a/audio").await.html, "audio: true");
}
