//! Implements `sbc_contract::media::Anchor` with the `media-anchor` crate: one adapter per shard.
//!
//! It keeps what the relay cannot take yet, and translates counters.

use std::sync::mpsc::Receiver;
use std::time::Duration;

use hashbrown::HashMap;
use media_anchor::{self as relay, EventSink, Handle, MediaAnchor};
use sbc_contract::media::{
    Anchor, Digit, Fingerprint, Local, MediaError, MediaId, MsrpStream, MsrpTerms, Processing,
    Protection, ProvedHosts, Remote, Side, SideSpec, SideStats, SourceCheckpoint, StreamKind,
    StreamStats, Taken, Tally,
};
use sbc_contract::{Input, MediaReport, RecordedFile};
#[cfg(test)]
use sbc_contract::{media::Latch, net::InterfaceId};
use sbc_runtime::ports::Ports;

/// Events that may wait for a shard.
const EVENTS_MAX: usize = 8_192;

/// An event from the relay threads.
#[derive(Debug)]
pub enum MediaEvent {
    /// For the core.
    Input(Input),
    /// The final counters of a session that was closed while some of its
    /// streams were in the kernel.
    Final(MediaId, Vec<StreamStats>),
    /// A side has sent a DTMF digit. This is only for the ladder.
    Dtmf(MediaId, Side),
    /// A file is finished. Its call may have ended.
    Recorded(MediaId, Box<RecordedFile>),
}

/// The relay threads' events for one shard.
pub struct MediaEvents(Receiver<relay::Event>);

impl MediaEvents {
    /// For a shard whose anchor is not the relay.
    pub fn none() -> MediaEvents {
        MediaEvents(std::sync::mpsc::channel().1)
    }

    /// The next event.
    pub fn next_event(&self) -> Option<MediaEvent> {
        self.0.try_recv().ok().map(MediaEvents::translate)
    }

    /// Waits for the next event, at most `within`.
    pub fn wait(&self, within: Duration) -> Option<MediaEvent> {
        self.0.recv_timeout(within).ok().map(MediaEvents::translate)
    }

    fn translate(event: relay::Event) -> MediaEvent {
        match event {
            relay::Event::Secured { session, stream, side, keys } => {
                let session = MediaId(session.0);
                MediaEvent::Input(Input::MediaSecured { session, stream, side, keys })
            }
            relay::Event::Insecure { session, reason, .. } => {
                MediaEvent::Input(Input::MediaInsecure { session: MediaId(session.0), reason })
            }
            relay::Event::Timeout { session, .. } => {
                MediaEvent::Input(Input::MediaTimeout { session: MediaId(session.0) })
            }
            relay::Event::Latched { session, .. } | relay::Event::Renumbered { session } => {
                MediaEvent::Input(Input::MediaLatched { session: MediaId(session.0) })
            }
            relay::Event::Digit { session, side, digit, .. } => {
                report(session, MediaReport::Digit { side, digit })
            }
            relay::Event::DtmfSeen { session, side } => MediaEvent::Dtmf(MediaId(session.0), side),
            relay::Event::KeyFrameNeeded { session, side } => {
                report(session, MediaReport::KeyFrameNeeded { side })
            }
            relay::Event::Played { session, side, began_ms, .. } => {
                report(session, MediaReport::Played { side, began_ms })
            }
            relay::Event::Quality { session, a, b, .. } => {
                report(session, MediaReport::Quality([a, b]))
            }
            relay::Event::BadPayload { session, side, codec, .. } => {
                report(session, MediaReport::BadPayload { side, codec })
            }
            relay::Event::Final { session, streams } => {
                MediaEvent::Final(MediaId(session.0), streams.iter().map(stats).collect())
            }
            relay::Event::Recorded { session, file } => {
                MediaEvent::Recorded(MediaId(session.0), file)
            }
            relay::Event::RecordingLost { session, fault } => {
                MediaEvent::Input(Input::RecordingLost { session: MediaId(session.0), fault })
            }
        }
    }
}

/// One shard's access to the media relay.
pub struct ShardAnchor {
    handle: Handle,
    fingerprint: Fingerprint,
    /// One of them has the relay of MSRP.
    ports: Option<std::sync::Arc<Ports>>,
    /// SDP endpoints of sides that have no port yet: an offer's endpoint is known before the answer
    /// gives that side its port. They are applied when the port is bound.
    early: HashMap<MediaId, Vec<Early>>,
}

struct Early {
    index: usize,
    side: Side,
    remote: Remote,
    relearn: bool,
}

impl ShardAnchor {
    /// Makes the adapter of shard `shard` and the source of its events. `wake`
    /// makes the shard read them.
    pub fn new(
        anchor: &MediaAnchor,
        shard: usize,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> (ShardAnchor, MediaEvents) {
        let (sink, events) = EventSink::new(EVENTS_MAX, std::sync::Arc::new(wake));
        let handle = anchor.handle(shard, &sink);
        let fingerprint = anchor.fingerprint();
        (
            ShardAnchor { handle, fingerprint, ports: None, early: HashMap::new() },
            MediaEvents(events),
        )
    }

    pub(crate) fn with_msrp(self, ports: std::sync::Arc<Ports>) -> ShardAnchor {
        ShardAnchor { ports: Some(ports), ..self }
    }
}

impl ShardAnchor {
    fn take_early(&mut self, id: MediaId, index: usize, side: Side) -> Option<Early> {
        let waiting = self.early.get_mut(&id)?;
        let at = waiting.iter().position(|e| e.index == index && e.side == side)?;
        let early = waiting.swap_remove(at);
        if waiting.is_empty() {
            self.early.remove(&id);
        }
        Some(early)
    }
}

impl Anchor for ShardAnchor {
    fn msrp_terms(&self) -> Option<MsrpTerms> {
        self.ports.as_ref()?.msrp_terms()
    }

    fn relay_msrp(&mut self, id: MediaId, streams: &[MsrpStream]) {
        self.ports.iter().for_each(|relay| relay.relay_msrp(id, streams));
    }

    fn open(&mut self, id: MediaId, timeout: Option<Duration>) -> Result<(), MediaError> {
        self.handle.open(session(id), timeout)
    }

    fn bind(
        &mut self,
        id: MediaId,
        index: usize,
        kind: StreamKind,
        side: Side,
        spec: SideSpec,
    ) -> Result<Local, MediaError> {
        let bound = self.handle.bind(session(id), index, kind, side, spec)?;
        if let Some(Early { remote, relearn, .. }) = self.take_early(id, index, side) {
            self.handle.remote(session(id), index, side, &remote, relearn)?;
        }
        Ok(bound)
    }

    fn remote(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        remote: &Remote,
        relearn: bool,
    ) -> Result<(), MediaError> {
        match self.handle.remote(session(id), index, side, remote, relearn) {
            Err(MediaError::Unknown) => {
                // Reject forbidden media addresses now, before the callee rings.
                self.handle.check(session(id), remote)?;
                self.take_early(id, index, side);
                let early = Early { index, side, remote: *remote, relearn };
                self.early.entry(id).or_default().push(early);
                Ok(())
            }
            other => other,
        }
    }

    fn protect(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        protection: &Protection,
    ) -> Result<(), MediaError> {
        self.handle.protect(session(id), index, side, protection)
    }

    fn process(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        processing: &Processing,
    ) -> Result<(), MediaError> {
        self.handle.process(session(id), index, side, processing)
    }

    fn send_digit(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        digit: Digit,
    ) -> Result<(), MediaError> {
        self.handle.send_digit(session(id), index, side, digit)
    }

    fn capture(&mut self, id: MediaId, capture: Option<sbc_contract::Capture>) {
        self.handle.capture(session(id), capture);
    }

    fn prove_hosts(&mut self, id: MediaId, side: Side, hosts: ProvedHosts) {
        self.handle.prove_hosts(session(id), side, hosts);
    }

    fn swap_transport(
        &mut self,
        id: MediaId,
        streams: [usize; 2],
        side: Side,
    ) -> Result<(), MediaError> {
        self.handle.swap_transport(session(id), streams, side)
    }

    fn request_key_frame(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
    ) -> Result<(), MediaError> {
        self.handle.request_key_frame(session(id), index, side)
    }

    fn can_transcode(&self) -> bool {
        self.handle.can_transcode()
    }

    fn can_fax(&self) -> bool {
        self.handle.can_fax()
    }

    fn can_record(&self) -> bool {
        self.handle.can_record()
    }

    fn fingerprint(&self) -> Option<Fingerprint> {
        Some(self.fingerprint.clone())
    }

    fn settle(&mut self, id: MediaId) {
        self.handle.settle(session(id));
    }

    fn check(&mut self, id: MediaId, remote: &Remote) -> Result<(), MediaError> {
        self.handle.check(session(id), remote)
    }

    fn rebind(
        &mut self,
        id: MediaId,
        index: usize,
        kind: StreamKind,
        side: Side,
        taken: &Taken,
    ) -> Result<(), MediaError> {
        let (spec, port) = (taken.spec, taken.local.rtp.port());
        self.handle.bind_at(session(id), index, kind, side, spec, port)?;
        // Keep the latched peer: its stream may already be in the kernel here, where userspace sees
        // no packets to latch on. The SDP endpoint follows with the next call of `remote`.
        let Some(latched) = taken.latched else { return Ok(()) };
        self.handle.restore(session(id), index, side, latched)
    }

    fn continue_source(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        checkpoint: SourceCheckpoint,
    ) -> Result<(), MediaError> {
        self.handle.continue_source(session(id), index, side, Some(checkpoint))
    }

    fn drop_stream(&mut self, id: MediaId, index: usize) {
        for side in [Side::A, Side::B] {
            self.take_early(id, index, side);
        }
        self.handle.drop_stream(session(id), index);
    }

    fn continue_tally(&mut self, id: MediaId, index: usize, side: Side, tally: Tally) {
        self.handle.continue_tally(session(id), index, side, tally);
    }

    fn stats(&mut self, id: MediaId) -> Vec<StreamStats> {
        self.handle.stats(session(id)).iter().map(stats).collect()
    }

    fn close(&mut self, id: MediaId) -> Vec<StreamStats> {
        self.early.remove(&id);
        self.handle.close(session(id)).iter().map(stats).collect()
    }
}

fn report(session: relay::SessionId, report: MediaReport) -> MediaEvent {
    MediaEvent::Input(Input::MediaReport { session: MediaId(session.0), report })
}

fn session(id: MediaId) -> relay::SessionId {
    relay::SessionId(id.0)
}

fn stats(stats: &relay::StreamStats) -> StreamStats {
    let side = |side: &relay::SideStats| SideStats {
        packets: side.packets,
        bytes: side.bytes,
        dropped: side.dropped_total(),
        lost: side.lost,
        jitter_us: side.jitter_us,
        ssrc: side.ssrc,
        latched: side.latched,
        source: side.source,
        backend: side.path.label(),
        encryption: None,
        quality: side.quality,
        fax: side.fax,
        converted: None,
        is_receive_only: false,
    };
    StreamStats { a: side(&stats.a), b: side(&stats.b), kernel: stats.kernel }
}

#[cfg(test)]
#[path = "../signalling/contract/src/media/contract.rs"]
mod contract;

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use relay::config::{Config, Dscp, MediaAddr, MediaInterface};

    use super::*;

    #[test]
    fn the_relay_keeps_the_contract_of_the_core() {
        let same = |ip: IpAddr| Some(MediaAddr { local: ip, advertise: ip });
        let config = Config::new(vec![MediaInterface {
            id: relay::InterfaceId(0),
            group: 0,
            v4: same(IpAddr::from([127, 77, 90, 1])),
            v6: same("::1".parse().expect("an address")),
            ports: 28_100..=28_199,
            dscp: Dscp::default(),
        }]);
        let relay = MediaAnchor::start(config, None).expect("the relay starts");
        let (mut anchor, _events) = ShardAnchor::new(&relay, 0, || {});
        contract::keep(&mut anchor);
    }
}
