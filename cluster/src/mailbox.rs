//! The mailbox of the driver: two bounded queues by which the other threads of the node reach the
//! core. Lease requests, heartbeats and votes have one of their own, so that they wait for no
//! entries of the log.
//!
//! A full mailbox means that the node is overloaded. Network input is then dropped, and Raft sends
//! it again; proposals are refused; everything else waits.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError, sync_channel};
use std::time::Duration;

use sbc_proto::cluster::v1 as pb;
use tokio::sync::Notify;

use crate::raft_node::{Committed, Input, ProposeError};
use crate::store::{Done, StoreError};
use crate::types::NodeId;

/// The most messages that wait.
const MESSAGES_MAX: usize = 65_536;
/// The most urgent messages that may be queued: enough for several seconds.
const URGENT_MAX: usize = 4_096;
/// The most messages that the driver takes before it handles outputs.
const BURST_MAX: usize = 512;
/// The most other messages that it takes after an urgent one.
const AFTER_URGENT_MAX: usize = 16;

/// Called once, on the driver's thread. It must hand the result over and return.
pub(crate) type Reply = Box<dyn FnOnce(Result<Committed, ProposeError>) + Send>;

/// A message to the driver.
pub(crate) enum Message {
    Input(Input),
    Propose {
        command: pb::Command,
        timeout: Duration,
        reply: Reply,
    },
    StorageFailed(StoreError),
    /// See [`Done::Damaged`].
    Damaged {
        fault: String,
        is_new: bool,
    },
    /// A peer refuses this process for good, with this reason.
    Refused(String),
    Stop,
}

impl Message {
    fn is_urgent(&self) -> bool {
        matches!(self, Message::Input(input) if input.is_urgent())
    }
}

/// Wakes the driver.
#[derive(Default)]
struct Bell {
    ring: Notify,
    /// Whether the driver gathers a batch. It then looks for proposals by itself.
    is_gathering: AtomicBool,
    /// See [`Mailbox::proposals`].
    proposals: AtomicUsize,
}

/// The sending end of the driver's queues.
#[derive(Clone)]
pub(crate) struct Mailbox {
    queue: SyncSender<Message>,
    urgent: SyncSender<Message>,
    bell: Arc<Bell>,
}

/// The driver's end. It takes urgent messages first.
pub(crate) struct Inbox {
    queue: Receiver<Message>,
    urgent: Receiver<Message>,
    bell: Arc<Bell>,
    /// The proposals that were taken since the driver last published its status.
    taken: Cell<usize>,
}

impl Inbox {
    /// The next message, if there is one.
    pub(crate) fn try_recv(&self) -> Result<Message, TryRecvError> {
        let message = self.urgent.try_recv().or_else(|_| self.queue.try_recv())?;
        if matches!(message, Message::Propose { .. }) {
            self.taken.set(self.taken.get() + 1);
        }
        Ok(message)
    }

    /// The driver has published a status, which counts the proposals that it has taken.
    pub(crate) fn note_published(&self) {
        self.bell.proposals.fetch_sub(self.taken.take(), Ordering::Relaxed);
    }

    /// Waits for the next message; `Empty` if none came before the end of `sleep`, which is `None` if no
    /// time is left. While the driver `is_gathering`, a proposal does not end the wait. Other tasks of the
    /// thread run first in any case.
    pub(crate) async fn recv(
        &mut self,
        sleep: Option<impl Future<Output = ()>>,
        is_gathering: bool,
    ) -> Result<Message, TryRecvError> {
        self.bell.is_gathering.store(is_gathering, Ordering::Relaxed);
        // Pairs with the fence in `Mailbox::propose`: either it rings, or its proposal is found here.
        fence(Ordering::SeqCst);
        // Discard an earlier notification: its message was taken already, or is found below.
        std::pin::pin!(self.bell.ring.notified()).enable();
        match (self.try_recv(), sleep) {
            (Err(TryRecvError::Empty), Some(sleep)) => {
                tokio::select! {
                    biased;
                    () = self.bell.ring.notified() => {}
                    () = sleep => {}
                }
                self.try_recv()
            }
            (next, _) => {
                tokio::task::yield_now().await;
                next
            }
        }
    }
}

/// The messages that the driver takes before it handles outputs.
///
/// An urgent message ends the burst soon, so that its answer is sent. The urgent messages that wait with it
/// share the frames of their answers: nodes that miss a lease ask more often, and would otherwise keep a
/// leader that has fallen behind from catching up. A few others are always taken too, or the log would starve.
pub(crate) struct Burst {
    first: Option<Message>,
    left: usize,
    /// The messages that are not urgent and may still be taken.
    others_left: usize,
}

impl Burst {
    pub(crate) fn new(first: Message) -> Self {
        Burst { first: Some(first), left: BURST_MAX, others_left: BURST_MAX }
    }

    pub(crate) fn next(&mut self, inbox: &Inbox) -> Option<Message> {
        if self.others_left == 0 {
            return None;
        }
        self.left = self.left.checked_sub(1)?;
        let message = self.first.take().or_else(|| inbox.try_recv().ok())?;
        self.others_left = match message.is_urgent() {
            true => self.others_left.min(AFTER_URGENT_MAX),
            false => self.others_left - 1,
        };
        Some(message)
    }
}

impl Mailbox {
    /// Creates the queues.
    pub(crate) fn new() -> (Mailbox, Inbox) {
        Mailbox::with_capacity(MESSAGES_MAX)
    }

    pub(crate) fn with_capacity(messages_max: usize) -> (Mailbox, Inbox) {
        let (queue, queued) = sync_channel(messages_max);
        let (urgent, first) = sync_channel(URGENT_MAX);
        let bell = Arc::<Bell>::default();
        let taken = Cell::default();
        let inbox = Inbox { queue: queued, urgent: first, bell: Arc::clone(&bell), taken };
        (Mailbox { queue, urgent, bell }, inbox)
    }

    /// Queues an input that may be lost. False if it was dropped.
    pub(crate) fn try_input(&self, input: Input) -> bool {
        let queue = if input.is_urgent() { &self.urgent } else { &self.queue };
        let taken = queue.try_send(Message::Input(input)).is_ok();
        self.bell.ring.notify_one();
        taken
    }

    /// Queues an input that must not be lost. Blocks while the queue is full.
    pub(crate) fn input(&self, input: Input) {
        self.send(Message::Input(input));
    }

    /// Queues an input that must not be lost, for callers on a runtime, whose threads must not block.
    pub(crate) async fn input_async(&self, input: Input) -> Result<(), tokio::task::JoinError> {
        let mailbox = self.clone();
        tokio::task::spawn_blocking(move || mailbox.input(input)).await
    }

    /// Reports how the transfer of a snapshot ended. Until then Raft sends the peer no entries.
    pub(crate) async fn snapshot_sent(&self, to: NodeId, ok: bool) {
        // This fails only if the node stops.
        let _ = self.input_async(Input::SnapshotSent { to, ok }).await;
    }

    /// Proposes a command. `reply` is called on this thread if the mailbox does not take it.
    pub(crate) fn propose(&self, command: pb::Command, timeout: Duration, reply: Reply) {
        let message = Message::Propose { command, timeout, reply };
        self.bell.proposals.fetch_add(1, Ordering::Relaxed);
        let sent = self.queue.try_send(message);
        if sent.is_err() {
            self.bell.proposals.fetch_sub(1, Ordering::Relaxed);
        }
        match sent {
            Ok(()) => {
                fence(Ordering::SeqCst);
                if !self.bell.is_gathering.load(Ordering::Relaxed) {
                    self.bell.ring.notify_one();
                }
            }
            Err(TrySendError::Full(Message::Propose { reply, .. })) => {
                reply(Err(ProposeError::Overloaded));
            }
            Err(TrySendError::Disconnected(Message::Propose { reply, .. })) => {
                reply(Err(ProposeError::Stopped));
            }
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => {}
        }
    }

    /// The proposals that the driver's published status does not count yet.
    pub(crate) fn proposals(&self) -> usize {
        self.bell.proposals.load(Ordering::Relaxed)
    }

    /// Queues a result of the disk.
    pub(crate) fn report(&self, done: Done) {
        let message = match done {
            Done::Persisted(number) => Message::Input(Input::Persisted(number)),
            Done::SnapshotTaken { position, bytes } => {
                Message::Input(Input::SnapshotTaken { position, bytes })
            }
            Done::SnapshotFailed(e) => {
                tracing::error!(error = %e, "snapshot not written");
                Message::Input(Input::SnapshotFailed)
            }
            Done::SnapshotWanted => Message::Input(Input::TakeSnapshot),
            Done::Damaged { fault, is_new } => Message::Damaged { fault, is_new },
            Done::Failed(e) => Message::StorageFailed(e),
        };
        self.send(message);
    }

    /// Ends the driver because a peer refuses this process. If the queue is full, the peer's next
    /// refusal does.
    pub(crate) fn refused(&self, reason: String) {
        let _ = self.queue.try_send(Message::Refused(reason));
        self.bell.ring.notify_one();
    }

    /// Ends the driver.
    pub(crate) fn stop(&self) {
        self.send(Message::Stop);
    }

    fn send(&self, message: Message) {
        // Sending fails only if the driver has ended.
        let _ = self.queue.send(message);
        self.bell.ring.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use protobuf::Message as _;
    use raft::eraftpb::MessageType;

    use super::*;

    #[test]
    fn a_full_queue_does_not_lose_the_result_of_a_snapshot() {
        let (mailbox, queue) = Mailbox::with_capacity(1);
        assert!(mailbox.try_input(Input::Tick) && !mailbox.try_input(Input::Tick), "it is full");
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("runtime");
        runtime.block_on(async {
            let mut report = std::pin::pin!(mailbox.snapshot_sent(NodeId(2), false));
            let waits =
                std::future::poll_fn(|cx| Poll::Ready(report.as_mut().poll(cx).is_pending()));
            assert!(waits.await);
            assert!(matches!(queue.try_recv(), Ok(Message::Input(Input::Tick))));
            report.await;
        });
        let next = queue.try_recv();
        assert!(matches!(
            next,
            Ok(Message::Input(Input::SnapshotSent { to: NodeId(2), ok: false }))
        ));
    }
    fn message(kind: MessageType) -> Input {
        let mut message = raft::eraftpb::Message::default();
        message.set_msg_type(kind);
        message.to = 1;
        let bytes = message.write_to_bytes().expect("encodes").into();
        Input::Message { from: NodeId(2), bytes }
    }

    #[test]
    fn heartbeats_leases_and_votes_overtake_the_log_and_pass_a_full_queue() {
        let urgent = [
            MessageType::MsgHeartbeat,
            MessageType::MsgHeartbeatResponse,
            MessageType::MsgReadIndex,
            MessageType::MsgReadIndexResp,
            MessageType::MsgRequestVote,
            MessageType::MsgRequestPreVoteResponse,
            MessageType::MsgTimeoutNow,
        ];
        let (mailbox, inbox) = Mailbox::with_capacity(2);
        assert!(mailbox.try_input(message(MessageType::MsgAppend)));
        assert!(mailbox.try_input(message(MessageType::MsgPropose)));
        assert!(!mailbox.try_input(message(MessageType::MsgAppendResponse)), "it is full");
        for kind in urgent {
            assert!(mailbox.try_input(message(kind)), "{kind:?}");
        }
        let taken = std::iter::from_fn(|| match inbox.try_recv().ok()? {
            Message::Input(Input::Message { bytes, .. }) => {
                let message = raft::eraftpb::Message::parse_from_bytes(&bytes);
                Some(message.expect("decodes").get_msg_type())
            }
            _ => None,
        });
        let all = urgent.into_iter().chain([MessageType::MsgAppend, MessageType::MsgPropose]);
        assert!(taken.eq(all));
    }

    #[test]
    fn a_burst_has_all_urgent_messages_and_a_few_others() {
        let (mailbox, inbox) = Mailbox::new();
        for _ in 0..100 {
            assert!(mailbox.try_input(message(MessageType::MsgAppend)));
            assert!(mailbox.try_input(message(MessageType::MsgReadIndex)));
        }
        let urgent_and_others = || {
            let mut burst = Burst::new(inbox.try_recv().expect("a message"));
            let (urgent, others): (Vec<_>, Vec<_>) =
                std::iter::from_fn(|| burst.next(&inbox)).partition(Message::is_urgent);
            (urgent.len(), others.len())
        };
        assert_eq!(urgent_and_others(), (100, AFTER_URGENT_MAX));
        assert_eq!(urgent_and_others(), (0, 100 - AFTER_URGENT_MAX));
    }

    #[test]
    fn proposals_count_until_the_status_has_them() {
        let (mailbox, inbox) = Mailbox::with_capacity(3);
        assert!(mailbox.try_input(Input::Tick));
        for _ in 0..3 {
            mailbox.propose(pb::Command::default(), Duration::ZERO, Box::new(drop));
        }
        assert_eq!(mailbox.proposals(), 2, "the third was refused");
        assert_eq!(std::iter::from_fn(|| inbox.try_recv().ok()).take(2).count(), 2);
        assert_eq!(mailbox.proposals(), 2, "a turn of the driver may be long");
        inbox.note_published();
        assert_eq!(mailbox.proposals(), 1);
    }

    #[tokio::test]
    async fn a_driver_that_gathers_wakes_for_all_but_proposals() {
        let (mailbox, mut inbox) = Mailbox::new();
        let propose = || mailbox.propose(pb::Command::default(), Duration::ZERO, Box::new(drop));
        for is_gathering in [false, true] {
            let mut next = std::pin::pin!(inbox.recv(Some(std::future::pending()), is_gathering));
            let mut poll =
                async || std::future::poll_fn(|cx| Poll::Ready(next.as_mut().poll(cx))).await;
            assert!(poll().await.is_pending());
            propose();
            assert_eq!(poll().await.is_pending(), is_gathering);
            if is_gathering {
                assert!(mailbox.try_input(message(MessageType::MsgHeartbeat)));
                assert!(matches!(poll().await, Poll::Ready(Ok(Message::Input(_)))));
            }
        }
        assert!(matches!(inbox.try_recv(), Ok(Message::Propose { .. })));
    }
}
