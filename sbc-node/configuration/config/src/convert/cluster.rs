//! Converts `[cluster]`, with its ways to join and its floating addresses.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use sbc_base::secret::Secret;
use sbc_cluster::{Discovery, Timing};
use toml::Spanned;

use super::Context;
use crate::value::{PeerText, Span};
use crate::{ClusterConfig, FloatingConfig, JoinConfig, JoinToken, cloud, floating, raw};

/// This rate re-INVITEs 1,000 calls within 5 s of their node's death, including the hand-over of
/// 1.3 s. Half the rate would be enough on an otherwise idle node.
const REINVITES_PER_S: u32 = 600;

const DEFAULT_CLUSTER_PORT: u16 = 7000;

pub(super) fn cluster(cx: &mut Context<'_>, raw: &raw::Cluster) -> ClusterConfig {
    let port = raw.listen.as_ref().map_or(DEFAULT_CLUSTER_PORT, |l| l.get_ref().port());
    let advertise = raw.advertise.as_ref().map(|peer| host_port(cx, peer, port));
    if let Some(listen) = &raw.listen
        && listen.get_ref().ip().is_unspecified()
        && advertise.is_none()
    {
        cx.problem(
            listen.span(),
            "the node listens on all addresses: say in advertise where the others reach it",
        );
    }
    let join = raw.join.as_ref().and_then(|join| {
        if raw.listen.is_none() {
            cx.problem(join.span(), "a node that joins needs listen, so that the others reach it");
        }
        cluster_join(cx, join, port)
    });
    // A node that finds the others in etcd registers there too, so that they find it.
    let register = match (&raw.register, &join) {
        (Some(register), _) => Some(etcd(cx, register)),
        (None, Some(JoinConfig { seeds: seeds @ Discovery::Etcd(_), .. })) => Some(seeds.clone()),
        (None, _) => None,
    };
    if register.is_some() {
        cx.needs_full_build(raw.listen.as_ref().map_or(0..0, Spanned::span), "client for etcd");
    }
    let mut addresses = Vec::new();
    for row in &raw.address {
        let address = row.get_ref();
        if addresses.iter().any(|a: &FloatingConfig| a.address == address.address) {
            cx.problem(row.span(), format!("{} is there twice", address.address));
        }
        if address.group == 0 {
            cx.problem(row.span(), "an address group is 1 or more");
        }
        addresses.push(FloatingConfig {
            address: address.address,
            device: address.device.clone(),
            group: address.group,
            prefer: address.prefer.as_ref().map(|name| name.get_ref().clone()),
            gateway: address.gateway.as_ref().map(|gateway| *gateway.get_ref()),
        });
    }
    floating::check_gateways(cx, &raw.address);
    floating::check_preferences(cx, &raw.address);
    floating::check_public_addresses(cx, &raw.address);
    if raw.balance && addresses.is_empty() {
        let span = raw.failover.as_ref().map_or(0..0, Spanned::span);
        cx.problem(span, "balance needs [[cluster.address]]");
    }
    let failover = raw.failover.as_ref().map(|f| *f.get_ref()).unwrap_or_default();
    if (failover == crate::FailoverMode::Address) == addresses.is_empty() {
        let span = raw.failover.as_ref().map(Spanned::span);
        let span = span.or(raw.address.first().map(Spanned::span)).unwrap_or(0..0);
        cx.problem(span, "failover = \"address\" and [[cluster.address]] go together");
    }
    let timing = cluster_timing(cx, raw);
    // With a lease of the operator's choice and no addresses, any longer delay will do.
    let is_free = raw.lease.is_some() && failover != crate::FailoverMode::Address;
    if timing.handover < Timing::HANDOVER_MIN && !is_free {
        let span = raw.handover.as_ref().or(raw.lease.as_ref()).map_or(0..0, Spanned::span);
        cx.problem(span, "the handover delay is 150 ms or more");
    }
    let early_dialogs = raw.early_dialogs.as_ref().is_some_and(|early| *early.get_ref());
    if early_dialogs && failover != crate::FailoverMode::Address {
        let span = raw.early_dialogs.as_ref().map_or(0..0, Spanned::span);
        // A ringing phone answers only to the address that its INVITE came from.
        cx.problem(span, "early-dialogs needs failover = \"address\"");
    }
    let reinvite_rate = raw.reinvite_rate.as_ref().map_or(REINVITES_PER_S, |rate| *rate.get_ref());
    if !(1..=100_000).contains(&reinvite_rate) {
        let span = raw.reinvite_rate.as_ref().map_or(0..0, Spanned::span);
        cx.problem(span, "reinvite-rate is 1 to 100000 calls per second");
    }
    ClusterConfig {
        data: cx.path(&raw.data),
        listen: raw.listen.as_ref().map(|l| *l.get_ref()),
        advertise,
        witness: raw.witness.as_ref().is_some_and(|witness| *witness.get_ref()),
        join,
        register,
        timing,
        on_quorum_loss: raw.on_quorum_loss,
        failover,
        early_dialogs,
        reinvite_rate,
        balance: raw.balance,
        // A cloud's network answers for an address wherever it is.
        probes_addresses: raw.probe_addresses.unwrap_or(raw.cloud.is_none()),
        addresses,
        cloud: cloud::convert(cx, raw),
    }
}

fn cluster_timing(cx: &mut Context<'_>, raw: &raw::Cluster) -> Timing {
    let usual = Timing::DEFAULT;
    let own_lease = raw.lease.as_ref().map_or(usual.lease, |lease| lease.get_ref().0);
    let after_lease = own_lease + usual.handover - usual.lease;
    let default = Timing::with_handover(cx.span(raw.handover.as_ref(), after_lease));
    let heartbeat = cx.span(raw.heartbeat.as_ref(), default.heartbeat);
    let lease = cx.span(raw.lease.as_ref(), default.lease);
    let timing = Timing {
        heartbeat,
        lease,
        handover: default.handover,
        election: cx.span(raw.election.as_ref(), default.election.max(heartbeat * 4)),
        propose: raw.commit_wait.map_or(default.propose, |s| s.0),
    };
    let location = |value: &Option<Spanned<Span>>| value.as_ref().map_or(0..0, Spanned::span);
    if lease < heartbeat * 3 {
        let span =
            if raw.lease.is_some() { location(&raw.lease) } else { location(&raw.heartbeat) };
        cx.problem(span, "the lease is shorter than three heartbeats");
    }
    if timing.handover <= lease {
        cx.problem(location(&raw.handover), "the handover delay is not longer than the lease");
    }
    if timing.election < heartbeat * 2 {
        cx.problem(location(&raw.election), "the election timeout is shorter than two heartbeats");
    }
    timing
}

fn cluster_join(cx: &mut Context<'_>, join: &Spanned<raw::Join>, port: u16) -> Option<JoinConfig> {
    let raw = join.get_ref();
    let token = match (&raw.token, &raw.token_file, &raw.key_file) {
        (Some(token), None, None) => JoinToken::Text(token.secret()),
        (None, Some(file), None) => JoinToken::File(cx.path(file)),
        (None, None, Some(file)) => join_key(cx, file)?,
        (_, _, _) => {
            let message = "joining needs exactly one of token, token-file and key-file";
            cx.problem(join.span(), message);
            return None;
        }
    };
    let begin = raw.begin.as_ref().map(|begin| cx.bounded(Some(begin), 1, 1..=63));
    if let (Some(begin), JoinToken::Text(_) | JoinToken::File(_)) = (&raw.begin, &token) {
        cx.problem(begin.span(), "begin goes with key-file: whoever has a token joins");
    }
    let default = match &token {
        JoinToken::Key(_) => Duration::from_secs(600),
        JoinToken::Text(_) | JoinToken::File(_) => Duration::from_secs(60),
    };
    let within = cx.span(raw.within.as_ref(), default);
    let seeds: Vec<String> = raw.seeds.iter().map(|s| host_port(cx, s, port)).collect();
    let seeds = match (seeds.is_empty(), &raw.dns, &raw.etcd) {
        (false, None, None) => Discovery::Static(seeds),
        (true, Some(name), None) => Discovery::Dns {
            name: name.get_ref().host.to_string(),
            port: name.get_ref().port.unwrap_or(port),
        },
        (true, None, Some(raw)) => etcd(cx, raw),
        (_, _, _) => {
            cx.problem(join.span(), "joining needs exactly one of seeds, dns and etcd");
            return None;
        }
    };
    Some(JoinConfig { token, seeds, begin, within })
}

fn etcd(cx: &mut Context<'_>, raw: &raw::Etcd) -> Discovery {
    let identity = both(cx, &raw.certificate, &raw.key, "certificate and key go together");
    let user = both(cx, &raw.user, &raw.password_file, "user and password-file go together");
    let endpoints: Vec<String> = raw.endpoints.iter().map(|url| url.expose().to_owned()).collect();
    let bare = endpoints.iter().any(|endpoint| endpoint.starts_with("http://"));
    match (&raw.ca, &raw.certificate) {
        (Some(ca), _) if bare => cx.problem(ca.span(), "with ca, the endpoints are https://"),
        (None, Some(certificate)) => cx.problem(certificate.span(), "a certificate needs ca"),
        (_, _) => {}
    }
    Discovery::Etcd(sbc_cluster::Etcd {
        endpoints,
        prefix: raw.prefix.clone(),
        ca: raw.ca.as_ref().map(|ca| cx.path(ca.get_ref())),
        identity: identity.map(|(certificate, key)| (cx.path(certificate), cx.path(key))),
        user: user.map(|(name, password)| (name.clone(), cx.path(password))),
    })
}

/// Two values of which neither makes sense alone.
fn both<'r, A, B>(
    cx: &mut Context<'_>,
    one: &'r Option<Spanned<A>>,
    other: &'r Option<Spanned<B>>,
    message: &str,
) -> Option<(&'r A, &'r B)> {
    let alone = match (one, other) {
        (Some(one), Some(other)) => return Some((one.get_ref(), other.get_ref())),
        (Some(one), None) => one.span(),
        (None, Some(other)) => other.span(),
        (None, None) => return None,
    };
    cx.problem(alone, message);
    None
}

/// The join key that all nodes share, without white space around it.
fn join_key(cx: &mut Context<'_>, file: &Spanned<PathBuf>) -> Option<JoinToken> {
    let text = cx.text(file)?;
    let secret = text.trim();
    if sbc_cluster::JoinKey::derive(secret.as_bytes()).is_none() {
        cx.problem(file.span(), "the join key is shorter than 32 bytes: it could be guessed");
        return None;
    }
    Some(JoinToken::Key(Secret::new(secret)))
}

pub(super) fn host_port(cx: &mut Context<'_>, peer: &Spanned<PeerText>, port: u16) -> String {
    let text = peer.get_ref();
    if text.transport.is_some() {
        cx.problem(peer.span(), "the channel between nodes has no transport to choose");
    }
    let port = text.port.unwrap_or(port);
    match text.host.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) => format!("{}:{port}", text.host),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::{Surroundings, check_in};

    /// Lease, hand-over delay, heartbeat and election timeout in milliseconds, or the first problem.
    fn times(keys: &str) -> Result<[u128; 4], String> {
        let text = format!(
            "[[interface]]\nname = \"in\"\nlisten = \"udp://192.0.2.1:5060\"\n\
             [cluster]\ndata = \"raft\"\nfailover = \"address\"\n{keys}\n\
             [[cluster.address]]\naddress = \"192.0.2.1\"\ndevice = \"eth0\"\n"
        );
        let base = Path::new("/");
        let around =
            Surroundings { base, env: &|_| None, hostname: "n", cores: 1, interfaces: &[] };
        let config = check_in(&text, &around).map_err(|problems| problems[0].message.clone())?;
        let timing = config.cluster.expect("a cluster").timing;
        Ok([timing.lease, timing.handover, timing.heartbeat, timing.election]
            .map(|t| t.as_millis()))
    }

    #[test]
    fn a_short_hand_over_delay_shortens_the_times_that_are_not_set() {
        assert_eq!(times(""), Ok([1_050, 1_280, 100, 400]));
        assert_eq!(times("handover = \"3s\""), Ok([1_050, 3_000, 100, 400]));
        assert_eq!(times("lease = \"3s\""), Ok([3_000, 3_230, 100, 400]));
        assert_eq!(times("handover = \"300ms\""), Ok([270, 300, 25, 100]));
        assert_eq!(times("handover = \"300ms\"\nheartbeat = \"50ms\""), Ok([270, 300, 50, 200]));
        let refused = Err("the handover delay is 150 ms or more".to_owned());
        assert_eq!(times("handover = \"149ms\""), refused);
    }
}
