//! Tests of the packets that the engine passes to a capture.

use std::sync::atomic::{AtomicBool, Ordering};

use media_crypto::Suite;
use media_types::{
    Capture, CaptureContent, CaptureSettings, CaptureSink, CapturedPacket, Latch, PacketDirection,
};
use parking_lot::Mutex;

use super::secure_tests::{Phone, keys, nat, rtp, sdes};
use super::tests::{Bench, endpoint, local};
use super::*;
use crate::offload::{FlowCounters, FlowOutcome, Path, UserspaceReason};

/// The local and the remote address, `sent`, `received` or the reason for a drop, and the bytes.
type Row = (SocketAddr, SocketAddr, &'static str, Vec<u8>);

#[derive(Debug, Default)]
struct Sink {
    rows: Mutex<Vec<Row>>,
    notes: Mutex<Vec<String>>,
    is_closed: AtomicBool,
}

impl CaptureSink for Sink {
    fn packet(&self, packet: CapturedPacket) {
        let result = match packet.direction {
            PacketDirection::Received { dropped, .. } => dropped.unwrap_or("received"),
            PacketDirection::Sent => "sent",
        };
        self.rows.lock().push((packet.local, packet.remote, result, packet.data));
    }

    fn note(&self, text: String) {
        self.notes.lock().push(text);
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }
}

fn capture(bench: &mut Bench) -> Arc<Sink> {
    let sink = Arc::new(Sink::default());
    let settings =
        CaptureSettings { content: CaptureContent::Audio, is_paused: false, streams: Vec::new() };
    let capture = Capture { sink: sink.clone(), settings: Arc::new(settings) };
    bench.command(Command::Capture { id: bench.id(), capture: Some(Box::new(capture)) });
    sink
}

fn row(side: Side, result: &'static str, data: Vec<u8>) -> Row {
    (local(side), endpoint(side), result, data)
}

#[test]
fn srtp_is_captured_as_its_endpoint_reads_and_writes_it() {
    let keys = keys(Suite::AesCm128HmacSha1_80, 1, 2);
    let mut phone = Phone::new(&keys);
    let mut bench = Bench::call(Latch::Auto);
    bench.protect(Side::A, sdes(&keys));
    let sink = capture(&mut bench);
    bench.speak(Side::A, &phone.seal(&rtp(1)));
    let heard = phone.open(bench.speak(Side::B, &rtp(40_000)));
    assert_ne!(heard, rtp(40_000), "our sequence numbers differ from those of the plain side");
    let expected = [
        row(Side::B, "sent", rtp(1)),
        row(Side::A, "received", rtp(1)),
        row(Side::A, "sent", heard),
        row(Side::B, "received", rtp(40_000)),
    ];
    assert_eq!(*sink.rows.lock(), expected);
}

#[test]
fn a_dropped_packet_has_its_source_and_its_reason() {
    let mut bench = Bench::call(Latch::Off);
    let sink = capture(&mut bench);
    bench.raw(Side::A, Component::Rtp, nat(), &rtp(1));
    assert_eq!(*sink.rows.lock(), [(local(Side::A), nat(), "source", rtp(1))]);
}

#[test]
fn a_captured_stream_leaves_the_kernel_until_its_sink_is_closed() {
    let mut bench = Bench::in_kernel();
    let sink = capture(&mut bench);
    let before = "Before the capture, stream 0 from side A: path \"kernel\", 1 packets relayed, \
                  0 lost, 0 dropped";
    assert_eq!(sink.notes.lock()[0], before);
    for change in std::mem::take(&mut bench.changes) {
        let FlowChange::Remove(id) = change else { panic!("{change:?}") };
        bench.outcome(FlowOutcome::Removed(id, FlowCounters::default()));
    }
    bench.talk();
    bench.pass(1_000);
    assert_eq!(bench.paths(), [Path::Userspace(UserspaceReason::Capture); 2]);
    assert_eq!((sink.rows.lock().len(), bench.changes.len()), (4, 0));

    sink.is_closed.store(true, Ordering::Relaxed);
    bench.pass(1_000);
    assert!(matches!(bench.changes[..], [FlowChange::Install(_), FlowChange::Install(_)]));
    assert_eq!(Arc::strong_count(&sink), 1);
}
