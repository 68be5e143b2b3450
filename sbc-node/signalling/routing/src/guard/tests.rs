//! The guard as a whole: from the first datagram to the ban and its end.

use super::*;
use crate::net::{InterfaceId, Transport};

fn flow(remote: &str) -> Flow {
    Flow {
        interface: InterfaceId(0),
        transport: Transport::Udp,
        local: "203.0.113.1:5060".parse().unwrap(),
        remote: remote.parse().unwrap(),
        conn: None,
    }
}

fn facts<'a>(flow: &'a Flow, method: &'a str, agent: &'a str) -> RequestFacts<'a> {
    RequestFacts {
        open_trunk: None,
        flow,
        method,
        trunk: None,
        aor: "a@b",
        ruri_user: "100",
        fingerprint: Fingerprint { user_agent: agent.as_bytes(), ..Fingerprint::default() },
        in_dialog: false,
        emergency: false,
        is_under_ban: false,
    }
}

fn config() -> GuardConfig {
    GuardConfig {
        pike: PikeConfig { density: 30, ..PikeConfig::default() },
        trusted: vec!["10.0.0.0/8".parse().unwrap()],
        scanners: Scanners::usual(),
        ..GuardConfig::default()
    }
}

#[test]
fn a_flood_becomes_a_ban_and_the_ban_ends() {
    let t0 = Instant::now();
    let guard = Guard::new(config(), t0);
    let bad = flow("192.0.2.66:5060");
    let passed = (0..1_000).filter(|_| guard.datagram(t0, &bad) == Verdict::Pass).count();
    assert!((30..90).contains(&passed), "{passed}");
    let banned = Verdict::Drop(Reason::Banned(BanReason::Flood));
    assert_eq!(guard.datagram(t0, &bad), banned);
    let Some(BanEvent::Added(ban)) = guard.poll() else { panic!("no event") };
    assert_eq!((ban.net.to_string().as_str(), &*ban.by), ("192.0.2.66", "pike"));
    let end = t0 + Duration::from_secs(300);
    assert_eq!(guard.deadline(), Some(end));
    guard.tick(end);
    assert!(matches!(guard.poll(), Some(BanEvent::Removed { expired: true, .. })));
    assert_eq!(guard.datagram(end, &bad), Verdict::Pass);
}

#[test]
fn trusted_sources_are_neither_counted_nor_banned() {
    let t0 = Instant::now();
    let guard = Guard::new(config(), t0);
    let trusted = flow("10.1.2.3:5060");
    assert!((0..10_000).all(|_| guard.datagram(t0, &trusted) == Verdict::Pass));
    assert_eq!(guard.request(t0, &facts(&trusted, "OPTIONS", "friendly-scanner")), Verdict::Pass);
    for n in 0..100 {
        guard.auth_failed(t0, trusted.remote.ip());
        guard.unknown_user(t0, trusted.remote.ip(), &n.to_string());
    }
    assert_eq!((guard.poll(), guard.sizes()), (None, (0, 0)));
}

#[test]
fn the_two_modes_of_pike() {
    let t0 = Instant::now();
    let bad = flow("192.0.2.66:5060");
    let mode = |pike_mode| Guard::new(GuardConfig { pike_mode, ban_for: None, ..config() }, t0);
    let requests = mode(PikeMode::Requests);
    assert!((0..1_000).all(|_| requests.datagram(t0, &bad) == Verdict::Pass));
    let invite = facts(&bad, "INVITE", "phone");
    assert!((0..1_000).any(|_| requests.request(t0, &invite) == Verdict::Drop(Reason::Flood)));
    assert!(requests.bans(t0).is_empty());
    let off = mode(PikeMode::Off);
    assert!((0..1_000).all(|_| off.datagram(t0, &bad) == Verdict::Pass));
    assert!((0..1_000).all(|_| off.request(t0, &invite) == Verdict::Pass));
}

#[test]
fn ipv6_floods_are_banned_by_prefix() {
    let t0 = Instant::now();
    let guard = Guard::new(config(), t0);
    for n in 0..1_000 {
        guard.datagram(t0, &flow(&format!("[2001:db8::{n:x}]:5060")));
    }
    let Some(BanEvent::Added(ban)) = guard.poll() else { panic!("no event") };
    assert_eq!(ban.net.to_string(), "2001:db8::/64");
}

#[test]
fn scanners_and_guessers_are_banned() {
    let t0 = Instant::now();
    let guard = Guard::new(config(), t0);
    let scanner = flow("192.0.2.1:5060");
    let verdict = guard.request(t0, &facts(&scanner, "OPTIONS", "friendly-scanner"));
    assert_eq!(verdict, Verdict::Drop(Reason::Scanner));
    assert_eq!(guard.datagram(t0, &scanner), Verdict::Drop(Reason::Banned(BanReason::Scanner)));
    let guesser = flow("192.0.2.2:5060");
    for user in 100..108 {
        assert_eq!(guard.datagram(t0, &guesser), Verdict::Pass);
        guard.unknown_user(t0, guesser.remote.ip(), &user.to_string());
    }
    assert_eq!(guard.datagram(t0, &guesser), Verdict::Drop(Reason::Banned(BanReason::Dictionary)));
    let by = guard.find(t0, guesser.remote.ip()).unwrap().by;
    assert_eq!(&*by, "dictionary: 8 unknown users within 300 s");
    assert!(guard.lift(&"192.0.2.2".parse().unwrap()));
    assert_eq!(guard.datagram(t0, &guesser), Verdict::Pass);
}

#[test]
fn access_lists_and_rate_limits_answer_by_policy() {
    let t0 = Instant::now();
    let rule = |methods: &[&str], access| AccessRule {
        sources: vec!["198.51.100.0/24".parse().unwrap()],
        transports: vec![],
        countries: CountryRule::All,
        methods: methods.iter().map(|m| (*m).into()).collect(),
        access,
    };
    let limit = |over, method: &str| RateLimit {
        key: RateKey::Source,
        methods: vec![method.into()],
        algorithm: Algorithm::Bucket { per_second: 0.1, burst: 1 },
        over,
        cluster: false,
    };
    let guard = Guard::new(
        GuardConfig {
            access: vec![AccessList {
                rules: vec![rule(&["MESSAGE"], Access::Reject), rule(&[], Access::Allow)],
                otherwise: Access::Drop,
            }],
            limits: vec![
                limit(OverLimit::Unavailable, "INVITE"),
                limit(OverLimit::Silence, "OPTIONS"),
                limit(OverLimit::Forbidden, "REGISTER"),
            ],
            ..config()
        },
        t0,
    );
    assert_eq!(guard.datagram(t0, &flow("192.0.2.1:5060")), Verdict::Drop(Reason::Access));
    let good = flow("198.51.100.7:5060");
    assert_eq!(guard.datagram(t0, &good), Verdict::Pass);
    let ask = |method: &str| guard.request(t0, &facts(&good, method, ""));
    let rule = RefusingRule::InterfaceAccess(Some(0));
    assert_eq!(ask("MESSAGE"), reject(403, None, Reason::Access, rule));
    let grounds = guard.grounds(rule, &good, "").to_string();
    assert_eq!(grounds, "rule 1 of the interface, source 198.51.100.0/24, methods MESSAGE");
    for method in ["INVITE", "OPTIONS", "REGISTER"] {
        assert_eq!(ask(method), Verdict::Pass);
    }
    let rule = RefusingRule::RateLimit(0);
    assert_eq!(ask("INVITE"), reject(503, Some(11), Reason::RateLimit, rule));
    let limit = guard.grounds(rule, &good, "").limit.unwrap();
    assert_eq!([limit.setting, &limit.value, &limit.of], ["per-second", "0.1", "guard.limit 1"]);
    assert_eq!(ask("OPTIONS"), Verdict::Drop(Reason::RateLimit));
    assert_eq!(ask("REGISTER"), reject(403, None, Reason::RateLimit, RefusingRule::RateLimit(2)));
    let in_dialog = RequestFacts { in_dialog: true, ..facts(&good, "INVITE", "") };
    assert_eq!(guard.request(t0, &in_dialog), Verdict::Pass);
}

#[test]
fn a_trunk_has_its_rate_though_its_sources_are_trusted() {
    let t0 = Instant::now();
    let limit = |key| RateLimit {
        key,
        methods: vec![],
        algorithm: Algorithm::Bucket { per_second: 0.1, burst: 1 },
        over: OverLimit::Forbidden,
        cluster: false,
    };
    let trusted = vec!["198.51.100.0/24".parse().unwrap()];
    let limits = vec![limit(RateKey::Source), limit(RateKey::Trunk)];
    let guard = Guard::new(GuardConfig { trusted, limits, ..config() }, t0);
    let flow = flow("198.51.100.7:5060");
    let of = |trunk| RequestFacts { trunk, ..facts(&flow, "INVITE", "") };
    assert_eq!(guard.request(t0, &of(Some((1, "carrier")))), Verdict::Pass);
    let over = reject(403, None, Reason::RateLimit, RefusingRule::RateLimit(1));
    assert_eq!(guard.request(t0, &of(Some((1, "carrier")))), over);
    assert!((0..9).all(|_| guard.request(t0, &of(None)) == Verdict::Pass));
}

#[test]
fn handshakes_are_limited_by_source_and_in_all() {
    let t0 = Instant::now();
    let limits = |handshakes_per_second, handshakes_per_source| GuardConfig {
        handshakes_per_second,
        handshakes_per_source,
        ..config()
    };
    let guard = Guard::new(limits(10, 4), t0);
    let passed = |from: &str| {
        let flow = flow(from);
        (0..100).filter(|_| guard.handshake(t0, &flow, || false) == Verdict::Pass).count()
    };
    assert_eq!(passed("192.0.2.1:1"), 20);
    assert_eq!(passed("192.0.2.1:2"), 0);
    assert_eq!(passed("[2001:db8::1]:1"), 20);
    assert_eq!(passed("[2001:db8::2]:1"), 0, "of the same prefix");
    assert_eq!(passed("192.0.2.2:1"), 10, "what is left of all");
    assert_eq!(passed("10.0.0.1:1"), 100, "trusted");
    assert_eq!(guard.handshake(t0, &flow("192.0.2.9:1"), || true), Verdict::Pass, "a trunk");
    let dropped = guard.counts().dropped().find(|(r, _)| *r == Reason::Handshake);
    assert_eq!(dropped.unwrap().1, 450);
    guard.configure(limits(0, 0), t0);
    assert_eq!(passed("192.0.2.2:1"), 100);
}

#[test]
fn an_emergency_number_hides_no_scanner_that_has_not_registered() {
    let t0 = Instant::now();
    let guard = Guard::new(config(), t0);
    let call = |from| {
        let invite = RequestFacts { emergency: true, ..facts(from, "INVITE", "friendly-scanner") };
        assert!(guard.reads(&invite));
        guard.request(t0, &invite)
    };
    let stranger = flow("192.0.2.1:5060");
    let phone = flow("192.0.2.2:5060");
    guard.registered(t0, &phone, t0 + Duration::from_secs(60));
    assert_eq!(call(&stranger), Verdict::Drop(Reason::Scanner));
    assert_eq!(call(&phone), Verdict::Pass);
}

#[test]
fn emergency_calls_pass_rate_limits() {
    let t0 = Instant::now();
    let limit = RateLimit {
        key: RateKey::All,
        methods: vec![],
        algorithm: Algorithm::Bucket { per_second: 0.1, burst: 1 },
        over: OverLimit::Silence,
        cluster: false,
    };
    let guard = Guard::new(GuardConfig { limits: vec![limit], ..config() }, t0);
    let from = flow("192.0.2.1:5060");
    let call = |emergency| {
        guard.request(t0, &RequestFacts { emergency, ..facts(&from, "INVITE", "phone") })
    };
    assert_eq!(call(false), Verdict::Pass);
    assert_eq!(call(false), Verdict::Drop(Reason::RateLimit));
    assert_eq!(call(true), Verdict::Pass);
}

#[test]
fn ipv6_sources_are_counted_by_their_prefix() {
    let t0 = Instant::now();
    let limit = RateLimit {
        key: RateKey::Source,
        methods: vec![],
        algorithm: Algorithm::Bucket { per_second: 0.1, burst: 5 },
        over: OverLimit::Forbidden,
        cluster: false,
    };
    let guard = Guard::new(GuardConfig { limits: vec![limit], ..config() }, t0);
    let passed = (0..100u32).filter(|n| {
        let flow = flow(&format!("[2001:db8::{n:x}]:5060"));
        guard.request(t0, &facts(&flow, "INVITE", "phone")) == Verdict::Pass
    });
    assert_eq!(passed.count(), 5);
    // Changing the address for each password or for each user does not avoid the ban.
    for net in 1..=2u32 {
        for n in 0..20u32 {
            let source = format!("2001:db8:{net}::{n:x}").parse().unwrap();
            match net {
                1 => guard.auth_failed(t0, source),
                _ => guard.unknown_user(t0, source, &n.to_string()),
            }
        }
        let Some(BanEvent::Added(ban)) = guard.poll() else { panic!("no ban") };
        assert_eq!(ban.net.to_string(), format!("2001:db8:{net}::/64"));
        while guard.poll().is_some() {}
    }
    // A good password of one address clears the failures of its neighbours.
    for n in 0..100u32 {
        let source = |n: u32| format!("2001:db8:3::{n:x}").parse().unwrap();
        guard.auth_failed(t0, source(n));
        guard.auth_succeeded(source(n + 1));
    }
    assert_eq!(guard.poll(), None);
}

#[test]
fn a_list_of_bans_that_ends_is_taken_out_in_pieces() {
    let t0 = Instant::now();
    let guard = Guard::new(config(), t0);
    let until = Some(t0 + Duration::from_secs(1));
    for n in 0..1_000u32 {
        let net = Cidr::host(IpAddr::from((0xc000_0000 + n).to_be_bytes()));
        let ban = Ban { net, reason: BanReason::Manual, by: "list".into(), until, shared: true };
        guard.ban(ban).unwrap();
    }
    let changes = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&changes);
    guard.on_change(Box::new(move || {
        counted.fetch_add(1, Ordering::Relaxed);
    }));
    guard.tick(t0 + Duration::from_secs(1));
    assert_eq!((guard.banned(), changes.load(Ordering::Relaxed)), (0, 4));
}

/// A guard that knows `office` by a login, and has banned `net` for guessing.
fn with_banned_office(now: Instant, office: &Flow, net: &str) -> Guard {
    let guard = Guard::new(config(), now);
    guard.note_known_host(now, office.remote.ip());
    guard.ban(ban_of(net, BanReason::Dictionary)).unwrap();
    guard
}

fn ban_of(net: &str, reason: BanReason) -> Ban {
    Ban { net: net.parse().unwrap(), reason, by: "test".into(), until: None, shared: false }
}

/// A request with the credentials of a login that no registrar has accepted.
fn guess(method: &str, to_params: &str) -> crate::sip::Message {
    let text = format!(
        "{method} sip:b@example.com SIP/2.0\r\nVia: SIP/2.0/UDP 192.0.2.1;branch=z9hG4bK1\r\n\
         From: <sip:a@example.com>;tag=1\r\nTo: <sip:b@example.com>{to_params}\r\nCall-ID: 1\r\n\
         CSeq: 1 {method}\r\nMax-Forwards: 70\r\nAuthorization: Digest username=\"a\"\r\n\r\n"
    );
    crate::sip::parse(text.into(), &crate::sip::Limits::default()).unwrap()
}

#[test]
fn a_manual_ban_of_a_network_overrides_the_partial_ban_of_an_office_in_it() {
    let (t0, office) = (Instant::now(), flow("192.0.2.1:5060"));
    let guard = with_banned_office(t0, &office, "192.0.2.1");
    assert_eq!(guard.datagram(t0, &office), Verdict::Pass);
    guard.ban(ban_of("192.0.2.0/24", BanReason::Manual)).unwrap();
    assert_eq!(guard.datagram(t0, &office), Verdict::Drop(Reason::Banned(BanReason::Manual)));
}

#[test]
fn the_automatic_ban_of_a_larger_network_stops_the_guesses_of_an_office_in_it() {
    let (t0, office) = (Instant::now(), flow("[2001:db8:0:7::1]:5060"));
    let guard = with_banned_office(t0, &office, "2001:db8::/48");
    let verdict = guard.request_under_ban(t0, &office, &guess("REGISTER", ""), false, || false);
    assert_eq!(verdict, Some(Verdict::Drop(Reason::Banned(BanReason::Dictionary))));
}

#[test]
fn a_partial_ban_limits_the_guesses_inside_a_call_through_the_proxy() {
    let (t0, office) = (Instant::now(), flow("192.0.2.1:5060"));
    for (method, is_proxied, expected) in
        [("INFO", true, 10), ("ACK", true, 50), ("INFO", false, 50)]
    {
        let guard = with_banned_office(t0, &office, "192.0.2.1");
        let request = guess(method, ";tag=2");
        let verdicts =
            (0..50).map(|_| guard.request_under_ban(t0, &office, &request, is_proxied, || false));
        assert_eq!(verdicts.filter(|it| *it == Some(Verdict::Pass)).count(), expected, "{method}");
    }
}
