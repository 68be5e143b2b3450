//! The configuration of the shard in [`World`], which a test may change before the shard starts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use super::{INSIDE, OUTSIDE, SECOND, Who, World};
use crate::contract::{CallPolicy, Config};
use crate::fixtures;
use crate::net::{Host, Interface, InterfaceId, Listener, Transport};
use crate::routing::{
    CallLimits, GroupConfig, Member, Peer, RouteConfig, RouteMatch, RouteTarget, RoutingConfig,
    Strategy, Table, TrunkConfig,
};

const INTERNAL: InterfaceId = InterfaceId(2);

pub(in crate::shard::tests) fn peer(host: &str) -> Peer {
    Peer { host: host.into(), port: Some(5060), transport: Some(Transport::Udp) }
}

/// The address that follows `ip`.
pub(in crate::shard::tests) fn next(ip: std::net::IpAddr) -> std::net::IpAddr {
    match ip {
        std::net::IpAddr::V4(v4) => std::net::Ipv4Addr::from(u32::from(v4) + 1).into(),
        std::net::IpAddr::V6(v6) => std::net::Ipv6Addr::from(u128::from(v6) + 1).into(),
    }
}

fn trunk(name: &str, interface: InterfaceId, host: &str) -> TrunkConfig {
    TrunkConfig {
        realm: if interface == INSIDE { "core" } else { "public" }.into(),
        peers: vec![peer(host)],
        ..TrunkConfig::new(name, interface)
    }
}

/// Settings that a test may change before it starts the shard.
pub(in crate::shard::tests) struct Settings {
    pub(in crate::shard::tests) pbx: TrunkConfig,
    pub(in crate::shard::tests) one: TrunkConfig,
    pub(in crate::shard::tests) two: TrunkConfig,
    /// The order of the group of `one` and `two`.
    pub(in crate::shard::tests) strategy: Strategy,
    pub(in crate::shard::tests) calls: CallPolicy,
    pub(in crate::shard::tests) seed: u8,
    pub(in crate::shard::tests) node: Option<u16>,
    pub(in crate::shard::tests) registrar: Option<crate::contract::RegistrarConfig>,
    pub(in crate::shard::tests) presence: Option<Arc<crate::presence::Policy>>,
    pub(in crate::shard::tests) guard: Option<Arc<crate::guard::Guard>>,
    pub(in crate::shard::tests) overload: Option<Arc<crate::guard::Overload>>,
    pub(in crate::shard::tests) rules: crate::rules::Rules,
    /// The application that A's calls are given to.
    pub(in crate::shard::tests) control: Option<Arc<str>>,
    pub(in crate::shard::tests) consulting: Arc<crate::consult::Consulting>,
    pub(in crate::shard::tests) signer: Option<Arc<dyn crate::stir::Signer>>,
    pub(in crate::shard::tests) script: Option<Arc<dyn crate::script::Source>>,
    pub(in crate::shard::tests) admission: crate::routing::AdmissionConfig,
    pub(in crate::shard::tests) screening: Vec<crate::routing::ScreenRule>,
    /// Routes before the usual ones.
    pub(in crate::shard::tests) routes: Vec<RouteConfig>,
    pub(in crate::shard::tests) transactions: crate::transaction::Config,
    /// The public side is reached by TCP as well.
    pub(in crate::shard::tests) tcp: bool,
    /// The public side is reached at port 5080 as well.
    pub(in crate::shard::tests) second_port: bool,
    /// Both sides are reached by TLS as well.
    pub(in crate::shard::tests) tls: bool,
    /// The public side is reached by IPv6 as well.
    pub(in crate::shard::tests) ipv6: bool,
    /// The name that the public side advertises in place of its address.
    pub(in crate::shard::tests) name: Option<&'static str>,
    /// Both sides send connectivity checks.
    pub(in crate::shard::tests) full_ice: bool,
    /// The address groups of the inner and the public side, and those that other nodes hold.
    pub(in crate::shard::tests) groups: [u32; 2],
    /// Both sides have a further address, in group 2.
    pub(in crate::shard::tests) second_group: bool,
    pub(in crate::shard::tests) has_waiting_room: bool,
    pub(in crate::shard::tests) elsewhere: Arc<crate::elsewhere::Elsewhere>,
}

impl Settings {
    pub(in crate::shard::tests) fn new() -> Self {
        Settings {
            pbx: trunk("pbx", INSIDE, "10.0.0.1"),
            one: trunk("one", OUTSIDE, "192.0.2.1"),
            two: trunk("two", OUTSIDE, "192.0.2.2"),
            strategy: Strategy::Ordered,
            calls: CallPolicy::default(),
            seed: 1,
            node: None,
            registrar: None,
            presence: None,
            guard: None,
            overload: None,
            rules: crate::rules::Rules::default(),
            control: None,
            consulting: Arc::default(),
            signer: None,
            script: None,
            transactions: crate::transaction::Config::default(),
            admission: crate::routing::AdmissionConfig::default(),
            screening: Vec::new(),
            routes: Vec::new(),
            tcp: false,
            second_port: false,
            tls: false,
            ipv6: false,
            name: None,
            full_ice: false,
            groups: [0; 2],
            second_group: false,
            has_waiting_room: false,
            elsewhere: Arc::default(),
        }
    }

    fn routing(&self, now: Instant) -> Table {
        let member = |t: &str| Member { trunk: t.into(), weight: 1 };
        let route = |name: &str, realm: &str, target: &str| RouteConfig {
            control: self.control.clone().filter(|_| realm == "core"),
            ..fixtures::route(
                name,
                RouteMatch { realms: vec![realm.into()], ..RouteMatch::default() },
                RouteTarget::To(target.into()),
            )
        };
        let usual = [route("out", "core", "carriers"), route("in", "public", "pbx")];
        let mut trunks = vec![self.pbx.clone(), self.one.clone(), self.two.clone()];
        trunks.extend(self.has_waiting_room.then(|| TrunkConfig::waiting_room(INTERNAL)));
        let config = RoutingConfig {
            trunks,
            groups: vec![GroupConfig {
                max_trunks: None,
                name: "carriers".into(),
                strategy: self.strategy,
                members: vec![member("one"), member("two")],
                limits: CallLimits::default(),
            }],
            routes: self.routes.iter().cloned().chain(usual).collect(),
            admission: self.admission.clone(),
            screening: self.screening.clone(),
            ..RoutingConfig::default()
        };
        Table::build(config, None, now).unwrap()
    }

    pub(in crate::shard::tests) fn config(&self, now: Instant) -> Config {
        let interface = |id: InterfaceId, name: &str, local: &str, advertise: &str| {
            let mut listener = fixtures::listener(Transport::Udp, local.parse().unwrap());
            listener.advertise_host = Host::Ip(advertise.parse().unwrap());
            let plain = fixtures::interface(id.0, name, vec![listener]);
            Interface { full_ice: self.full_ice, large_by_tcp: true, ..plain }
        };
        let mut inside = interface(INSIDE, "core", "10.0.0.9:5060", "10.0.0.9");
        let mut outside = interface(OUTSIDE, "public", "198.51.100.9:5060", "203.0.113.9");
        if self.tcp {
            let udp = outside.listeners[0].clone();
            outside.listeners.push(Listener { transport: Transport::Tcp, ..udp });
        }
        if self.second_port {
            let mut second = outside.listeners[0].clone();
            (second.local, second.advertise_port) = (SECOND.parse().unwrap(), 5080);
            outside.listeners.push(second);
        }
        if self.ipv6 {
            let local = Who::B.flow6().local;
            let advertise_host = Host::Ip(local.ip());
            let v4 = outside.listeners[0].clone();
            outside.listeners.push(Listener { local, advertise_host, ..v4 });
        }
        for side in [&mut inside, &mut outside].into_iter().filter(|_| self.tls) {
            let mut secure = side.listeners[0].clone();
            secure.transport = Transport::Tls;
            secure.local.set_port(5061);
            secure.advertise_port = 5061;
            side.listeners.push(secure);
        }
        for (side, group) in [&mut inside, &mut outside].into_iter().zip(self.groups) {
            side.listeners.iter_mut().for_each(|listener| listener.group = group);
            side.media_groups = vec![group];
            side.elsewhere = self.elsewhere.clone();
            if self.second_group {
                let local = SocketAddr::new(next(side.listeners[0].local.ip()), 5060);
                let advertise_host = Host::Ip(local.ip());
                let first = side.listeners[0].clone();
                side.listeners.push(Listener { local, advertise_host, group: 2, ..first });
                side.media_groups.push(2);
            }
        }
        if let Some(name) = self.name {
            outside.listeners.iter_mut().for_each(|l| l.advertise_host = Host::Name(name.into()));
        }
        let mut interfaces = vec![inside, outside];
        if self.has_waiting_room {
            let listener = fixtures::listener(Transport::Udp, crate::net::INTERNAL);
            interfaces.push(fixtures::interface(INTERNAL.0, "internal", vec![listener]));
        }
        Config {
            product: "".into(),
            interfaces,
            calls: self.calls.clone(),
            routing: Arc::new(self.routing(now)),
            transactions: self.transactions,
            limits: crate::sip::Limits::default(),
            guard: self.guard.clone(),
            overload: self.overload.clone(),
            rules: Arc::new(self.rules.clone()),
            elsewhere: self.elsewhere.clone(),
            consulting: self.consulting.clone(),
            signer: self.signer.clone(),
            script: self.script.clone(),
            presence: self.presence.clone(),
            hint_key: crate::ids::HintKey::default(),
            proxy_key: crate::contract::ProxyKey::new([7; 32]),
            moved_dialogs: Arc::default(),
            node: self.node,
            registrar: self.registrar.clone(),
        }
    }

    pub(in crate::shard::tests) fn begin(self) -> World {
        let t0 = Instant::now();
        World::on(Arc::new(self.config(t0)), [self.seed; 32], t0)
    }

    /// The shards of one node.
    pub(in crate::shard::tests) fn shards<const N: usize>(self) -> [World; N] {
        let t0 = Instant::now();
        let config = Arc::new(self.config(t0));
        let mut place = 0;
        [(); N].map(|()| {
            let mut w =
                World::on(config.clone(), [self.seed + u8::try_from(place).unwrap(); 32], t0);
            w.core.set_shard_index(place, u32::try_from(N).unwrap());
            place += 1;
            w
        })
    }
}
