//! The mailbox through which handles and other threads send messages to a relay thread.
//!
//! Messages are collected in a vector that the thread swaps out, so the lock is held only for one
//! push or one swap. An urgent message wakes a thread that sleeps in epoll; a thread that rests
//! between batches looks soon anyway. Other messages are read before the next datagram, or at the
//! next tick.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use media_sockets::Waker;
use media_types::{Side, StreamKind};
use parking_lot::Mutex;

use crate::cells::StreamCell;
use crate::engine::{Command, Done};
use crate::events::{Event, EventSink};
use crate::ids::SessionId;
use crate::offload::{FlowCounters, FlowId, FlowOutcome};

/// Maximum number of waiting messages for `try_post`.
const MESSAGES_MAX: usize = 65_536;

/// One message to a relay thread.
pub(crate) enum Message {
    Command(Command),
    Bind(Box<NewSide>),
    Sink {
        shard: usize,
        sink: EventSink,
    },
    Outcomes(Vec<FlowOutcome>),
    Counters(Vec<(FlowId, FlowCounters)>),
    /// Results from a worker.
    Done(Vec<Done>),
    /// An event from the writer of a recording.
    Event {
        shard: usize,
        event: Event,
    },
    /// The kernel driver has ended.
    KernelGone,
    Stop,
}

/// A bound side, on its way to its relay thread.
pub(crate) struct NewSide {
    pub(crate) id: SessionId,
    pub(crate) stream: u8,
    pub(crate) kind: StreamKind,
    pub(crate) side: Side,
    pub(crate) rtp: SocketAddr,
    pub(crate) dscp: Option<u8>,
    /// The port is that of a call of another node.
    pub(crate) taken: bool,
    pub(crate) sockets: Sockets,
    pub(crate) cell: Arc<StreamCell>,
}

/// The receive path of a port pair.
pub(crate) enum Sockets {
    Own {
        rtp: UdpSocket,
        rtcp: UdpSocket,
    },
    /// The ports have no sockets: the kernel steers their datagrams to the relay thread's socket.
    Steered,
    /// The ports lead to a peer inside the process, and the kernel does not know them.
    Internal,
}

/// The mailbox of one relay thread.
pub(crate) struct Mailbox {
    messages: Mutex<Vec<Message>>,
    sleeping: AtomicBool,
    waker: Waker,
}

impl Mailbox {
    pub(crate) fn new() -> std::io::Result<Mailbox> {
        Ok(Mailbox {
            messages: Mutex::new(Vec::new()),
            sleeping: AtomicBool::new(false),
            waker: Waker::new()?,
        })
    }

    /// Posts a message that must arrive: it frees something, or the number of such messages is
    /// bounded.
    pub(crate) fn post(&self, message: Message) {
        self.messages.lock().push(message);
        self.wake();
    }

    /// Posts a message, unless too many are waiting.
    pub(crate) fn try_post(&self, message: Message, urgent: bool) -> Result<(), Message> {
        let mut messages = self.messages.lock();
        if messages.len() >= MESSAGES_MAX {
            return Err(message);
        }
        messages.push(message);
        drop(messages);
        if urgent {
            self.wake();
        }
        Ok(())
    }

    /// Posts a message that must arrive but may wait until the next tick.
    pub(crate) fn post_later(&self, message: Message) {
        self.messages.lock().push(message);
    }

    /// Takes all waiting messages.
    pub(crate) fn take(&self) -> Vec<Message> {
        std::mem::take(&mut *self.messages.lock())
    }

    /// Announces that the thread will sleep. Returns for how long it may.
    pub(crate) fn sleep(&self, idle: Duration) -> Duration {
        self.sleeping.store(true, Ordering::SeqCst);
        if self.messages.lock().is_empty() { idle } else { Duration::ZERO }
    }

    /// The thread is awake, so messages need not wake it.
    pub(crate) fn awake(&self) {
        self.sleeping.store(false, Ordering::SeqCst);
    }

    pub(crate) fn waker(&self) -> &Waker {
        &self.waker
    }

    fn wake(&self) {
        if self.sleeping.swap(false, Ordering::SeqCst) {
            self.waker.wake();
        }
    }
}
