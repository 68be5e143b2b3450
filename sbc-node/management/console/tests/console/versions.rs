//! The versions of the configuration: confirmation, rollback, and a cluster with plain files.

use sbc_console::Role;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use tonic::Status;

use crate::browser::Site;
use crate::sample::versions;

const ROLLBACK: [(&str, &str); 3] = [("action", "rollback"), ("version", "41"), ("parent", "42")];

#[tokio::test]
async fn an_unconfirmed_version_shows_its_time_left_and_only_an_administrator_confirms_it() {
    let site = Site::start().await;
    site.node(0)
        .on("Versions/List", |_: pb::ListVersionsRequest| Ok(versions(unix_ms() + 9_000_000)));
    site.node(0).on("Versions/Confirm", |request: pb::ConfirmVersionRequest| {
        Ok(pb::ConfirmVersionReply { version: request.version })
    });
    for role in [Role::Operate, Role::Administer] {
        let mut browser = site.signed_in(role).await;
        for path in ["/", "/alarms", "/versions"] {
            let page = browser.get(path).await;
            page.says(200, "Version 42 will be rolled back in 2 h");
            assert_eq!(page.html.contains(">Confirm<"), role == Role::Administer, "{path}");
        }
        let page =
            browser.submit("/change/version", &[("action", "confirm"), ("version", "42")]).await;
        match role {
            Role::Administer => page.says(200, "Version 42 is confirmed"),
            Role::View | Role::Operate => page.says(403, "This needs the role administer"),
        }
    }
    assert_eq!(site.node(0).requests("Versions/Confirm").len(), 1);
}

#[tokio::test]
async fn a_rollback_from_a_stale_page_passes_provisioning_but_no_change_of_the_document() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.node(0).on("Versions/Rollback", |request: pb::RollbackRequest| match request.parent {
        Some(43) => Ok(pb::ConfigChange { version: 44, changed: true, ..Default::default() }),
        _ => Err(Status::aborted("version 43 is active")),
    });
    for (name, outcome) in [
        ("document", "somebody has changed the configuration since version 42"),
        ("provisioned", "Version 44 is active, with the configuration of version 41."),
    ] {
        site.node(0).on("Versions/Diff", move |_: pb::DiffVersionsRequest| {
            let files = vec![pb::FileDifference { name: name.into(), text: String::new() }];
            Ok(pb::DiffVersionsReply { from: 42, to: 43, files })
        });
        browser.submit("/change/version", &ROLLBACK).await.says(200, outcome);
    }
}

#[tokio::test]
async fn a_refused_rollback_names_the_node_and_its_problem() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.node(0).on("Versions/Rollback", |_: pb::RollbackRequest| {
        let problem = pb::VersionProblem { message: "no class x".into(), ..Default::default() };
        let node =
            pb::NodeVerdict { node: "n2".into(), problems: vec![problem], ..Default::default() };
        Ok(pb::ConfigChange {
            refusal: "a node refuses".into(),
            nodes: vec![node],
            ..Default::default()
        })
    });
    let page = browser.submit("/change/version", &ROLLBACK).await;
    page.says(200, "Nothing was changed. A node refuses. Node n2: no class x.");
}

#[tokio::test]
async fn a_cluster_with_plain_files_says_how_to_turn_versions_on() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.node(0)
        .on("Versions/List", |_: pb::ListVersionsRequest| Ok(pb::ListVersionsReply::default()));
    browser.get("/versions").await.says(200, "To turn them on");
    browser.get("/edit/trunk").await.says(409, "To turn them on");
    assert!(!browser.get("/").await.html.contains(r#"class="gaps""#));
}

#[tokio::test]
async fn the_backup_is_downloaded_only_by_the_form_of_an_administrator() {
    let site = Site::start().await;
    site.node(0).on("Backup/Create", |_: pb::CreateBackupRequest| {
        Ok(pb::BackupChunk { data: "the backup".into(), summary: None })
    });
    let mut operator = site.signed_in(Role::Operate).await;
    operator.submit("/export/backup", &[]).await.says(403, "This needs the role administer");
    let mut browser = site.signed_in(Role::Administer).await;
    assert_eq!(browser.get("/export/backup").await.status, 405);
    let file = browser.submit("/export/backup", &[]).await;
    assert!(file.header("content-disposition").starts_with("attachment; filename=\"sbc-"));
    assert_eq!((file.html.as_str(), file.header("cache-control")), ("the backup", "no-store"));
}

#[tokio::test]
async fn the_warnings_of_a_backup_come_before_its_download() {
    let site = Site::start().await;
    site.node(0).on("Backup/Create", |_: pb::CreateBackupRequest| {
        let warnings = vec!["this node has no majority".to_owned()];
        let summary = Some(pb::BackupSummary { warnings, ..Default::default() });
        Ok(pb::BackupChunk { data: "the file".into(), summary })
    });
    let mut browser = site.signed_in(Role::Administer).await;
    browser.submit("/export/backup", &[]).await.says(200, "This node has no majority");
    assert_eq!(browser.submit("/export/backup", &[("anyway", "yes")]).await.html, "the file");
}
