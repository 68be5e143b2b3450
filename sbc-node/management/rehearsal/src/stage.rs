//! One SIP core on a virtual clock, with the peers and services of a rehearsed call around it.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_cdrs::json;
use sbc_config::succession::{Made, core_config};
use sbc_config::{Config, Keys};
use sbc_contract::consult::{Findings, Reply, ServiceQuery};
use sbc_contract::digest::Algorithm;
use sbc_contract::guard::Guard;
use sbc_contract::media::fake::FakeAnchor;
use sbc_contract::net::{Flow, Interface, InterfaceId, Mode, ResolveQuery, Target, Transport};
use sbc_contract::registrar::DirectoryReply;
use sbc_contract::routing::{LookupAnswer, Peer, Trunk};
use sbc_contract::script::Source;
use sbc_contract::sip::{self, HeaderName, Limits, Message, Method};
use sbc_contract::{Cdr, Destination, Event, Input, Output, ShardCore, WallClock};
use sbc_core::shard::Core;
use sbc_files::names::user_part;
use sbc_policy::script::{LuaSource, Shared};
use sbc_policy::services::{Use, control};
use sbc_policy::stir::KeyRing;
use serde_json::Value;

use crate::Call;
use crate::peers::{PASSWORD, Request, flow_at, offer, ports, response, response_input, trunks_at};

/// The time that a call may take, on the virtual clock.
const TIME_MAX: Duration = Duration::from_secs(600);

/// The result of a call.
#[derive(Default)]
pub(crate) struct CallResult {
    pub(crate) status: u16,
    pub(crate) targets: Vec<String>,
    /// The URIs in a 302 of the SBC.
    pub(crate) contacts: Vec<String>,
    pub(crate) called: String,
    pub(crate) caller: String,
    /// The request that the last target got.
    pub(crate) request: Option<Message>,
    /// The final response.
    pub(crate) reply: Option<Message>,
    /// The CDR.
    pub(crate) record: Value,
    /// The number that the last target got, after all translations; empty if none was tried.
    pub(crate) number: String,
    /// A sentence about the end of the call.
    pub(crate) why: String,
    /// Errors of the script, each with its line.
    pub(crate) errors: Vec<String>,
}

pub(crate) struct Stage<'c> {
    config: &'c Config,
    call: &'c Call,
    core: Core,
    anchor: FakeAnchor,
    now: Instant,
    end: Instant,
    /// The addresses of names and phones in the rehearsal.
    addresses: BTreeMap<String, IpAddr>,
    /// Responses to the requests of the caller and of phones.
    received: VecDeque<Message>,
    last_request: Option<Message>,
    /// The trunks that got a request outside calls, or through the proxy.
    asked: Vec<String>,
    /// The reason why such a request was refused.
    refused: String,
    cdr: Option<Cdr>,
    branches: u32,
    script: Arc<Shared>,
}

impl<'c> Stage<'c> {
    /// # Errors
    /// The configuration or the script does not start.
    pub(crate) fn new(config: &'c Config, call: &'c Call) -> Result<Stage<'c>, String> {
        if let Some(registrar) = &config.registrar {
            let is_phone = registrar.trunks.iter().any(|trunk| **trunk == *call.from);
            for user in call.registered.iter().chain(is_phone.then_some(&call.caller)) {
                registrar.policy.qualify(&registrar.users, user).map_err(|e| e.to_string())?;
            }
        }
        let now = Instant::now();
        let shared: Arc<Shared> = Arc::default();
        if let Some(script) = config.script.clone() {
            // An error at its start stops the script, not the core.
            LuaSource::new(script, Arc::default()).begin(now, 0)?;
        }
        let script = config
            .script
            .clone()
            .map(|script| Arc::new(LuaSource::new(script, Arc::clone(&shared))) as Arc<dyn Source>);
        let key = config.signer.as_ref().and_then(|key| KeyRing::read(key, Arc::default()).ok());
        let signer = key.map(|key| Arc::new(key) as Arc<dyn sbc_contract::stir::Signer>);
        // The peers of a rehearsal answer every INVITE as a call, so none can play a signing service.
        let mut played = config.clone();
        played.routing.trunks.iter_mut().for_each(|trunk| trunk.signed_by = None);
        let core = core_config(&played, None, &Keys::drawn(), Made { script, signer });
        let mut core = core.map_err(|errors| errors.join("; "))?;
        core.guard = Some(Arc::new(Guard::new(config.guard.clone(), now)));
        if let Some(registrar) = &mut core.registrar
            && let Some(auth) = &registrar.policy.auth
        {
            let mut users = (*registrar.users).clone();
            for name in call.registered.iter().chain([&call.caller]) {
                let domain = domain_of(config, name);
                let name = user_part(name);
                let (key, realm) = match registrar.policy.tenants {
                    true => (format!("{name}@{domain}"), &domain),
                    false => (name.to_owned(), &auth.realm),
                };
                let secret = |by: Algorithm| by.ha1(name, realm, PASSWORD);
                users.set_secrets(&key, &secret(Algorithm::Md5), &secret(Algorithm::Sha256));
            }
            registrar.users = Arc::new(users);
        }
        let clock = WallClock::new(now, sbc_files::time::unix_ms());
        let mut stage = Stage {
            config,
            call,
            core: Core::new(Arc::new(core), rand::random(), clock),
            anchor: ports(config),
            now,
            end: now + TIME_MAX,
            addresses: BTreeMap::new(),
            received: VecDeque::new(),
            last_request: None,
            asked: Vec::new(),
            refused: String::new(),
            cdr: None,
            branches: 0,
            script: shared,
        };
        stage.core.start_script(now);
        stage.learn_names();
        Ok(stage)
    }

    /// Makes the call, and hangs up if it is answered.
    ///
    /// # Errors
    /// The call cannot be made as the file describes it.
    pub(crate) fn play(mut self) -> Result<CallResult, String> {
        let table = Arc::clone(self.core.routing().table());
        let trunk = table.trunk_by_name(&self.call.from);
        let trunk = trunk.ok_or_else(|| format!("there is no trunk \"{}\"", self.call.from))?;
        for user in &self.call.registered {
            self.register(user)?;
        }
        let flow = self.flow_from(trunk)?;
        let host = match trunk.config.users {
            true => domain_of(self.config, &self.call.caller),
            false => self.host_dialled_by(trunk, &flow),
        };
        let (from, to) = (uri(&self.call.caller, &host), uri(&self.call.called, &host));
        let name = self.call.caller_name.as_deref().map(|name| format!("{} ", sip::quote(name)));
        let event = self.call.event.iter().map(|event| format!("Event: {event}\r\n"));
        let lines = self.call.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n"));
        let method = self.call.method.as_deref().unwrap_or("INVITE");
        let method = Method::new(&method.to_ascii_uppercase());
        let is_invite = method == Method::Invite;
        // CDRs are optional in the proxy, so its outcome is read from the messages.
        let is_b2bua = trunk.config.mode == Mode::B2bua;
        let is_call = is_invite && is_b2bua;
        let body = is_invite.then(|| offer(flow.remote.ip(), trunk.config.media_security, ""));
        // A REGISTER names its user only in To (RFC 3261 §10.2).
        let domain = to.rsplit_once('@').filter(|_| method == Method::Register);
        let request = Request {
            method,
            uri: domain.map_or_else(|| to.clone(), |(_, domain)| format!("sip:{domain}")),
            from: format!("{}<{from}>;tag=caller", name.unwrap_or_default()),
            to: format!("<{to}>"),
            call_id: self.call.call_id.as_deref().unwrap_or("rehearsed-call").to_owned(),
            cseq: 1,
            headers: event.chain(lines).collect(),
            body: body.unwrap_or_default(),
        };
        for n in 1..self.call.times {
            let call_id = format!("rehearsed-call-{n}");
            self.ask(&flow, &Request { call_id, ..request.clone() }, &self.call.caller)?;
        }
        (self.cdr, self.last_request) = (None, None);
        self.asked.clear();
        let Some((cseq, reply)) = self.ask(&flow, &request, &self.call.caller)? else {
            return Ok(CallResult { errors: self.script.errors(), ..CallResult::default() });
        };
        let status = reply.status().unwrap_or_default();
        if is_call {
            if (200..300).contains(&status) {
                self.hang_up(&flow, &Request { cseq, ..request }, &reply);
            }
            self.run(|stage| stage.cdr.is_some());
        }
        let errors = self.script.errors();
        let mut outcome =
            CallResult { status, reply: Some(reply), errors, ..CallResult::default() };
        if is_b2bua && let Some(cdr) = &self.cdr {
            let mut record = Vec::new();
            json::write(&mut record, cdr, &self.config.node.name, None);
            outcome.record = serde_json::from_slice(&record).unwrap_or_default();
            outcome.number = cdr.billing.number.to_string();
            outcome.targets = cdr.attempts.iter().map(|a| a.trunk.to_string()).collect();
            outcome.why = cdr.hangup();
            let contacts = &cdr.billing.contacts;
            outcome
                .targets
                .extend(contacts.iter().filter_map(|one| one.trunk.as_deref()).map(str::to_owned));
            outcome.contacts = contacts.iter().map(|one| one.uri.clone()).collect();
        } else {
            outcome.targets = self.asked;
            outcome.why = self.refused;
        }
        if let Some(request) = &self.last_request {
            user_part(request.request_uri_str()).clone_into(&mut outcome.called);
            let from = request.from().map_or("", |from| from.uri_str);
            user_part(from).clone_into(&mut outcome.caller);
        }
        outcome.request = self.last_request;
        Ok(outcome)
    }

    fn hang_up(&mut self, flow: &Flow, invite: &Request, ok: &Message) {
        let to = ok.header(HeaderName::To).unwrap_or_default().to_owned();
        let target = ok.contact().ok().flatten().map_or("", |contact| contact.uri_str).to_owned();
        let inside = Request {
            uri: target,
            to,
            headers: String::new(),
            body: String::new(),
            ..invite.clone()
        };
        self.says(flow, &Request { method: Method::Ack, ..inside.clone() });
        let cseq = inside.cseq + 1;
        self.says(flow, &Request { method: Method::Bye, cseq, ..inside });
    }

    fn register(&mut self, user: &str) -> Result<(), String> {
        let registrar = self.config.registrar.as_ref().ok_or("there is no [registrar]")?;
        let table = Arc::clone(self.core.routing().table());
        let trunk = registrar.trunks.first().and_then(|name| table.trunk_by_name(name));
        let trunk = trunk.ok_or("the registrar has no trunk")?;
        let interface = trunk.config.interface;
        let address = self.address_of(&format!("phone {user}"), self.is_v4(interface));
        let flow = self.flow(interface, None, SocketAddr::new(address, 5060))?;
        let (domain, user) = (domain_of(self.config, user), user_part(user));
        let register = Request {
            method: Method::Register,
            uri: format!("sip:{domain}"),
            from: format!("<sip:{user}@{domain}>;tag=phone"),
            to: format!("<sip:{user}@{domain}>"),
            call_id: format!("phone-{user}"),
            cseq: 1,
            headers: "Expires: 3600\r\n".to_owned(),
            body: String::new(),
        };
        let reply = self.ask(&flow, &register, user)?;
        match reply.and_then(|(_, reply)| reply.status()) {
            Some(200) => Ok(()),
            status => Err(format!("{user} cannot register: {}", status.unwrap_or_default())),
        }
    }

    /// Sends a request and waits for its final response. A challenge is answered as the user would.
    /// Returns the CSeq of the request that was answered, too; `None` if no answer came.
    fn ask(
        &mut self,
        flow: &Flow,
        request: &Request,
        user: &str,
    ) -> Result<Option<(u32, Message)>, String> {
        let mut request = request.clone();
        for _ in 0..2 {
            self.received.clear();
            self.says(flow, &request);
            let is_final = |m: &Message| m.status().is_some_and(|status| status >= 200);
            self.run(|stage| stage.received.iter().any(is_final));
            let reply = self.received.iter().find(|m| is_final(m)).cloned();
            let Some(reply) = reply else { return Ok(None) };
            if !request.authorize(&reply, user_part(user), PASSWORD) {
                return Ok(Some((request.cseq, reply)));
            }
        }
        Err("the password was not accepted".to_owned())
    }

    fn says(&mut self, flow: &Flow, request: &Request) {
        self.branches += 1;
        let data = request.text(flow, self.branches).into();
        self.input(Input::Message { flow: *flow, data });
    }

    /// Moves the clock from one deadline to the next until `done`, or until nothing more happens.
    fn run(&mut self, done: impl Fn(&Self) -> bool) {
        while !done(self) {
            match self.core.deadline().filter(|at| *at <= self.end) {
                Some(at) => {
                    self.now = self.now.max(at);
                    self.input(Input::Tick);
                }
                None => return,
            }
        }
    }

    fn input(&mut self, input: Input) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            self.core.handle(self.now, input, &mut self.anchor);
            while let Some(output) = self.core.poll_plain() {
                inputs.extend(self.react(output));
            }
        }
    }

    /// Reacts to an output of the core as peers and services would.
    fn react(&mut self, output: Output) -> Option<Input> {
        match output {
            Output::Transmit(transmit) => {
                let message = sip::parse(transmit.data, &Limits::NONE).ok()?;
                if !message.is_request() {
                    self.received.push_back(message);
                    return None;
                }
                let flow = match transmit.dest {
                    Destination::Flow(flow) => flow,
                    Destination::Target { interface, target } => {
                        self.flow(interface, Some(target.transport), target.addr).ok()?
                    }
                };
                let response = self.answer(&flow, message)?;
                Some(response_input(self.core.routing().table(), flow, response))
            }
            Output::Resolve { id, query } => {
                let result = Ok(vec![self.resolve(&query)]);
                Some(Input::Resolved { id, result })
            }
            Output::KeepPhoneConnection { .. } | Output::Pickup { .. } => None,
            Output::Store { id, wait, .. } => wait.map(|_| Input::Stored { id, replicated: true }),
            Output::Ask { id, query } => Some(Input::Answered { id, reply: self.reply(&query) }),
            Output::Shard { input, .. } => Some(*input),
            Output::FindNode { flow, data, .. } => Some(Input::Here { flow, data }),
            Output::FindUser { id, .. } => {
                Some(Input::UserFound { id, found: DirectoryReply::Nobody })
            }
            Output::RequestCapacity { id, .. } => Some(Input::CapacityAnswered { id }),
            Output::Event(Event::Cdr(cdr)) => {
                self.cdr = Some(*cdr);
                None
            }
            Output::Event(Event::Refused(refused)) => {
                self.refused = refused.why.into();
                None
            }
            Output::KeepServerConnection { .. } | Output::Event(_) => None,
        }
    }

    /// The answer of a peer to a request.
    fn answer(&mut self, flow: &Flow, request: Message) -> Option<String> {
        let status = match request.method() {
            Some(Method::Ack) | None => return None,
            Some(Method::Cancel) => 200,
            Some(_) if self.interface(flow.interface).is_some_and(|it| it.mode == Mode::Proxy) => {
                return Some(self.answer_proxied(flow, request));
            }
            Some(Method::Invite) if request.to_tag().is_none() => {
                let call_id = request.call_id().unwrap_or_default().to_owned();
                let trunk = self.core.calls().find_map(|call| {
                    call.b.filter(|b| b.leg.call_id == call_id).map(|b| b.leg.trunk)
                });
                self.last_request = Some(request.clone());
                trunk.and_then(|trunk| self.call.answers.get(&*trunk)).copied().unwrap_or(200)
            }
            Some(method) if request.to_tag().is_none() && self.is_rehearsed(method) => {
                let trunk = self.trunk_at(flow);
                self.last_request = Some(request.clone());
                let status = self.call.answers.get(&trunk).copied().unwrap_or(200);
                self.asked.push(trunk);
                status
            }
            Some(_) => 200,
        };
        Some(response(flow, &request, status))
    }

    /// The answer of a peer of the proxy, to a probe or to the request of the file.
    fn answer_proxied(&mut self, flow: &Flow, request: Message) -> String {
        if request.from_tag() != "caller" {
            return response(flow, &request, 200);
        }
        let table = Arc::clone(self.core.routing().table());
        let has_address = |peer: &Peer| {
            self.addresses.get(&peer.host.to_ascii_lowercase()) == Some(&flow.remote.ip())
                && peer.port.is_none_or(|port| port == flow.remote.port())
        };
        // Of several trunks with this peer, each gets one request.
        let trunks = trunks_at(&table, flow, has_address);
        let names = trunks.iter().map(|trunk| trunk.name().to_string());
        let trunk = names.min_by_key(|name| self.asked.contains(name)).unwrap_or_default();
        let status = self.call.answers.get(&trunk).copied().unwrap_or(200);
        self.asked.push(trunk);
        response(flow, self.last_request.insert(request), status)
    }

    /// Whether the file describes a request with this method.
    fn is_rehearsed(&self, method: &Method) -> bool {
        self.call.method.as_deref().is_some_and(|m| m.eq_ignore_ascii_case(method.as_str()))
    }

    /// The trunk to which a request goes; for a phone, the registrar's trunk on that interface.
    fn trunk_at(&mut self, flow: &Flow) -> String {
        let routing = self.core.routing();
        let phones =
            |trunk: &&Arc<Trunk>| trunk.config.users && trunk.config.interface == flow.interface;
        let trunk = routing.identify(flow).or_else(|| routing.table().trunks().find(phones));
        trunk.map(|trunk| trunk.name().to_string()).unwrap_or_default()
    }

    /// The answer of a service according to the file.
    fn reply(&self, query: &ServiceQuery) -> Reply {
        let look_up = |name: &str| self.call.lookups.get(name).map(|text| text.as_str().into());
        match query {
            ServiceQuery::LookUp(lookup) => Reply::Found(Ok(look_up(&lookup.name))),
            ServiceQuery::Screen(subject) => {
                let mut findings = Findings::default();
                for one in &self.config.services.uses {
                    let found = look_up(&one.lookup)
                        .filter(|_| one.trunks.contains(&subject.trunk))
                        .and_then(|found: Box<str>| one.what.read(&found));
                    findings.is_portability_known |=
                        one.what == Use::Portability && one.trunks.contains(&subject.trunk);
                    let slot = match one.what {
                        Use::CallerName => &mut findings.caller_name,
                        Use::Portability => &mut findings.routing_number,
                        Use::Uri => &mut findings.uri,
                    };
                    *slot = found.or(slot.take());
                }
                for wanted in &subject.lookups {
                    findings.answers.extend(wanted.arguments.first().map(|number| LookupAnswer {
                        lookup: wanted.name.clone(),
                        number: number.clone(),
                        is_found: look_up(&wanted.name).is_some(),
                    }));
                }
                Reply::Screened(findings)
            }
            ServiceQuery::Push(_) => Reply::Pushed(false),
            ServiceQuery::Line(_) | ServiceQuery::Chat(_) => query.unanswered(),
            ServiceQuery::Credit(_) | ServiceQuery::CreditUnused(_) => Reply::Credited(Ok(())),
            ServiceQuery::Control { application, .. } => {
                let answer = self.call.applications.get(&**application);
                let document = answer.and_then(|answer| serde_json::to_vec(answer).ok());
                let targets = &self.config.services.targets;
                let judged = document.map(|document| control::judge(&document, targets));
                let decision = judged.and_then(Result::ok).map(|judged| judged.decision);
                Reply::Controlled(decision.unwrap_or_default())
            }
        }
    }

    /// Gives every peer with a name an address, so that its requests are recognised.
    fn learn_names(&mut self) {
        let table = Arc::clone(self.core.routing().table());
        for trunk in table.trunks().filter(|trunk| !trunk.config.users) {
            for (slot, peer) in trunk.config.peers.iter().enumerate() {
                if peer.ip().is_none() {
                    let target = self.resolve(&peer.resolve_query(trunk.config.interface));
                    self.core.routing().learn(self.now, trunk, slot, &[target]);
                }
            }
        }
    }

    fn resolve(&mut self, query: &ResolveQuery) -> Target {
        let address = self.address_of(&query.host, self.is_v4(query.interface));
        let own = self.interface(query.interface).and_then(|i| i.listeners.first());
        let transport = query.transport.or(own.map(|l| l.transport)).unwrap_or(Transport::Udp);
        let port = query.port.unwrap_or(transport.default_port());
        Target::new(transport, SocketAddr::new(address, port))
    }

    /// The address of a name or phone, taken from the benchmarking ranges (RFC 2544, RFC 5180).
    fn address_of(&mut self, name: &str, is_v4: bool) -> IpAddr {
        let next = u16::try_from(self.addresses.len() + 1).unwrap_or(u16::MAX);
        let [high, low] = next.to_be_bytes();
        *self.addresses.entry(name.to_ascii_lowercase()).or_insert(match is_v4 {
            true => Ipv4Addr::new(198, 18, high, low).into(),
            false => Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, next).into(),
        })
    }

    fn interface(&self, id: InterfaceId) -> Option<&'c Interface> {
        self.config.interfaces.iter().find(|interface| interface.id == id)
    }

    fn is_v4(&self, id: InterfaceId) -> bool {
        self.interface(id).is_none_or(|i| i.listeners.iter().any(|l| l.local.is_ipv4()))
    }

    /// The flow on which requests of a trunk arrive.
    fn flow_from(&mut self, trunk: &Trunk) -> Result<Flow, String> {
        let config = &trunk.config;
        if config.users {
            let address = self.address_of("calling phone", self.is_v4(config.interface));
            return self.flow(config.interface, None, SocketAddr::new(address, 5060));
        }
        if let Some(source) = config.sources.first() {
            let port = source.port.unwrap_or(5060);
            let mut address = SocketAddr::new(source.net.addr(), port);
            if address.ip().is_unspecified() {
                address.set_ip(self.address_of("calling phone", address.is_ipv4()));
            }
            return self.flow(config.interface, source.transport, address);
        }
        let peer = config.peers.first().ok_or("the trunk has neither peers nor sources")?;
        let address = match peer.ip() {
            Some(ip) => ip,
            None => self.address_of(&peer.host, self.is_v4(config.interface)),
        };
        let port = peer.port.unwrap_or(5060);
        self.flow(config.interface, peer.transport, SocketAddr::new(address, port))
    }

    /// The host in the Request-URI of a trunk's calls. A peer of a fleet knows only the front's address, which may
    /// be the domain of a tenant.
    fn host_dialled_by(&self, trunk: &Trunk, flow: &Flow) -> String {
        if trunk.config.through_front
            && let Some(own) = self.interface(flow.interface)
            && let Some(front) = own.listeners.iter().find(|it| it.transport == flow.transport)
        {
            return front.advertise_host.to_string();
        }
        flow.local.ip().to_string()
    }

    fn flow(
        &self,
        interface: InterfaceId,
        transport: Option<Transport>,
        remote: SocketAddr,
    ) -> Result<Flow, String> {
        let own = self.interface(interface).ok_or("there is no such interface")?;
        flow_at(own, transport, remote)
            .ok_or_else(|| format!("interface \"{}\" does not reach {remote}", own.name))
    }
}

/// A URI for a number or name.
fn uri(text: &str, host: &str) -> String {
    let is_uri = ["sip:", "sips:", "tel:", "urn:"].iter().any(|scheme| text.starts_with(scheme));
    match (is_uri, text.contains('@')) {
        (true, _) => text.to_owned(),
        (false, true) => format!("sip:{text}"),
        (false, false) => format!("sip:{text}@{host}"),
    }
}

/// The domain of a user: the one in its name, else its tenant's, else the first configured one.
fn domain_of(config: &Config, user: &str) -> String {
    let Some(registrar) = &config.registrar else { return "localhost".to_owned() };
    let policy = &registrar.policy;
    let user = policy.qualify(&registrar.users, user).unwrap_or_default();
    let named =
        user.rsplit_once('@').map(|(_, domain)| domain).filter(|domain| policy.serves(domain));
    named
        .or(policy.domains.first().map(|first| &**first))
        .unwrap_or("localhost")
        .to_ascii_lowercase()
}
