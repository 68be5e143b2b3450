//! The messages of an open WebSocket, in both directions.

use std::time::Instant;

use serde_json::json;

use super::audio::FRAME;
use super::consultation::Consultation;
use super::playout::{Cue, MARK_BYTES_MAX};
use super::report::milliseconds;
use super::{BotState, CallState, LinkCommand, Output, Session, voice};
use crate::protocol::{BotCommand, Data, Messages, Mistake, Role, Transfer};
use crate::stats::count;

/// 1.5 s, which leaves room in the link's outbox.
const FIRST_WORDS_MAX: usize = 75;

impl Session {
    pub(super) fn read(&mut self, now: Instant, data: Data) {
        let BotState::Open { messages, .. } = &self.bot else { return };
        match messages.read(data) {
            Ok(command) => {
                // A bot that gives commands has taken its call.
                self.accept(now);
                self.obey(now, command);
            }
            Err(mistake) => self.ignore(mistake),
        }
    }

    /// False if there is no room.
    fn take_audio(&mut self, now: Instant, audio: &[u8]) -> bool {
        if audio.starts_with(b"RIFF") {
            self.complain("its audio begins with a WAV header, and must be bare samples");
        }
        let since_start = self.started.map_or(0, |started| milliseconds(now - started));
        self.reporter.current.first_audio_ms.get_or_insert(since_start);
        self.queue_audio(audio)
    }

    /// Queues audio for the caller. False if there is no room.
    pub(super) fn queue_audio(&mut self, audio: &[u8]) -> bool {
        let has_room = self.playout.add_audio(audio);
        if !has_room {
            self.reporter.add_dropped(self.format.duration(audio.len()));
        }
        has_room
    }

    fn obey(&mut self, now: Instant, command: BotCommand) {
        let has_room = match command {
            BotCommand::Audio(audio) => self.take_audio(now, &audio),
            BotCommand::Mark(name) if name.len() > MARK_BYTES_MAX => {
                return self.ignore("its mark exceeds 1 KiB");
            }
            BotCommand::Mark(name) => self.playout.add_cue(Cue::Mark(name)),
            BotCommand::Clear => {
                self.playout.clear();
                self.tell(|messages| messages.cleared());
                true
            }
            BotCommand::Transfer(transfer) => match transfer.and_then(Transfer::checked) {
                Ok(transfer) => self.playout.add_cue(Cue::Transfer(Box::new(transfer))),
                Err(mistake) => {
                    self.ignore(mistake);
                    return self.report_transfer(400);
                }
            },
            BotCommand::ThirdParty(action) => {
                let tag = self.dialog.remote_tag.clone();
                return self.out.push_back(Output::ThirdParty(tag, action));
            }
            BotCommand::Cancel => {
                (0..self.playout.drop_transfers()).for_each(|_| self.report_transfer(487));
                return self.cancel_transfer(now);
            }
            BotCommand::Accept if self.consultation.is_none() => {
                return self.ignore("only a briefing accepts");
            }
            BotCommand::Accept => self.playout.add_cue(Cue::Accept),
            BotCommand::Keys(keys) => match voice::keys(&keys) {
                Some(keys) => self.playout.add_cue(Cue::Keys(keys)),
                None => return self.ignore("keys are up to 64 of 0 to 9, *, #, A to D, w and W"),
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
                Cue::Keys(keys) => self.voice.press(keys),
                Cue::Transfer(transfer) => self.transfer(now, *transfer),
                Cue::Accept => self.consultation.iter_mut().for_each(Consultation::accept),
            }
        }
    }

    /// Sends the audio and the digits of each track. Without an open WebSocket they are dropped, except for the
    /// first words before a new stream: a callee says hello while its bot connects.
    pub(super) fn drain_jitter_buffers(&mut self, now: Instant) {
        let (wanted, is_waiting) = (self.tracks().indexes(), self.is_waiting());
        let is_opening = matches!(self.bot, BotState::Connecting | BotState::Waiting { .. });
        let CallState::Up(tracks) = &mut self.call else { return };
        let mut messages = match &mut self.bot {
            BotState::Open { messages, .. } => Some(messages),
            BotState::Idle
            | BotState::Connecting
            | BotState::Waiting { .. }
            | BotState::Ended(_)
            | BotState::Gone { .. } => None,
        };
        for (track, jitter_buffer) in tracks.iter_mut().enumerate() {
            self.reporter.add_dropped(jitter_buffer.tick(now));
            while let Some(mut frame) = jitter_buffer.next_frame() {
                if let Some(by) = self.answerer.as_mut().and_then(|it| it.hear(&frame)) {
                    self.reporter.current.answered_by = Some(by);
                }
                if let Some(script) = &mut self.script {
                    script.listen(track, &frame, &mut self.out);
                }
                self.out.extend(self.bridge.as_ref().map(|bridge| bridge.audio(&frame)));
                // A model would reply to all that a caller says while it believes itself on hold.
                if is_waiting {
                    frame.fill(self.format.silence());
                }
                match &mut messages {
                    Some(messages) if wanted.contains(&track) => {
                        let audio = messages.media(track, frame);
                        self.out.push_back(Output::Link(LinkCommand::Audio(audio)));
                    }
                    None if self.is_resumed => self.reporter.add_dropped(FRAME),
                    None if is_opening && self.role == Role::Party => {
                        match self.first_words.len() {
                            0 if self.format.is_quiet(&frame) => {}
                            ..FIRST_WORDS_MAX => self.first_words.push_back(frame),
                            _ => self.reporter.add_dropped(FRAME),
                        }
                    }
                    Some(_) | None => {}
                }
            }
            while let Some(event) = jitter_buffer.next_dtmf() {
                self.out.extend(self.bridge.as_ref().and_then(|bridge| bridge.dtmf(event)));
                if let Some(script) = &mut self.script {
                    script.hear_key(event);
                }
                if let Some(consultation) = &mut self.consultation {
                    consultation.hear_key(event);
                }
                let dtmf = messages.as_mut().and_then(|messages| messages.dtmf(event));
                self.out.extend(dtmf.map(LinkCommand::Text).map(Output::Link));
            }
        }
    }

    /// Tells the bot when a hold begins and when it ends.
    pub(super) fn report_hold(&mut self) {
        let is_held = self.is_held();
        if let BotState::Open { knows_hold, .. } = &mut self.bot
            && std::mem::replace(knows_hold, is_held) != is_held
        {
            self.tell(|messages| Some(messages.notice("hold", json!({ "held": is_held }))));
        }
    }

    pub(super) fn tell(&mut self, write: impl FnOnce(&mut dyn Messages) -> Option<String>) {
        if let BotState::Open { messages, .. } = &mut self.bot {
            self.out.extend(write(messages.as_mut()).map(LinkCommand::Text).map(Output::Link));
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
