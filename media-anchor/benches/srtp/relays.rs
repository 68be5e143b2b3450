//! The relays under test, in the middle namespace.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use media_anchor::config::BypassMode;
use media_anchor::kernel::{KernelConfig, open};
use media_anchor::{
    EventSink, Handle, InterfaceId, Latch, MediaAnchor, Protection, Remote, SessionId, Side,
    SideSpec, SrtpKeys, StreamKind,
};
use media_crypto::{MasterKey, Suite};
use media_types::Keys;
use sbc_kit::command::{run, with_input};
use sbc_kit::node::{sbc_node, write_config};

use crate::netns::Net;
use crate::rtpengine::Rtpengine;
use crate::sides::{self, SIDES};
use crate::{Options, clock};

/// The fate of a packet in the middle namespace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RelayKind {
    Discard,
    Forward,
    /// As a node runs by default.
    Ours,
    /// The same behind the ruleset of `sbc-node firewall`.
    OursWithFirewall,
    /// As with `media.bypass = "off"`.
    OursBySockets,
    Rtpengine,
}

pub(crate) enum Relay {
    None,
    Ours { handle: Box<Handle>, suite: Suite, anchor: Box<MediaAnchor> },
    Rtpengine(Rtpengine),
}

/// The key with which the endpoints on side A encrypt.
pub(crate) fn key(suite: Suite) -> MasterKey {
    MasterKey::generate(suite, |bytes| bytes.fill(2))
}

impl Relay {
    /// `None` if rtpengine is not installed.
    pub(crate) fn start(
        net: &Net,
        backend: RelayKind,
        suite: Suite,
        options: &Options,
    ) -> Option<Relay> {
        match backend {
            RelayKind::Discard => Some(Relay::None),
            RelayKind::Forward => {
                net.sbc.sysctl("ipv4/ip_forward", "1");
                Some(Relay::None)
            }
            RelayKind::Ours | RelayKind::OursBySockets => {
                Some(net.sbc.run(|| ours(backend, suite, options)))
            }
            RelayKind::OursWithFirewall => Some(net.sbc.run(|| {
                load_firewall();
                ours(backend, suite, options)
            })),
            RelayKind::Rtpengine => {
                let child = Rtpengine::spawn(SIDES, Some(&net.sbc.path()))?;
                let mut relay = net.sbc.run(|| Rtpengine::new(child, SIDES));
                relay.key = Some((suite.name(), BASE64.encode(key(suite).expose())));
                Some(Relay::Rtpengine(relay))
            }
        }
    }

    /// Sets up a call. Returns the address to which each of its endpoints sends.
    pub(crate) fn call(&mut self, index: usize, [a, b]: [SocketAddr; 2]) -> [SocketAddr; 2] {
        match self {
            Relay::None => [b, a],
            Relay::Ours { handle, suite, .. } => our_call(handle, *suite, index, [a, b]),
            Relay::Rtpengine(relay) => relay.call(index, a, b).expect("rtpengine takes the call"),
        }
    }

    /// Whether most packets have bypassed the network stack in both directions.
    pub(crate) fn has_bypassed(&self) -> bool {
        let Relay::Ours { anchor, .. } = self else { return false };
        let totals = anchor.totals();
        totals.bypassed_in.min(totals.bypassed_out) > totals.relayed / 2
    }

    /// CPU time of the relay's threads so far.
    pub(crate) fn cpu(&self) -> Duration {
        match self {
            Relay::None => Duration::ZERO,
            Relay::Ours { .. } => {
                clock::threads(std::process::id(), |name| name.starts_with("media-"))
            }
            Relay::Rtpengine(relay) => clock::threads(relay.pid(), |_| true),
        }
    }
}

/// Loads the firewall of a node that has the relay's addresses and ports.
fn load_firewall() {
    let interfaces = sides::config().interfaces.into_iter().zip(SIDES).map(|(interface, ip)| {
        let (id, first, last) = (interface.id.0, interface.ports.start(), interface.ports.end());
        format!(
            "[[interface]]\nname = \"side{id}\"\nlisten = [\"udp://{ip}:5060\", \"tcp://{ip}:5060\"]\n\
             media = {{ ports = \"{first}-{last}\" }}\n"
        )
    });
    let dir = tempfile::tempdir().expect("temporary directory");
    let file = write_config(dir.path(), &interfaces.collect::<String>());
    let ruleset = run(sbc_node(&["firewall"]).arg(file));
    let (code, said) = with_input(Command::new("nft").args(["-f", "-"]), &ruleset);
    assert_eq!(code, 0, "{said}");
}

fn ours(backend: RelayKind, suite: Suite, options: &Options) -> Relay {
    let mut config = sides::config();
    config.relay_threads = options.threads;
    config.bypass =
        if backend == RelayKind::OursBySockets { BypassMode::Off } else { BypassMode::Auto };
    config.coalesce = options.coalesce.unwrap_or(config.coalesce);
    let offload = open(&KernelConfig::default()).offload;
    let anchor = MediaAnchor::start(config, offload).expect("starts");
    let handle = anchor.handle(0, &EventSink::new(100_000, Arc::new(|| {})).0);
    Relay::Ours { handle: Box::new(handle), suite, anchor: Box::new(anchor) }
}

fn our_call(
    handle: &mut Handle,
    suite: Suite,
    index: usize,
    [a, b]: [SocketAddr; 2],
) -> [SocketAddr; 2] {
    let id = SessionId(index as u64);
    handle.open(id, None).expect("opens");
    [(Side::A, 0, a), (Side::B, 1, b)].map(|(side, interface, rtp)| {
        let spec = SideSpec { interface: InterfaceId(interface), ipv6: false, group: 0 };
        let local = handle.bind(id, 0, StreamKind::Audio, side, spec).expect("binds");
        if side == Side::A {
            let ours = MasterKey::generate(suite, |bytes| bytes.fill(1));
            let keys = Keys::Sdes(SrtpKeys {
                ours,
                theirs: key(suite),
                mki_len: 0,
                has_plain_rtcp: false,
            });
            let protection = Protection { keys, ..Protection::default() };
            handle.protect(id, 0, side, &protection).expect("takes it");
        }
        let (rtp, latch) = (Some(rtp), Latch::Auto);
        let remote =
            Remote { rtp, rtcp: None, rtcp_mux: false, sends: true, receives: true, latch };
        handle.remote(id, 0, side, &remote, true).expect("takes it");
        local.rtp
    })
}
