//! Digest authentication of users.

use super::*;

pub(super) fn guarded() -> RegistrarPolicy {
    let auth = AuthPolicy {
        open: Vec::new(),
        ephemeral: None,
        remote: None,
        realm: "example.com".into(),
        algorithms: vec![Algorithm::Sha256, Algorithm::Md5],
        nonce_ttl: Duration::from_secs(300),
        key: NonceKey([7; 32]),
    };
    RegistrarPolicy { auth: Some(auth), ..policy() }
}

pub(super) fn answerer(answer: &RegistrarReply, user: &str, password: &str) -> Answerer {
    let account = Account { username: user.into(), realm: None, password: password.into() };
    Answerer::choose(header(answer, HeaderName::WwwAuthenticate).into_iter(), &account)
        .unwrap_or_else(|e| panic!("{e}"))
}

pub(super) fn authorized(answerer: &mut Answerer, extra: &str) -> String {
    let value = answerer.authorize("REGISTER", "sip:example.com", b"", "cn1");
    format!("Authorization: {value}\r\n{extra}")
}

#[test]
fn time_limited_credentials_let_a_browser_in_until_they_end() {
    let mut policy = guarded();
    if let Some(auth) = &mut policy.auth {
        let secrets = vec!["old".into(), "key".into()];
        auth.ephemeral = Some(Ephemeral { secrets, domains: vec!["example.com".into()] });
    }
    // Base64 of HMAC-SHA-1 with the key "key".
    for (name, password, status) in [
        ("9999999999:alice", "DUJsjVy1Zbw5Q1fCfANLmDG9aRM=", 200),
        ("9999999999:alice", "wrong", 401),
        ("9999999999:bob", "sGhP80S/GsnjGQ1w0hLEOzf8oRA=", 403),
        ("5:alice", "fQuehcSdsDXPYDBvJCrBPwHCzys=", 401),
    ] {
        let mut b = Bench::new(policy.clone());
        let challenge = b.register(CONTACT);
        let mut answerer = answerer(&challenge, name, password);
        let answer = b.register(&authorized(&mut answerer, CONTACT));
        assert_eq!(answer.status, status, "{name}");
        assert_eq!(answer.wrong_password, password == "wrong", "{name}");
    }
}

#[test]
fn time_limited_credentials_fit_no_name_of_a_locked_user_or_a_queue() {
    let ephemeral = Ephemeral { secrets: vec!["key".into()], domains: vec!["example.com".into()] };
    for tenants in [false, true] {
        let key = |name: &str| if tenants { format!("{name}@example.com") } else { name.into() };
        let mut users = Users::default();
        let aors = vec!["eve@example.com".into(), "e.smith@example.com".into()];
        assert!(users.insert(&key("eve"), User { aors, ..User::default() }));
        assert!(users.alias("+4940@example.com", "eve@example.com"));
        assert!(users.alias("+4950*@example.com", "eve@example.com"));
        assert!(users.insert_service(&key("600"), "600@example.com", None));
        let users = Arc::new(users);
        let mut policy = RegistrarPolicy { tenants, ..guarded() };
        policy.auth.as_mut().unwrap().ephemeral = Some(ephemeral.clone());
        for name in ["eve", "e.smith", "+4940", "+495012", "600", "alice"] {
            let is_open = name == "alice";
            assert_eq!(ephemeral.admits(&users, &key(name), tenants), is_open, "{name}");
            let mut b = Bench::new(policy.clone());
            let replays = Arc::new(Replays::new(64));
            b.registrar = Registrar::new(
                Arc::new(policy.clone()),
                users.clone(),
                replays,
                b.t0,
                UNIX_S * 1_000,
            );
            let (login, password) = ephemeral.issue(&key(name), UNIX_S + 60).unwrap();
            let mut answerer = answerer(&b.register(CONTACT), &login, &password);
            let answer = b.register(&authorized(&mut answerer, CONTACT));
            assert_eq!(answer.status, if is_open { 200 } else { 401 }, "{name} {tenants}");
        }
    }
}

#[test]
fn rfc8760_register_is_challenged_and_let_in_once_per_count() {
    let mut b = Bench::new(guarded());
    let challenge = b.register(CONTACT);
    assert_eq!(challenge.status, 401);
    let offers = header(&challenge, HeaderName::WwwAuthenticate);
    assert!(offers[0].contains("SHA-256") && offers[1].contains("MD5"), "{offers:?}");
    let mut good = answerer(&challenge, "alice", "secret");
    let first = authorized(&mut good, CONTACT);
    assert_eq!(b.register(&first).status, 200);
    let replay = b.register(&first);
    assert_eq!(replay.status, 401);
    assert!(header(&replay, HeaderName::WwwAuthenticate)[0].contains("stale=true"));
    let second = authorized(&mut good, CONTACT);
    assert_eq!(b.register(&second).status, 200);
    // Overheard credentials are useless from another source address.
    let third = authorized(&mut good, CONTACT);
    b.flow.remote = "203.0.113.66:5060".parse().unwrap();
    assert_eq!(b.register(&third).status, 401);
    b.flow.remote = "198.51.100.7:5060".parse().unwrap();
    b.run(301);
    let old = b.register(&third);
    assert!(header(&old, HeaderName::WwwAuthenticate)[0].contains("stale=true"));
}

#[test]
fn rfc3261_10_3_wrong_passwords_and_other_peoples_addresses() {
    let mut b = Bench::new(guarded());
    let challenge = b.register(CONTACT);
    for (user, password, status) in
        [("alice", "wrong", 401), ("mallory", "secret", 401), ("bob", "secret", 403)]
    {
        let extra = authorized(&mut answerer(&challenge, user, password), CONTACT);
        let answer = b.register(&extra);
        assert_eq!(answer.status, status, "{user}");
        assert!(!answer.headers.iter().any(|h| h.1.contains("stale=true")));
    }
    let extra = authorized(&mut answerer(&challenge, "bob", "secret"), CONTACT);
    let nobody = with_uri(
        "sip:example.com",
        "<sip:nobody@example.com>",
        &format!("CSeq: 1 REGISTER\r\nCall-ID: x\r\n{extra}"),
    );
    b.register(CONTACT);
    assert_eq!(b.send(&nobody).status, 401, "its count was used");
    let mut fresh = answerer(&b.register(CONTACT), "bob", "secret");
    fresh.authorize("REGISTER", "sip:example.com", b"", "cn");
    let extra = authorized(&mut fresh, CONTACT);
    let nobody = with_uri(
        "sip:example.com",
        "<sip:nobody@example.com>",
        &format!("CSeq: 1 REGISTER\r\nCall-ID: x\r\n{extra}"),
    );
    assert_eq!(b.send(&nobody).status, 404);
    let garbage = b.register("Authorization: Digest username=\"alice\r\n");
    assert_eq!(garbage.status, 400);
    assert!(b.registrar.bindings().is_empty());
}

#[test]
fn rfc3261_22_3_every_other_method_is_challenged_as_by_a_proxy() {
    let b = Bench::new(guarded());
    let methods = ["INVITE", "MESSAGE", "SUBSCRIBE", "PUBLISH", "REFER", "OPTIONS"];
    for (salt, method) in (0..).zip(methods) {
        let make = |from: &str, extra: &str| {
            let text = format!(
                "{method} sip:bob@example.com SIP/2.0\r\nVia: SIP/2.0/UDP h;branch=z9hG4bK1\r\n\
                 From: <{from}>;tag=1\r\nTo: <sip:bob@example.com>\r\nCall-ID: 1\r\n\
                 CSeq: 1 {method}\r\n{extra}Content-Length: 0\r\n\r\n"
            );
            sip::parse(Bytes::from(text), &Limits::default()).unwrap()
        };
        let plain = make("sip:alice@example.com", "");
        let challenge = b
            .registrar
            .authenticate_sender(&b.flow, &plain, b.now, (UNIX_S, salt), false, false)
            .unwrap_err();
        assert_eq!(challenge.status, 407, "{method}");
        let values = header(&challenge, HeaderName::ProxyAuthenticate);
        let account = Account {
            username: "alice".into(),
            realm: Some("example.com".into()),
            password: "secret".into(),
        };
        let mut answerer =
            Answerer::choose(values.into_iter(), &account).unwrap_or_else(|e| panic!("{e}"));
        for (from, expected) in [
            ("sip:alice@example.com", None),
            ("sip:+4930@example.com", None),
            ("sip:anonymous@anonymous.invalid", None),
            ("sip:bob@example.com", Some(403)),
        ] {
            let value = answerer.authorize(method, "sip:bob@example.com", b"", "cn");
            let message = make(from, &format!("Proxy-Authorization: {value}\r\n"));
            let result = b.registrar.authenticate_sender(
                &b.flow,
                &message,
                b.now,
                (UNIX_S, salt),
                false,
                false,
            );
            assert_eq!(result.err().map(|a| a.status), expected, "{method} {from}");
        }
    }
}

proptest! {
    /// After any sequence of operations the table agrees with a plain map, and it drains.
    #[test]
    fn agrees_with_a_map(steps in proptest::collection::vec((0u8..4, 0u8..6, 0u8..4, 0u64..80), 1..60)) {
        let mut b = Bench::new(RegistrarPolicy { contacts_max: 100, ..policy() });
        let mut model: std::collections::BTreeMap<(u8, u8), Instant> = Default::default();
        for (user, contact, what, wait) in steps {
            b.run(wait);
            let expires = [0, 60, 90, 120][usize::from(what)];
            b.cseq += 1;
            let rest = format!(
                "CSeq: {} REGISTER\r\nCall-ID: c\r\nContact: <sip:x@h{contact}>;expires={expires}\r\n",
                b.cseq
            );
            let to = format!("<sip:u{user}@example.com>");
            prop_assert_eq!(b.send(&with_uri("sip:example.com", &to, &rest)).status, 200);
            model.insert((user, contact), b.t0 + Duration::from_secs((b.now - b.t0).as_secs() + expires));
            for user in 0..4 {
                let mut expected: Vec<String> = model
                    .iter()
                    .filter(|(k, until)| k.0 == user && **until > b.now)
                    .map(|(k, _)| format!("sip:x@h{}", k.1))
                    .collect();
                let mut found = b.contacts(&format!("u{user}"));
                expected.sort();
                found.sort();
                prop_assert_eq!(found, expected);
            }
        }
        b.run(200);
        prop_assert!(b.registrar.bindings().is_empty());
        prop_assert_eq!(b.registrar.bindings().stats().bindings, 0);
    }
}
