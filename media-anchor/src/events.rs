//! The events of the anchor, and the bounded queues that carry them from relay threads to signalling
//! shards.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use media_types::{AudioCodec, Digit, Interval, RecordedFile, RecordingFault, Side, SrtpKeys};

use crate::ids::SessionId;
use crate::stats::StreamStats;

/// Events that the anchor reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// No endpoint has sent anything for the session's timeout. Repeated after each further timeout
    /// while the silence lasts.
    Timeout { session: SessionId, silent: Duration },
    /// An endpoint was latched, or has changed.
    Latched { session: SessionId, stream: usize, side: Side, addr: SocketAddr },
    /// [`crate::SideStats::source`] has changed in a way that another node could not foresee.
    Renumbered { session: SessionId },
    /// A DTLS handshake has agreed on the SRTP keys of a side.
    Secured { session: SessionId, stream: usize, side: Side, keys: Box<SrtpKeys> },
    /// The endpoint has completed a DTLS handshake that gives no keys. Reported once; the call must
    /// end, because its media cannot be protected as agreed.
    Insecure { session: SessionId, stream: usize, side: Side, reason: &'static str },
    /// The last kernel counters of a closed session. Sent only if the session had a stream in the
    /// kernel when it was closed.
    Final { session: SessionId, streams: Vec<StreamStats> },
    /// The endpoint of `side` has ended a DTMF digit, or the digit's end was lost. Reported if the
    /// side's `dtmf_use` asks for it, or the other side takes its DTMF by signalling.
    Digit { session: SessionId, stream: usize, side: Side, digit: Digit },
    /// The endpoint of `side` has sent a DTMF digit: as an event of RFC 4733, or as a tone if the relay
    /// listens for tones. In eBPF it is noticed with the next reading, and in nftables never.
    DtmfSeen { session: SessionId, side: Side },
    /// The other side needs a key frame, and the endpoint of `side` takes no such request by RTCP.
    /// Reported at most once a second.
    KeyFrameNeeded { session: SessionId, side: Side },
    /// A prompt that does not repeat is over. Also reported for one that the other side's audio has
    /// ended, and at once for one that is unknown or for which the endpoint has no format.
    Played { session: SessionId, stream: usize, side: Side, began_ms: u64 },
    /// The audio from sides A and B in the last 10 s; `None` for a side that has sent too little.
    Quality { session: SessionId, stream: usize, a: Option<Interval>, b: Option<Interval> },
    /// A file is finished, or has failed. Reported exactly once per file, also after `close`.
    Recorded { session: SessionId, file: Box<RecordedFile> },
    /// Audio no longer reaches a file. The recording goes on if the fault ends.
    RecordingLost { session: SessionId, fault: RecordingFault },
    /// 50 packets in a row from `side` could not be transcoded. `codec` is `None` if their payload
    /// type is unknown.
    BadPayload { session: SessionId, stream: usize, side: Side, codec: Option<AudioCodec> },
}

/// Maximum number of events about files that wait for room in the queue of a shard.
const KEPT_MAX: usize = 65_536;

/// The queue for the events of one shard. Each relay thread has a clone.
#[derive(Clone)]
pub struct EventSink {
    sender: SyncSender<Event>,
    waker: Arc<dyn Fn() + Send + Sync>,
    lost: Arc<AtomicU64>,
}

impl EventSink {
    /// Creates a queue for `capacity` events and its receiver. Relay threads call `waker` after
    /// they queued events; it must not block. Events beyond the capacity are counted as lost. A
    /// timeout is reported again while it lasts, and events about files wait for room.
    pub fn new(
        capacity: usize,
        waker: Arc<dyn Fn() + Send + Sync>,
    ) -> (EventSink, Receiver<Event>) {
        let (sender, receiver) = sync_channel(capacity);
        (EventSink { sender, waker, lost: Arc::default() }, receiver)
    }

    /// Number of events lost because the queue was full or its receiver gone.
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }
}

impl std::fmt::Debug for EventSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventSink").field("lost", &self.lost()).finish_non_exhaustive()
    }
}

/// The event queues of all shards, as one relay thread holds them.
#[derive(Default)]
pub(crate) struct Sinks {
    by_shard: Vec<Option<(EventSink, bool)>>,
    /// Events that must not be lost, and found the queue of their shard full.
    kept: VecDeque<(usize, Event)>,
}

impl Sinks {
    pub(crate) fn set(&mut self, shard: usize, sink: EventSink) {
        if self.by_shard.len() <= shard {
            self.by_shard.resize_with(shard + 1, || None);
        }
        if let Some(slot) = self.by_shard.get_mut(shard) {
            *slot = Some((sink, false));
        }
    }

    /// Queues an event. The next flush wakes the shard.
    pub(crate) fn push(&mut self, shard: usize, event: Event) {
        let Some(Some((sink, dirty))) = self.by_shard.get_mut(shard) else { return };
        match sink.sender.try_send(event) {
            Ok(()) => {}
            Err(TrySendError::Full(
                event @ (Event::Recorded { .. } | Event::RecordingLost { .. }),
            )) if self.kept.len() < KEPT_MAX => self.kept.push_back((shard, event)),
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => {
                sink.lost.fetch_add(1, Ordering::Relaxed);
            }
        }
        *dirty = true;
    }

    /// Tries again to queue the events that must not be lost.
    pub(crate) fn retry(&mut self) {
        for (shard, event) in std::mem::take(&mut self.kept) {
            self.push(shard, event);
        }
    }

    pub(crate) fn flush(&mut self) {
        for (sink, dirty) in self.by_shard.iter_mut().flatten() {
            if std::mem::take(dirty) {
                (sink.waker)();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_counts_what_it_loses_and_still_wakes() {
        let wakes = Arc::new(AtomicU64::new(0));
        let counted = wakes.clone();
        let waker = Arc::new(move || {
            counted.fetch_add(1, Ordering::Relaxed);
        });
        let (sink, receiver) = EventSink::new(1, waker);
        let mut sinks = Sinks::default();
        sinks.set(2, sink.clone());
        let event = |n| Event::Final { session: SessionId(n), streams: Vec::new() };
        sinks.push(2, event(1));
        sinks.push(2, event(2));
        sinks.push(7, event(3));
        sinks.flush();
        sinks.flush();
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [event(1)]);
        assert_eq!((sink.lost(), wakes.load(Ordering::Relaxed)), (1, 1));
    }

    #[test]
    fn events_about_files_wait_for_room() {
        let (sink, receiver) = EventSink::new(1, Arc::new(|| {}));
        let mut sinks = Sinks::default();
        sinks.set(0, sink.clone());
        let event =
            |n| Event::RecordingLost { session: SessionId(n), fault: RecordingFault::Codec };
        (0..3).for_each(|n| sinks.push(0, event(n)));
        for n in 0..3 {
            assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [event(n)]);
            sinks.retry();
        }
        assert_eq!(sink.lost(), 0);
    }
}
