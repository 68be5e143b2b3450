//! Calls with signatures, judged with certificates from a web server of the test.

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256};
use sbc_contract::consult::{Subject, Verified};
use sbc_contract::stir::{Attestation, Customer, Signer as _, Statement, Traced};
use sbc_edge::transport::{revocation, tls};
use sbc_files::time::unix_ms;
use sbc_http::HttpResponse;

use super::certificates::{Certificates, Download};
use super::{
    CustomerKeyConfig, Key, KeyConfig, KeyRing, KeyRingConfig, Policy, Verifier, VerifierConfig,
};

const URL: &str = "https://certs.example/sp.pem";

thread_local! {
    /// The offset of the certificates' clock.
    static AHEAD: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

fn now() -> Instant {
    Instant::now() + AHEAD.get()
}

fn later(seconds: u64) {
    AHEAD.set(AHEAD.get() + Duration::from_secs(seconds));
}

/// The behaviour of the web server.
#[derive(Default)]
struct Web {
    /// Status, `Cache-Control` and file; silent without an answer.
    answer: Option<(u16, Option<&'static str>, String)>,
    asked: usize,
}

/// A provider with a certificate of an authority that the verifier trusts, and its web server.
struct World {
    dir: tempfile::TempDir,
    issuer: Issuer<'static, KeyPair>,
    key: Key,
    verifier: Verifier,
    web: Arc<Mutex<Web>>,
}

fn pair() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()
}

impl World {
    fn new(invalid: Policy) -> World {
        let dir = tempfile::tempdir().unwrap();
        let mut authority = CertificateParams::new(Vec::new()).unwrap();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = pair();
        let root_pem = authority.self_signed(&root).unwrap().pem();
        let issuer = Issuer::new(authority, root);
        let authorities = dir.path().join("root.pem");
        std::fs::write(&authorities, root_pem).unwrap();
        let config = VerifierConfig {
            trunks: Vec::new(),
            authorities: authorities.clone(),
            revocation: Default::default(),
            hosts: vec!["*.Example".into()],
            ca: None,
            missing: Policy::Pass,
            invalid,
        };
        let mut verifier = Verifier::new(&config).unwrap();
        let web = Arc::<Mutex<Web>>::default();
        let roots = tls::roots(Some(&authorities)).unwrap().roots;
        let mut certificates = Certificates::new(roots, None, &config.hosts, download(&web));
        (certificates.now, certificates.wait) = (now, Duration::from_secs(2));
        verifier.certificates = Arc::new(certificates);
        let (key, chain) = provider(&dir, &issuer);
        web.lock().answer = Some((200, None, chain));
        World { dir, issuer, key, verifier, web }
    }

    /// The provider gets a new key, whose certificate takes the place of the old one.
    fn renew(&mut self) {
        let (key, chain) = provider(&self.dir, &self.issuer);
        self.key = key;
        self.web.lock().answer.as_mut().unwrap().2 = chain;
    }

    fn serves(&self, status: u16, cache_control: Option<&'static str>) {
        let mut web = self.web.lock();
        let file = web.answer.take().map(|(_, _, file)| file).unwrap_or_default();
        web.answer = Some((status, cache_control, file));
    }

    fn asked(&self) -> usize {
        std::mem::take(&mut self.web.lock().asked)
    }

    fn signed(&self, age_s: u64, statement: &Statement<'_>) -> String {
        self.key.sign(unix_ms() / 1_000 - age_s, statement).unwrap()
    }

    async fn judge(&self, subject: &Subject) -> Verified {
        self.verifier.judge(subject).await
    }

    /// The verdict about an ordinary call.
    async fn verdict(&self) -> &'static str {
        let identity = self.signed(0, &caller("12025550101"));
        self.judge(&subject([identity])).await.verstat
    }
}

/// A key with a certificate of the authority.
fn provider(dir: &tempfile::TempDir, issuer: &Issuer<'_, KeyPair>) -> (Key, String) {
    let own = pair();
    let mut params = CertificateParams::new(vec!["sp.example".to_owned()]).unwrap();
    params.serial_number = Some(7.into());
    let chain = params.signed_by(&own, issuer).unwrap().pem();
    let path: PathBuf = dir.path().join("key.pem");
    std::fs::write(&path, own.serialize_pem()).unwrap();
    let key = Key::read(&KeyConfig { path, url: URL.to_owned() }, Arc::default()).unwrap();
    (key, chain)
}

fn download(web: &Arc<Mutex<Web>>) -> Download {
    let web = Arc::clone(web);
    Box::new(move |_| {
        let mut web = web.lock();
        web.asked += 1;
        let answer = web.answer.clone();
        Box::pin(async move {
            let Some((status, cache_control, file)) = answer else {
                return std::future::pending().await;
            };
            let mut response =
                HttpResponse { status, headers: Default::default(), body: file.into() };
            if let Some(value) = cache_control {
                response.headers.insert("cache-control", value.parse().unwrap());
            }
            Ok(response)
        })
    })
}

fn subject(identities: impl IntoIterator<Item = String>) -> Subject {
    Subject {
        id: sbc_contract::call_id::CallId(1),
        trunk: "one".into(),
        source: "192.0.2.1".parse().unwrap(),
        user: None,
        caller: "+12025550100".into(),
        caller_host: "x".into(),
        caller_name: "".into(),
        called: "+1-202-555-0101".into(),
        called_host: "y".into(),
        called_first: "+12025550101".into(),
        asserted: None,
        identities: identities.into_iter().map(Into::into).collect(),
        lookups: Vec::new(),
    }
}

fn caller(called: &str) -> Statement<'_> {
    Statement::Caller {
        attestation: Attestation::Partial,
        caller: "12025550100",
        called,
        origid: "1",
    }
}

fn diverted<'a>(from: &'a str, called: &'a str) -> Statement<'a> {
    Statement::Diverted { caller: "12025550100", from, called }
}

const PASSED: &str = "TN-Validation-Passed";
const FAILED: &str = "TN-Validation-Failed";
const NONE: &str = "No-TN-Validation";

#[tokio::test]
async fn rfc8224_a_signed_caller_is_believed_and_no_other() {
    let w = World::new(Policy::Refuse);
    let identity = w.signed(0, &caller("12025550101"));
    let good = w.judge(&subject([identity.clone()])).await;
    assert_eq!((good.verstat, good.attestation, good.refusal), (PASSED, Some('B'), None));
    assert_eq!(good.caller.as_deref(), Some("12025550100"));

    // The signature may be about the number in P-Asserted-Identity.
    let mut asserted = subject([identity.clone()]);
    (asserted.caller, asserted.asserted) = ("+1999".into(), Some("+12025550100".into()));
    assert_eq!(w.judge(&asserted).await.verstat, PASSED);

    let other = Subject { caller: "+12025550999".into(), ..subject([identity.clone()]) };
    assert_eq!(w.judge(&other).await.refusal, Some((438, "Invalid Identity Header")));
    let old = w.signed(100, &caller("12025550101"));
    assert_eq!(w.judge(&subject([old])).await.refusal, Some((403, "Stale Date")));
    let forged = identity.replacen(".ey", ".fy", 1);
    assert_ne!(w.judge(&subject([forged])).await.verstat, PASSED);
    let none = w.judge(&subject([])).await;
    assert_eq!((none.verstat, none.refusal), (NONE, None));
}

#[tokio::test]
async fn rfc8946_a_forwarded_call_is_valid_if_its_diversions_are_signed() {
    let w = World::new(Policy::Refuse);
    let call = |first: &str, called: &str, identities: &[&String]| Subject {
        called: called.into(),
        called_first: first.into(),
        ..subject(identities.iter().map(|identity| (*identity).clone()))
    };
    // The first number has rung before the call was forwarded.
    let first = w.signed(100, &caller("12025550101"));
    let second = w.signed(70, &diverted("12025550101", "12025550102"));
    let third = w.signed(0, &diverted("12025550102", "12025550103"));
    let whole = call("+12025550101", "+12025550103", &[&third, &first, &second]);
    let verdict = w.judge(&whole).await;
    assert_eq!((verdict.verstat, verdict.attestation), (PASSED, Some('B')));
    // A network may write the new number into To.
    let renamed = call("+12025550103", "+12025550103", &[&third, &first, &second]);
    assert_eq!(w.judge(&renamed).await.verstat, PASSED);
    let late = call("+12025550101", "+12025550102", &[&first, &second]);
    assert_eq!(w.judge(&late).await.refusal, Some((403, "Stale Date")));
    let broken = call("+12025550103", "+12025550103", &[&first, &third]);
    assert_eq!(w.judge(&broken).await.verstat, FAILED);
    // Nobody has signed the diversion. That proves neither a genuine call nor a copied signature.
    let fresh = w.signed(0, &caller("12025550101"));
    let unsigned = w.judge(&call("+12025550101", "+12025550102", &[&fresh])).await;
    assert_eq!((unsigned.verstat, unsigned.refusal), (NONE, None));
    let forged = second.replacen(".ey", ".fy", 1);
    let forged = w.judge(&call("+12025550101", "+12025550102", &[&fresh, &forged])).await;
    assert_ne!(forged.verstat, PASSED);

    let traced = KeyRing::default().traced(&[&third, &first, &second]);
    let wanted = Traced { caller: "12025550100".into(), called: "12025550103".into() };
    assert_eq!(traced, Some(wanted));
    assert_eq!(KeyRing::default().traced(&["x"]), None);
}

#[tokio::test]
async fn rfc9111_a_certificate_is_kept_as_long_as_its_server_says() {
    let w = World::new(Policy::Pass);
    for (cache_control, kept_s) in [
        (Some("public, max-age=300"), 300),
        (Some("MAX-AGE=\"20\""), 20),
        (None, 86_400),
        (Some("max-age=99999999"), 86_400),
    ] {
        w.serves(200, cache_control);
        assert_eq!((w.verdict().await, w.asked()), (PASSED, 1), "{cache_control:?}");
        later(kept_s - 10);
        assert_eq!((w.verdict().await, w.asked()), (PASSED, 0), "{cache_control:?}");
        later(11);
    }
    for never in ["no-store", "private, no-cache", "max-age=0", "max-age=soon"] {
        w.serves(200, Some(never));
        assert_eq!((w.verdict().await, w.verdict().await, w.asked()), (PASSED, PASSED, 2));
    }
}

#[tokio::test]
async fn a_renewed_certificate_at_the_same_url_is_noticed() {
    let mut w = World::new(Policy::Refuse);
    assert_eq!((w.verdict().await, w.asked()), (PASSED, 1));
    w.renew();
    assert_eq!((w.verdict().await, w.asked()), (PASSED, 1));
    // Signatures that fit no certificate do not make the SBC ask again and again.
    let old = w.signed(0, &caller("12025550101"));
    w.renew();
    for _ in 0..5 {
        assert_eq!(w.judge(&subject([old.clone()])).await.verstat, PASSED);
    }
    assert_eq!(w.asked(), 0);
    assert_eq!((w.verdict().await, w.verdict().await, w.asked()), (FAILED, FAILED, 0));
    later(11);
    assert_eq!((w.verdict().await, w.asked()), (PASSED, 1));
}

#[tokio::test]
async fn a_server_that_does_not_answer_makes_no_caller_invalid() {
    let mut w = World::new(Policy::Refuse);
    Arc::get_mut(&mut w.verifier.certificates).unwrap().wait = Duration::from_millis(20);
    w.web.lock().answer = None;
    let identity = w.signed(0, &caller("12025550101"));
    let call = subject([identity]);
    let first = w.judge(&call).await;
    assert_eq!((first.verstat, first.refusal), (NONE, None));
    // Further calls do not wait longer, and ask no second time.
    later(1);
    assert_eq!((w.judge(&call).await.verstat, w.asked()), (NONE, 1));

    let w = World::new(Policy::Refuse);
    for status in [500, 503, 429] {
        w.serves(status, None);
        let failed = w.judge(&call).await;
        assert_eq!((failed.verstat, failed.refusal, w.asked()), (NONE, None, 1), "{status}");
        later(11);
    }
    w.serves(404, None);
    assert_eq!(w.judge(&call).await.refusal, Some((436, "Bad Identity Info")));
}

#[tokio::test]
async fn rfc9111_4_2_4_a_certificate_counts_on_while_its_server_is_down() {
    let mut w = World::new(Policy::Refuse);
    w.serves(200, Some("max-age=5"));
    assert_eq!(w.verdict().await, PASSED);
    later(6);
    w.serves(503, None);
    assert_eq!(w.verdict().await, PASSED);
    // Unless the provider may have renewed it.
    w.renew();
    assert_eq!((w.verdict().await, w.verdict().await), (NONE, NONE));
    w.serves(200, None);
    later(11);
    assert_eq!(w.verdict().await, PASSED);
}

#[tokio::test]
async fn a_revoked_certificate_proves_nothing_even_if_it_is_kept() {
    let mut w = World::new(Policy::Refuse);
    let file = w.dir.path().join("crl");
    let revoke = |revoked: Vec<rcgen::RevokedCertParams>| {
        let list = rcgen::CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2020, 1, 1),
            next_update: rcgen::date_time_ymd(2100, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked,
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        std::fs::write(&file, list.signed_by(&w.issuer).unwrap().pem().unwrap()).unwrap();
    };
    revoke(Vec::new());
    let policy = revocation::Policy { files: vec![file.clone()], strict: true };
    let lists = tls::lists(&policy, Some(&w.dir.path().join("root.pem"))).unwrap();
    Arc::get_mut(&mut w.verifier.certificates).unwrap().lists = lists.clone();
    assert_eq!(w.verdict().await, PASSED);
    revoke(vec![rcgen::RevokedCertParams {
        serial_number: 7.into(),
        revocation_time: rcgen::date_time_ymd(2020, 1, 1),
        reason_code: None,
        invalidity_date: None,
    }]);
    lists.unwrap().refresh();
    let identity = w.signed(0, &caller("12025550101"));
    let refused = w.judge(&subject([identity])).await;
    assert_eq!((refused.refusal, w.asked()), (Some((437, "Unsupported Credential")), 1));
}

#[tokio::test]
async fn certificates_come_from_allowed_hosts_and_trusted_authorities() {
    let (w, other) = (World::new(Policy::Refuse), World::new(Policy::Refuse));
    let foreign = other.web.lock().answer.take().unwrap().2;
    let certificates = &w.verifier.certificates;
    assert!(certificates.trusted(foreign.as_bytes()).is_err());
    assert!(certificates.trusted(b"").is_err());
    w.web.lock().answer.as_mut().unwrap().2 = foreign;
    let identity = w.signed(0, &caller("12025550101"));
    let untrusted = w.judge(&subject([identity])).await;
    assert_eq!(untrusted.refusal, Some((437, "Unsupported Credential")));
    for (url, allowed) in [
        (URL, true),
        ("https://certs.example:443/a", true),
        ("https://CERTS.example:8443/a", true),
        ("https://certs.example:8444/a", false),
        ("http://certs.example:8443/a", false),
        ("http://certs.example/a", false),
        ("https://example/a", false),
        ("https://169.254.169.254/a", false),
        ("https://certs.example@evil.test/a", false),
        ("https://evil.test/certs.example", false),
    ] {
        assert_eq!(certificates.is_allowed(url), allowed, "{url}");
    }
}

#[test]
fn a_call_is_signed_with_the_key_of_its_tenant_its_trunk_its_class_or_the_provider() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("key.pem");
    std::fs::write(&path, pair().serialize_pem()).unwrap();
    let key = |url: &str| KeyConfig { path: path.clone(), url: url.to_owned() };
    let own = |sources: &[&str], tenants: &[&str], url| CustomerKeyConfig {
        sources: sources.iter().copied().map(Into::into).collect(),
        tenants: tenants.iter().copied().map(Into::into).collect(),
        key: key(url),
    };
    let customers = vec![
        own(&["resellers"], &[], "class"),
        own(&["acme"], &[], "trunk"),
        own(&[], &["a.example"], "tenant"),
    ];
    let mut config = KeyRingConfig { provider: Some(key("provider")), customers };
    let certificate = |config: &KeyRingConfig, trunk, class, tenant| {
        let ring = KeyRing::read(config, Arc::default()).unwrap();
        let value = ring.sign(Customer { trunk, class, tenant }, 1, &caller("2"))?;
        Some(sbc_contract::passport::read(&value).unwrap().url)
    };
    for (trunk, class, tenant, expected) in [
        ("acme", Some("resellers"), Some("A.example"), "tenant"),
        ("acme", Some("resellers"), Some("b.example"), "trunk"),
        ("beta", Some("resellers"), None, "class"),
        ("beta", None, None, "provider"),
    ] {
        assert_eq!(certificate(&config, trunk, class, tenant).as_deref(), Some(expected));
    }
    config.provider = None;
    assert_eq!(certificate(&config, "beta", None, None), None);
}
