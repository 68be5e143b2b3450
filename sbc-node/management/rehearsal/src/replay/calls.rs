//! The calls of a replay as they arrive, and those of the history.

use std::net::SocketAddr;
use std::sync::Arc;

use hashbrown::HashMap;
use sbc_base::cidr::Cidr;
use sbc_config::Config;
use sbc_contract::net::Transport;
use sbc_contract::registrar::aor_of;
use sbc_contract::routing::{Field, MediaSecurity, Routing, Table, TrunkConfig};
use sbc_contract::sip::UriRef;
use sbc_contract::user_id::UserId;
use sbc_proto::admin::v1 as pb;

use crate::peers::flow_at;

/// One INVITE to play.
pub(super) struct Call {
    pub(super) kind: Kind,
    pub(super) at_ms: u64,
    pub(super) caller: Arc<Caller>,
    pub(super) dialled: String,
    pub(super) to: String,
}

pub(super) enum Kind {
    Past(Box<Past>),
    Emergency,
}

/// The facts of a CDR that are not in the INVITE.
pub(super) struct Past {
    pub(super) id: String,
    pub(super) ended_ms: u64,
    pub(super) is_answered: bool,
    /// The call belongs to the even sample, and so counts for shares of all calls.
    pub(super) is_even: bool,
    pub(super) called_user: String,
    pub(super) target: String,
}

/// The sender of an INVITE.
#[derive(Clone, Default)]
pub(super) struct Caller {
    /// Empty for an unknown source.
    pub(super) trunk: Arc<str>,
    /// The trunk's name after the change, if that is another.
    pub(super) renamed: Option<Arc<str>>,
    /// `None` if only the trunk is known.
    pub(super) source: Option<Source>,
    pub(super) from: String,
    pub(super) name: String,
    /// The registered user that has authenticated.
    pub(super) user: Option<UserId>,
    pub(super) codec: String,
    /// `None` for the protection that its trunk has in each configuration.
    pub(super) security: Option<MediaSecurity>,
}

#[derive(Clone)]
pub(super) struct Source {
    /// By name, because the two configurations may number their interfaces differently.
    pub(super) interface: Arc<str>,
    pub(super) transport: Transport,
    pub(super) address: SocketAddr,
}

impl Call {
    pub(super) fn past(&self) -> Option<&Past> {
        match &self.kind {
            Kind::Past(past) => Some(past),
            Kind::Emergency => None,
        }
    }
}

/// The calls of the history, in the order of time.
pub(super) fn past(
    old: &Config,
    new: &Config,
    running: &Arc<Table>,
    sample: &pb::SampleCallsReply,
) -> Vec<Call> {
    let routing = Routing::new(Arc::clone(running), 0);
    let reader = Reader { old, new_sources: new_sources(new, &routing), routing };
    let even = sample.even.iter().map(|call| (call, true));
    let sampled = even.chain(sample.covering.iter().map(|call| (call, false)));
    let mut past: Vec<Call> =
        sampled.filter_map(|(call, is_even)| reader.call(call, is_even)).collect();
    past.sort_by_key(|call| call.at_ms);
    past
}

/// Whether a trunk's `translate-in` makes an emergency number of a called number.
pub(super) fn becomes_emergency(table: &Table, trunk: &TrunkConfig, number: &str) -> bool {
    let rule = trunk.translate_in.iter().find(|rule| {
        (rule.fields.is_empty() || rule.fields.contains(&Field::RequestUri))
            && rule.when.iter().chain([&rule.pattern]).all(|pattern| pattern.is_match(number))
    });
    rule.is_some_and(|rule| table.is_emergency(&rule.pattern.replace(number, &*rule.replace)))
}

pub(super) fn trunks(config: &Config) -> HashMap<&str, &TrunkConfig> {
    config.routing.trunks.iter().map(|trunk| (&*trunk.name, trunk)).collect()
}

/// The networks that the change gives to trunks, each with the name of its interface.
fn new_sources<'a>(new: &'a Config, running: &Routing) -> Vec<(Cidr, &'a str)> {
    let mut sources = Vec::new();
    for trunk in &new.routing.trunks {
        let before = running.table().trunk_by_name(&trunk.name).map(|trunk| &trunk.config);
        if before.is_none_or(|old| old.sources != trunk.sources || old.peers != trunk.peers)
            && let Some(interface) = new.interfaces.iter().find(|one| one.id == trunk.interface)
        {
            let peers = trunk.peers.iter().filter_map(|peer| peer.ip()).map(Cidr::host);
            let nets = trunk.sources.iter().map(|source| source.net).chain(peers);
            sources.extend(nets.map(|net| (net, &*interface.name)));
        }
    }
    sources
}

/// Makes calls from CDRs.
struct Reader<'a> {
    old: &'a Config,
    new_sources: Vec<(Cidr, &'a str)>,
    /// A view of the table in force.
    routing: Routing,
}

impl Reader<'_> {
    fn call(&self, call: &pb::SampledCall, is_even: bool) -> Option<Call> {
        let texts = [&call.dialled, &call.from, &call.from_name, &call.to];
        if texts.iter().any(|text| text.contains(['\r', '\n'])) {
            return None;
        }
        let trunk = self.routing.table().trunk_by_name(&call.trunk).map(|trunk| &trunk.config);
        let caller = Caller {
            trunk: call.trunk.as_str().into(),
            renamed: None,
            source: self.source(call, trunk),
            from: call.from.clone(),
            name: call.from_name.clone(),
            user: self.user(call).filter(|_| trunk.is_some_and(|trunk| trunk.users)),
            codec: call.codec.clone(),
            security: security(&call.encryption).or(trunk.map(usual_security)),
        };
        let past = Past {
            id: call.id.clone(),
            ended_ms: call.ended_ms,
            is_answered: call.answered,
            is_even,
            called_user: call.called_user.clone(),
            target: call.target.clone(),
        };
        Some(Call {
            kind: Kind::Past(Box::new(past)),
            at_ms: call.started_ms,
            caller: Arc::new(caller),
            dialled: call.dialled.clone(),
            to: call.to.clone(),
        })
    }

    fn source(&self, call: &pb::SampledCall, trunk: Option<&TrunkConfig>) -> Option<Source> {
        let address: SocketAddr = call.source.parse().ok()?;
        let recorded = Transport::ALL.into_iter().find(|one| one.as_str() == call.transport);
        let Some(trunk) = trunk else {
            return self.stranger(recorded.unwrap_or(Transport::Udp), address);
        };
        let interface = self.old.interfaces.iter().find(|one| one.id == trunk.interface)?;
        let source = |transport| Source { interface: interface.name.clone(), transport, address };
        if let Some(transport) = recorded {
            return Some(source(transport));
        }
        // The address may be that of the caller's Contact. It counts only if it fits the trunk.
        let usual = trunk.peers.iter().filter_map(|peer| peer.transport);
        let transports = usual.chain(interface.listeners.iter().map(|listener| listener.transport));
        let mut flows = transports.filter_map(|one| flow_at(interface, Some(one), address));
        let flow = flows.find(|flow| {
            self.routing.identify(flow).is_some_and(|found| found.config.name == trunk.name)
        });
        flow.map(|flow| source(flow.transport))
    }

    /// A CDR does not name the interface of an unknown source. The one that matters is that on which
    /// the address has a trunk, now or after the change.
    fn stranger(&self, transport: Transport, address: SocketAddr) -> Option<Source> {
        if let Some((_, name)) = self.new_sources.iter().find(|(net, _)| net.contains(address.ip()))
        {
            return Some(Source { interface: (*name).into(), transport, address });
        }
        let mut reachable = self.old.interfaces.iter().filter_map(|interface| {
            Some((interface, flow_at(interface, Some(transport), address)?))
        });
        let known = reachable.clone().find(|(_, flow)| self.routing.identify(flow).is_some());
        let (interface, _) = known.or_else(|| reachable.next())?;
        Some(Source { interface: interface.name.clone(), transport, address })
    }

    /// The CDR of a forwarded call names the user that has forwarded it, so From comes first.
    fn user(&self, call: &pb::SampledCall) -> Option<UserId> {
        if call.user.is_empty() {
            return None;
        }
        let users = &self.old.registrar.as_ref()?.users;
        let from = UriRef::parse(&call.from).ok().and_then(|uri| aor_of(&uri));
        let is_pbx = users.owner(&call.user).is_some_and(|user| user.foreign_callers);
        let from = from.as_deref().map(|aor| users.resolve(aor));
        Some(UserId::new(from.filter(|aor| users.has(aor) && !is_pbx).unwrap_or(&call.user)))
    }
}

fn security(encryption: &str) -> Option<MediaSecurity> {
    match encryption.split(' ').next()? {
        "none" => Some(MediaSecurity::Plain),
        "sdes" | "end-to-end" => Some(MediaSecurity::Sdes),
        "dtls" => Some(MediaSecurity::Dtls),
        _ => None,
    }
}

fn usual_security(trunk: &TrunkConfig) -> MediaSecurity {
    trunk.media_security.unwrap_or(MediaSecurity::Plain)
}
