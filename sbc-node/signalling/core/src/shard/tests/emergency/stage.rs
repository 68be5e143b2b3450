//! A node in one mode and one state. B is the known caller, C a stranger, and A the only carrier.

use std::sync::Arc;
use std::time::Duration;

use super::super::basic::{SDP_A, SDP_B, b_request, sdp};
use super::super::cache::{cache_settings, grant, resolve};
use super::super::hoster::{acknowledge, last_status, received, route, to};
use super::super::scripts::{self, Verdict, script};
use super::super::world::*;
use super::super::{user_directory, users};
use super::{Mode, State};
use crate::consult::{Consulting, Decision};
use crate::contract::{Command, Dial, Input, RegistrarConfig, ShardCore};
use crate::guard::{
    Algorithm, FraudProfile, Guard, GuardConfig, OverLimit, Overload, OverloadConfig, RateKey,
    RateLimit, Threshold,
};
use crate::net::{self, ConnId, Flow, Target, Transport};
use crate::registrar::{DirectoryReply, RemotePolicy, UpstreamMode, User, Users};
use crate::routing::{
    CoreRegistrar, Field, ImsPolicy, ProbePolicy, RecordMode, RecordPolicy, RedirectWith,
    RouteMatch, Transfers, Translation,
};
use crate::script::Hook;
use crate::servers::Server;
use crate::sip::{HeaderName, Message};

pub(super) const ORDINARY: &str = "sip:+4989777@example.com";
/// Its reserve has room for the two calls of a click-to-dial.
const CALLS_MAX: usize = 11;
const TRANSACTIONS_MAX: usize = 100;

pub(super) struct Stage {
    pub(super) w: World,
    /// The From and further headers of the next INVITE.
    pub(super) from: &'static str,
    pub(super) headers: &'static str,
    /// The flow of the known caller.
    pub(super) flow: Flow,
    mode: Mode,
    /// The address in Contact, if it is not that of the flow.
    contact: Option<&'static str>,
    is_directory_down: bool,
    /// The INVITE of the call that the phone transfers.
    call: Option<Message>,
}

impl Stage {
    pub(super) fn new(mode: Mode, state: State) -> Stage {
        Stage::with_contact(mode, state, None)
    }

    pub(super) fn with_contact(mode: Mode, state: State, contact: Option<&'static str>) -> Stage {
        let mut stage = Stage {
            w: settings(mode).begin(),
            from: "<sip:bob@example.com>",
            headers: "",
            flow: Who::B.flow(),
            mode,
            contact,
            is_directory_down: false,
            call: None,
        };
        // A call keeps the settings of its trunk, so the transferor must be prepaid from the start.
        stage.configure(if state == State::NoCredit { state } else { State::Healthy });
        stage.prepare_caller();
        stage.configure(state);
        stage.enter(state);
        stage.w.seen.clear();
        stage
    }

    /// Whether an INVITE has reached the carrier, or the caller has been redirected to it.
    pub(super) fn is_carrier_reached(&self) -> bool {
        let is_redirected = |who| last_status(&self.w, who) == Some(302);
        self.carriers_invite().is_some() || is_redirected(Who::B) || is_redirected(Who::C)
    }

    pub(super) fn guard(&self) -> Arc<Guard> {
        self.w.config.guard.clone().unwrap()
    }

    pub(super) fn carriers_invite(&self) -> Option<Message> {
        let is_invite =
            |it: &Message| it.as_bytes().starts_with(b"INVITE") && it.to_tag().is_none();
        received(&self.w, Who::A).into_iter().rfind(is_invite)
    }

    pub(super) fn caller_calls(&mut self, uri: &str) {
        if let Some(invite) = &self.call {
            let refer_to = format!("Refer-To: <{uri}>\n");
            let refer = b_request(&mut self.w, invite, "phone", "REFER", 1, &refer_to);
            self.w.says(Who::B, &refer);
        } else if self.mode == Mode::ClickToDial {
            let to = uri.trim_start_matches("sip:").into();
            if self.w.dial(&Dial { user: "bob@example.com".into(), to }).is_ok() {
                self.phone_answers();
            }
        } else {
            self.sends(self.flow, "INVITE", uri, "secret");
        }
    }

    /// The caller sends a request in the dialog of `ok`, with a CSeq that is `later` than that of its INVITE.
    pub(super) fn sends_in_dialog(&mut self, ok: &Message, method: &str, later: u32, rest: &str) {
        let text = format!(
            "{method} {} SIP/2.0\nVia: SIP/2.0/UDP {};branch={};rport\nMax-Forwards: 70\n\
             From: {}\nTo: {}\nCall-ID: {}\nCSeq: {} {method}\nContact: <sip:bob@{1}>\n{rest}",
            ok.contact().unwrap().unwrap().uri_str,
            self.flow.remote,
            self.w.branch(),
            ok.header(HeaderName::From).unwrap(),
            ok.header(HeaderName::To).unwrap(),
            ok.call_id().unwrap(),
            ok.cseq().unwrap().number + later,
        );
        self.w.input(Input::Message { flow: self.flow, data: wire_form(&text).into() });
    }

    /// The stranger uses the caller's name, but has neither its address nor its password.
    pub(super) fn stranger_calls(&mut self, uri: &str) {
        self.headers = "Resource-Priority: esnet.0\n";
        self.sends(Who::C.flow(), "INVITE", uri, "guessed");
    }

    /// Sends a request outside dialogs, and answers its challenge.
    pub(super) fn sends(&mut self, flow: Flow, method: &str, uri: &str, password: &str) {
        let who = if flow.remote.ip() == Who::C.addr().ip() { Who::C } else { Who::B };
        let call_id = self.w.branch();
        let to = if method == "REGISTER" { "sip:bob@example.com" } else { uri };
        let body = if method == "INVITE" { sdp(SDP_B) } else { String::new() };
        let mut credentials = String::new();
        for seq in 1..=2 {
            let text = format!(
                "{method} {uri} SIP/2.0\nVia: SIP/2.0/{} {};branch={};rport\nMax-Forwards: 70\n\
                 From: {};tag=b\nTo: <{to}>\nCall-ID: {call_id}\nCSeq: {seq} {method}\n\
                 Contact: <sip:bob@{}>\nP-Asserted-Identity: <tel:+4930111>\n{credentials}{}{body}",
                flow.transport.via_token(),
                flow.remote,
                self.w.branch(),
                self.from,
                self.contact.map_or(flow.remote.to_string(), str::to_owned),
                self.headers,
            );
            self.w.forget(who);
            if !self.w.core.accepts_data(self.w.now, &flow) {
                return;
            }
            self.w.input(Input::Message { flow, data: wire_form(&text).into() });
            self.directory_answers();
            resolve(&mut self.w);
            let Some(reply) = self.w.next(who) else { return };
            let (challenge, header) = match reply.status() {
                Some(401) => (HeaderName::WwwAuthenticate, "Authorization"),
                Some(407) => (HeaderName::ProxyAuthenticate, "Proxy-Authorization"),
                _ => return,
            };
            let value =
                users::challenged(&reply, challenge, password).authorize(method, uri, b"", "cn");
            credentials = format!("{header}: {value}\n");
        }
    }

    fn directory_answers(&mut self) {
        while let Some((id, _)) = self.w.asked.pop() {
            let found = match self.is_directory_down {
                true => DirectoryReply::Unavailable,
                false => DirectoryReply::User(user_directory::bob()),
            };
            self.w.input(Input::UserFound { id, found });
        }
    }

    fn phone_answers(&mut self) -> Option<Message> {
        let invite = received(&self.w, Who::B).into_iter().rfind(Message::is_request)?;
        self.w.answer(Who::B, &invite, 200, "phone", &sdp(SDP_B));
        Some(invite)
    }

    /// Registers the phone of a mode, and sets up the call that it will transfer.
    fn prepare_caller(&mut self) {
        if self.w.config.registrar.is_none() {
            return;
        }
        self.sends(self.flow, "REGISTER", "sip:example.com", "secret");
        if matches!(self.mode, Mode::CachedPhone | Mode::ImsPhone) {
            let register = self.w.expect(Who::A, "REGISTER");
            grant(&mut self.w, &register, 3_600);
        }
        assert_eq!(last_status(&self.w, Who::B), Some(200), "{}", self.w.ladder);
        if self.mode == Mode::Transfer {
            self.w.a_invites(&sdp(SDP_A));
            self.call = Some(self.phone_answers().unwrap());
            acknowledge(&mut self.w, Who::A);
        }
    }

    /// Puts the configuration for a state in force. The registrations stay.
    fn configure(&mut self, state: State) {
        let mut settings = settings(self.mode);
        settings.registrar = self.w.config.registrar.clone();
        apply(state, &mut settings, &self.w);
        // A guard outlives configurations, and knows the phone from its registration.
        if state != State::RateLimit && state != State::Fraud && self.w.config.guard.is_some() {
            settings.guard = self.w.config.guard.clone();
        }
        let mut config = settings.config(self.w.now);
        config.interfaces.iter_mut().for_each(|interface| interface.mode = settings.pbx.mode);
        self.w.config = Arc::new(config);
        self.w.input(Input::Configure(self.w.config.clone()));
    }

    /// Brings about the part of a state that no configuration has.
    fn enter(&mut self, state: State) {
        let table = self.w.config.routing.clone();
        let carrier = table.trunk_by_name("pbx").unwrap();
        let now = self.w.now;
        match state {
            State::CarrierPaused => {
                let target = Target::new(Transport::Udp, Who::A.addr());
                self.w.core.routing().learn(now, carrier, 0, &[target]);
                let until = now + Duration::from_secs(300);
                table.servers().close(now, Server::new(INSIDE, &target), until);
            }
            State::CarrierDown => {
                let policy = ProbePolicy { down_after: 1, ..ProbePolicy::default() };
                carrier.peer_health(0).unwrap().probed(&policy, false).unwrap();
            }
            State::CarrierDisabled => carrier.set_enabled(false),
            State::NoShare => table.share_limits(),
            State::CallerBlocked => {
                table.rows().blocked.insert("+4930111".parse().unwrap()).unwrap();
            }
            State::CallTableFull | State::RateLimit => {
                for _ in 0..CALLS_MAX {
                    self.sends(self.flow, "INVITE", "sip:+4989111@example.com", "secret");
                }
            }
            State::TransactionTableFull => {
                for _ in 0..TRANSACTIONS_MAX {
                    self.sends(self.flow, "MESSAGE", ORDINARY, "secret");
                }
            }
            State::Draining => self.w.input(Input::Command(Command::Drain(true))),
            State::NoMajority => {
                self.w.hold_stores = true;
                self.w.input(Input::Command(Command::MajorityLost(now)));
            }
            State::DirectoryDown => {
                self.is_directory_down = true;
                // The cached password expires, without a turn for the keepalives.
                self.w.now += Duration::from_secs(61);
            }
            State::Banned | State::BannedAtNewPort => {
                for who in [Who::B, Who::C] {
                    (0..20).for_each(|_| self.guard().auth_failed(now, who.addr().ip()));
                }
                if state == State::BannedAtNewPort {
                    self.flow.remote.set_port(40_000);
                }
            }
            State::Flooded => {
                let flooder = Flow { remote: (self.flow.remote.ip(), 40_000).into(), ..self.flow };
                (0..2_000).for_each(|_| _ = self.w.core.accepts_data(now, &flooder));
            }
            State::NewPort => self.flow.remote.set_port(40_000),
            State::NewTransport => {
                self.flow.remote.set_port(40_000);
                self.flow.transport = Transport::Tcp;
                self.flow.conn = Some(ConnId(7));
            }
            _ => {}
        }
    }
}

fn settings(mode: Mode) -> Settings {
    let mut settings = match mode {
        Mode::Phone | Mode::DirectoryPhone | Mode::Transfer | Mode::ClickToDial => {
            users::settings(true)
        }
        Mode::CachedPhone | Mode::ImsPhone => cache_settings(UpstreamMode::Mirror, None),
        _ => Settings::new(),
    };
    settings.tcp = true;
    settings.transactions.max_servers = TRANSACTIONS_MAX;
    settings.transactions.max_clients = TRANSACTIONS_MAX;
    settings.admission.emergency = vec!["112".into()];
    settings.pbx.peers = vec![peer("10.0.0.1")];
    settings.two.peers = vec![peer("192.0.2.77")];
    settings.two.enabled = false;
    settings.one.transfers = Transfers::CarryOut;
    settings.one.translate_in = vec![Translation {
        fields: vec![Field::RequestUri],
        pattern: regex::Regex::new("^0112$").unwrap(),
        when: Vec::new(),
        replace: "112".into(),
    }];
    let mut outbound =
        route(RouteMatch { trunks: vec!["one".into()], ..RouteMatch::default() }, to("pbx"));
    match mode {
        Mode::ScriptedTrunk => {
            settings.script = Some(script(|hook, _, _| match hook {
                Hook::Request => scripts::to("pbx"),
                _ => Verdict::Go(Decision::None),
            }));
        }
        Mode::RedirectServer => outbound.redirect = Some(RedirectWith::default()),
        Mode::Proxy | Mode::StatelessProxy => {
            outbound.proxy.stateless = mode == Mode::StatelessProxy;
            for trunk in [&mut settings.pbx, &mut settings.one, &mut settings.two] {
                trunk.mode = net::Mode::Proxy;
            }
        }
        Mode::DirectoryPhone => {
            let registrar = settings.registrar.as_mut().unwrap();
            registrar.users = Arc::default();
            Arc::make_mut(&mut registrar.policy).auth.as_mut().unwrap().remote =
                Some(RemotePolicy {
                    keep: Duration::from_secs(60),
                    keep_unknown: Duration::from_secs(10),
                    users_max: 100,
                    waiting_max: 2,
                    unavailable: 503,
                    challenges: false,
                    describes: true,
                });
        }
        Mode::ImsPhone => {
            let ims = Some(ImsPolicy { visited_network: None });
            settings.pbx.core =
                Some(Arc::new(CoreRegistrar { domains: vec!["example.com".into()], ims }));
            settings.pbx.trusted = true;
        }
        Mode::Trunk | Mode::Phone | Mode::CachedPhone | Mode::Transfer | Mode::ClickToDial => {}
    }
    settings.routes = vec![outbound];
    settings
}

fn lock_users(registrar: &mut RegistrarConfig) {
    let mut locked = Users::default();
    for (name, user) in registrar.users.iter() {
        let withdrawn = Some(Box::new(user.clone()));
        locked.insert(name, User { withdrawn, aors: user.aors.clone(), ..User::default() });
    }
    registrar.users = Arc::new(locked);
}

/// Adds the part of a state that belongs to the configuration.
fn apply(state: State, settings: &mut Settings, w: &World) {
    let mut guard = GuardConfig::default();
    let overload = Arc::new(Overload::new(OverloadConfig::default()));
    match state {
        State::CarrierFull => settings.pbx.limits.max_calls = Some(0),
        State::NoShare => settings.pbx.limits.max_cps = Some(10.0),
        State::NoBandwidth => settings.pbx.max_kbps = Some(1),
        State::CallerFull => settings.one.limits.max_calls = Some(0),
        State::CallerDisabled => settings.one.enabled = false,
        State::CallerLocked => settings.registrar.iter_mut().for_each(lock_users),
        State::NodeFull => settings.admission.node.max_calls = Some(0),
        State::CallTableFull => settings.calls.max_calls = CALLS_MAX,
        State::Overload => (0..1_000).for_each(|_| overload.observe(Duration::from_secs(1), 1.0)),
        State::LogBacklog => {
            overload.observe_commits(Duration::from_secs(60), Duration::from_secs(1))
        }
        State::RateLimit => guard.limits.push(RateLimit {
            key: RateKey::All,
            methods: vec!["INVITE".into()],
            algorithm: Algorithm::Bucket { per_second: 0.1, burst: 1 },
            over: OverLimit::Unavailable,
            cluster: false,
        }),
        State::Fraud => {
            let calls_per_minute = Threshold { warning: None, critical: Some(1) };
            guard.fraud.push(FraudProfile {
                block: true,
                calls_per_minute,
                ..FraudProfile::default()
            });
        }
        State::NoCredit => settings.one.is_prepaid = true,
        State::ScriptFails => settings.script = Some(script(|_, _, _| Verdict::Fail(Some(500)))),
        State::LookupSilent => {
            let screened = ["one".into()].into_iter().collect();
            settings.consulting = Arc::new(Consulting { screened, ..Consulting::default() });
        }
        State::ApplicationSilent => settings.routes[0].control = Some("application".into()),
        State::NoRecorder => {
            let recorders = vec!["absent".into()];
            settings.pbx.record =
                Some(RecordPolicy { mode: RecordMode::Required, file: false, recorders });
        }
        _ => {}
    }
    settings.guard = Some(Arc::new(Guard::new(guard, w.now)));
    settings.overload = Some(overload);
}
