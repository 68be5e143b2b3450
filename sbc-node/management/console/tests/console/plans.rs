//! The review of a plan, in the forms and in the editor of the document.

use sbc_console::Role;
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::LOSSES_REFUSAL;
use serde_json::json;
use tonic::Status;

use crate::browser::{Page, Site};
use crate::forms::seen;

const LOSS: &str = "all answered calls from trunk pbx would be refused";

/// The value of the button that confirms the plan of a page.
fn confirmation(page: &Page) -> String {
    let plan = page.html.split_once(r#"id="plan""#).unwrap().1;
    plan.split_once(r#"" value=""#).unwrap().1.split('"').next().unwrap().to_owned()
}

fn with_losses() -> pb::ConfigChange {
    let replay = pb::ReplayReport { losses: vec![LOSS.to_owned()], ..Default::default() };
    let notes = vec!["warning: agent 12 is no user".to_owned()];
    pb::ConfigChange { changed: true, replay: Some(replay), notes, ..Default::default() }
}

#[tokio::test]
async fn losses_are_accepted_only_for_the_fields_that_were_planned() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.node(0).on("Entries/Plan", |_: pb::ChangeEntryRequest| Ok(with_losses()));
    let seen = seen(&browser.get("/edit/queue?name=600").await);
    let typed =
        |open, action| [("name", "600"), ("seen", &*seen), ("open", open), ("action", action)];
    let plan = browser.submit("/edit/queue", &typed("mon", "")).await;
    plan.says(200, "All answered calls from trunk pbx would be refused.");
    plan.says(200, "Warning: agent 12 is no user.");
    let action = confirmation(&plan);
    browser
        .submit("/edit/queue", &typed("tue", &action))
        .await
        .says(200, "despite the effect on calls");
    assert!(site.node(0).requests("Entries/Change").is_empty());

    browser.submit("/edit/queue", &typed("mon", &action)).await.says(200, "Queue 600 is saved.");
    assert!(site.node(0).requests("Entries/Change")[0].contains("accept_losses: true"));
}

#[tokio::test]
async fn the_losses_of_a_provisioned_trunk_can_be_accepted_without_typing_its_password_again() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.node(0).on("Provisioning/Provision", |request: pb::ProvisionRequest| {
        if request.accept_losses {
            return Ok(pb::ProvisionReply::default());
        }
        Err(Status::invalid_argument(format!("{LOSSES_REFUSAL}{LOSS}")))
    });
    let typed = [("name", "a"), ("realm", "r"), ("username", "u"), ("password", "hunter2")];
    let plan = browser.submit("/edit/trunk", &typed).await;
    assert!(!plan.html.contains("hunter2") && !plan.html.contains(r#""new-password" required"#));
    let action = confirmation(&plan);
    let sealed = plan.html.split_once(r#"name="sealed-password" value=""#).unwrap().1;
    let sealed = sealed.split('"').next().unwrap();
    let confirmed =
        |sealed| [&typed[..3], &[("action", &*action), ("sealed-password", sealed)]].concat();
    let altered = browser.submit("/edit/trunk", &confirmed(&sealed[4..])).await;
    altered.says(400, "Type the new password again.");
    browser.submit("/edit/trunk", &confirmed(sealed)).await.says(200, "Trunk a is saved.");
    let sent = site.node(0).requests("Provisioning/Provision");
    assert!(sent.len() == 2 && sent.iter().all(|request| request.contains("hunter2")), "{sent:?}");
}

#[tokio::test]
async fn an_earlier_release_refuses_new_forms_and_accepted_losses_with_a_reason() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.node(0).on("Entries/Plan", |_: pb::ChangeEntryRequest| {
        Err::<pb::ConfigChange, _>(Status::unimplemented(""))
    });
    site.node(0).on("Entries/Change", |_: pb::ChangeEntryRequest| {
        Err::<pb::ChangeEntryReply, _>(Status::invalid_argument(format!("{LOSSES_REFUSAL}{LOSS}")))
    });
    let route = [("name", "fr"), ("ruri", "+33"), ("target", "alpha")];
    browser.submit("/edit/route", &route).await.says(409, "update the cell");
    assert!(site.node(0).requests("Entries/Change").is_empty());

    let action = confirmation(&browser.submit("/edit/queue", &[("name", "601")]).await);
    let confirmed = [("name", "601"), ("action", &action)];
    browser.submit("/edit/queue", &confirmed).await.says(400, "Calls would be lost");
}

#[tokio::test]
async fn a_trunk_of_the_document_keeps_its_password_and_its_other_keys() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    let keys = |realm| json!({ "credentials": [{ "realm": realm, "username": "u", "password": "<secret>" }] });
    site.node(0).on("Provisioning/ListProvisioned", |_: pb::ListProvisionedRequest| {
        Err::<pb::ListProvisionedReply, _>(Status::not_found("it belongs to the document"))
    });
    site.node(0).on("Entries/List", move |_: pb::ListEntriesRequest| {
        let json = keys("old").to_string();
        let trunk = pb::DocumentEntry { section: "trunk".into(), name: "a".into(), json };
        Ok(pb::ListEntriesReply { version: 42, entries: vec![trunk] })
    });
    site.node(0).on("Entries/Change", move |request: pb::ChangeEntryRequest| {
        assert_eq!((request.json, request.accept_losses), (keys("new").to_string(), false));
        Ok(pb::ChangeEntryReply::default())
    });
    let seen = seen(&browser.get("/edit/trunk?name=a").await);
    let typed = [
        ("name", "a"),
        ("seen", &seen),
        ("storage", "document"),
        ("realm", "new"),
        ("username", "u"),
    ];
    browser.submit("/edit/trunk", &typed).await.says(200, "Trunk a is saved.");

    site.node(0).on("Entries/Plan", |_: pb::ChangeEntryRequest| {
        Err::<pb::ConfigChange, _>(Status::invalid_argument("there is no trunk a"))
    });
    let removal = [("name", "a"), ("seen", &seen), ("action", "remove")];
    browser.submit("/edit/trunk", &removal).await.says(400, "The configuration still needs it.");
}

#[tokio::test]
async fn a_barring_rule_is_confirmed_with_its_position_and_the_routes_that_lose_calls() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    let typed =
        [("name", "kp"), ("ruri", "+850"), ("reject", "403"), ("days", "sat"), ("days", "sun")];
    let plan = browser.submit("/edit/barring", &typed).await;
    plan.says(200, "Position 1 of 3, before route out.");
    plan.says(200, "will not reach the later routes: out.");
    let action = confirmation(&plan);
    let confirmed = [&typed[..], &[("action", &action)]].concat();
    browser.submit("/edit/barring", &confirmed).await.says(200, "Barring rule kp is saved.");
    let sent = site.node(0).requests("Entries/Change").concat().replace('\\', "");
    for part in [r#"before: Some("out")"#, r#"["sat","sun"]"#, "accept_losses: false"] {
        assert!(sent.contains(part), "{sent}");
    }
    let open = [("name", "fr"), ("ruri", "+33"), ("target", "alpha")];
    browser
        .submit("/edit/route", &open)
        .await
        .says(200, "callers from every trunk can use this route");
    let unbounded = [("name", "all"), ("reject", "403")];
    browser.submit("/edit/barring", &unbounded).await.says(400, "see the field “Barred prefixes”");
}

#[tokio::test]
async fn the_editor_applies_only_a_planned_text_and_never_over_another_change() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.node(0).on("Versions/Plan", |_: pb::ApplyConfigRequest| Ok(with_losses()));
    site.node(0).on("Versions/Apply", |request: pb::ApplyConfigRequest| {
        assert_eq!((&*request.document, request.parent), ("a = 1\n", Some(43)));
        assert!(request.accept_losses);
        Ok(pb::ConfigChange { version: 44, ..Default::default() })
    });
    let typed = |text, seen, apply| [("document", text), ("seen", seen), ("apply", apply)];
    let first = seen(&browser.get("/edit/document").await);
    let outdated =
        confirmation(&browser.submit("/edit/document", &typed("a = 1\r\n", &first, "")).await);

    site.node(0).on("Versions/Export", |_: pb::ExportVersionRequest| {
        Ok(pb::ExportVersionReply { version: 43, document: "b = 1".into(), ..Default::default() })
    });
    let conflict = browser.submit("/edit/document", &typed("a = 1\r\n", &first, &outdated)).await;
    conflict.says(409, "somebody else has changed the shared configuration");
    conflict.says(409, "a = 1");
    let second = seen(&conflict);
    let plan = browser.submit("/edit/document", &typed("a = 1\r\n", &second, &outdated)).await;
    let apply = confirmation(&plan);
    let edited = browser.submit("/edit/document", &typed("a = 2\r\n", &second, &apply)).await;
    edited.says(200, "nothing has been changed yet");
    assert!(site.node(0).requests("Versions/Apply").is_empty());

    let done = browser.submit("/edit/document", &typed("a = 1\r\n", &second, &apply)).await;
    done.says(200, "Version 44 is active.");
}

#[tokio::test]
async fn a_rollback_that_loses_calls_asks_first() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.node(0).on("Versions/Rollback", |request: pb::RollbackRequest| {
        let refusal =
            if request.accept_losses { String::new() } else { format!("{LOSSES_REFUSAL}{LOSS}") };
        Ok(pb::ConfigChange { version: 43, changed: true, refusal, ..Default::default() })
    });
    let typed =
        |losses| [("action", "rollback"), ("version", "41"), ("parent", "42"), ("losses", losses)];
    browser
        .submit("/change/version", &typed(""))
        .await
        .says(200, "Roll back despite the effect on calls");
    browser.submit("/change/version", &typed("accepted")).await.says(200, "Version 43 is active");
}

#[tokio::test]
async fn the_configuration_page_leads_to_the_editor_where_the_cluster_keeps_the_document() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    let text = browser.get("/configuration").await.text();
    assert!(text.contains("Open the editor") && !text.contains("edit the file"), "{text}");
    site.node(0)
        .on("Versions/List", |_: pb::ListVersionsRequest| Ok(pb::ListVersionsReply::default()));
    let text = browser.get("/configuration").await.text();
    assert!(!text.contains("Open the editor") && text.contains("edit the file"), "{text}");
}
