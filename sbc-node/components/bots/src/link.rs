//! The WebSocket of one call, with the bounds on a bot that floods or does not read.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use futures_util::{SinkExt as _, StreamExt as _};
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::bot::{Bot, ConnectError, Socket};
use crate::protocol::Data;
use crate::session::{CloseCode, LinkCommand, LinkEvent, Loss};
use crate::stats::{Stats, count};

/// The frames of audio that wait for a bot: 2 s of one track. The oldest one gives way.
const FRAMES_MAX: usize = 100;
/// The bytes that wait for a bot. Only its own marks can reach this.
const OUTBOX_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The most bytes that are read in a frame of 20 ms, so that a burst delays no other call.
const CREDIT_BYTES: isize = 64 * 1024;
/// The largest burst that is read at [`CREDIT_BYTES`] a frame. It fills the queue in either protocol.
const RESERVE_BYTES_MAX: isize = 4 * 1024 * 1024;
/// The bytes by which the reserve grows in a frame: ten times real time at 16 kHz. A flood gets no more.
const INCOME_BYTES: isize = 6_400;
/// The least that a message costs.
const MESSAGE_COST_BYTES: usize = 256;
/// The bytes that are read after our close frame. A flood would otherwise be read at full speed.
const CLOSING_BYTES_MAX: usize = 512 * 1024;
const CLOSE_WITHIN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) enum Link {
    #[default]
    Down,
    Connecting(BoxFuture<'static, Result<Connection, ConnectError>>),
    Probing(BoxFuture<'static, Result<(), ConnectError>>),
    Open(Box<Connection>),
}

impl Link {
    pub(crate) fn carry_out(&mut self, command: LinkCommand, bot: &Arc<Bot>) -> Option<LinkEvent> {
        match (command, &mut *self) {
            (LinkCommand::Connect(handshake), _) => {
                let bot = Arc::clone(bot);
                *self = Link::Connecting(Box::pin(async move {
                    Ok(Connection::new(bot.connect(&handshake).await?, &bot.health.stats))
                }));
            }
            (LinkCommand::Probe(handshake), _) => {
                let bot = Arc::clone(bot);
                *self = Link::Probing(Box::pin(async move { bot.probe(&handshake).await }));
            }
            (LinkCommand::Close(code), _) => {
                if let Link::Open(connection) = std::mem::take(self) {
                    tokio::spawn(tokio::time::timeout(CLOSE_WITHIN, connection.close(code)));
                }
            }
            (LinkCommand::Audio(data), Link::Open(connection)) => {
                return connection.queue(data, true);
            }
            (LinkCommand::Text(text), Link::Open(connection)) => {
                return connection.queue(Data::Text(text), false);
            }
            (LinkCommand::Ping, Link::Open(connection)) => {
                connection.outbox.push_front((Message::Ping(Bytes::new()), false));
            }
            (_, Link::Down | Link::Connecting(_) | Link::Probing(_)) => {}
        }
        None
    }

    /// Allows more to be read. Call it for each frame.
    pub(crate) fn refill(&mut self) {
        if let Link::Open(connection) = self {
            let reserve = RESERVE_BYTES_MAX.min(connection.reserve + INCOME_BYTES);
            let granted = reserve.min(CREDIT_BYTES).min(CREDIT_BYTES - connection.credit);
            connection.credit += granted;
            connection.reserve = reserve - granted;
        }
    }

    /// Sends what is queued, and waits for the next event. It may be cancelled.
    pub(crate) async fn next(&mut self) -> LinkEvent {
        poll_fn(|cx| match self {
            Link::Down => Poll::Pending,
            Link::Open(connection) => connection.poll(cx),
            Link::Probing(probing) => {
                let result = ready!(probing.as_mut().poll(cx));
                *self = Link::Down;
                Poll::Ready(result.map_or_else(LinkEvent::Failed, |()| LinkEvent::Reached))
            }
            Link::Connecting(connecting) => {
                let (link, event) = match ready!(connecting.as_mut().poll(cx)) {
                    Ok(connection) => (Link::Open(Box::new(connection)), LinkEvent::Opened),
                    Err(error) => (Link::Down, LinkEvent::Failed(error)),
                };
                *self = link;
                Poll::Ready(event)
            }
        })
        .await
    }
}

/// Tells the wake-ups for reading apart from all others of a call's task.
#[derive(Default)]
struct ReadWaker {
    /// The socket has had nothing to read, and has not woken the task since.
    is_idle: AtomicBool,
    task: AtomicWaker,
}

impl Wake for ReadWaker {
    fn wake(self: Arc<Self>) {
        self.is_idle.store(false, Ordering::Release);
        self.task.wake();
    }
}

pub(crate) struct Connection {
    socket: Socket,
    reader: Arc<ReadWaker>,
    /// The socket has passed on all messages that have left the outbox.
    is_flushed: bool,
    /// The messages that wait, and whether each is audio.
    outbox: VecDeque<(Message, bool)>,
    frames: usize,
    bytes: usize,
    /// The bytes that may still be read in this frame; negative after a large message.
    credit: isize,
    /// The bytes from which each frame refills `credit`.
    reserve: isize,
    stats: Arc<Stats>,
}

impl Connection {
    fn new(socket: Socket, stats: &Arc<Stats>) -> Connection {
        count(&stats.open);
        let stats = Arc::clone(stats);
        let outbox = VecDeque::new();
        Connection {
            socket,
            reader: Arc::default(),
            is_flushed: true,
            outbox,
            frames: 0,
            bytes: 0,
            credit: CREDIT_BYTES,
            reserve: RESERVE_BYTES_MAX,
            stats,
        }
    }

    fn queue(&mut self, data: Data, is_audio: bool) -> Option<LinkEvent> {
        let message = match data {
            Data::Text(text) => Message::text(text),
            Data::Binary(bytes) => Message::binary(bytes),
        };
        self.bytes += message.len();
        self.frames += usize::from(is_audio);
        self.outbox.push_back((message, is_audio));
        if self.frames <= FRAMES_MAX {
            return None;
        }
        self.take(self.outbox.iter().position(|(_, is_audio)| *is_audio)?);
        Some(LinkEvent::Unsent)
    }

    fn take(&mut self, index: usize) -> Option<Message> {
        let (message, is_audio) = self.outbox.remove(index)?;
        self.bytes -= message.len();
        self.frames -= usize::from(is_audio);
        Some(message)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<LinkEvent> {
        if self.bytes > OUTBOX_BYTES_MAX {
            return Poll::Ready(LinkEvent::Lost(Loss::Deaf));
        }
        // A failed write is no loss yet: the bot's last audio and its close frame may still be unread.
        let _ = self.poll_send(cx);
        while self.credit > 0 {
            let event = match ready!(self.poll_read(cx)) {
                Some(Ok(message)) => {
                    self.credit = self.credit.saturating_sub_unsigned(cost(&message));
                    event_of(message)
                }
                Some(Err(Error::Capacity(_))) => Some(LinkEvent::Lost(Loss::TooLarge)),
                Some(Err(Error::Protocol(ProtocolError::ResetWithoutClosingHandshake))) | None => {
                    Some(LinkEvent::Lost(Loss::Broken))
                }
                Some(Err(Error::Protocol(_) | Error::Utf8(_))) => {
                    Some(LinkEvent::Lost(Loss::Garbled))
                }
                Some(Err(_)) => Some(LinkEvent::Lost(Loss::Broken)),
            };
            if let Some(event) = event {
                return Poll::Ready(event);
            }
        }
        Poll::Pending
    }

    /// Each attempt to read clears a buffer of the WebSocket, so there is none for a mere frame of audio.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Message, Error>>> {
        self.reader.task.register(cx.waker());
        if self.reader.is_idle.swap(true, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let waker = Waker::from(Arc::clone(&self.reader));
        let message = ready!(self.socket.poll_next_unpin(&mut Context::from_waker(&waker)));
        self.reader.is_idle.store(false, Ordering::Release);
        Poll::Ready(message)
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        // Audio can give way only in the outbox, so it stays there while the socket is full.
        ready!(self.poll_flush(cx))?;
        while !self.outbox.is_empty() {
            ready!(self.socket.poll_ready_unpin(cx))?;
            if let Some(message) = self.take(0) {
                self.is_flushed = false;
                self.socket.start_send_unpin(message)?;
            }
        }
        self.poll_flush(cx)
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if !self.is_flushed {
            ready!(self.socket.poll_flush_unpin(cx))?;
            self.is_flushed = true;
        }
        Poll::Ready(Ok(()))
    }

    async fn close(mut self: Box<Self>, code: CloseCode) {
        let frame = CloseFrame { code: (code as u16).into(), reason: "".into() };
        self.outbox.push_back((Message::Close(Some(frame)), false));
        let _ = poll_fn(|cx| self.poll_send(cx)).await;
        // RFC 6455 §7.1.1: the server closes first. A reset could destroy our last messages.
        let mut credit = CLOSING_BYTES_MAX;
        while credit > 0
            && let Some(Ok(message)) = self.socket.next().await
        {
            credit = credit.saturating_sub(cost(&message));
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.stats.open.fetch_sub(1, Ordering::Relaxed);
    }
}

fn cost(message: &Message) -> usize {
    message.len().max(MESSAGE_COST_BYTES)
}

fn event_of(message: Message) -> Option<LinkEvent> {
    match message {
        Message::Text(text) => Some(LinkEvent::Data(Data::Text(text.as_str().to_owned()))),
        Message::Binary(bytes) => Some(LinkEvent::Data(Data::Binary(bytes.into()))),
        Message::Ping(_) | Message::Pong(_) => Some(LinkEvent::Pong),
        Message::Close(frame) => Some(match frame.map(|frame| u16::from(frame.code)) {
            None | Some(1_000) => LinkEvent::HungUp,
            Some(code) => LinkEvent::Lost(Loss::Closed(code)),
        }),
        Message::Frame(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use sbc_stream::Stream;
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;
    use crate::bot::{MESSAGE_BYTES_MAX, limits};

    /// Our connection and the bot's end, with room for this many bytes between them.
    async fn pair(bytes: usize) -> (Connection, Socket) {
        let (ours, theirs) = tokio::io::duplex(bytes);
        let ours = Socket::from_raw_socket(Box::new(ours) as Stream, Role::Client, Some(limits()));
        let theirs = Socket::from_raw_socket(Box::new(theirs) as Stream, Role::Server, None);
        (Connection::new(ours.await, &Arc::default()), theirs.await)
    }

    fn ready_event(connection: &mut Connection) -> Option<LinkEvent> {
        tokio::task::unconstrained(poll_fn(|cx| connection.poll(cx))).now_or_never()
    }

    #[tokio::test]
    async fn a_bot_that_does_not_read_loses_the_oldest_audio_and_nothing_else() {
        let (mut ours, mut bot) = pair(1).await;
        let mut unsent = Vec::new();
        for number in 0..500 {
            unsent.extend(ours.queue(Data::Text(number.to_string()), number != 7));
            assert_eq!(ready_event(&mut ours), None);
        }
        tokio::spawn(Box::new(ours).close(CloseCode::Normal));
        let mut read = Vec::new();
        while let Some(Ok(Message::Text(text))) = bot.next().await {
            read.push(text.parse::<u32>().expect("a number"));
        }
        assert_eq!(read, Vec::from_iter([0, 7].into_iter().chain(400..500)));
        assert_eq!(unsent, vec![LinkEvent::Unsent; 398]);
    }

    #[tokio::test]
    async fn an_idle_connection_is_read_again_once_the_bot_sends_and_its_ping_is_answered() {
        let (mut ours, mut bot) = pair(1_024).await;
        for _ in 0..2 {
            assert_eq!([ready_event(&mut ours), ready_event(&mut ours)], [None, None]);
            bot.send(Message::Ping("p".into())).await.expect("sent");
            assert_eq!(
                [ready_event(&mut ours), ready_event(&mut ours)],
                [Some(LinkEvent::Pong), None]
            );
            assert_eq!(
                bot.next().now_or_never().flatten().and_then(Result::ok),
                Some(Message::Pong("p".into()))
            );
        }
    }

    #[tokio::test]
    async fn a_bot_that_reads_none_of_its_marks_is_lost() {
        let (mut ours, _bot) = pair(1).await;
        (0..3_000).for_each(|_| _ = ours.queue(Data::Text("m".repeat(1_000)), false));
        assert_eq!(ready_event(&mut ours), Some(LinkEvent::Lost(Loss::Deaf)));
    }

    #[tokio::test]
    async fn a_burst_is_read_in_portions_and_a_flood_in_small_ones() {
        let (mut ours, mut bot) = pair(1 << 20).await;
        ours.reserve = CREDIT_BYTES;
        for _ in 0..1_000 {
            bot.send(Message::text("{}")).await.expect("sent");
        }
        let mut link = Link::Open(Box::new(ours));
        let portions = [(); 4].map(|()| {
            link.refill();
            std::iter::from_fn(|| tokio::task::unconstrained(link.next()).now_or_never()).count()
        });
        assert_eq!(portions, [256, 256, 75, 25]);
    }

    #[tokio::test]
    async fn a_flood_is_not_read_on_after_our_close() {
        let (ours, mut bot) = pair(1_024).await;
        tokio::spawn(Box::new(ours).close(CloseCode::Error));
        let mut sent = 0;
        while sent < 10_000 && bot.send(Message::text("{}")).await.is_ok() {
            sent += 1;
        }
        assert!((2_048..3_000).contains(&sent), "{sent}");
    }

    #[tokio::test]
    async fn only_a_normal_close_is_a_hang_up() {
        let close = |code: u16| Some(CloseFrame { code: code.into(), reason: "".into() });
        let ends = [
            (Some(Message::Close(None)), LinkEvent::HungUp),
            (Some(Message::Close(close(1_000))), LinkEvent::HungUp),
            (Some(Message::Close(close(1_011))), LinkEvent::Lost(Loss::Closed(1_011))),
            (
                Some(Message::text("x".repeat(MESSAGE_BYTES_MAX + 1))),
                LinkEvent::Lost(Loss::TooLarge),
            ),
            (None, LinkEvent::Lost(Loss::Broken)),
        ];
        for (last, event) in ends {
            let (mut ours, mut bot) = pair(2 * MESSAGE_BYTES_MAX).await;
            if let Some(last) = last {
                bot.send(last).await.expect("sent");
            }
            drop(bot);
            ours.queue(Data::Binary(vec![0; 640]), true);
            assert_eq!(ready_event(&mut ours), Some(event));
        }
    }
}
