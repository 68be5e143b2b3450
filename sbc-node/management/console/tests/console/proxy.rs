//! The console behind a proxy, below a sub-path, and reached directly beside the proxy.

use reqwest::Url;
use sbc_console::{Role, Settings, SingleSignOn};

use crate::browser::{Browser, PASSWORD, Site};
use crate::provider::MockProvider;

const PROXY: &str = "https://example.net";

/// A browser whose requests arrive with the node's address as `Host`, as many proxies send them.
async fn through_proxy(site: &Site, path: &str, oidc: Option<SingleSignOn>) -> Browser {
    let url = Some(format!("{PROXY}{path}"));
    let mut browser = site.console(0, Settings { url, oidc, ..site.settings() }).await;
    browser.origin = PROXY.to_owned();
    browser
}

#[tokio::test]
async fn every_address_stays_below_the_sub_path_whether_the_proxy_removes_it_or_not() {
    let site = Site::start().await;
    for passed in ["/voice/sbc", ""] {
        let mut browser = through_proxy(&site, "/voice/sbc/", None).await;
        browser.base += passed;
        let page = browser.get("/trunks").await;
        assert_eq!(page.header("location"), "/voice/sbc/login?next=%2Ftrunks");
        let page = browser.sign_in("administer", PASSWORD).await;
        assert_eq!(page.header("location"), "/voice/sbc/");
        let cookie = page.header("set-cookie");
        assert!(cookie.starts_with("__Secure-sbc-session="), "{cookie}");
        assert!(cookie.contains("; Path=/voice/sbc; "), "{cookie}");
        for path in ["", "/login", "/search", "/calls", "/curves", "/configuration"] {
            let page = browser.get(path).await;
            assert_eq!(page.status, 200, "{path}");
            for (at, _) in page.html.match_indices("=\"/") {
                let (before, after) = page.html.split_at(at);
                // Values of fields are addresses within the console, and `/` is also a key.
                let is_link = !before.ends_with("value") && !before.ends_with("keyshortcuts");
                assert_eq!(after.starts_with("=\"/voice/sbc/"), is_link, "{path}: {after:.60}");
            }
        }
        assert_eq!(browser.get("/assets/console.js").await.status, 200);
    }
}

#[tokio::test]
async fn a_node_is_reached_directly_while_the_proxy_is_down() {
    let site = Site::start().await;
    for path in ["", "/sbc"] {
        let mut browser = through_proxy(&site, path, None).await;
        browser.origin = browser.base.clone();
        let page = browser.sign_in("operate", PASSWORD).await;
        assert!(page.header("set-cookie").ends_with("; Path=/; HttpOnly; SameSite=Lax"));
        browser.get(page.header("location")).await.says(200, "Overview");
        browser.submit("/logout", &[]).await.says(200, "Sign in");
        assert!(browser.cookies.is_empty());
    }
}

#[tokio::test]
async fn a_form_of_another_site_is_refused_also_if_its_name_leads_to_the_node() {
    let site = Site::start().await;
    let mut browser = through_proxy(&site, "/sbc", None).await;
    browser.origin = "http://other.example".to_owned();
    let refusal = "but this console is https://example.net. Behind a proxy, set url";
    browser.sign_in("view", PASSWORD).await.says(403, refusal);
    browser.host = Some("other.example");
    browser.sign_in("view", PASSWORD).await.says(403, refusal);
    assert!(browser.cookies.is_empty());
}

#[tokio::test]
async fn single_sign_on_returns_to_the_sub_path() {
    let site = Site::start().await;
    let provider = MockProvider::start().await.unwrap();
    provider.sign_in_as("ada", &["noc"]);
    let roles = vec![("noc".to_owned(), Role::View)];
    let oidc = SingleSignOn {
        provider: provider.settings(),
        label: String::new(),
        roles,
        recordings: Vec::new(),
    };
    let mut browser = through_proxy(&site, "/sbc", Some(oidc)).await;
    let page = browser.get("/sbc/login/sso?next=%2Ftrunks").await;
    let back = provider.authorize(page.header("location")).await;
    assert_eq!(Url::parse(&back).unwrap().path(), "/sbc/login/sso/done");
    let page = browser.get(back.strip_prefix(PROXY).unwrap()).await;
    assert_eq!(page.header("location"), "/sbc/trunks");
}
