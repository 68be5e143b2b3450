//! Tests of a node's captures with real files: their bounds, their erasure, and standing orders.

use std::path::Path;
use std::sync::atomic::AtomicBool;

use media_anchor::{CapturedPacket, PacketDirection, Side, StreamKind};
use prost::Message as _;
use sbc_contract::CaptureSettings;
use sbc_history::NotANumber;

use super::*;

#[derive(Default)]
struct FakeHistory {
    kept: Mutex<Vec<CallId>>,
    has_no_room: AtomicBool,
}

impl CaptureHistory for FakeHistory {
    fn keep_ladder(&self, call: CallId) {
        self.kept.lock().push(call);
    }

    fn has_no_room(&self) -> bool {
        self.has_no_room.load(Ordering::Relaxed)
    }
}

fn node(folder: &Path) -> (Arc<Captures>, Arc<FakeHistory>) {
    let history = Arc::new(FakeHistory::default());
    let rows = LastingRows::new(None, orders::KINDS, Some(folder.join("orders")));
    let directory = Directory::new(folder.join("captures"));
    (Arc::new(Captures::new("n1".to_owned(), history.clone(), directory, rows)), history)
}

fn call(id: u64) -> CaptureCandidate<'static> {
    CaptureCandidate {
        call: CallId(id),
        started_ms: unix_ms(),
        from: "sip:+4930555100:secret@a.example",
        dialled: "sip:201@a.example",
        number: "201",
        users: vec!["anna@a.example"],
        trunks: vec!["carrier", "phones"],
    }
}

fn begin(captures: &Captures, id: u64) -> Result<Arc<dyn CaptureSink>, CaptureRefusal> {
    captures.begin(&call(id), CaptureContent::Audio, false)
}

/// A packet of a fax, which needs no codec.
fn packet(bytes: usize) -> CapturedPacket {
    let settings =
        CaptureSettings { content: CaptureContent::Audio, is_paused: false, streams: Vec::new() };
    CapturedPacket {
        settings: Arc::new(settings),
        stream: 0,
        kind: StreamKind::Image,
        side: Side::A,
        direction: PacketDirection::Sent,
        local: ([192, 0, 2, 1], 10_000).into(),
        remote: ([198, 51, 100, 1], 4_000).into(),
        data: vec![0; bytes],
        is_encrypted: false,
        is_unexpected: false,
    }
}

/// The only part of call 1, and the comments in its file.
fn only_part(captures: &Captures) -> (pb::CapturePart, Vec<String>) {
    let [part] = captures.parts(Some(CallId(1))).unwrap().try_into().unwrap();
    let file = captures.read(CallId(1), part.number).unwrap();
    let mut rest = &file[..];
    pb::CapturePart::decode_length_delimited(&mut rest).unwrap();
    let records = std::iter::from_fn(|| pb::CaptureRecord::decode_length_delimited(&mut rest).ok());
    let comments = records.map(|record| record.comment).filter(|text| !text.is_empty());
    (part, comments.collect())
}

#[test]
fn a_node_begins_ten_captures_and_continues_further_ones_of_other_nodes() {
    let folder = tempfile::tempdir().unwrap();
    let (captures, history) = node(folder.path());
    let mut sinks: Vec<_> = (0..10).map(|id| begin(&captures, id).unwrap()).collect();
    assert_eq!(begin(&captures, 10).unwrap_err(), CaptureRefusal::TooMany(10));
    sinks.pop();
    sinks.push(begin(&captures, 10).unwrap());
    sinks.push(captures.begin(&call(11), CaptureContent::Headers, true).unwrap());
    assert_eq!(*history.kept.lock(), Vec::from_iter((0..12).map(CallId)));
    let parts = captures.parts(None).unwrap();
    assert_eq!((parts.len(), parts.iter().filter(|part| part.running).count()), (12, 11));
    assert!(!parts[0].from.contains("secret"), "{}", parts[0].from);
}

#[test]
fn a_capture_notes_a_full_inbox_and_ends_at_its_size_limit() {
    let folder = tempfile::tempdir().unwrap();
    let (captures, _) = node(folder.path());
    let sink = begin(&captures, 1).unwrap();
    for _round in 0..5 {
        assert!(!sink.is_closed());
        (0..70).for_each(|_| sink.packet(packet(64_000)));
        captures.parts(None).unwrap();
    }
    assert!(sink.is_closed());
    let (part, comments) = only_part(&captures);
    assert!((19_900_000..=20_000_000).contains(&part.bytes) && !part.running, "{part:?}");
    assert_eq!(comments[0], "The capture lacks 4 packets here: the disk was too slow");
    assert!(comments.last().unwrap().ends_with("its limit of 20 MB"), "{comments:?}");
}

#[test]
fn captures_leave_the_reserve_of_the_log_free() {
    let folder = tempfile::tempdir().unwrap();
    let (captures, history) = node(folder.path());
    let sink = begin(&captures, 1).unwrap();
    history.has_no_room.store(true, Ordering::Relaxed);
    assert_eq!(begin(&captures, 2).unwrap_err(), CaptureRefusal::NoRoom);
    let (part, comments) = only_part(&captures);
    assert!(sink.is_closed() && !part.running);
    assert!(comments[0].ends_with("reserved for the cluster's log"), "{comments:?}");
}

#[test]
fn a_directory_that_cannot_be_written_ends_the_capture_and_is_counted() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("captures"), "a file").unwrap();
    let (captures, _) = node(folder.path());
    let sink = begin(&captures, 1).unwrap();
    assert!(captures.parts(None).is_err() && sink.is_closed());
    assert!(captures.errors.load(Ordering::Relaxed) > 0);
}

#[test]
fn the_oldest_parts_make_room_and_all_end_after_seven_days() {
    let folder = tempfile::tempdir().unwrap();
    let (captures, _) = node(folder.path());
    let _running = begin(&captures, 1).unwrap();
    for id in 2..120 {
        begin(&captures, id).unwrap();
        captures.write(&mut captures.parts.lock());
    }
    assert_eq!(captures.parts(None).unwrap().len(), directory::FILES_MAX);
    let (running, _) = only_part(&captures);
    let later_ms = unix_ms() + directory::AGE_MAX_MS;
    captures.directory.expire(later_ms, |number| number == running.number).unwrap();
    assert_eq!(captures.parts(None).unwrap(), [running]);
}

#[test]
fn an_erasure_deletes_the_parts_of_its_calls_and_of_its_number() {
    let folder = tempfile::tempdir().unwrap();
    let (captures, _) = node(folder.path());
    let running = begin(&captures, 1).unwrap();
    for id in [2, 3] {
        let other = CaptureCandidate { from: "sip:+4940777@a.example", ..call(id) };
        captures.begin(&other, CaptureContent::Headers, false).unwrap();
    }
    let (number, calls) = ("030 555100".parse().unwrap(), [CallId(2).to_string()].into());
    assert_eq!(captures.erase(&number, &calls, true).unwrap(), 2);
    assert!(!running.is_closed());
    assert_eq!(captures.erase(&number, &calls, false).unwrap(), 2);
    let left: Vec<_> = captures.parts(None).unwrap().into_iter().map(|part| part.call).collect();
    assert!(running.is_closed());
    assert_eq!(left, [CallId(3).to_string()]);
}

fn order(scope: &str, party: &str) -> pb::OrderCapturesRequest {
    let (scope, party) = (scope.to_owned(), party.to_owned());
    pb::OrderCapturesRequest { scope, party, calls_max: 2, lifetime_s: 3_600, audio: false }
}

#[tokio::test]
async fn an_order_selects_the_next_calls_of_its_party_up_to_its_number() {
    let folder = tempfile::tempdir().unwrap();
    let (captures, _) = node(folder.path());
    Arc::clone(&captures).start();
    let orders = &captures.orders;
    for (scope, party) in [("number", "555100"), ("user", "anna@b.example"), ("trunk", "pbx")] {
        let placed = orders.place(order(scope, party)).await.unwrap();
        assert!(captures.begin_if_ordered(&call(1)).is_none(), "{scope}");
        assert_eq!(orders.withdraw(&placed.id).await, Ok(true));
    }
    assert_eq!(captures.orders_since_ms(), u64::MAX);
    for (scope, party) in [("number", "030 555100"), ("user", "anna"), ("trunk", "phones")] {
        orders.place(order(scope, party)).await.unwrap();
        let earlier = CaptureCandidate { started_ms: captures.orders_since_ms() - 1, ..call(1) };
        assert!(captures.begin_if_ordered(&earlier).is_none(), "{scope}");
        let content = |id| captures.begin_if_ordered(&call(id)).map(|(content, _)| content);
        assert_eq!(content(2), Some(CaptureContent::Headers), "{scope}");
        assert_eq!(orders.list()[0].calls, 1);
        assert_eq!([content(3), content(4)], [Some(CaptureContent::Headers), None]);
        assert_eq!(orders.list(), []);
    }
}

#[tokio::test]
async fn orders_are_checked_bounded_and_erased() {
    let folder = tempfile::tempdir().unwrap();
    let (captures, _) = node(folder.path());
    Arc::clone(&captures).start();
    let orders = &captures.orders;
    let good = || order("number", "+4930555100");
    for (request, error) in [
        (order("tenant", "a.example"), OrderError::Scope),
        (order("user", ""), OrderError::Party),
        (order("number", "a b"), OrderError::Number(NotANumber)),
        (pb::OrderCapturesRequest { calls_max: 101, ..good() }, OrderError::Calls),
        (pb::OrderCapturesRequest { lifetime_s: 0, ..good() }, OrderError::Lifetime),
    ] {
        assert_eq!(orders.place(request).await, Err(error));
    }
    orders.place(good()).await.unwrap();
    for _ in 1..20 {
        orders.place(order("trunk", "carrier")).await.unwrap();
    }
    assert_eq!(orders.place(good()).await, Err(OrderError::Full(20)));
    orders.erase(&"030555100".parse().unwrap()).await.unwrap();
    assert_eq!(orders.list().iter().filter(|order| order.scope == "trunk").count(), 19);
    assert_eq!(orders.list().len(), 19);
}
