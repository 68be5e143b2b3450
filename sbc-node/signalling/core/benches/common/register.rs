//! A core with a registrar and phones that register with digest: REGISTER, 401, REGISTER with
//! credentials, 200, as `cargo bench -p sbc-tests --bench registrar` sends them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_core::contract::{Config, Output, RegistrarConfig, ShardCore, WallClock};
use sbc_core::digest::{Account, Algorithm, Answerer, NonceKey};
use sbc_core::fixtures;
use sbc_core::guard::{Guard, GuardConfig};
use sbc_core::net::{Flow, InterfaceId, Transmit, Transport};
use sbc_core::registrar::{
    AuthPolicy, ChangedSettings, Flows, RegistrarPolicy, Replays, User, Users,
};
use sbc_core::routing::{RoutingConfig, Table, TrunkConfig};
use sbc_core::shard::Core;

use sbc_core::media::fake::FakeAnchor;

use crate::call::Meter;

/// Number of configured users.
const USERS: u32 = 5_000;
const SBC: ([u8; 4], u16) = ([127, 0, 0, 1], 5080);

fn config(now: Instant) -> Config {
    let interface =
        fixtures::interface(0, "load", vec![fixtures::listener(Transport::Udp, SBC.into())]);
    let phones = TrunkConfig {
        realm: "load".into(),
        users: true,
        ..TrunkConfig::new("phones", InterfaceId(0))
    };
    let routing = RoutingConfig { trunks: vec![phones], ..RoutingConfig::default() };
    let mut users = Users::default();
    for n in 0..USERS {
        let name = user(n);
        let ha1 = Algorithm::Md5.ha1(&name, "example.com", "secret");
        let aors = vec![format!("{name}@example.com").into()];
        users.insert(&name, User { md5: Some(ha1.into()), aors, ..User::default() });
    }
    let auth = AuthPolicy {
        realm: "example.com".into(),
        algorithms: vec![Algorithm::Md5],
        nonce_ttl: Duration::from_secs(300),
        open: Vec::new(),
        ephemeral: None,
        remote: None,
        key: NonceKey([7; 32]),
    };
    let policy = RegistrarPolicy {
        domains: vec!["example.com".into()],
        auth: Some(auth),
        keepalive: None,
        // A node without a cluster.
        replicated: false,
        ..RegistrarPolicy::default()
    };
    let trusted = vec!["127.0.0.0/8".parse().expect("a network")];
    let guard = Guard::new(GuardConfig { trusted, ..GuardConfig::default() }, now);
    let routing = Arc::new(Table::build(routing, None, now).expect("a routing table"));
    Config {
        guard: Some(Arc::new(guard)),
        registrar: Some(RegistrarConfig {
            queues: Arc::default(),
            policy: Arc::new(policy),
            users: Arc::new(users),
            replays: Arc::new(Replays::new(1 << 16)),
            settings: Arc::new(ChangedSettings::new(1_000)),
            flows: Arc::new(Flows::new(1_000)),
            trunks: vec!["phones".into()],
        }),
        ..fixtures::config(vec![interface], routing)
    }
}

fn user(n: u32) -> String {
    format!("user{n:07}")
}

fn register(n: u32, cseq: u32, authorization: &str) -> Bytes {
    let name = user(n);
    Bytes::from(format!(
        "REGISTER sip:example.com SIP/2.0\r\n\
         Via: SIP/2.0/UDP 127.0.0.1:40000;branch=z9hG4bK{n:x}-{cseq:x};rport\r\nMax-Forwards: 70\r\n\
         From: <sip:{name}@example.com>;tag=a{n:x}\r\nTo: <sip:{name}@example.com>\r\n\
         Call-ID: {n:08x}-3c26700c-1a2b3c4d@127.0.0.1\r\nCSeq: {cseq} REGISTER\r\n\
         Contact: <sip:{name}@127.0.0.1:40000;ob>\r\nExpires: 3600\r\n\
         User-Agent: bench\r\n{authorization}Content-Length: 0\r\n\r\n"
    ))
}

/// The core and its clock.
pub(crate) struct Bench<M> {
    core: Core,
    anchor: FakeAnchor,
    now: Instant,
    pub(crate) meter: M,
}

impl<M: Meter> Bench<M> {
    pub(crate) fn new(meter: M) -> Self {
        let now = Instant::now();
        let clock = WallClock::new(now, 1_700_000_000_000);
        let core = Core::new(Arc::new(config(now)), [1; 32], clock);
        Bench { core, anchor: FakeAnchor::stateless(Vec::new()), now, meter }
    }

    /// Handles a batch of messages as a shard does: the guard first, then the core. Returns the
    /// responses.
    fn ask(&mut self, messages: Vec<Bytes>) -> Vec<String> {
        let flow = Flow {
            interface: InterfaceId(0),
            transport: Transport::Udp,
            local: SocketAddr::from(SBC),
            remote: SocketAddr::from(([127, 0, 0, 1], 40_000)),
            conn: None,
        };
        let (core, anchor, now) = (&mut self.core, &mut self.anchor, self.now);
        let mut answers = Vec::with_capacity(messages.len());
        self.meter.run(|| {
            assert!(messages.iter().all(|_| core.accepts_data(now, &flow)));
            core.handle_messages(now, messages.into_iter().map(|data| (flow, data)), anchor);
            while let Some(output) = core.poll() {
                if let Output::Transmit(Transmit { data, .. }) = output {
                    answers.push(data);
                }
            }
            core.deadline()
        });
        let text = |data: Bytes| String::from_utf8(data.to_vec()).expect("text");
        answers.into_iter().map(text).collect()
    }

    /// Makes `together` registrations in one batch, from number `first` on: the request without
    /// credentials, then the one with them.
    pub(crate) fn register(&mut self, first: u32, together: u32) {
        self.now += Duration::from_micros(500) * together;
        let numbers = || (first..first + together).map(|n| (n % USERS, n / USERS));
        let asked = numbers().map(|(user, round)| register(user, round * 2 + 1, "")).collect();
        let challenges = self.ask(asked);
        let answers = numbers().zip(&challenges).map(|((user_number, round), challenge)| {
            assert!(challenge.starts_with("SIP/2.0 401 "), "{challenge}");
            let username = user(user_number);
            let account =
                Account { username, realm: Some("example.com".into()), password: "secret".into() };
            let offers = challenge.lines().filter_map(|l| l.strip_prefix("WWW-Authenticate: "));
            let mut answerer = Answerer::choose(offers, &account).expect("a challenge");
            let value = answerer.authorize("REGISTER", "sip:example.com", b"", "c0ffee");
            register(user_number, round * 2 + 2, &format!("Authorization: {value}\r\n"))
        });
        let answers = answers.collect();
        let done = self.ask(answers);
        assert_eq!(done.len(), challenges.len());
        assert!(done.iter().all(|ok| ok.starts_with("SIP/2.0 200 ")), "{done:?}");
    }
}
