//! Changes: the roles that may make them, the nodes that get them, and the notice on the next page.

use sbc_console::{AUDITED_KEY, Role, UnauditedChange};
use sbc_proto::admin::v1 as pb;
use tonic::Status;

use crate::browser::Site;
use crate::sample::{HOSTILE, LIVE_CALL};

struct Change {
    path: &'static str,
    fields: &'static [(&'static str, &'static str)],
    role: Role,
    method: &'static str,
    /// The number of requests that each of the two nodes gets.
    requests: [usize; 2],
    says: &'static str,
}

const HANG_UP: Change = Change {
    path: "/change/call",
    fields: &[("node", "n2"), ("id", LIVE_CALL), ("action", "hangup")],
    role: Role::Operate,
    method: "Calls/Hangup",
    requests: [0, 1],
    says: "The call is being hung up.",
};

const CHANGES: [Change; 8] = [
    HANG_UP,
    Change {
        fields: &[("node", "n2"), ("action", "transfer"), ("side", "caller"), ("to", "12")],
        method: "Calls/Change",
        says: "The caller is being transferred to 12.",
        ..HANG_UP
    },
    Change {
        path: "/change/trunk",
        fields: &[("name", "alpha"), ("action", "disable")],
        role: Role::Operate,
        method: "Trunks/Disable",
        requests: [1, 1],
        says: "Trunk alpha is disabled on 2 nodes.",
    },
    Change {
        path: "/change/ban",
        fields: &[("net", "192.0.2.66")],
        role: Role::Operate,
        method: "Bans/Remove",
        requests: [1, 1],
        says: "The ban of 192.0.2.66 is lifted.",
    },
    Change {
        path: "/change/registration",
        fields: &[("aor", "alice@example.net"), ("contact", "sip:a@x")],
        role: Role::Operate,
        method: "Registrations/Remove",
        requests: [1, 0],
        says: "The phone of alice@example.net is removed.",
    },
    Change {
        path: "/change/node",
        fields: &[("name", "n2"), ("action", "drain")],
        role: Role::Operate,
        method: "Cluster/Drain",
        requests: [0, 1],
        says: "Node n2 hands its calls and addresses to the others.",
    },
    Change {
        path: "/configuration/check",
        fields: &[("node", "n2"), ("draft", HOSTILE)],
        role: Role::Administer,
        method: "Config/Diff",
        requests: [0, 1],
        says: "The text is valid, and would make 1 change.",
    },
    Change {
        path: "/change/configuration",
        fields: &[("node", "n1"), ("scope", "all")],
        role: Role::Administer,
        method: "Config/Reload",
        requests: [1, 0],
        says: "The other nodes now reload theirs.",
    },
];

fn requests(site: &Site, change: &Change) -> [usize; 2] {
    [0, 1].map(|index| site.node(index).requests(change.method).len())
}

#[tokio::test]
async fn each_change_needs_its_role_and_reaches_the_nodes_concerned() {
    for role in Role::ALL {
        let site = Site::start().await;
        let mut browser = site.signed_in(role).await;
        for change in &CHANGES {
            let page = browser.submit(change.path, change.fields).await;
            assert!(!page.html.contains("<script>"), "{}", change.path);
            if role >= change.role {
                page.says(200, change.says);
                assert_eq!(requests(&site, change), change.requests, "{}", change.method);
            } else {
                page.says(403, &format!("This needs the role {}", change.role));
                assert_eq!(requests(&site, change), [0, 0], "{}", change.method);
            }
        }
        let has_buttons = browser.get("/calls").await.html.contains("Hang up");
        assert_eq!(has_buttons, role >= Role::Operate);
    }
}

#[tokio::test]
async fn no_change_is_made_without_the_token_of_the_session_and_our_origin() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    let other_token = site.signed_in(Role::Administer).await.token().await;
    for change in &CHANGES {
        let Change { path, fields, .. } = *change;
        browser.post(path, fields).await.says(403, "belongs to another session");
        let with_other = [fields, &[("token", &other_token)]].concat();
        browser.post(path, &with_other).await.says(403, "belongs to another session");
        for origin in ["http://example.net", "null", ""] {
            let mut foreign = browser.clone();
            foreign.origin = origin.to_owned();
            foreign.submit(path, fields).await.says(403, "Nothing was changed.");
        }
        let mut stranger = browser.clone();
        stranger.cookies.clear();
        assert_eq!(stranger.post(path, fields).await.header("location"), "/login");
        assert_eq!(browser.get(path).await.status, 405);
        assert_eq!(requests(&site, change), [0, 0], "{}", change.method);
    }
}

#[tokio::test]
async fn a_refused_change_is_explained_once_on_the_page_it_came_from() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Operate).await;
    site.node(1).on("Trunks/Disable", |_: pb::TrunkRequest| {
        Err::<pb::TrunkReply, _>(Status::not_found("no trunk alpha"))
    });
    let fields = [("name", "alpha"), ("action", "disable"), ("back", "/trunks/alpha")];
    let page = browser.submit("/change/trunk", &fields).await;
    page.says(200, "Trunk alpha is disabled on 1 node. Node n2: no trunk alpha.");
    page.says(200, "Peers");
    assert!(!browser.get("/trunks/alpha").await.html.contains("Node n2: no trunk"));
    let asked = site.node(0).requests("Trunks/Disable");
    assert_eq!(asked, [r#"by operate as operate: TrunkRequest { name: "alpha" }"#]);
}

#[tokio::test]
async fn a_reload_of_all_nodes_names_those_that_have_not_reloaded() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.node(0).on("Config/Reload", |_: pb::ReloadConfigRequest| {
        let node = |name: &str| pb::NodeReload { node: name.to_owned(), ..Default::default() };
        let problem = pb::ConfigProblem { line: 3, message: "no trunk x".into() };
        let nodes = vec![
            pb::NodeReload { applied: true, ..node("n1") },
            pb::NodeReload { problems: vec![problem], ..node("n2") },
            pb::NodeReload { unanswered: "is down".into(), ..node("n3") },
        ];
        Ok(pb::ReloadConfigReply { applied: true, nodes, ..Default::default() })
    });
    let page = browser.submit("/change/configuration", &[("node", "n1"), ("scope", "all")]).await;
    page.says(
        200,
        "Node n2 rejected its file and keeps its previous configuration: no trunk x. Node n3 is down.",
    );
    page.says(200, "Node n1 has reloaded its file");
}

#[tokio::test]
async fn the_console_audits_each_change_that_no_node_has_audited() {
    let site = Site::start().await;
    let take = || -> Vec<String> {
        let changes = std::mem::take(&mut *site.cluster.audited.lock());
        let line = |change: UnauditedChange| {
            let (account, action) = (change.account.unwrap_or_default(), change.form.get("action"));
            format!("{account}|{}|{action:?}|{:?}", change.action, change.shortfall)
        };
        changes.into_iter().map(line).collect()
    };
    let mut viewer = site.signed_in(Role::View).await;
    let mut stranger = viewer.clone();
    stranger.cookies.clear();
    let mut administrator = site.signed_in(Role::Administer).await;
    for Change { path, fields, .. } in CHANGES {
        viewer.submit(path, fields).await;
        stranger.post(path, fields).await;
        administrator.post(path, fields).await;
        administrator.submit(path, fields).await;
        let lines = take();
        assert_eq!(lines.len(), 3, "{lines:?}");
        for (line, account) in lines.iter().zip(["view", "", "administer"]) {
            let is_refused = line.contains("|Refused(");
            assert!(is_refused && line.starts_with(&format!("{account}|POST {path}|")), "{line}");
        }
    }

    let trunk = |action| [("name", "alpha"), ("action", action)];
    administrator.submit("/change/trunk", &trunk("melt")).await;
    site.node(0).on("Trunks/Disable", |_: pb::TrunkRequest| {
        let mut status = Status::not_found("no trunk alpha");
        status.metadata_mut().insert(AUDITED_KEY, "yes".parse().unwrap());
        Err::<pb::TrunkReply, _>(status)
    });
    *site.node(1).channel.lock() = Err("is down".to_owned());
    administrator.submit("/change/trunk", &trunk("disable")).await;
    let expected = [
        r#"Some("melt")|Refused("There is no action \"melt\" for a trunk.")"#,
        r#"Some("disable")|Failed("Node n2: is down.")"#,
    ];
    assert_eq!(take(), expected.map(|rest| format!("administer|POST /change/trunk|{rest}")));
}
