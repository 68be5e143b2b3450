//! The forms for trunks, queues, sounds, numbers, blocked callers and users, and the long lists that lead to them.

use sbc_console::Role;
use sbc_proto::admin::v1 as pb;
use sbc_sip::digest::Algorithm;
use tonic::Status;

use crate::browser::{Browser, Page, Site};

const FORMS: [&str; 10] = [
    "/edit/document",
    "/edit/route",
    "/edit/barring",
    "/edit/group",
    "/edit/queue",
    "/edit/ring-group",
    "/edit/trunk",
    "/edit/number",
    "/edit/blocked-caller",
    "/edit/user",
];
const PROVISION: &str = "Provisioning/Provision";

/// The hash of the stored values that a form carries.
pub(crate) fn seen(form: &Page) -> String {
    form.html.split_once(r#"name="seen" value=""#).unwrap().1[..64].to_owned()
}

async fn opened(browser: &mut Browser, address: &str) -> String {
    seen(&browser.get(address).await)
}

/// The tag of the field's input.
fn input<'a>(page: &'a Page, field: &str) -> &'a str {
    let rest = page.html.split_once(&format!("<input id=\"field-{field}\"")).unwrap().1;
    rest.split_once('>').unwrap().0
}

#[tokio::test]
async fn only_an_administrator_with_the_token_of_the_session_uses_a_form() {
    let site = Site::start().await;
    let fields = [("name", "1"), ("target", "acme"), ("password", "x")];
    let mut operator = site.signed_in(Role::Operate).await;
    let mut administrator = site.signed_in(Role::Administer).await;
    for path in FORMS {
        operator.get(path).await.says(403, "This needs the role administer");
        operator.submit(path, &fields).await.says(403, "This needs the role administer");
        administrator.post(path, &fields).await.says(403, "belongs to another session");
    }
    for list in ["/routes", "/trunks", "/trunks/alpha", "/numbers", "/blocked-callers", "/users"] {
        assert!(!operator.get(list).await.html.contains("/edit/"), "{list}");
        assert!(administrator.get(list).await.html.contains("/edit/"), "{list}");
    }
    assert!(site.node(0).requests(PROVISION).is_empty());
    assert!(site.node(0).requests("Users/Import").is_empty());
}

#[tokio::test]
async fn a_refusal_keeps_what_was_typed_except_the_password_and_names_its_field() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.node(0).on(PROVISION, |_: pb::ProvisionRequest| {
        Err::<pb::ProvisionReply, _>(Status::invalid_argument("\"192.0.2.300\" is not an address"))
    });
    let typed = [
        ("name", "acme"),
        ("peers", "192.0.2.300"),
        ("realm", "r"),
        ("username", "u"),
        ("password", "hunter2"),
    ];
    let page = browser.submit("/edit/trunk", &typed).await;
    page.says(400, "see the field “Peers”");
    page.says(400, "Type the password again");
    assert!(input(&page, "peers").contains(r#"value="192.0.2.300""#));
    assert!(
        input(&page, "peers").contains("aria-invalid")
            && !input(&page, "realm").contains("aria-invalid")
    );
    assert!(!page.html.contains("hunter2"));
    let sent = site.node(0).requests(PROVISION).concat();
    assert!(sent.contains("hunter2") && sent.contains("only_new: true"), "{sent}");

    let page = browser.submit("/edit/trunk", &[("name", "acme"), ("max-calls", "many")]).await;
    page.says(400, "see the field “Concurrent calls”");
    assert_eq!(site.node(0).requests(PROVISION).len(), 1);
}

#[tokio::test]
async fn a_stale_form_neither_saves_nor_removes_until_it_is_sent_again() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    let before = opened(&mut browser, "/edit/number?name=1").await;
    site.node(0).on("Provisioning/ListNumbers", |_: pb::ListRowsRequest| {
        let row =
            pb::ProvisionedNumber { number: "1".into(), to: "theirs".into(), ..Default::default() };
        Ok(pb::ListNumbersReply { numbers: vec![row], tag: "t9".into(), ..Default::default() })
    });
    let typed =
        |seen, action| [("name", "1"), ("target", "mine"), ("seen", seen), ("action", action)];
    browser.submit("/edit/number", &typed(&before, "remove")).await.says(409, "somebody else");
    let page = browser.submit("/edit/number", &typed(&before, "")).await;
    page.says(409, "Stored now: theirs");
    assert!(page.html.contains(r#"<option value="mine" selected>"#));
    assert!(site.node(0).requests(PROVISION).is_empty());

    let now = seen(&page);
    browser.submit("/edit/number", &typed(&now, "")).await.says(200, "Number 1 is saved.");
    assert!(site.node(0).requests(PROVISION)[0].contains(r#"only_if: ["t9"]"#));
    browser.submit("/edit/number", &typed(&now, "remove")).await.says(200, "Number 1 is removed.");
}

#[tokio::test]
async fn the_change_of_a_trunk_is_repeated_while_others_make_versions_and_then_given_up() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    let seen = opened(&mut browser, "/edit/trunk?name=acme").await;
    site.node(0).on(PROVISION, |request: pb::ProvisionRequest| {
        assert_eq!(request.parent, Some(42));
        Err::<pb::ProvisionReply, _>(Status::aborted("version 43 is active"))
    });
    let page = browser.submit("/edit/trunk", &[("name", "acme"), ("seen", &seen)]).await;
    page.says(409, "Version 43 is active.");
    assert_eq!(site.node(0).requests(PROVISION).len(), 5);
}

#[tokio::test]
async fn a_user_gets_the_algorithms_of_the_others_and_keeps_its_default_addresses() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    site.node(0).on("Users/List", |_: pb::ListUsersRequest| {
        let user = |name: &str| pb::UserEntry {
            name: name.to_owned(),
            addresses: vec![format!("{name}@r")],
            algorithms: vec!["MD5".to_owned()],
            ..Default::default()
        };
        let users = vec![user("100"), user("10")];
        let algorithms = vec!["MD5".to_owned()];
        Ok(pb::ListUsersReply {
            realm: "r".into(),
            total: 2,
            users,
            algorithms,
            ..Default::default()
        })
    });
    site.node(0).on("Users/Import", |request: pb::ImportUsersRequest| {
        let user = &request.users[0];
        assert_eq!(user.ha1_md5, Algorithm::Md5.ha1("11", "r", " pass "));
        assert!(user.ha1_sha256.is_empty() && user.aliases == ["+4930", "7"]);
        Ok(pb::ImportUsersReply { added: 1, ..Default::default() })
    });
    site.node(0).on("Users/Change", |request: pb::ChangeUserRequest| {
        assert!(request.addresses.is_none() && request.ha1_md5.is_empty());
        assert_eq!(request.aliases.unwrap().items, ["8"]);
        Ok(pb::PutUserReply::default())
    });
    let spaced = [("name", "11"), ("password", " pass "), ("alias", "+49 30 555")];
    browser.submit("/edit/user", &spaced).await.says(400, "without spaces");
    let new = [("name", "11"), ("password", " pass "), ("alias", "+4930, 7")];
    browser.submit("/edit/user", &new).await.says(200, "User 11 is saved.");
    let seen = opened(&mut browser, "/edit/user?name=10").await;
    let changed = [("name", "10"), ("seen", &seen), ("address", "10@r"), ("alias", "8")];
    browser.submit("/edit/user", &changed).await.says(200, "User 10 is saved.");
}

#[tokio::test]
async fn trunks_are_paged_and_filtered_within_their_period() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    site.node(1).on("Trunks/List", |_: pb::ListTrunksRequest| Ok(pb::ListTrunksReply::default()));
    site.node(0).on("Trunks/List", |_: pb::ListTrunksRequest| {
        let trunk = |n| pb::TrunkStatus { name: format!("t{n:04}"), ..Default::default() };
        Ok(pb::ListTrunksReply { trunks: (0..250).map(trunk).collect() })
    });
    let page = browser.get("/trunks?period=24h&filter=T0&page=2").await;
    page.says(200, "101 to 200 of 250");
    assert!(page.html.contains(">t0100<") && !page.html.contains(">t0200<"));
    let next = page.html.split(r#"" rel="next""#).next().unwrap().rsplit('"').next().unwrap();
    assert!(["period=24h", "filter=T0", "page=3"].iter().all(|part| next.contains(part)), "{next}");
    browser.get("/trunks?filter=t0249").await.says(200, "1 trunk");
}

#[tokio::test]
async fn a_queue_is_saved_on_the_version_that_its_form_has_read() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::Administer).await;
    let seen = opened(&mut browser, "/edit/queue?name=600").await;
    let typed = |open| [("name", "600"), ("seen", &*seen), ("open", open), ("leave.key", "0")];
    browser.submit("/edit/queue", &typed("daily")).await.says(400, "the field “Opening hours”");
    browser.submit("/edit/queue", &typed("sat-sun")).await.says(200, "Queue 600 is saved.");
    let sent = site.node(0).requests("Entries/Change").concat().replace('\\', "");
    for part in [r#""leave":{"key":"0"}"#, r#""days":["sat","sun"]"#, "parent: Some(42)"] {
        assert!(sent.contains(part), "{sent}");
    }
}

#[tokio::test]
async fn a_sound_is_uploaded_only_by_an_administrator_with_the_token_of_the_session() {
    let site = Site::start().await;
    for (role, has_token, is_taken) in [
        (Role::Operate, true, false),
        (Role::Administer, false, false),
        (Role::Administer, true, true),
    ] {
        let mut browser = site.signed_in(role).await;
        let token = if has_token { browser.token().await } else { String::new() };
        let part = |(name, value): (&str, &str)| {
            format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
        };
        let file = "x".repeat(if is_taken { 2 << 20 } else { 2 });
        let parts = [("token", &*token), ("name", "hello"), ("file", &*file)].map(part);
        let body = parts.concat() + "--b--\r\n";
        let page = browser.post_as("/upload/sound", "multipart/form-data; boundary=b", body).await;
        assert_eq!(page.status, if is_taken { 303 } else { 403 });
        assert_eq!(site.node(0).requests("Entries/Upload").len(), usize::from(is_taken));
    }
}
