//! A site of two nodes with consoles, and a client that keeps cookies and sends forms.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use reqwest::header::{self, HeaderMap};
use reqwest::{Client, RequestBuilder, Url};
use sbc_console::{Role, Settings, accounts};
use sbc_files::replace::{Access, replace_file};
use tempfile::TempDir;

use crate::fake::{FakeCluster, FakeNode, Member};
use crate::sample;

pub(crate) const PASSWORD: &str = "correct horse";

/// One account for each role, named after it. Hashing is slow, so all tests share the text.
static ACCOUNTS: LazyLock<String> = LazyLock::new(|| {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("accounts");
    for role in Role::ALL {
        accounts::add(&path, role.as_str(), role, PASSWORD).unwrap();
    }
    std::fs::read_to_string(path).unwrap()
});

pub(crate) struct Site {
    pub(crate) cluster: Arc<FakeCluster>,
    pub(crate) dir: TempDir,
}

impl Site {
    pub(crate) async fn start() -> Site {
        let nodes = vec![FakeNode::start("n1").await, FakeNode::start("n2").await];
        nodes.iter().for_each(sample::teach);
        let cluster = Arc::new(FakeCluster { nodes, ..FakeCluster::default() });
        let site = Site { cluster, dir: tempfile::tempdir().unwrap() };
        std::fs::write(site.accounts(), &*ACCOUNTS).unwrap();
        site
    }

    pub(crate) fn accounts(&self) -> PathBuf {
        self.dir.path().join("accounts")
    }

    /// Replaces a text in the file of accounts atomically. A console that reads the file empty ends all
    /// sessions.
    pub(crate) fn edit_accounts(&self, old: &str, new: &str) {
        let text = std::fs::read_to_string(self.accounts()).unwrap().replace(old, new);
        replace_file(&self.accounts(), text.as_bytes(), Access::Private).unwrap();
    }

    pub(crate) fn node(&self, index: usize) -> &FakeNode {
        &self.cluster.nodes[index]
    }

    pub(crate) fn settings(&self) -> Settings {
        let listen = "127.0.0.1:0".parse().unwrap();
        Settings {
            listen,
            tls: None,
            accounts: Some(self.accounts()),
            url: None,
            oidc: None,
            fleet: None,
        }
    }

    /// Starts a console on this node, and a browser for it.
    pub(crate) async fn console(&self, index: usize, settings: Settings) -> Browser {
        let scheme = if settings.tls.is_some() { "https" } else { "http" };
        let member = Arc::new(Member(Arc::clone(&self.cluster), index));
        let address = sbc_console::start(settings, member).await.unwrap();
        let mut roots = rustls::RootCertStore::empty();
        let certificates = sbc_files::tls::certificates(&self.dir.path().join("certificate"));
        roots.add_parsable_certificates(certificates.unwrap_or_default());
        let tls = rustls::ClientConfig::builder_with_provider(sbc_files::tls::provider());
        let tls = tls.with_safe_default_protocol_versions().unwrap();
        let client = Client::builder()
            .tls_backend_preconfigured(tls.with_root_certificates(roots).with_no_client_auth())
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy();
        let base = format!("{scheme}://{address}");
        Browser {
            client: client.build().unwrap(),
            origin: base.clone(),
            base,
            host: None,
            cookies: BTreeMap::new(),
        }
    }

    /// A browser that is signed in at the first node.
    pub(crate) async fn signed_in(&self, role: Role) -> Browser {
        let mut browser = self.console(0, self.settings()).await;
        assert_eq!(browser.sign_in(role.as_str(), PASSWORD).await.status, 303);
        browser
    }
}

#[derive(Clone)]
pub(crate) struct Browser {
    client: Client,
    pub(crate) base: String,
    /// The `Origin` that forms are sent with; none if it is empty.
    pub(crate) origin: String,
    /// The `Host` of forms, if it is not that of `base`.
    pub(crate) host: Option<&'static str>,
    pub(crate) cookies: BTreeMap<String, String>,
}

pub(crate) struct Page {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) html: String,
}

impl Browser {
    pub(crate) fn request(&self, path: &str) -> RequestBuilder {
        self.client.get(format!("{}{path}", self.base))
    }

    pub(crate) async fn get(&mut self, path: &str) -> Page {
        self.send(self.request(path)).await
    }

    pub(crate) async fn post(&mut self, path: &str, fields: &[(&str, &str)]) -> Page {
        let form = Url::parse_with_params("http://localhost", fields).unwrap();
        let body = form.query().unwrap_or_default().to_owned();
        self.post_as(path, "application/x-www-form-urlencoded", body).await
    }

    pub(crate) async fn post_as(&mut self, path: &str, media_type: &str, body: String) -> Page {
        let mut request = self.client.post(format!("{}{path}", self.base));
        request = request.header(header::CONTENT_TYPE, media_type);
        if let Some(host) = self.host {
            request = request.header(header::HOST, host);
        }
        if !self.origin.is_empty() {
            request = request.header(header::ORIGIN, &self.origin);
        }
        self.send(request.body(body)).await
    }

    pub(crate) async fn sign_in(&mut self, name: &str, password: &str) -> Page {
        self.post("/login", &[("name", name), ("password", password)]).await
    }

    pub(crate) async fn token(&mut self) -> String {
        let page = self.get("/nodes").await;
        page.html.split_once(r#"name="token" value=""#).unwrap().1[..64].to_owned()
    }

    /// Sends a form with the token of the session, and follows the answer to its page.
    pub(crate) async fn submit(&mut self, path: &str, fields: &[(&str, &str)]) -> Page {
        let token = self.token().await;
        let page = self.post(path, &[fields, &[("token", &token)]].concat()).await;
        if page.status == 303 { self.get(page.header("location")).await } else { page }
    }

    pub(crate) async fn send(&mut self, request: RequestBuilder) -> Page {
        let cookies: Vec<_> =
            self.cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let response = request.header(header::COOKIE, cookies.join("; ")).send().await.unwrap();
        for line in response.headers().get_all(header::SET_COOKIE) {
            let pair = line.to_str().unwrap().split(';').next().unwrap();
            match pair.split_once('=').unwrap() {
                (name, "") => self.cookies.remove(name),
                (name, value) => self.cookies.insert(name.to_owned(), value.to_owned()),
            };
        }
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        Page { status, headers, html: response.text().await.unwrap() }
    }
}

impl Page {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// The text without tags, with one space between words.
    pub(crate) fn text(&self) -> String {
        let pieces = self.html.split('<').filter_map(|piece| Some(piece.split_once('>')?.1));
        pieces.collect::<String>().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[track_caller]
    pub(crate) fn says(&self, status: u16, words: &str) {
        let text = self.text();
        assert!(text.contains(words), "{words:?} is not in: {text}");
        assert_eq!(self.status, status, "{text}");
    }
}
