//! The WebSocket of a session: its start, its loss, and the messages in both directions.

use std::time::{Duration, Instant};

use media_types::Digit;
use sbc_bot_types::NotCalled;

use super::audio::FRAME;
use super::dialog::{is_context, is_number};
use super::playout::{CUE_BYTES, Cue, Playout};
use super::report::milliseconds;
use super::{BotState, CallState, CloseCode, LinkEvent, LinkOrder, Loss, Output, Session};
use crate::protocol::{self, Data, Messages, Mistake, Names, Order, Role};
use crate::stats::count;

/// A ping must be answered before the next one.
const PING_EVERY: Duration = Duration::from_secs(5);
const DIGIT_MS: u16 = 120;
const DIGITS_MAX: usize = 64;

impl Session {
    pub(super) fn follow_link(&mut self, now: Instant, event: LinkEvent) {
        match event {
            LinkEvent::Opened => self.open(now),
            LinkEvent::Failed(error) => match self.call {
                CallState::Ringing(_) => self.refuse(503, &error.to_string()),
                CallState::Dialling(_) => self.fail_call(NotCalled::Unavailable(error.to_string())),
                _ => self.retry(now),
            },
            LinkEvent::Data(_) if self.role == Role::Listener => {}
            LinkEvent::Data(data) => self.read(now, data),
            LinkEvent::Unsent => {
                count(&self.setup.stats.not_sent);
                self.reporter.add_dropped(milliseconds(FRAME));
            }
            LinkEvent::Pong => {
                if let BotState::Open { awaits_pong, .. } = &mut self.bot {
                    *awaits_pong = false;
                }
            }
            LinkEvent::HungUp => {
                self.reporter.current.close_code = Some(CloseCode::Normal as u16);
                self.order(LinkOrder::Close(CloseCode::Normal));
                self.bot = BotState::Gone { is_lost: false, bye_at: None };
            }
            LinkEvent::Lost(loss) => self.lose(now, loss),
        }
    }

    fn open(&mut self, now: Instant) {
        let report = &mut self.reporter.current;
        match report.connect_ms {
            None => report.connect_ms = Some(milliseconds(now - self.began)),
            Some(_) => report.reconnections += 1,
        }
        self.connections += 1;
        let id = u128::from(self.setup.seed) << 64 | u128::from(self.connections);
        let messages = protocol::messages(self.setup.settings.protocol, id, self.role);
        self.bot = BotState::Open { messages, ping_at: now + PING_EVERY, awaits_pong: false };
        self.tell(|messages| messages.connected());
        if matches!(self.call, CallState::Dialling(_)) {
            return self.send_invite(now);
        }
        self.start_conversation(now);
        self.accept(now);
    }

    pub(super) fn start_conversation(&mut self, now: Instant) {
        let BotState::Open { messages, .. } = &mut self.bot else { return };
        let mut parameters = self.dialog.parameters.clone();
        if self.connections > 1 {
            parameters.insert("resumed".to_owned(), "true".to_owned());
        }
        let names = Names { trunk: &self.setup.settings.trunk, call: &self.setup.call };
        let start = messages.start(&names, &parameters);
        self.order(LinkOrder::Text(start));
        self.started.get_or_insert(now);
    }

    /// Tells the bot that the call is over.
    pub(super) fn stop_bot(&mut self) {
        if let (BotState::Open { messages, .. }, Some(_)) = (&mut self.bot, self.started) {
            let names = Names { trunk: &self.setup.settings.trunk, call: &self.setup.call };
            self.out.extend(messages.stop(&names).map(LinkOrder::Text).map(Output::Link));
        }
        self.order(LinkOrder::Close(CloseCode::Normal));
        self.bot = BotState::Gone { is_lost: false, bye_at: None };
    }

    fn lose(&mut self, now: Instant, loss: Loss) {
        count(&self.setup.stats.lost);
        let (trunk, call) = (&self.setup.settings.trunk, &self.setup.call);
        tracing::info!(%trunk, %call, cause = %loss, "the connection to a bot is lost");
        let code = if loss == Loss::TooLarge { CloseCode::TooLarge } else { CloseCode::Error };
        self.order(LinkOrder::Close(code));
        // The next connection knows nothing of this one's audio and marks.
        self.playout = Playout::new(self.format, self.setup.budget.clone());
        self.reporter.current.close_code = Some(loss.close_code());
        // Nobody has answered yet, so the call is cancelled.
        if matches!(self.call, CallState::Dialling(_)) {
            self.bot = BotState::Gone { is_lost: true, bye_at: None };
            return;
        }
        self.retries.note_loss(now);
        self.retry(now);
    }

    pub(super) fn retry(&mut self, now: Instant) {
        if let Some((start, end)) = self.retries.next(now) {
            self.bot = BotState::Waiting { start, end };
            return self.watch_link(now);
        }
        let (trunk, call) = (&self.setup.settings.trunk, &self.setup.call);
        tracing::warn!(%trunk, %call, "a call has lost its bot");
        self.reporter.current.is_lost = true;
        self.bot = BotState::Lost;
    }

    pub(super) fn watch_link(&mut self, now: Instant) {
        match &mut self.bot {
            BotState::Waiting { start, end } if *start <= now => {
                let within = end.saturating_duration_since(now).min(self.setup.settings.timeout);
                self.bot = BotState::Connecting;
                self.order(LinkOrder::Connect(within));
            }
            BotState::Open { ping_at, awaits_pong, .. } if *ping_at <= now => {
                *ping_at = now + PING_EVERY;
                match std::mem::replace(awaits_pong, true) {
                    true => self.lose(now, Loss::Silent),
                    false => self.order(LinkOrder::Ping),
                }
            }
            BotState::Connecting
            | BotState::Waiting { .. }
            | BotState::Open { .. }
            | BotState::Lost
            | BotState::Gone { .. } => {}
        }
    }

    fn read(&mut self, now: Instant, data: Data) {
        let BotState::Open { messages, .. } = &self.bot else { return };
        match messages.read(data) {
            Ok(order) => self.obey(now, order),
            Err(mistake) => self.ignore(mistake),
        }
    }

    /// False if there is no room.
    fn queue_audio(&mut self, now: Instant, audio: &[u8]) -> bool {
        if audio.starts_with(b"RIFF") {
            self.complain("its audio begins with a WAV header, and must be bare samples");
        }
        let since_start = self.started.map_or(0, |started| milliseconds(now - started));
        self.reporter.current.first_audio_ms.get_or_insert(since_start);
        let has_room = self.playout.add_audio(audio);
        if !has_room {
            self.reporter.add_dropped(self.format.milliseconds(audio.len()));
        }
        has_room
    }

    fn obey(&mut self, now: Instant, order: Order) {
        let has_room = match order {
            Order::Audio(audio) => self.queue_audio(now, &audio),
            Order::Mark(name) if name.len() > CUE_BYTES => {
                return self.ignore("its mark exceeds 1 KiB");
            }
            Order::Mark(name) => self.playout.add_cue(Cue::Mark(name)),
            Order::Clear => {
                self.playout.clear();
                self.tell(|messages| messages.cleared());
                true
            }
            Order::Transfer { to, headers } if !is_number(&to) || !is_context(&headers) => {
                self.ignore("a transfer takes a number, and 1 KiB of X- headers and User-to-User");
                return self.report_transfer(400);
            }
            Order::Transfer { to, headers } => self.playout.add_cue(Cue::Transfer { to, headers }),
            Order::Keys(keys) => match digits(&keys) {
                Some(digits) => self.playout.add_cue(Cue::Keys(digits)),
                None => return self.ignore("keys are up to 64 of 0 to 9, *, #, and A to D"),
            },
        };
        if !has_room {
            self.overflow();
        }
        self.carry_out_cues(now);
    }

    pub(super) fn carry_out_cues(&mut self, now: Instant) {
        while matches!(self.call, CallState::Up(_))
            && !self.voice.is_dialling()
            && let Some(cue) = self.playout.next_cue()
        {
            match cue {
                Cue::Mark(name) => self.tell(|messages| Some(messages.mark(&name))),
                Cue::Keys(digits) => self.voice.press(digits),
                Cue::Transfer { to, headers } => self.transfer(now, &to, &headers),
            }
        }
    }

    /// Sends the audio and the digits of each track. They are dropped while no WebSocket is open.
    pub(super) fn pass_on_hearing(&mut self, now: Instant) {
        let CallState::Up(tracks) = &mut self.call else { return };
        let mut messages = match &mut self.bot {
            BotState::Open { messages, .. } => Some(messages),
            BotState::Connecting
            | BotState::Waiting { .. }
            | BotState::Lost
            | BotState::Gone { .. } => None,
        };
        for (track, hearing) in tracks.iter_mut().enumerate() {
            hearing.tick(now);
            while let Some(frame) = hearing.next_frame() {
                let audio = messages.as_mut().map(|messages| messages.media(track, frame));
                self.out.extend(audio.map(LinkOrder::Audio).map(Output::Link));
            }
            while let Some(event) = hearing.next_dtmf() {
                let dtmf = messages.as_mut().and_then(|messages| messages.dtmf(event));
                self.out.extend(dtmf.map(LinkOrder::Text).map(Output::Link));
            }
        }
    }

    pub(super) fn report_transfer(&mut self, status: u16) {
        self.tell(|messages| Some(messages.transfer_failed(status)));
    }

    fn tell(&mut self, write: impl FnOnce(&mut dyn Messages) -> Option<String>) {
        if let BotState::Open { messages, .. } = &mut self.bot {
            self.out.extend(write(messages.as_mut()).map(LinkOrder::Text).map(Output::Link));
        }
    }

    fn ignore(&mut self, cause: Mistake) {
        count(&self.setup.stats.ignored);
        self.complain(cause);
    }

    fn overflow(&mut self) {
        count(&self.setup.stats.not_played);
        self.complain("the queue of its audio and marks is full");
    }

    /// Only the first mistake of a call is logged and reported.
    fn complain(&mut self, cause: Mistake) {
        if self.reporter.current.mistake.is_none() {
            self.reporter.current.mistake = Some(cause);
            let (trunk, call) = (&self.setup.settings.trunk, &self.setup.call);
            tracing::warn!(%trunk, %call, %cause, "a bot has sent a bad message");
        }
    }
}

fn digits(keys: &str) -> Option<Vec<Digit>> {
    if keys.len() > DIGITS_MAX {
        return None;
    }
    keys.chars().map(|key| Digit::new(key, DIGIT_MS)).collect()
}
