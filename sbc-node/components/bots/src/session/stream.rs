//! The life of a stream: the WebSocket opens, the bot takes the call or refuses it, and the connection ends or
//! is opened again. `conversation.rs` has the messages.

use std::time::{Duration, Instant};

use sbc_bot_types::{NotCalled, Parameters, Tracks};

use super::audio::FRAME;
use super::placeholders::TextContext;
use super::report::milliseconds;
use super::retries::Retries;
use super::{BotState, CallState, CloseCode, LinkCommand, LinkEvent, Loss, Output, Session};
use crate::bot::Handshake;
use crate::protocol::{self, Messages, Names, Role};
use crate::stats::count;

/// A bot must send something between a ping and the next one.
const PING_EVERY: Duration = Duration::from_secs(5);
/// The time in which a bot that has sent nothing may still refuse its call. Many servers accept each
/// WebSocket, and learn only from `start` that they are full.
const REFUSAL_WITHIN: Duration = Duration::from_millis(500);

/// The WebSocket that a call is to have.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct StreamPlan {
    pub(super) url: String,
    /// They replace the call's parameters of the same names.
    pub(super) parameters: Parameters,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamEnd {
    /// The bot has hung up.
    Closed,
    Lost,
}

impl Session {
    /// Connects to the bot. A call that rings is answered once the bot has taken it.
    pub(super) fn open_stream(&mut self, now: Instant, plan: StreamPlan) {
        self.plan = plan;
        self.first_words.clear();
        self.retries = Retries::new(self.setup.settings.timeout);
        if self.is_resumed {
            self.retries.note_loss(now);
            self.retry(now);
        } else {
            self.connect(self.setup.settings.timeout);
        }
    }

    pub(super) fn handshake(&self, url: &str, within: Duration) -> Handshake {
        let settings = &self.setup.settings;
        let mut headers = Parameters::new();
        headers.insert("X-Call-Sid".to_owned(), settings.call_sid(&self.setup.call));
        for (name, value) in &settings.headers {
            headers.insert(name.clone(), self.fill_in(value, TextContext::Header));
        }
        Handshake { url: url.to_owned(), headers, within }
    }

    fn connect(&mut self, within: Duration) {
        self.bot = BotState::Connecting;
        self.send_command(LinkCommand::Connect(self.handshake(&self.plan.url, within)));
    }

    pub(super) fn follow_link(&mut self, now: Instant, event: LinkEvent) {
        match event {
            LinkEvent::Opened => self.open(now),
            LinkEvent::Reached => self.send_invite(now),
            LinkEvent::Failed(error) => match self.call {
                CallState::Ringing(_) => self.stream_refused(&error.to_string()),
                CallState::Dialling(_) => self.fail_call(NotCalled::Unavailable(error.to_string())),
                _ => {
                    if self.retries.attempts() == 0 && self.setup.settings.reconnects {
                        self.retries.note_loss(now);
                    }
                    self.retry(now);
                }
            },
            LinkEvent::Data(data) => {
                self.note_life();
                if self.role == Role::Party {
                    self.read(now, data);
                }
            }
            LinkEvent::Pong => self.note_life(),
            LinkEvent::Unsent => self.note_unsent(),
            LinkEvent::HungUp => self.follow_close(now, None),
            LinkEvent::Lost(loss) => self.follow_close(now, Some(loss)),
        }
    }

    pub(super) fn note_unsent(&mut self) {
        count(&self.setup.stats.not_sent);
        self.reporter.add_dropped(FRAME);
    }

    fn note_life(&mut self) {
        if let BotState::Open { awaits_pong, .. } = &mut self.bot {
            *awaits_pong = false;
        }
    }

    /// The sides that the bot hears.
    pub(super) fn tracks(&self) -> Tracks {
        match self.role {
            Role::Party => Tracks::Inbound,
            Role::Listener => self.setup.settings.tracks,
        }
    }

    /// The parameters of the trunk, of the call and of a stream.
    fn parameters(&self, own: &Parameters, is_resumed: bool) -> Parameters {
        let mut all = Parameters::new();
        for (name, value) in &self.setup.settings.parameters {
            all.insert(name.clone(), self.fill_in(value, TextContext::Parameter));
        }
        all.extend(self.dialog.parameters.clone());
        all.extend(own.clone());
        // Only the gateway may say this.
        all.remove("resumed");
        if is_resumed {
            all.insert("resumed".to_owned(), "true".to_owned());
        }
        all
    }

    /// The id of the connection with this number.
    pub(super) fn stream_id(&self, connection: u32) -> u128 {
        u128::from(self.setup.seed) << 64 | u128::from(connection)
    }

    /// The writer of a new connection, and its first messages. A connection that resumes a stream has the number
    /// of its `attempt`.
    pub(super) fn first_messages(
        &self,
        connection: u32,
        tracks: Tracks,
        parameters: &Parameters,
        attempt: Option<usize>,
    ) -> (Box<dyn Messages>, Vec<LinkCommand>) {
        let settings = &self.setup.settings;
        let names = Names::new(settings, &self.setup.call);
        let parameters = self.parameters(parameters, attempt.is_some());
        let mut messages = protocol::messages(settings, self.stream_id(connection), tracks);
        let connected = messages.connected();
        let start = messages.start(&names, &parameters, attempt.unwrap_or(0));
        (messages, connected.into_iter().chain([start]).map(LinkCommand::Text).collect())
    }

    fn open(&mut self, now: Instant) {
        let report = &mut self.reporter.current;
        match report.connect_ms {
            None => report.connect_ms = Some(milliseconds(now - self.connects_since)),
            Some(_) => report.reconnections += u32::from(self.is_resumed),
        }
        self.connections += 1;
        let attempt = self.is_resumed.then(|| self.retries.attempts());
        let (mut messages, first) =
            self.first_messages(self.connections, self.tracks(), &self.plan.parameters, attempt);
        self.out.extend(first.into_iter().map(Output::Link));
        let words = self.first_words.drain(..).map(|frame| messages.media(0, frame));
        self.out.extend(words.map(LinkCommand::Audio).map(Output::Link));
        self.started.get_or_insert(now);
        self.bot = BotState::Open {
            messages,
            since: now,
            ping_at: now + PING_EVERY,
            awaits_pong: false,
            knows_hold: false,
        };
        self.retell_transfer();
        if let CallState::Up(tracks) = &mut self.call {
            tracks.iter_mut().for_each(|jitter_buffer| jitter_buffer.restart(now));
        }
        // A listener's wait would cut the call's first words. If it closes, the next recorder takes over.
        if self.role == Role::Listener {
            self.accept(now);
        }
    }

    /// Ends the stream, if there is one, and tells the bot. The call goes on.
    pub(super) fn stop_bot(&mut self) {
        if let BotState::Open { messages, .. } = &mut self.bot {
            let names = Names::new(&self.setup.settings, &self.setup.call);
            self.out.extend(messages.stop(&names).map(LinkCommand::Text).map(Output::Link));
        }
        self.send_command(LinkCommand::Close(CloseCode::Normal));
        self.bot = BotState::Idle;
        self.is_resumed = false;
    }

    /// The WebSocket has ended; without a `loss`, by a normal close.
    fn follow_close(&mut self, now: Instant, loss: Option<Loss>) {
        let code = loss.map_or(CloseCode::Normal as u16, Loss::close_code);
        self.send_command(LinkCommand::Close(match loss {
            None => CloseCode::Normal,
            Some(Loss::TooLarge) => CloseCode::TooLarge,
            Some(_) => CloseCode::Error,
        }));
        self.bot = BotState::Idle;
        if matches!(self.call, CallState::Ringing(_)) {
            count(&self.setup.stats.failed);
            return self.stream_refused(&format!("Bot Closes The WebSocket With Code {code}"));
        }
        self.reporter.current.close_code = Some(code);
        // A handler that returns sends no close frame, and with Twilio that is a hang-up.
        let settings = &self.setup.settings;
        let expects_frame =
            settings.reconnects || settings.on_loss.is_some() || self.role == Role::Listener;
        match loss {
            None => self.end_stream(StreamEnd::Closed),
            Some(Loss::Broken) if !expects_frame => self.end_stream(StreamEnd::Closed),
            Some(loss) => self.lose(now, loss),
        }
    }

    fn end_stream(&mut self, end: StreamEnd) {
        self.bot = BotState::Ended(end);
        self.is_resumed = false;
    }

    fn lose(&mut self, now: Instant, loss: Loss) {
        count(&self.setup.stats.lost);
        let (trunk, call) = (&self.setup.settings.trunk, &self.setup.call);
        tracing::info!(%trunk, %call, cause = %loss, "the connection to a bot is lost");
        if !self.setup.settings.reconnects {
            return self.give_up();
        }
        // The next connection knows nothing of this one's audio and marks.
        self.reporter.add_dropped(self.playout.discard());
        self.is_resumed = true;
        self.retries.note_loss(now);
        self.retry(now);
    }

    fn retry(&mut self, now: Instant) {
        let Some((start, end)) = self.retries.next(now) else { return self.give_up() };
        self.bot = BotState::Waiting { start, end };
        self.watch_link(now);
    }

    fn give_up(&mut self) {
        let (trunk, call) = (&self.setup.settings.trunk, &self.setup.call);
        tracing::warn!(%trunk, %call, "a call has lost its bot");
        self.reporter.current.is_lost = true;
        self.end_stream(StreamEnd::Lost);
    }

    pub(super) fn watch_link(&mut self, now: Instant) {
        if matches!(self.bot, BotState::Open { since, .. } if since + REFUSAL_WITHIN <= now) {
            self.accept(now);
        }
        match &mut self.bot {
            BotState::Waiting { start, end } if *start <= now => {
                let within = end.saturating_duration_since(now).min(self.setup.settings.timeout);
                self.connect(within);
            }
            BotState::Open { ping_at, awaits_pong, .. } if *ping_at <= now => {
                *ping_at = now + PING_EVERY;
                match std::mem::replace(awaits_pong, true) {
                    true => self.follow_close(now, Some(Loss::Silent)),
                    false => self.send_command(LinkCommand::Ping),
                }
            }
            BotState::Idle
            | BotState::Connecting
            | BotState::Waiting { .. }
            | BotState::Open { .. }
            | BotState::Ended(_)
            | BotState::Gone { .. } => {}
        }
    }
}
