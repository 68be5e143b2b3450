//! Our relay in this process. Its threads are recognised by name.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use media_anchor::config::{Config, Dscp, MediaAddr, MediaInterface};
use media_anchor::{
    EventSink, Handle, InterfaceId, Latch, MediaAnchor, Protection, Remote, SessionId, Side,
    SideSpec, SrtpKeys, StreamKind,
};
use media_crypto::{MasterKey, Suite};
use media_types::Keys;

use crate::Relay;
use crate::clock;
use crate::load::Call;

pub(crate) struct Ours {
    /// Side A of each call uses SRTP.
    pub(crate) encrypts: bool,
    handle: Handle,
    _anchor: MediaAnchor,
    _events: std::sync::mpsc::Receiver<media_anchor::Event>,
}

impl Ours {
    pub(crate) fn start(coalesce: Duration, threads: usize, steer: bool) -> Ours {
        let ip = IpAddr::from([127, 0, 0, 31]);
        let mut config = Config::new(vec![MediaInterface {
            id: InterfaceId(0),
            group: 0,
            v4: Some(MediaAddr { local: ip, advertise: ip }),
            v6: None,
            // Below the ephemeral ports of the kernel.
            ports: 10_000..=29_999,
            dscp: Dscp::default(),
        }]);
        config.policy.allow_local = true;
        config.relay_threads = threads;
        config.coalesce = coalesce;
        config.steer = steer;
        let anchor = MediaAnchor::start(config, None).expect("starts");
        if let Some(reason) = anchor.own_sockets().filter(|_| steer) {
            println!("every port has a socket of its own: {reason}");
        }
        let (sink, events) = EventSink::new(100_000, Arc::new(|| {}));
        let handle = anchor.handle(0, &sink);
        Ours { encrypts: false, handle, _anchor: anchor, _events: events }
    }
}

impl Ours {
    pub(crate) fn close(&mut self, index: usize) {
        self.handle.close(SessionId(index as u64));
    }
}

impl Relay for Ours {
    fn call(&mut self, index: usize, a: SocketAddr, b: SocketAddr) -> Call {
        let id = SessionId(index as u64);
        self.handle.open(id, Some(Duration::from_secs(60))).expect("opens");
        let [to_a, to_b] = [(Side::A, a), (Side::B, b)].map(|(side, rtp)| {
            let spec = SideSpec { interface: InterfaceId(0), ipv6: false, group: 0 };
            let local = self.handle.bind(id, 0, StreamKind::Audio, side, spec).expect("binds");
            let remote = Remote {
                rtp: Some(rtp),
                rtcp: None,
                rtcp_mux: false,
                sends: true,
                receives: true,
                latch: Latch::Auto,
            };
            self.handle.remote(id, 0, side, &remote, true).expect("takes it");
            local.rtp
        });
        let key = |n| MasterKey::generate(Suite::AesCm128HmacSha1_80, |bytes| bytes.fill(n));
        let keys = SrtpKeys { ours: key(1), theirs: key(2), mki_len: 0, has_plain_rtcp: false };
        let key = self.encrypts.then(|| keys.theirs.clone());
        if self.encrypts {
            let protection = Protection { keys: Keys::Sdes(keys), ..Protection::default() };
            self.handle.protect(id, 0, Side::A, &protection).expect("takes it");
        }
        Call { to_a, to_b, key }
    }

    fn cpu(&self) -> Duration {
        clock::threads(std::process::id(), |name| name.starts_with("media-"))
    }
}
