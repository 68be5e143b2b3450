//! Signing in, sessions, and single sign-on.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use sbc_console::{Role, Settings, SingleSignOn, accounts};
use serde_json::{Value, json};

use crate::browser::{Browser, PASSWORD, Page, Site};
use crate::provider::MockProvider;

const MINUTE_MS: u64 = 60_000;

#[tokio::test]
async fn a_shared_address_leads_through_the_login_page_back_to_itself() {
    let site = Site::start().await;
    let mut browser = site.console(0, site.settings()).await;
    let page = browser.get("/search?q=%2B49&outcome=failed").await;
    assert_eq!(page.header("location"), "/login?next=%2Fsearch%3Fq%3D%252B49%26outcome%3Dfailed");
    assert!(site.node(0).requests("History/Search").is_empty());

    for (next, expected) in [("/search?q=%2B49", "/search?q=%2B49"), ("//example.net", "/")] {
        let form = [("name", "view"), ("password", PASSWORD), ("next", next)];
        let page = browser.post("/login", &form).await;
        assert_eq!(page.header("location"), expected);
        assert!(page.header("set-cookie").ends_with("; Path=/; HttpOnly; SameSite=Lax"));
    }
    let stored = format!("{:?}", site.cluster.sessions.lock());
    assert!(!stored.contains(&browser.cookies["sbc-session"]), "only a hash is stored");
}

#[tokio::test]
async fn the_login_page_says_why_it_refuses() {
    let site = Site::start().await;
    let mut browser = site.console(0, site.settings()).await;
    // The password of another account does not help a name that does not exist.
    browser.sign_in("nobody", PASSWORD).await.says(403, "The name or the password is wrong.");
    let page = browser.sign_in("view", "a wrong guess").await;
    page.says(403, "The name or the password is wrong.");
    assert!(!page.html.contains("a wrong guess"));

    std::fs::write(site.accounts(), "broken\n").unwrap();
    browser.sign_in("view", PASSWORD).await.says(503, "The file of accounts cannot be read.");
    std::fs::remove_file(site.accounts()).unwrap();
    browser.get("/login").await.says(200, "Make one with sbcctl accounts add");
    assert_eq!(browser.sign_in("admin", "admin").await.status, 403);
    assert!(browser.cookies.is_empty());
}

#[tokio::test]
async fn guesses_in_parallel_are_delayed_after_the_fifth() {
    let site = Site::start().await;
    let browser = site.console(0, site.settings()).await;
    let guess = |_| async { browser.clone().sign_in("view", "a wrong guess").await };
    let pages = futures_util::future::join_all((0..12).map(guess)).await;
    let delayed: Vec<_> = pages.iter().filter(|page| page.status == 429).collect();
    assert!((1..=7).contains(&delayed.len()), "{}", delayed.len());
    delayed[0].says(429, "Too many wrong passwords. Try again in");
    assert_eq!(browser.clone().sign_in("operate", PASSWORD).await.status, 303);
}

#[tokio::test]
async fn a_session_works_on_every_node_until_it_is_ended_on_any() {
    let site = Site::start().await;
    let mut first = site.signed_in(Role::View).await;
    let mut second = site.console(1, site.settings()).await;
    second.cookies = first.cookies.clone();
    second.get("/").await.says(200, "From node n2");

    second.submit("/logout", &[]).await.says(200, "Sign in");
    let page = first.get("/").await;
    first.get(page.header("location")).await.says(200, "Your session has ended.");
}

#[tokio::test]
async fn without_a_majority_people_can_still_sign_in_and_out() {
    let site = Site::start().await;
    let before = site.signed_in(Role::View).await;
    site.cluster.lacks_majority.store(true, Ordering::Relaxed);
    for mut browser in [before, site.signed_in(Role::View).await] {
        let mut copy = browser.clone();
        assert_eq!(copy.get("/").await.status, 200);
        browser.submit("/logout", &[]).await;
        assert_eq!(copy.get("/").await.status, 303);
    }
}

/// Moves a time of the only session into the past.
fn age(site: &Site, field: &str, ms: u64) {
    for value in site.cluster.sessions.lock().values_mut() {
        let mut session: Value = serde_json::from_str(value).unwrap();
        session[field] = json!(session[field].as_u64().unwrap() - ms);
        *value = session.to_string();
    }
}

#[tokio::test]
async fn a_session_ends_after_an_hour_without_use_and_a_refresh_is_not_use() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    for _ in 0..2 {
        age(&site, "used_ms", 40 * MINUTE_MS);
        assert_eq!(browser.get("/nodes").await.status, 200);
    }
    for status in [200, 303] {
        age(&site, "used_ms", 40 * MINUTE_MS);
        let refresh = browser.request("/nodes").header("sbc-refresh", "1");
        assert_eq!(browser.send(refresh).await.status, status);
    }
}

#[tokio::test]
async fn a_session_ends_after_twelve_hours_of_use() {
    let site = Site::start().await;
    let mut browser = site.signed_in(Role::View).await;
    for status in [200, 303] {
        age(&site, "began_ms", 7 * 60 * MINUTE_MS);
        assert_eq!(browser.get("/nodes").await.status, status);
    }
}

#[tokio::test]
async fn a_session_ends_with_its_account_or_password_and_loses_its_role() {
    let site = Site::start().await;
    let mut removed = site.signed_in(Role::View).await;
    let mut changed = site.signed_in(Role::Operate).await;
    let mut demoted = site.signed_in(Role::Administer).await;
    accounts::remove(&site.accounts(), "view").unwrap();
    accounts::add(&site.accounts(), "operate", Role::Operate, "another password").unwrap();
    site.edit_accounts(":administer:", ":view:");

    assert_eq!(removed.get("/").await.status, 303);
    assert_eq!(changed.get("/").await.status, 303);
    demoted.submit("/change/configuration", &[]).await.says(403, "yours is view");
}

#[tokio::test]
async fn an_account_of_the_cluster_holds_on_every_node_until_it_changes() {
    let site = Site::start().await;
    let set = |password: &str| {
        let line = accounts::line("ada", &Role::View.into(), password).unwrap();
        *site.cluster.accounts.lock() = vec![accounts::Account::parse(&line).unwrap()];
    };
    set(PASSWORD);
    let without_file = || Settings { accounts: None, ..site.settings() };
    let mut first = site.console(0, without_file()).await;
    let mut second = site.console(1, without_file()).await;
    assert_eq!(first.sign_in("ada", "a wrong guess").await.status, 403);
    assert_eq!(first.sign_in("ada", PASSWORD).await.status, 303);
    second.cookies = first.cookies.clone();
    assert_eq!(second.get("/").await.status, 200);
    set("another password");
    assert_eq!((first.get("/").await.status, second.get("/").await.status), (303, 303));
}

/// One session at two nodes whose files have the same password with different hashes. The second
/// node's file is returned too.
async fn session_at_two_nodes(site: &Site) -> ([Browser; 2], PathBuf) {
    let file = site.dir.path().join("accounts of n2");
    accounts::add(&file, "view", Role::View, PASSWORD).unwrap();
    let settings = Settings { accounts: Some(file.clone()), ..site.settings() };
    let mut second = site.console(1, settings).await;
    // The session begins after the file was written, by more than a tick of the file's clock.
    assert_eq!(second.sign_in("view", "a wrong guess").await.status, 403);
    let first = site.signed_in(Role::View).await;
    second.cookies = first.cookies.clone();
    assert_eq!(second.get("/").await.status, 200);
    ([first, second], file)
}

#[tokio::test]
async fn a_new_password_or_a_removal_at_either_node_ends_the_session_at_both() {
    let changes: [fn(&Path); 2] = [
        |file| accounts::add(file, "view", Role::View, "another password").unwrap(),
        |file| assert!(accounts::remove(file, "view").unwrap()),
    ];
    for change in changes {
        for changed in [0, 1] {
            let site = Site::start().await;
            let (mut browsers, file) = session_at_two_nodes(&site).await;
            change(&[site.accounts(), file][changed]);
            assert_eq!(browsers[changed].get("/").await.status, 303);
            let other = &mut browsers[1 - changed];
            let ended = async { while other.get("/nodes").await.status != 303 {} };
            tokio::time::timeout(Duration::from_secs(60), ended).await.expect("the session ends");
        }
    }
}

#[tokio::test]
async fn a_change_of_another_account_ends_no_session() {
    let site = Site::start().await;
    let (browsers, file) = session_at_two_nodes(&site).await;
    for file in [site.accounts(), file] {
        accounts::add(&file, "operate", Role::Operate, "another password").unwrap();
    }
    for mut browser in browsers {
        assert_eq!(browser.get("/").await.status, 200);
    }
}

#[tokio::test]
async fn a_node_that_was_down_during_a_new_password_refuses_the_session() {
    let site = Site::start().await;
    let first = site.signed_in(Role::View).await;
    let file = site.dir.path().join("accounts of n2");
    accounts::add(&file, "view", Role::View, "another password").unwrap();
    let mut second = site.console(1, Settings { accounts: Some(file), ..site.settings() }).await;
    second.cookies = first.cookies;
    assert_eq!(second.get("/").await.status, 303);
}

#[tokio::test]
async fn over_tls_the_cookie_is_secure_and_bound_to_the_host() {
    let site = Site::start().await;
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let [certificate, key] = ["certificate", "key"].map(|name| site.dir.path().join(name));
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let own = sbc_files::certificate::OwnCertificate::open(&certificate, &key).unwrap();
    let tls = Some(sbc_files::tls::web_server(own).unwrap());
    let mut browser = site.console(0, Settings { tls, ..site.settings() }).await;

    let page = browser.sign_in("view", PASSWORD).await;
    let cookie = page.header("set-cookie");
    assert!(cookie.starts_with("__Host-sbc-session=") && cookie.ends_with("; Secure"), "{cookie}");
    browser.get("/").await.says(200, "Overview");
}

async fn with_provider(site: &Site, provider: &MockProvider) -> Browser {
    let groups = ["support", "noc", "admins"].map(str::to_owned);
    let roles = groups.into_iter().zip(Role::ALL).collect();
    let oidc = Some(SingleSignOn {
        provider: provider.settings(),
        label: "Acme".to_owned(),
        roles,
        recordings: Vec::new(),
    });
    site.console(0, Settings { oidc, ..site.settings() }).await
}

/// Returns the address to which the provider sends the browser back.
async fn visit_provider(browser: &mut Browser, provider: &MockProvider) -> String {
    let page = browser.get("/login/sso?next=%2Ftrunks").await;
    let back = provider.authorize(page.header("location")).await;
    back.strip_prefix(&browser.base).unwrap().to_owned()
}

async fn sign_on(browser: &mut Browser, provider: &MockProvider) -> Page {
    let back = visit_provider(browser, provider).await;
    browser.get(&back).await
}

#[tokio::test]
async fn single_sign_on_gives_the_highest_role_of_a_persons_groups() {
    let site = Site::start().await;
    let provider = MockProvider::start().await.unwrap();
    let mut browser = with_provider(&site, &provider).await;
    browser.get("/login").await.says(200, "Sign in with Acme");
    for (groups, role) in [
        (&["sales", "support"][..], "view"),
        (&["noc", "support"], "operate"),
        (&["support", "admins"], "administer"),
    ] {
        provider.sign_in_as("Jürgen", groups);
        assert_eq!(sign_on(&mut browser, &provider).await.header("location"), "/trunks");
        browser.get("/trunks").await.says(200, &format!("Jürgen {role}"));
        let asked = site.node(1).requests("Trunks/List").pop().unwrap();
        assert!(asked.starts_with(&format!("by Jürgen as {role}:")), "{asked}");
    }
}

#[tokio::test]
async fn single_sign_on_says_why_it_refuses_and_passwords_work_without_the_provider() {
    let site = Site::start().await;
    let provider = MockProvider::start().await.unwrap();
    let mut browser = with_provider(&site, &provider).await;
    provider.sign_in_as("eve", &["sales"]);
    let page = sign_on(&mut browser, &provider).await;
    page.says(403, "as eve, but none of these groups has a role in [console.oidc]: sales.");
    provider.sign_in_as("eve", &[]);
    sign_on(&mut browser, &provider).await.says(403, "names no group in the claim groups");

    // The way back is of no use to a browser that did not begin the sign-on.
    provider.sign_in_as("ada", &["admins"]);
    let back = visit_provider(&mut browser.clone(), &provider).await;
    assert_eq!(browser.get(&back).await.status, 403);
    assert!(browser.cookies.is_empty());

    let mut browser = with_provider(&site, &provider).await;
    provider.change(json!({ "discovery": { "issuer": "https://other.example" } }));
    browser.get("/login/sso").await.says(503, "https://other.example");
    assert_eq!(browser.sign_in("view", PASSWORD).await.status, 303);
}
