//! The relays under test, in the middle namespace: ours in this process, and rtpengine.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use media_anchor::kernel::{KernelConfig, KernelMode, open};
use media_anchor::{
    EventSink, Handle, InterfaceId, Latch, MediaAnchor, Processing, Remote, SessionId, Side,
    SideSpec, StreamKind,
};
use media_types::{AudioCodec, AudioFormat, RecordingFile, Transcoding};

use crate::netns::Net;
use crate::rtpengine::Rtpengine;
use crate::sides::{self, SIDES};
use crate::{Service, clock};

pub(crate) trait Relay: Send {
    /// Sets up a call between two endpoints. Returns the relay's address for each of them.
    fn call(&mut self, index: usize, endpoints: [SocketAddr; 2]) -> Option<[SocketAddr; 2]>;
    /// CPU time of the relay's threads so far.
    fn cpu(&self) -> Duration;
}

/// Starts a relay with a service.
pub(crate) type Start = fn(&Net, Service) -> Option<Box<dyn Relay>>;

fn format(codec: AudioCodec) -> AudioFormat {
    AudioFormat { payload_type: crate::talk::payload_type(codec), codec }
}

struct Ours {
    service: Service,
    handle: Handle,
    _anchor: MediaAnchor,
    _recordings: tempfile::TempDir,
}

/// `None` if the service needs eBPF, and that does not work here.
pub(crate) fn ours(net: &Net, service: Service) -> Option<Box<dyn Relay>> {
    let recordings = tempfile::tempdir().expect("a directory");
    let mut config = sides::config();
    // As a node does by default.
    config.workers = std::thread::available_parallelism().map_or(1, usize::from);
    config.recordings = Some(recordings.path().into());
    let anchor = net.sbc.run(|| {
        let offload = match service {
            Service::RecordInKernel => Some(
                open(&KernelConfig { backend: KernelMode::Ebpf, ..KernelConfig::default() })
                    .offload?,
            ),
            Service::Plain | Service::Transcode(_) | Service::Record => None,
        };
        Some(MediaAnchor::start(config, offload).expect("starts"))
    })?;
    let handle = anchor.handle(0, &EventSink::new(1, Arc::new(|| {})).0);
    Some(Box::new(Ours { service, handle, _anchor: anchor, _recordings: recordings }))
}

impl Ours {
    fn processing(&self, index: usize, [from, to]: [AudioFormat; 2]) -> Processing {
        let mut processing = Processing::default();
        processing.formats.push(from);
        match self.service {
            Service::Plain => {}
            Service::Transcode(_) => processing.convert.push(Transcoding { from, to }),
            Service::Record | Service::RecordInKernel => {
                let name = format!("{index}.wav").into();
                processing.tap.file = Some(RecordingFile { name, paused: false });
            }
        }
        processing
    }
}

impl Relay for Ours {
    fn call(&mut self, index: usize, [a, b]: [SocketAddr; 2]) -> Option<[SocketAddr; 2]> {
        let id = SessionId(index as u64);
        self.handle.open(id, None).expect("opens");
        let [of_a, of_b] = self.service.codecs().map(format);
        let sides = [(Side::A, 0, a, [of_a, of_b]), (Side::B, 1, b, [of_b, of_a])];
        Some(sides.map(|(side, interface, rtp, formats)| {
            let spec = SideSpec { interface: InterfaceId(interface), ipv6: false, group: 0 };
            let local = self.handle.bind(id, 0, StreamKind::Audio, side, spec).expect("binds");
            let processing = self.processing(index, formats);
            self.handle.process(id, 0, side, &processing).expect("takes it");
            let (rtp, latch) = (Some(rtp), Latch::Auto);
            let remote =
                Remote { rtp, rtcp: None, rtcp_mux: false, sends: true, receives: true, latch };
            self.handle.remote(id, 0, side, &remote, true).expect("takes it");
            local.rtp
        }))
    }

    fn cpu(&self) -> Duration {
        clock::threads(std::process::id(), |name| name.starts_with("media-"))
    }
}

/// `None` if rtpengine is not installed, and for recordings: it needs a kernel module and a second
/// daemon to write audio files.
pub(crate) fn theirs(net: &Net, service: Service) -> Option<Box<dyn Relay>> {
    let codec = match service {
        Service::Plain => None,
        Service::Transcode(codec) => Some(format(codec)),
        Service::Record | Service::RecordInKernel => return None,
    };
    let child = Rtpengine::spawn(SIDES, Some(&net.sbc.path()))?;
    let mut relay = net.sbc.run(|| Rtpengine::new(child, SIDES));
    relay.converted = codec;
    Some(Box::new(relay))
}

impl Relay for Rtpengine {
    fn call(&mut self, index: usize, [a, b]: [SocketAddr; 2]) -> Option<[SocketAddr; 2]> {
        Rtpengine::call(self, index, a, b)
    }

    fn cpu(&self) -> Duration {
        clock::threads(self.pid(), |_| true)
    }
}
