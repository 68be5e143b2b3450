//! The bounded queues through which other threads reach a shard: one for commands, one for
//! messages, and one waker for both.
//!
//! No thread ever waits here: with a full queue, the sender gets its item back, or its task waits.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::mpsc::{Receiver, Sender, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use bytes::Bytes;
use media_sockets::Waker;
use sbc_contract::SendToken;
use sbc_contract::net::{ConnId, Flow};

use super::command::Command;
use crate::transport::tcp::AddressLoss;
use crate::transport::udp::Unreached;

/// Messages that may wait for a shard.
pub const MESSAGES_MAX: usize = 16_384;
/// Commands that may wait for a shard.
pub const CONTROL_MAX: usize = 8_192;
/// Pause before a command is offered to a full queue again.
const AGAIN: Duration = Duration::from_millis(5);

/// An item of the message queue, sent by another shard.
#[derive(Debug)]
pub enum Parcel {
    /// A message for a call of this shard that another shard received.
    Received { flow: Flow, data: Bytes },
    /// A message to send on a connection of this shard; a failure is reported to shard `from`.
    Transmit { flow: Flow, data: Bytes, token: Option<SendToken>, from: u8 },
    /// A connection that brought messages to this shard has closed. This comes after those
    /// messages, as they may be the peer's last ones.
    Closed(Flow),
    /// Keeps a connection of this shard open until `until`, because a phone is registered on it.
    KeepOpen { conn: ConnId, until: Instant },
    /// An ICMP error that matches no datagram of the shard that received it.
    Unreached(Unreached),
    /// These floating addresses leave the node, so their connections end. This comes after the last
    /// messages that other shards send on them. The shard drops `done` afterwards.
    Disconnect { addresses: Arc<[IpAddr]>, loss: AddressLoss, done: Sender<usize> },
}

#[derive(Debug)]
struct Shared {
    waker: Waker,
    awake: AtomicBool,
}

/// The sending ends of a shard's queues.
pub struct Handle<M> {
    control: SyncSender<Command<M>>,
    messages: SyncSender<Parcel>,
    shared: Arc<Shared>,
}

impl<M> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Handle {
            control: self.control.clone(),
            messages: self.messages.clone(),
            shared: Arc::clone(&self.shared),
        }
    }
}

/// The receiving ends of a shard's queues.
pub struct Mailbox<M> {
    control: Receiver<Command<M>>,
    messages: Receiver<Parcel>,
    shared: Arc<Shared>,
}

/// Makes the queues of one shard.
///
/// # Errors
/// If the process is out of descriptors.
pub fn mailbox<M>() -> io::Result<(Handle<M>, Mailbox<M>)> {
    mailbox_with(CONTROL_MAX, MESSAGES_MAX)
}

/// Makes the queues of one shard with the given capacities.
pub fn mailbox_with<M>(control: usize, messages: usize) -> io::Result<(Handle<M>, Mailbox<M>)> {
    let shared = Arc::new(Shared { waker: Waker::new()?, awake: AtomicBool::new(false) });
    let (control_tx, control_rx) = sync_channel(control);
    let (messages_tx, messages_rx) = sync_channel(messages);
    let handle = Handle { control: control_tx, messages: messages_tx, shared: Arc::clone(&shared) };
    Ok((handle, Mailbox { control: control_rx, messages: messages_rx, shared }))
}

impl<M> Handle<M> {
    /// Queues a command and wakes the shard.
    ///
    /// # Errors
    /// Gives the command back when the queue is full or the shard is gone.
    #[expect(clippy::result_large_err, reason = "given back by value and handled at once")]
    pub fn command(&self, command: Command<M>) -> Result<(), Command<M>> {
        match self.control.try_send(command) {
            Ok(()) => {
                self.wake();
                Ok(())
            }
            Err(TrySendError::Full(command) | TrySendError::Disconnected(command)) => Err(command),
        }
    }

    /// Queues a command, and waits while the queue is full. Drops the command if the shard is gone.
    pub async fn put(&self, mut command: Command<M>) {
        loop {
            match self.control.try_send(command) {
                Ok(()) => return self.wake(),
                Err(TrySendError::Full(back)) => command = back,
                Err(TrySendError::Disconnected(_)) => return,
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// Queues a message without waking the shard: call [`wake`](Self::wake) once after a batch.
    ///
    /// # Errors
    /// Gives the message back when the queue is full or the shard is gone.
    #[expect(clippy::result_large_err, reason = "given back by value and handled at once")]
    pub fn parcel(&self, parcel: Parcel) -> Result<(), Parcel> {
        match self.messages.try_send(parcel) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(parcel) | TrySendError::Disconnected(parcel)) => Err(parcel),
        }
    }

    /// Wakes the shard to read its queues. Many wakes cost only one system call.
    pub fn wake(&self) {
        fence(Ordering::SeqCst);
        if !self.shared.awake.swap(true, Ordering::SeqCst) {
            self.shared.waker.wake();
        }
    }
}

impl<M> Mailbox<M> {
    /// Must be called before the queues are emptied: from now on, senders wake the shard again.
    pub fn open(&self) {
        // A full barrier: a sender must see that it has to wake the shard before the shard reads
        // the queues. Otherwise its item could stay there until the next wake.
        self.shared.awake.swap(false, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    /// Wakes the shard itself again, for items that it has left in the queues.
    pub fn again(&self) {
        if !self.shared.awake.swap(true, Ordering::AcqRel) {
            self.shared.waker.wake();
        }
    }

    pub fn next_command(&self) -> Option<Command<M>> {
        self.control.try_recv().ok()
    }

    pub fn next_parcel(&self) -> Option<Parcel> {
        self.messages.try_recv().ok()
    }
}

impl<M> AsFd for Mailbox<M> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.shared.waker.as_fd()
    }
}
