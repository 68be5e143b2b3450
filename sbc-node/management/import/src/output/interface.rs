//! The one interface of the result. `check` demands a listener for every peer, so those that the
//! options do not give get a stand-in: loopback for a missing IP version, and a self-signed
//! certificate for TLS.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use sbc_contract::net::Transport;

use crate::options::Options;
use crate::plan::{Keys, Origin, Plan, create_private};

pub(crate) const NAME: &str = "sip";
const MEDIA_PORTS: &str = "20000-29999";
const CHAIN_FILE: &str = "self-signed.pem";
const KEY_FILE: &str = "self-signed.key";

pub(super) struct Interface {
    pub(super) keys: Keys,
    /// The stand-ins that the operator has to replace, each as a sentence.
    pub(super) tasks: Vec<String>,
}

pub(super) fn create(plan: &Plan, options: &Options) -> anyhow::Result<Interface> {
    let mut tasks = Vec::new();
    if options.listen.is_empty() {
        tasks.push("The SBC listens on 127.0.0.1 only. Give --listen.".to_owned());
    }
    let peers = || plan.trunks.iter().map(|trunk| &trunk.peer);
    let mut addresses = options.addresses();
    for loopback in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
        let is_alike = |ip: IpAddr| ip.is_ipv4() == loopback.is_ipv4();
        let is_needed = peers().filter_map(|peer| peer.ip()).any(is_alike);
        if is_needed && !addresses.iter().any(|own| is_alike(own.ip())) {
            addresses.push(SocketAddr::new(loopback, addresses[0].port()));
            tasks.push(format!(
                "Some peers need another IP version: replace {loopback} by --listen."
            ));
        }
    }
    let mut listen: Vec<String> =
        addresses.iter().flat_map(|at| [format!("udp://{at}"), format!("tcp://{at}")]).collect();
    let mut keys = if options.proxy {
        Keys::new().with("mode", "proxy")
    } else {
        Keys::new().with("media", Keys::new().with("ports", MEDIA_PORTS))
    };
    let of_sources = plan.admissions.iter().map(|admission| match admission.origin {
        Some(Origin::Network(source)) => source.transport,
        Some(Origin::Name { .. }) | None => None,
    });
    if peers().map(|peer| peer.transport).chain(of_sources).any(|t| t == Some(Transport::Tls)) {
        let next_free = |at: &SocketAddr| {
            let mut above = (at.port()..=u16::MAX).map(|port| SocketAddr::new(at.ip(), port));
            above.find(|other| !addresses.contains(other))
        };
        let secure: BTreeSet<SocketAddr> = addresses.iter().filter_map(next_free).collect();
        listen.extend(secure.iter().map(|at| format!("tls://{at}")));
        keys = keys.with("tls", Keys::new().with("certificates", self_signed(plan)?));
        tasks.push(format!("Some peers need TLS: replace {CHAIN_FILE} by your certificate."));
    }
    let keys = Keys::new().with("name", NAME).with_list("listen", listen).and(keys);
    Ok(Interface { keys, tasks })
}

fn self_signed(plan: &Plan) -> anyhow::Result<Keys> {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate =
        rcgen::CertificateParams::new(["sbc.invalid".to_owned()])?.self_signed(&pair)?;
    for (name, pem) in [(CHAIN_FILE, certificate.pem()), (KEY_FILE, pair.serialize_pem())] {
        create_private(&plan.path(name))?.write_all(pem.as_bytes())?;
    }
    Ok(Keys::new().with("chain", CHAIN_FILE).with("key", KEY_FILE))
}
