//! Plays calls one after the other through a SIP core on a virtual clock.
//!
//! Every target answers 503, so that the call shows all the targets that it has.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use sbc_config::Config;
use sbc_contract::consult::{Reply, ServiceQuery};
use sbc_contract::media::fake::FakeAnchor;
use sbc_contract::net::{Flow, Interface, InterfaceId, Mode, ResolveQuery, Target, Transport};
use sbc_contract::registrar::{AskUser, DirectoryReply, LocatedContact, Reach, User, aor_of};
use sbc_contract::routing::{Peer, RejectCause, Routing, Trunk};
use sbc_contract::sip::{self, Limits, Message, Method, UriRef};
use sbc_contract::user_id::UserId;
use sbc_contract::{
    Cdr, Command, Destination, Event, Input, Locate, Output, QueueOutcome, ShardCore, WallClock,
};
use sbc_core::shard::Core;
use sbc_policy::script::Shared;
use sbc_record::peers::{PeerNames, WAITING_ROOM_TRUNK, is_internal_peer};

use super::calls::{Call, Source, becomes_emergency};
use super::outcome::{CallOutcome, End, Leg, Refusal, hash_without};
use super::sandbox::{Sandbox, is_made_up, made_up};
use crate::peers::{Request, flow_at, offer, ports, response, response_input, trunks_at};

/// The time that a call may take, on the virtual clock.
const TIME_MAX: Duration = Duration::from_secs(600);
/// The most inputs that one message or timer may cause, and the most timers of a call.
const STEPS_MAX: usize = 1_000;
/// After a call the clock moves by this time, which ends a transaction with the usual timers.
const PAUSE: Duration = Duration::from_secs(40);
const PAUSES_MAX: usize = 8;
/// The address of a peer has this prefix length if it stands for one host.
const HOST_BITS: [u8; 2] = [32, 128];
/// A made-up emergency call says where its caller is (RFC 6442), so that the loss of that shows.
const LOCATION: &str = "Geolocation: <https://replay.invalid/location>\r\n";

pub(super) struct Player {
    config: Arc<sbc_contract::Config>,
    peer_names: Arc<PeerNames>,
    guarded: Core,
    /// For calls from made-up addresses, about which access lists say nothing. Made when needed.
    unguarded: Option<Core>,
    anchor: FakeAnchor,
    scripts: Arc<Shared>,
    logins: HashMap<UserId, (String, String)>,
    now: Instant,
    played: u32,
    /// The choice of a cell by a front is no change of a call's path.
    is_in_fleet: bool,
}

/// The path by which a call comes in.
struct Arrival {
    flow: Flow,
    is_real: bool,
}

impl Player {
    pub(super) fn new(config: &Config, sandbox: Sandbox) -> Player {
        let now = Instant::now();
        let Sandbox { core, scripts, logins } = sandbox;
        let core = Arc::new(core);
        let guarded = start(Arc::clone(&core), now);
        Player {
            config: core,
            peer_names: Arc::clone(&config.peer_names),
            guarded,
            unguarded: None,
            anchor: ports(config),
            scripts,
            logins,
            now,
            played: 0,
            is_in_fleet: config.routing.fleet.is_some(),
        }
    }

    pub(super) fn play(&mut self, call: &Call) -> CallOutcome {
        let table = Arc::clone(&self.config.routing);
        // Both configurations draw the same order of a group for the same call.
        let name = call.past().map_or(&*call.caller.trunk, |past| &past.id);
        let routing = Routing::new(Arc::clone(&table), hash_without(name, &[]));
        let number = UriRef::parse(&call.dialled).ok().and_then(|uri| uri.service().or(uri.user()));
        let is_emergency = number.is_some_and(|number| table.is_emergency(number));
        let Arrival { flow, is_real } = match self.arrival(&routing, call) {
            Ok(arrival) => arrival,
            Err(why) => {
                let (source, route) = Default::default();
                return CallOutcome {
                    source,
                    route,
                    is_emergency,
                    has_consulted: false,
                    end: End::refused(0, why),
                    unrouted_agents: Vec::new(),
                };
            }
        };
        let sender = self.sender(&routing, &flow);
        let of_trunk = sender.as_ref().zip(number);
        let is_emergency = is_emergency
            || of_trunk.is_some_and(|(trunk, n)| becomes_emergency(&table, &trunk.config, n));
        let request = self.invite(call, &flow, sender.as_deref());
        self.scripts.set_time(call.at_ms);
        if let (Some(registrar), Some(user)) = (&self.config.registrar, &call.caller.user)
            && registrar.policy.upstream_of(user.domain()).is_some()
        {
            // A core registrar has accepted the phone.
            registrar.flows.insert(&flow, user.aor(), self.now + PAUSE, self.now);
        }
        let core = match is_real {
            true => &mut self.guarded,
            false => self.unguarded.get_or_insert_with(|| {
                start(
                    Arc::new(sbc_contract::Config { guard: None, ..(*self.config).clone() }),
                    self.now,
                )
            }),
        };
        *core.routing() = routing;
        core.set_clock(WallClock::new(self.now, call.at_ms));
        let mut run = Run {
            core,
            anchor: &mut self.anchor,
            config: &self.config,
            peer_names: &self.peer_names,
            call,
            number: self.played,
            now: self.now,
            names: Vec::new(),
            invites: Vec::new(),
            reply: None,
            cdr: None,
            is_proxied: !self.is_in_fleet
                && sender.as_ref().is_some_and(|trunk| trunk.config.mode == Mode::Proxy),
            has_consulted: false,
        };
        run.ask(&flow, &request);
        let login = call.caller.user.as_ref().and_then(|user| self.logins.get(user));
        let mut again = request;
        if let (Some(reply), Some((name, password))) = (&run.reply, login)
            && again.authorize(reply, name, password)
        {
            run.ask(&flow, &again);
        }
        let outcome = run.outcome(&flow, sender.as_deref(), is_emergency);
        run.clear_up();
        self.now = run.now + PAUSE;
        if call.past().is_none() {
            // Its entries would never expire for the next calls, which are simultaneous or earlier.
            self.scripts.forget_expiring();
        }
        outcome
    }

    /// The trunk that a flow belongs to; that of the phones if no other has it.
    fn sender(&self, routing: &Routing, flow: &Flow) -> Option<Arc<Trunk>> {
        routing.identify(flow).cloned().or_else(|| {
            let names = &self.config.registrar.as_ref()?.trunks;
            let mut phones = names.iter().filter_map(|name| routing.table().trunk_by_name(name));
            phones.find(|trunk| trunk.config.interface == flow.interface).cloned()
        })
    }

    /// A past call comes from its own address. An emergency call comes from its trunk, wherever that is.
    ///
    /// # Errors
    /// The call does not reach the node.
    fn arrival(&self, routing: &Routing, call: &Call) -> Result<Arrival, String> {
        let name = match &call.caller.renamed {
            Some(renamed) if routing.table().trunk_by_name(renamed).is_some() => renamed,
            Some(_) | None => &call.caller.trunk,
        };
        let is_of_trunk =
            |flow: &Flow| self.sender(routing, flow).is_some_and(|one| one.name() == name);
        let is_of_bot = |source: &Source| is_internal_peer(name, source.address);
        if call.caller.source.as_ref().is_some_and(is_of_bot)
            && self.peer_names.gateway(name).is_none()
        {
            return Err(format!("trunk {name} has no bot any more"));
        }
        let real = call.caller.source.as_ref().map(|source| self.flow_from(source));
        match real {
            Some(real) if call.past().is_some() || real.as_ref().is_ok_and(is_of_trunk) => {
                return real.map(|flow| Arrival { flow, is_real: true });
            }
            Some(_) | None => {}
        }
        let trunk = routing.table().trunk_by_name(name);
        let trunk = &trunk.ok_or_else(|| format!("there is no trunk {name}"))?.config;
        let usual = trunk.peers.first().and_then(|peer| peer.transport);
        let sources = trunk.sources.iter().map(|source| {
            let is_host = HOST_BITS.get(usize::from(source.net.addr().is_ipv6()))
                == Some(&source.net.prefix_len());
            (source.net.addr(), source.port, source.transport, is_host)
        });
        let peers = trunk.peers.iter().filter_map(|peer| Some((peer.ip()?, peer.port, None, true)));
        let phones = made_up(0).map(|ip| (ip, None, None, false));
        let mut arrivals =
            sources.chain(peers).chain(phones).filter_map(|(ip, port, transport, is_host)| {
                let interface = interface(&self.config, trunk.interface)?;
                let remote = SocketAddr::new(ip, port.unwrap_or(5060));
                let flow = flow_at(interface, transport.or(usual), remote)
                    .or_else(|| flow_at(interface, transport, remote))?;
                Some(Arrival { flow, is_real: is_host && !is_made_up(ip) })
            });
        let arrival = arrivals.find(|arrival| is_of_trunk(&arrival.flow));
        arrival.ok_or_else(|| format!("no source of trunk {name} reaches its interface"))
    }

    fn flow_from(&self, source: &Source) -> Result<Flow, String> {
        let Source { interface: name, transport, address } = source;
        let interface = self.config.interfaces.iter().find(|interface| interface.name == *name);
        let interface = interface.ok_or_else(|| format!("there is no interface {name}"))?;
        let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
        flow_at(interface, Some(*transport), *address)
            .ok_or_else(|| format!("interface {name} does not listen for {transport} on {family}"))
    }

    fn invite(&mut self, call: &Call, flow: &Flow, sender: Option<&Trunk>) -> Request {
        let caller = &call.caller;
        let name =
            if caller.name.is_empty() { String::new() } else { sip::quote(&caller.name) + " " };
        let security = caller.security.or(sender.and_then(|trunk| trunk.config.media_security));
        // With tenants, an anonymous phone names its domain in this header (RFC 3325 §6).
        let preferred = caller.user.as_ref().filter(|_| caller.from.contains("@anonymous.invalid"));
        let preferred =
            preferred.map(|user| format!("P-Preferred-Identity: <sip:{}>\r\n", user.aor()));
        let mut headers = preferred.unwrap_or_default();
        if call.past().is_none() {
            headers.push_str(LOCATION);
        }
        self.played += 1;
        Request {
            method: Method::Invite,
            uri: call.dialled.clone(),
            from: format!("{name}<{}>;tag=caller", caller.from),
            to: format!("<{}>", call.to),
            call_id: format!("replay-{}", self.played),
            cseq: 1,
            headers,
            body: offer(flow.remote.ip(), security, &caller.codec),
        }
    }
}

fn start(config: Arc<sbc_contract::Config>, now: Instant) -> Core {
    let mut core = Core::new(config, [0; 32], WallClock::new(now, 0));
    // Shard 0 owns all users, and runs the script's timer. So this core asks for the phones of a user.
    core.set_shard_index(1, 1);
    core.start_script(now);
    core
}

fn interface(config: &sbc_contract::Config, id: InterfaceId) -> Option<&Interface> {
    config.interfaces.get(usize::from(id.0))
}

fn name_of(host: &str, port: Option<u16>) -> String {
    match port {
        Some(port) => format!("{host}:{port}"),
        None => host.to_owned(),
    }
}

/// One call on its way, with the peers, phones and services around it.
struct Run<'a> {
    core: &'a mut Core,
    anchor: &'a mut FakeAnchor,
    config: &'a sbc_contract::Config,
    peer_names: &'a PeerNames,
    call: &'a Call,
    /// Makes the branches of its INVITEs unique.
    number: u32,
    now: Instant,
    /// The hosts and users that have got made-up addresses.
    names: Vec<(IpAddr, String)>,
    /// The INVITEs that have left, each with its destination.
    invites: Vec<(Flow, Message)>,
    /// The final response to the caller.
    reply: Option<Message>,
    cdr: Option<Box<Cdr>>,
    /// The call passes the proxy. CDRs are optional there, so its outcome is read from the messages.
    is_proxied: bool,
    has_consulted: bool,
}

impl Run<'_> {
    /// Sends the INVITE, and moves the clock until its result is known.
    fn ask(&mut self, flow: &Flow, request: &Request) {
        self.reply = None;
        self.input(Input::Message {
            flow: *flow,
            data: request.text(flow, self.number * 2 + request.cseq).into(),
        });
        let end = self.now + TIME_MAX;
        for _ in 0..STEPS_MAX {
            let awaits_cdr = !self.is_proxied && !self.invites.is_empty() && self.cdr.is_none();
            if self.reply.is_some() && !awaits_cdr {
                return;
            }
            let Some(at) = self.core.deadline().filter(|at| *at <= end) else { return };
            self.now = self.now.max(at);
            self.input(Input::Tick);
        }
    }

    /// Leaves the core without calls and transactions.
    fn clear_up(&mut self) {
        if self.core.stats().calls > 0 {
            self.input(Input::Command(Command::HangupAll));
        }
        for _ in 0..PAUSES_MAX {
            if self.core.is_idle() {
                return;
            }
            self.now += PAUSE;
            self.input(Input::Tick);
        }
    }

    fn input(&mut self, input: Input) {
        let mut inputs = VecDeque::from([input]);
        for _ in 0..STEPS_MAX {
            let Some(input) = inputs.pop_front() else { return };
            self.core.handle(self.now, input, &mut *self.anchor);
            while let Some(output) = self.core.poll_plain() {
                inputs.extend(self.react(output));
            }
        }
    }

    fn react(&mut self, output: Output) -> Option<Input> {
        match output {
            Output::Transmit(transmit) => {
                // Only requests that need an answer and final responses are read.
                if transmit.data.starts_with(b"ACK ") || transmit.data.starts_with(b"SIP/2.0 1") {
                    return None;
                }
                self.receive(transmit.dest, sip::parse(transmit.data, &Limits::NONE).ok()?)
            }
            Output::Resolve { id, query } => {
                Some(Input::Resolved { id, result: Ok(self.resolve(&query).into_iter().collect()) })
            }
            Output::Shard { input, .. } => match *input {
                Input::Locate { id, ask, .. } => {
                    Some(Input::Located { id, found: self.phone(&ask).into_iter().collect() })
                }
                // The answer of a queue or a slot.
                answer @ Input::Here { .. } => Some(answer),
                _ => None,
            },
            Output::Ask { id, query } => {
                self.has_consulted = true;
                let reply = match *query {
                    ServiceQuery::LookUp(_) => Reply::Found(Ok(None)),
                    other => other.unanswered(),
                };
                Some(Input::Answered { id, reply })
            }
            Output::FindUser { id, ask } => {
                self.has_consulted = true;
                Some(Input::UserFound { id, found: self.directory(&ask) })
            }
            Output::Store { id, wait, .. } => wait.map(|_| Input::Stored { id, replicated: true }),
            Output::FindNode { flow, data, .. } => Some(Input::Here { flow, data }),
            Output::RequestCapacity { id, .. } => Some(Input::CapacityAnswered { id }),
            Output::Event(Event::Cdr(cdr)) if !self.is_proxied => {
                self.cdr = Some(cdr);
                None
            }
            Output::KeepPhoneConnection { .. }
            | Output::KeepServerConnection { .. }
            | Output::Pickup { .. }
            | Output::Event(_) => None,
        }
    }

    fn receive(&mut self, destination: Destination, message: Message) -> Option<Input> {
        if !message.is_request() {
            self.reply = Some(message);
            return None;
        }
        let flow = match destination {
            Destination::Flow(flow) => flow,
            Destination::Target { interface: id, target } => {
                // The front does not stand in for a listener that a cell lacks.
                flow_at(interface(self.config, id)?, Some(target.transport), target.addr)
                    .filter(|flow| flow.transport == target.transport)?
            }
        };
        let is_invite = message.method() == Some(&Method::Invite);
        let response = response(&flow, &message, if is_invite { 503 } else { 200 });
        if is_invite {
            self.invites.push((flow, message));
        }
        Some(response_input(&self.config.routing, flow, response))
    }

    /// The flow to a new made-up address.
    fn flow_to(
        &mut self,
        name: String,
        id: InterfaceId,
        transport: Option<Transport>,
    ) -> Option<Flow> {
        let interface = interface(self.config, id)?;
        let addresses = made_up(self.names.len() + 1);
        let flow = addresses
            .into_iter()
            .find_map(|ip| flow_at(interface, transport, (ip, 5060).into()))?;
        self.names.push((flow.remote.ip(), name));
        Some(flow)
    }

    fn resolve(&mut self, query: &ResolveQuery) -> Option<Target> {
        let is_fronted = query.transport.is_some_and(Transport::is_fronted);
        let secure = if is_fronted { Transport::FrontTls } else { Transport::Tls };
        let transport = if query.sips { Some(secure) } else { query.transport };
        let flow = self.flow_to(name_of(&query.host, query.port), query.interface, transport)?;
        (flow.transport.is_fronted() == is_fronted)
            .then(|| Target::new(flow.transport, flow.remote))
    }

    /// Every configured user has a phone, and so has the user that the past call has reached.
    fn phone(&mut self, ask: &Locate) -> Option<LocatedContact> {
        let registrar = self.config.registrar.as_ref()?;
        let past = self.call.past();
        let name = ask.aor.split('@').next().unwrap_or_default();
        let is_reached = match past {
            Some(past) => past.called_user == ask.aor,
            // The user directory may have a front desk, but no user is named like the number.
            None => !self.config.routing.is_emergency(name),
        };
        if registrar.rules_out(&UserId::new(&*ask.aor))
            || !(is_reached || registrar.users.has(&ask.aor))
        {
            return None;
        }
        let own =
            registrar.trunks.iter().find(|name| past.is_some_and(|past| past.target == ***name));
        let trunk = self.config.routing.trunk_by_name(own.or(registrar.trunks.first())?)?;
        let is_sips = self.call.dialled.starts_with("sips:");
        let flow = self.flow_to(
            ask.aor.clone(),
            trunk.config.interface,
            is_sips.then_some(Transport::Tls),
        )?;
        let name = sip::escape_user(name);
        Some(LocatedContact {
            uri: format!("{}:{name}@phone.invalid", if is_sips { "sips" } else { "sip" }).into(),
            path: Vec::new(),
            q: 1_000,
            reach: Reach::Flow(flow),
            transport: flow.transport,
            local: flow.local,
            age_s: 0,
            push: None,
        })
    }

    /// The user directory accepts the caller with its From, as it has done before.
    fn directory(&self, ask: &AskUser) -> DirectoryReply {
        let caller = &self.call.caller;
        let Some(user) = caller.user.as_ref().filter(|_| !ask.nonce.is_empty()) else {
            return DirectoryReply::Nobody;
        };
        let from = UriRef::parse(&caller.from).ok().and_then(|uri| aor_of(&uri));
        let aors = [user.aor().into()].into_iter().chain(from.map(Into::into)).collect();
        DirectoryReply::Right(Arc::new(User { aors, ..User::default() }))
    }

    fn outcome(&self, flow: &Flow, sender: Option<&Trunk>, is_emergency: bool) -> CallOutcome {
        let cdr = self.cdr.as_deref();
        let queue = self.core.calls().find_map(|call| call.queue).map(|entry| entry.queue);
        let source = cdr.map(|cdr| &cdr.a.trunk).or(sender.map(Trunk::name));
        let status = self.reply.as_ref().and_then(Message::status).unwrap_or(0);
        let legs = match cdr {
            Some(cdr) => self.legs(cdr),
            None if self.is_proxied => self.proxied_legs(),
            None => Vec::new(),
        };
        let contacts = cdr.map(|cdr| &*cdr.billing.contacts).unwrap_or_default();
        let end = match &self.reply {
            _ if queue.is_some() => End::Served(queue),
            _ if !legs.is_empty() => End::Sent(legs),
            Some(reply) if !contacts.is_empty() => {
                End::Redirected(super::outcome::Redirection::new(contacts, reply))
            }
            _ if (200..300).contains(&status) => End::Served(None),
            _ => End::Refused(self.refusal(status, flow, sender)),
        };
        CallOutcome {
            source: source.cloned().unwrap_or_default(),
            route: cdr.map(|cdr| cdr.billing.route.clone()).unwrap_or_default(),
            is_emergency,
            has_consulted: self.has_consulted,
            end,
            unrouted_agents: Vec::new(),
        }
    }

    fn legs(&self, cdr: &Cdr) -> Vec<Leg> {
        let id = cdr.call.to_string();
        let mut invites: Vec<&(Flow, Message)> = self.invites.iter().collect();
        let sent = cdr.attempts.iter().filter(|attempt| attempt.cause.is_none());
        let leg = |attempt: &sbc_contract::CdrAttempt| {
            let at = invites.iter().position(|(flow, _)| Some(flow.remote) == attempt.peer)?;
            let (flow, invite) = invites.remove(at);
            Some(self.leg(&attempt.trunk, flow, invite, &id))
        };
        sent.filter_map(leg).collect()
    }

    fn proxied_legs(&self) -> Vec<Leg> {
        let leg = |(flow, invite): &(Flow, Message)| {
            let has_address =
                |peer: &Peer| self.name_at(flow) == Some(&name_of(&peer.host, peer.port));
            let trunks = trunks_at(&self.config.routing, flow, has_address);
            Some(self.leg(trunks.first()?.name(), flow, invite, invite.call_id().ok()?))
        };
        self.invites.iter().filter_map(leg).collect()
    }

    /// The host or user whose made-up address is at the far end of a flow.
    fn name_at(&self, flow: &Flow) -> Option<&String> {
        self.names.iter().find(|(ip, _)| *ip == flow.remote.ip()).map(|(_, name)| name)
    }

    fn leg(&self, trunk: &Arc<str>, flow: &Flow, invite: &Message, call: &str) -> Leg {
        let name = self.name_at(flow).cloned();
        let mut peer = name.unwrap_or_else(|| self.peer_names.address(trunk, flow.remote));
        if flow.transport.plain() != Transport::Udp {
            peer = format!("{peer} by {}", flow.transport);
        }
        if flow.transport.is_fronted() {
            peer += " through the front";
        }
        Leg::new(trunk.clone(), peer, invite, call)
    }

    /// The core writes only some CDRs of strangers, so their causes are worded here.
    fn refusal(&self, status: u16, flow: &Flow, sender: Option<&Trunk>) -> Refusal {
        let caller = &self.call.caller;
        let cause =
            self.cdr.as_ref().and_then(|cdr| cdr.refused.as_ref()).map(|refused| refused.cause);
        let is_phone = sender.is_some_and(|trunk| trunk.config.users);
        let is_stranger = match cause {
            Some(RejectCause::UnknownSource) => true,
            Some(RejectCause::Access) | None => {
                sender.is_none() || (is_phone && caller.user.is_none())
            }
            Some(_) => false,
        };
        let ip = flow.remote.ip();
        let reply = self.reply.as_ref().map(|reply| String::from_utf8_lossy(reply.as_bytes()));
        let line = reply.as_deref().and_then(|text| text.lines().next()?.strip_prefix("SIP/2.0 "));
        let entry = self.cdr.as_ref().and_then(|cdr| cdr.billing.queue.as_ref());
        let turned_away =
            entry.filter(|it| matches!(it.outcome, QueueOutcome::Closed | QueueOutcome::Full));
        let why = match (&self.cdr, cause) {
            _ if is_stranger && caller.trunk.is_empty() => format!("no trunk has the source {ip}"),
            _ if is_stranger => format!("{ip} is no source of trunk {} any more", caller.trunk),
            _ if status == 407 => "the user is unknown, or its password does not fit".to_owned(),
            (_, Some(RejectCause::Access)) => format!("an access list or a ban blocks {ip}"),
            (None, _) if status == 0 || line == Some("403 Forbidden") => {
                format!("an access list or a ban blocks {ip}")
            }
            _ if let Some(entry) = turned_away => {
                format!("queue {} is {}", entry.queue, entry.outcome.as_str())
            }
            (Some(cdr), _)
                if let Some(entry) = entry
                    && cdr
                        .attempts
                        .last()
                        .is_some_and(|last| *last.trunk == *WAITING_ROOM_TRUNK) =>
            {
                format!("queue {} has no codec for its music", entry.queue)
            }
            (Some(cdr), _) => {
                let why = cdr
                    .attempts
                    .last()
                    .and_then(|last| Some(format!("trunk {}: {}", last.trunk, last.failure()?)));
                let why = why.unwrap_or_else(|| cdr.hangup());
                why.strip_prefix("refused here: ").map_or_else(|| why.clone(), str::to_owned)
            }
            (None, _) => format!("refused here with {}", line.unwrap_or_default()),
        };
        Refusal {
            status,
            why,
            is_doubtful: self.has_consulted && cause == Some(RejectCause::Script),
        }
    }
}
