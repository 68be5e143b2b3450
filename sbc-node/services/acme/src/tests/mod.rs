//! Runs the keeper against an authority that works, is slow, refuses, limits the rate or answers
//! nonsense.

mod account;
mod fake;
mod wildcard;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use sbc_base::secret::Secret;
use sbc_files::certificate::OwnCertificate;
use sbc_http::Endpoint;
use serde_json::json;
use tempfile::TempDir;

use self::fake::{Fake, Mischief};
use crate::authority::{self, Authority, Transport};
use crate::dns::{Change, Dns};
use crate::fault::FaultKind;
use crate::order::StepResult;
use crate::record::Challenges;
use crate::schedule::{DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::store::AccountKey;
use crate::*;

const SECRET: &str = "c2VjcmV0LWtleQ";

/// A node without a cluster.
struct Node {
    config: Mutex<Arc<AcmeConfig>>,
    keeper: Arc<Keeper>,
    events: Mutex<Vec<String>>,
}

impl Resolver for Node {
    fn lookup(&self, _: Name, _: RecordType) -> BoxFuture<'_, Result<Vec<DnsRecord>, String>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

impl Host for Node {
    fn config(&self) -> Option<Arc<AcmeConfig>> {
        Some(Arc::clone(&self.config.lock()))
    }

    fn report(&self, event: Event<'_>) {
        self.events.lock().push(format!("{event:?}"));
    }
}

impl Node {
    fn new(config: AcmeConfig) -> Arc<Node> {
        let keeper = Arc::new(Keeper::new(None, || {}));
        Arc::new(Node { config: Mutex::new(Arc::new(config)), keeper, events: Mutex::default() })
    }

    fn start(config: AcmeConfig) -> Arc<Node> {
        let node = Node::new(config);
        node.keeper.start(Arc::clone(&node) as Arc<dyn Host>);
        node
    }

    fn status(&self) -> CertificateStatus {
        self.keeper.statuses(&self.config().unwrap()).remove(0)
    }

    fn alarms(&self) -> Vec<String> {
        self.keeper.alarms(&self.config().unwrap()).into_iter().map(|alarm| alarm.text).collect()
    }

    fn names(&self) -> Option<Vec<String>> {
        Some(self.config()?.certificates[0].presented.details()?.names)
    }

    async fn renew(&self) {
        self.keeper.renew(&self.config().unwrap(), "public").await.unwrap();
    }

    async fn wait_events(&self, count: usize) {
        eventually(|| (self.events.lock().len() >= count).then_some(())).await;
    }
}

async fn eventually<T>(condition: impl Fn() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(began.elapsed() < Duration::from_secs(120), "waited in vain");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn config(fake: &Fake, dir: &TempDir) -> AcmeConfig {
    AcmeConfig {
        directory: format!("{}/directory", fake.script().url),
        ca: None,
        contacts: vec!["mailto:noc@example.net".to_owned()],
        binding: Some(AccountBinding { id: "customer".to_owned(), secret: Secret::new(SECRET) }),
        listen: None,
        data: Some(dir.path().to_owned()),
        dns: None,
        certificates: vec![CertificateConfig {
            name: "public".to_owned(),
            domains: vec!["a.example".to_owned()],
            challenge: ChallengeKind::Http,
            key_type: KeyType::Ecdsa,
            profile: Some("short".to_owned()),
            presented: OwnCertificate::named(&dir.path().to_string_lossy()),
        }],
    }
}

fn answer(status: u16, body: &str) -> Mischief {
    Mischief::Answer { status, retry_after: None, body: body.to_owned() }
}

fn problem(status: u16, name: &str, detail: &str, retry_after: Option<&'static str>) -> Mischief {
    let body = json!({ "type": format!("urn:ietf:params:acme:error:{name}"), "detail": detail });
    Mischief::Answer { status, retry_after, body: body.to_string() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rfc9773_a_renewal_follows_the_window_and_names_the_certificate_that_it_replaces() {
    let (fake, dir) = (Fake::start().await, tempfile::tempdir().unwrap());
    let node = Node::start(config(&fake, &dir));
    let window = 4_102_444_800_000..4_102_444_800_000 + DAY_MS;
    eventually(|| window.contains(&node.status().next_attempt_ms).then_some(())).await;
    node.wait_events(1).await;
    assert!(node.alarms().is_empty());

    // The authority has lost the account, and then takes no `replaces` from the new one.
    for (events, name) in [(2, "accountDoesNotExist"), (3, "alreadyReplaced")] {
        let once = Mischief::Once(Box::new(problem(400, name, "", None)));
        fake.script().mischief.insert("new-order", once);
        node.renew().await;
        node.wait_events(events).await;
    }
    let orders = fake.requests("new-order");
    let replaces: Vec<_> = orders.iter().map(|(_, own)| own["replaces"].is_string()).collect();
    assert_eq!(replaces, [false, true, true, true, false]);
    assert!(orders.iter().all(|(_, order)| order["profile"] == "short"));
    let accounts = fake.requests("new-account");
    assert!(accounts.len() == 2 && accounts[0].1["externalAccountBinding"].is_object());
    assert_eq!(*node.events.lock(), ["Renewed { name: \"public\" }"; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_former_certificate_is_presented_until_one_for_changed_domains_has_arrived() {
    let (fake, dir) = (Fake::start().await, tempfile::tempdir().unwrap());
    let mut config = config(&fake, &dir);
    let node = Node::start(config.clone());
    node.wait_events(1).await;

    fake.script().mischief.insert("new-order", problem(400, "rejectedIdentifier", "no", None));
    config.contacts.clear();
    config.certificates[0].domains = vec!["b.example".to_owned()];
    // As after a restart, nothing is presented yet.
    config.certificates[0].presented = OwnCertificate::named("restarted");
    *node.config.lock() = Arc::new(config);
    node.wait_events(3).await;
    assert_eq!(node.names().unwrap(), ["a.example"]);
    assert!(node.alarms()[0].contains("so the former one is presented"), "{:?}", node.alarms());
    assert_eq!(fake.requests("account")[0].1, json!({ "contact": [] }));

    fake.script().mischief.clear();
    node.renew().await;
    node.wait_events(4).await;
    assert_eq!(node.names().unwrap(), ["b.example"]);
    assert!(node.alarms().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_answer_raises_an_alarm_in_the_words_of_the_authority_and_a_backoff() {
    let (soon, later) = (10 * SECOND_MS, 15 * MINUTE_MS);
    let huge = Some("18446744073709551615");
    let order = json!({ "status": "invalid", "authorizations": [], "finalize": "" }).to_string();
    let plain = r#"{"newNonce":"http://127.0.0.2:1/","newAccount":"","newOrder":""}"#;
    let cases = [
        ("directory", answer(503, "<h1>closed\r\n\u{1b}[2J"), "answers 503 <h1>closed .[2J", soon),
        ("directory", answer(200, "<html>"), "not a directory: <html>", soon),
        ("directory", answer(200, r#"{"newNonce":"a b"}"#), "not a directory", soon),
        ("directory", answer(200, plain), "a URL without https", soon),
        ("directory", answer(200, &"x".repeat(300_000)), "longer than", soon),
        ("directory", answer(302, ""), "answers 302", soon),
        (
            "new-account",
            problem(403, "unauthorized", SECRET, None),
            "unauthorized: <secret>",
            later,
        ),
        ("new-account", problem(400, "badNonce", "stale", None), "badNonce: stale", soon),
        (
            "new-order",
            problem(429, "rateLimited", "too many", Some("7200")),
            "too many",
            2 * HOUR_MS,
        ),
        ("new-order", problem(429, "rateLimited", "too many", None), "too many", later),
        ("new-order", problem(503, "serverInternal", &"é".repeat(9_999), huge), "é…", DAY_MS),
        ("new-order", answer(201, "[]"), "makes no sense", soon),
        ("order", answer(200, &order), "calls the order invalid", later),
        ("finalize", problem(400, "badCSR", "weak key", None), "badCSR: weak key", later),
        ("certificate", answer(200, "nothing"), "the new chain is not used", later),
    ];
    join_all(cases.map(|(resource, mischief, words, backoff_ms)| async move {
        let (fake, dir) = (Fake::start().await, tempfile::tempdir().unwrap());
        fake.script().mischief.insert(resource, mischief);
        let node = Node::start(config(&fake, &dir));
        node.wait_events(1).await;
        let status = node.status();
        let (at_ms, reason) = status.last_failure.unwrap();
        assert!(reason.contains(words) && reason.len() < 700, "{words}: {reason}");
        // A stalled machine may have got to a later attempt.
        assert_eq!(status.next_attempt_ms - at_ms, backoff_ms << (status.failures - 1), "{words}");
        let alarms = node.alarms();
        assert!(alarms[0].contains("handshakes are refused") && alarms[0].contains(words));
        assert!(node.events.lock()[0].starts_with("Failed") && node.names().is_none());
    }))
    .await;
}

#[tokio::test]
async fn a_silent_authority_is_given_up() {
    let (fake, dir) = (Fake::start().await, tempfile::tempdir().unwrap());
    fake.script().mischief.insert("new-account", Mischief::Silence);
    let config = Arc::new(config(&fake, &dir));
    let transport = Transport::open(&config, Duration::from_secs(1)).await.unwrap();
    let key = AccountKey::draw().unwrap();
    let fault = authority::register(&config, &transport, &key).await.err().unwrap().fault;
    assert_eq!(fault.kind, FaultKind::Passing);
    assert_eq!(fault.reason, "the authority has not answered in 1 s");
}

#[tokio::test]
async fn the_dns_service_gets_a_signed_request_for_each_value_and_its_token_is_not_quoted() {
    let (fake, dir) = (Fake::start().await, tempfile::tempdir().unwrap());
    let mut config = config(&fake, &dir);
    config.dns = Some(DnsConfig::Service(Endpoint {
        url: format!("{}/dns", fake.script().url),
        ca: None,
        secret: Some(Secret::new("signing")),
        token: Some(Secret::new("t0ps3cret")),
    }));
    let node = Node::new(config.clone());
    let dns = Dns::new(config.dns.as_ref(), &*node).await.unwrap();
    let domains = ["*.a.example".to_owned(), "a.example".to_owned()];
    let tokens = vec![(0, "one".to_owned()), (1, "two".to_owned())];
    let challenges = Challenges { kind: ChallengeKind::Dns, thumbprint: "key".to_owned(), tokens };
    let mut expected = Vec::new();
    for (change, event) in [(Change::Present, "present"), (Change::Remove, "remove")] {
        dns.change(change, &challenges, &domains).await.unwrap();
        for value in ["one", "two"].map(|token| challenges.txt_value(token)) {
            let name = "_acme-challenge.a.example";
            expected.push(json!({ "event": event, "name": name, "value": value }));
        }
    }
    let (headers, bodies): (Vec<_>, Vec<_>) = fake.requests("dns").into_iter().unzip();
    assert_eq!(bodies, expected);
    assert!(headers[0].contains_key("sbc-signature"));
    assert_eq!(headers[0]["authorization"], "Bearer t0ps3cret");

    fake.script().mischief.insert("dns", answer(401, "unknown token t0ps3cret"));
    let fault = dns.change(Change::Present, &challenges, &domains).await.unwrap_err();
    let words = "the DNS service answers 401 unknown token <secret>";
    assert_eq!(config.conceal(&fault.reason), words);
}

#[tokio::test]
async fn rfc8555_8_2_the_error_of_a_challenge_that_is_still_tried_is_quoted() {
    let (fake, dir) = (Fake::start().await, tempfile::tempdir().unwrap());
    fake.script().challenge_error = Some(json!({ "type": "connection", "detail": "port closed" }));
    let config = Arc::new(config(&fake, &dir));
    let transport = Transport::open(&config, Duration::from_secs(120)).await.unwrap();
    let account = authority::register(&config, &transport, &AccountKey::draw().unwrap()).await;
    let authority = Authority::open(transport, &account.ok().unwrap()).await.unwrap();
    let mut certificate = config.certificates[0].clone();
    certificate.profile = None;
    let Ok(StepResult::Placed { url }) = authority.place(&certificate, None).await else {
        panic!()
    };
    let reason = "for a.example, the authority says connection: port closed; it still tries".into();
    let wanted = StepResult::NotYet { reason, retry_after_ms: None };
    assert_eq!(authority.check_validation(&url, true).await, Ok(wanted));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_and_a_reload_end_the_pause_that_an_order_asks_for() {
    let (slow, dir) = (Fake::start().await, tempfile::tempdir().unwrap());
    let body = json!({ "status": "processing", "authorizations": [], "finalize": "" }).to_string();
    let processing = Mischief::Answer { status: 200, retry_after: Some("86400"), body };
    slow.script().mischief.insert("order", processing);
    let node = Node::start(config(&slow, &dir));
    // Four steps read the order. Six whole pauses would outlast the patience of `eventually`.
    let has_read_often = |reads| (slow.requests("order").len() >= reads).then_some(());
    let requests = async {
        loop {
            tokio::time::sleep(Duration::from_millis(50)).await;
            // The store may not be open yet.
            let _ = node.keeper.renew(&node.config().unwrap(), "public").await;
        }
    };
    tokio::select! {
        () = eventually(|| has_read_often(10)) => {}
        () = requests => {}
    }
    eventually(|| {
        *node.config.lock() = Arc::new(config(&slow, &dir));
        has_read_often(16)
    })
    .await;
    let other = Fake::start().await;
    *node.config.lock() = Arc::new(config(&other, &dir));
    node.wait_events(1).await;
    assert!(node.names().is_some());
}
