//! The transfers of a call's caller, by REFER. A warm one first has a second session, which `consultation.rs`
//! describes, and then joins the two calls by a REFER with Replaces (RFC 5589 §7.3).
//!
//! ```text
//! Idle ─ REFER ─▶ Cold ─ the target answers ──────────────────────▶ the core's BYE
//!   └─▶ Waiting ─ the person accepts, REFER ─▶ Joining ───────────▶
//! ```
//!
//! Each failure leads back to `Idle`. After a takeover, a note of the consultation call leads to `Waiting`.

use std::time::{Duration, Instant};

use sbc_bot_types::Parameters;
use serde_json::json;

use super::bridge::Bridge;
use super::consultation::{ConsultationRequest, Note, Stage, WarmTransferId, Word};
use super::dialog::{Caller, is_context, is_target};
use super::music::{self, Music};
use super::{BotState, CallState, Output, Session};
use crate::protocol::{Mistake, Transfer};

/// Our CSeq must stay below that of the gateway after the next takeover, which is 1,000 more.
const TRANSFERS_MAX: u32 = 32;
const JOINS_MAX: u8 = 20;
const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// A consultation call that sends no note for this time has gone to another node.
const NOTE_WITHIN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Transfers {
    state: State,
    /// It begins once the core has ended the one that the bot has cancelled.
    next: Option<Box<Transfer>>,
    /// The transfers that have begun on this node.
    count: u32,
    /// The status of the last transfer, if that has failed.
    pub(super) last_failure: Option<u16>,
    /// Whether the target of the last transfer has rung.
    pub(super) has_rung: bool,
    /// The party that a bridged `<Dial>` presents. Without one it presents the bot, as a consultation call does.
    pub(super) caller: Option<Caller>,
    /// For a connection that resumes the stream: the state of the transfer, or a failure that none has heard.
    progress: Option<&'static str>,
    untold_failure: Option<u16>,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Cold {
        /// The CSeq of the REFER.
        seq: u32,
        rings: bool,
        end: End,
    },
    Waiting(Wait),
    Joining(Wait, u32),
}

/// The end of a cold transfer whose target does not answer. The bot will get the status.
#[derive(Clone, Copy)]
enum End {
    Never,
    At(Instant, u16),
    Asked(u16),
}

#[derive(Clone, Copy)]
struct Wait {
    /// See [`WarmTransferId::number`].
    number: u64,
    stage: Stage,
    heard: Instant,
    joins: u8,
}

impl Transfer {
    pub(super) fn checked(self) -> Result<Transfer, Mistake> {
        if !is_target(&self.to) || !is_context(&self.headers) {
            return Err(
                "a transfer takes a number or a URI, and 1 KiB of X- headers and User-to-User",
            );
        }
        if self.timeout.is_some_and(|timeout| timeout.is_zero() || timeout > TIMEOUT_MAX) {
            return Err("the timeout of a transfer is 1 to 600 seconds");
        }
        if self.consultation.as_ref().is_some_and(|texts| !super::dialog::fits(texts)) {
            return Err("the briefing of a transfer exceeds 1 KiB");
        }
        Ok(self)
    }
}

impl Session {
    /// Whether the call must go on without a stream, because a transfer may still take it.
    pub(super) fn is_transferring(&self) -> bool {
        !matches!(self.transfers.state, State::Idle)
            || self.transfers.next.is_some()
            || self.is_accepted()
    }

    /// Whether the caller waits for a person who is called or consulted.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.transfers.state, State::Waiting(_) | State::Joining(..))
    }

    pub(super) fn transfer(&mut self, now: Instant, transfer: Transfer) {
        if self.consultation.is_some() || self.transfers.count >= TRANSFERS_MAX {
            self.transfers.last_failure = Some(403);
            return self.report_transfer(403);
        }
        if let (State::Cold { end: End::At(_, 487) | End::Asked(487), .. }, None) =
            (&self.transfers.state, &self.transfers.next)
        {
            self.transfers.next = Some(Box::new(transfer));
            return;
        }
        if self.is_transferring() {
            return self.report_transfer(491);
        }
        self.transfers.count += 1;
        self.transfers.last_failure = None;
        self.transfers.has_rung = false;
        if transfer.consultation.is_none() && !transfer.is_bridge {
            return self.refer(now, &transfer);
        }
        let number = self.setup.seed.wrapping_add(self.transfers.count.into());
        let is_bridge = transfer.is_bridge;
        self.wait(now, number);
        if is_bridge {
            self.voice.music = Some(Music::new(music::RINGBACK.clone(), self.format));
        }
        let from = match &self.transfers.caller {
            Some(caller) if is_bridge => caller.clone(),
            Some(_) | None => {
                let own = self.dialog.own_number();
                let number = own.unwrap_or_else(|| self.setup.settings.trunk.to_string());
                Caller { number, name: String::new() }
            }
        };
        self.out.push_back(Output::Consultation(Box::new(ConsultationRequest {
            transfer_id: WarmTransferId {
                caller: self.dialog.remote_tag.clone(),
                number,
                is_bridge,
            },
            dialog: self.dialog.as_target(),
            call: self.moved_to.as_ref().unwrap_or(&self.setup.call).clone(),
            call_sid: self.setup.settings.call_sid(&self.setup.call),
            from,
            transfer,
        })));
    }

    /// Begins a cold transfer, whatever their number.
    pub(super) fn refer(&mut self, now: Instant, transfer: &Transfer) {
        let seq = self.send_refer(now, &self.dialog.uri_of(&transfer.to), &transfer.headers);
        let end = transfer.timeout.map_or(End::Never, |timeout| End::At(now + timeout, 408));
        self.transfers.state = State::Cold { seq, rings: false, end };
    }

    fn send_refer(&mut self, now: Instant, uri: &str, headers: &Parameters) -> u32 {
        let (refer, seq) = self.dialog.refer(uri, headers);
        self.send_request(now, seq, refer);
        seq
    }

    fn wait(&mut self, now: Instant, number: u64) {
        let wait = Wait { number, stage: Stage::Calling, heard: now, joins: 0 };
        self.transfers.state = State::Waiting(wait);
        let sound = self.setup.music.clone().unwrap_or_else(|| music::TUNE.clone());
        self.voice.music = Some(Music::new(sound, self.format));
    }

    /// Gives up the transfer that is under way, unless its target has the caller already.
    pub(super) fn cancel_transfer(&mut self, now: Instant) {
        if self.transfers.next.take().is_some() {
            self.report_transfer(487);
        }
        match &mut self.transfers.state {
            State::Cold { end: end @ (End::Never | End::At(..)), .. } => *end = End::At(now, 487),
            // The consultation call learns it in reply to its next note.
            State::Waiting(_) => self.fail_transfer(487),
            State::Idle | State::Cold { end: End::Asked(_), .. } | State::Joining(..) => {}
        }
    }

    pub(super) fn watch_transfer(&mut self, now: Instant) {
        if matches!((&self.transfers.state, &self.call), (State::Idle, CallState::Up(_)))
            && let Some(next) = self.transfers.next.take()
        {
            self.transfer(now, *next);
        }
        match self.transfers.state {
            // The core must have the first REFER before it can cancel its call.
            State::Cold { seq, rings, end: End::At(at, status) }
                if at <= now && self.request.is_none() =>
            {
                self.transfers.state = State::Cold { seq, rings, end: End::Asked(status) };
                let uri = format!("{};method=CANCEL", self.dialog.uri_of("transfer"));
                self.send_refer(now, &uri, &Parameters::new());
            }
            State::Waiting(wait) if wait.heard + NOTE_WITHIN <= now => self.fail_transfer(503),
            State::Idle | State::Cold { .. } | State::Waiting(_) | State::Joining(..) => {}
        }
    }

    /// The core has refused our request with this CSeq. If that was the cancellation, it came too late.
    pub(super) fn follow_refusal(&mut self, refused: u32, status: u16) {
        if let State::Cold { seq, .. } | State::Joining(_, seq) = self.transfers.state
            && seq == refused
        {
            self.follow_transfer(status);
        }
    }

    /// Takes the status in a NOTIFY. After a success the core sends BYE.
    pub(super) fn follow_transfer(&mut self, status: u16) {
        match (&mut self.transfers.state, status) {
            (State::Cold { rings: rings @ false, .. }, 180..200) => {
                *rings = true;
                self.transfers.has_rung = true;
                // With 183 the core plays the ringback of the caller's trunk.
                if status == 180 {
                    self.voice.music = Some(Music::new(music::RINGBACK.clone(), self.format));
                }
                self.report_progress("ringing");
            }
            (&mut State::Cold { end: End::Asked(status), .. }, 487) => self.fail_transfer(status),
            (State::Cold { .. }, 300..) => self.fail_transfer(status),
            // One of the two calls is in a re-INVITE. The next note causes another attempt.
            (&mut State::Joining(wait, _), 491) if wait.joins < JOINS_MAX => {
                self.transfers.state = State::Waiting(wait);
            }
            // The person has hung up.
            (State::Joining(..), 481) => self.fail_transfer(603),
            (State::Joining(..), 300..) => self.fail_transfer(status),
            (State::Idle | State::Cold { .. } | State::Waiting(_) | State::Joining(..), _) => {}
        }
    }

    /// Takes the note of a consultation call, and replies to it.
    pub(super) fn follow_consultation(
        &mut self,
        now: Instant,
        note: &Note,
        stage: Stage,
        replaces: &str,
    ) {
        if !matches!(self.call, CallState::Up(_) | CallState::Answered) {
            return self.reply(note, Word::Dismissed);
        }
        // Only another node can have begun this consultation call.
        if self.transfers.count == 0
            && !self.is_transferring()
            && !matches!(stage, Stage::Failed(_))
        {
            self.transfers.count = 1;
            self.wait(now, note.number);
        }
        let (wait, is_joining) = match &mut self.transfers.state {
            State::Waiting(wait) if wait.number == note.number => (wait, false),
            State::Joining(wait, _) if wait.number == note.number => (wait, true),
            State::Idle | State::Cold { .. } | State::Waiting(_) | State::Joining(..) => {
                return self.reply(note, Word::Dismissed);
            }
        };
        wait.heard = now;
        let is_new = std::mem::replace(&mut wait.stage, stage) != stage;
        let wait = *wait;
        match stage {
            // The join itself ends the consultation call, so only the core knows its outcome.
            _ if is_joining => {}
            Stage::Failed(status) => return self.fail_transfer(status),
            Stage::Ringing if is_new => {
                self.transfers.has_rung = true;
                self.report_progress("ringing");
            }
            Stage::Talking if is_new => self.report_progress("briefing"),
            Stage::Bridged => {
                self.voice.music = None;
                self.bridge = Some(Bridge::to_sender_of(note));
            }
            Stage::Accepted => {
                let uri = format!("{}?Replaces={replaces}", self.dialog.uri_of("briefing"));
                let seq = self.send_refer(now, &uri, &Parameters::new());
                self.transfers.state = State::Joining(Wait { joins: wait.joins + 1, ..wait }, seq);
            }
            Stage::Calling | Stage::Ringing | Stage::Talking => {}
        }
        self.reply(note, Word::Waits(self.plan.clone()));
    }

    fn reply(&mut self, note: &Note, word: Word) {
        self.out.push_back(Output::Note(Box::new(note.reply(word))));
    }

    fn fail_transfer(&mut self, status: u16) {
        self.transfers.state = State::Idle;
        self.voice.music = None;
        self.bridge = None;
        self.transfers.last_failure = Some(status);
        self.transfers.progress = None;
        if self.is_resumed && !matches!(self.bot, BotState::Open { .. }) {
            self.transfers.untold_failure = Some(status);
        }
        self.report_transfer(status);
    }

    pub(super) fn report_transfer(&mut self, status: u16) {
        self.tell(|messages| Some(messages.notice("transfer", json!({ "status": status }))));
    }

    /// Brings a new connection up to date.
    pub(super) fn retell_transfer(&mut self) {
        if let Some(status) = self.transfers.untold_failure.take().filter(|_| self.is_resumed) {
            self.report_transfer(status);
        }
        if let Some(state) = self.transfers.progress {
            self.report_progress(state);
        }
    }

    pub(super) fn report_progress(&mut self, state: &'static str) {
        self.transfers.progress = Some(state);
        self.tell(|messages| Some(messages.notice("transferring", json!({ "state": state }))));
    }
}
