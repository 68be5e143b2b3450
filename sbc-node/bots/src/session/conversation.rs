//! The WebSocket of a session: its start, its loss, and the messages in both directions.

use std::time::{Duration, Instant};

use media_types::Digit;

use super::playout::{CUE_BYTES, Cue, Playout};
use super::{BotState, CallState, CloseCode, LinkEvent, LinkOrder, Loss, Output, Session, dialog};
use crate::stats::count;
use crate::twilio::{self, Names, Order, Role, Writer};

/// A ping must be answered before the next one.
const PING_EVERY: Duration = Duration::from_secs(5);
const DIGIT_MS: u16 = 120;
const DIGITS_MAX: usize = 64;

impl Session {
    pub(super) fn follow_link(&mut self, now: Instant, event: LinkEvent) {
        match event {
            LinkEvent::Opened => self.start(now),
            LinkEvent::Failed(error) if matches!(self.call, CallState::Ringing(_)) => {
                self.refuse(503, &error.to_string());
            }
            LinkEvent::Failed(_) => self.retry(now),
            LinkEvent::Text(_) | LinkEvent::Binary if self.role == Role::Listener => {}
            LinkEvent::Text(text) => match twilio::read(&text) {
                Ok(order) => self.obey(now, order),
                Err(cause) => self.ignore(cause),
            },
            LinkEvent::Binary => self.ignore("it is a binary frame"),
            LinkEvent::Pong => {
                if let BotState::Open { awaits_pong, .. } = &mut self.bot {
                    *awaits_pong = false;
                }
            }
            LinkEvent::HungUp => {
                self.order(LinkOrder::Close(CloseCode::Normal));
                self.bot = BotState::Gone { is_lost: false, bye_at: None };
            }
            LinkEvent::Lost(loss) => self.lose(now, loss),
        }
    }

    fn start(&mut self, now: Instant) {
        let mut parameters = self.dialog.parameters.clone();
        if self.connections > 0 {
            parameters.insert("resumed".to_owned(), "true".to_owned());
        }
        self.connections += 1;
        let id = u128::from(self.setup.seed) << 64 | u128::from(self.connections);
        let mut writer = Writer::new(id, self.role);
        let names = Names { trunk: &self.setup.settings.trunk, call: &self.setup.call };
        let start = writer.start(&names, &parameters);
        self.order(LinkOrder::Text(twilio::CONNECTED.to_owned()));
        self.order(LinkOrder::Text(start));
        self.bot = BotState::Open { writer, ping_at: now + PING_EVERY, awaits_pong: false };
        self.accept(now);
    }

    /// Tells the bot that the call is over.
    pub(super) fn stop_bot(&mut self) {
        if let BotState::Open { writer, .. } = &mut self.bot {
            let stop =
                writer.stop(&Names { trunk: &self.setup.settings.trunk, call: &self.setup.call });
            self.order(LinkOrder::Text(stop));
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
        self.playout = Playout::new(self.setup.budget.clone());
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

    fn obey(&mut self, now: Instant, order: Order) {
        let has_room = match order {
            Order::Audio(audio) => {
                if audio.starts_with(b"RIFF") {
                    self.complain("the audio begins with a WAV header: send bare µ-law at 8 kHz");
                }
                self.playout.add_audio(&audio)
            }
            Order::Mark(name) if name.len() > CUE_BYTES => {
                return self.ignore("the name of its mark exceeds 1 KiB");
            }
            Order::Mark(name) => self.playout.add_cue(Cue::Mark(name)),
            Order::Clear => {
                self.playout.clear();
                true
            }
            Order::Transfer { to, headers } if !dialog::is_transfer(&to, &headers) => {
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
                Cue::Mark(name) => self.tell(|writer| writer.mark(&name)),
                Cue::Keys(digits) => self.voice.press(digits),
                Cue::Transfer { to, headers } => self.transfer(now, &to, &headers),
            }
        }
    }

    /// Sends the audio and the digits of each track. They are dropped while no WebSocket is open.
    pub(super) fn pass_on_hearing(&mut self, now: Instant) {
        let CallState::Up(tracks) = &mut self.call else { return };
        let mut writer = match &mut self.bot {
            BotState::Open { writer, .. } => Some(writer),
            BotState::Connecting
            | BotState::Waiting { .. }
            | BotState::Lost
            | BotState::Gone { .. } => None,
        };
        for (track, hearing) in tracks.iter_mut().enumerate() {
            hearing.tick(now);
            while let Some(frame) = hearing.next_frame() {
                let audio = writer.as_mut().map(|writer| writer.media(track, &frame));
                self.out.extend(audio.map(LinkOrder::Audio).map(Output::Link));
            }
            while let Some(digit) = hearing.next_digit() {
                let dtmf = writer.as_mut().map(|writer| writer.dtmf(digit));
                self.out.extend(dtmf.map(LinkOrder::Text).map(Output::Link));
            }
        }
    }

    pub(super) fn report_transfer(&mut self, status: u16) {
        self.tell(|writer| writer.transfer_failed(status));
    }

    fn tell(&mut self, write: impl FnOnce(&mut Writer) -> String) {
        if let BotState::Open { writer, .. } = &mut self.bot {
            let text = write(writer);
            self.order(LinkOrder::Text(text));
        }
    }

    fn ignore(&mut self, cause: &str) {
        count(&self.setup.stats.ignored);
        self.complain(cause);
    }

    fn overflow(&mut self) {
        count(&self.setup.stats.not_played);
        self.complain("the queue of its audio and marks is full");
    }

    fn complain(&mut self, cause: &str) {
        if !std::mem::replace(&mut self.has_complained, true) {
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
