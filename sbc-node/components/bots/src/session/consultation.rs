//! The call in which the bot consults a person for a warm transfer. It is an outgoing call with a session and a
//! WebSocket of its own.
//!
//! ```text
//! caller's session ── ConsultationRequest ──▶ gateway ──▶ consultation call's session
//!                  ◀── its stage, at each change and five times a second ──
//!                  ── Waits or Dismissed; the gateway's Absent ──▶
//! ```
//!
//! A note has the whole state, so any may be lost. The only state for a takeover is the [`WarmTransferId`] in the
//! consultation call's Contact: the next node's session sends notes again, and these make the caller wait again.

use std::fmt;
use std::time::{Duration, Instant};

use media_dsp::DtmfEvent;
use sbc_bot_types::{NotCalled, OutgoingCall};

use super::bridge::Bridge;
use super::dialling::Dialling;
use super::dialog::{Caller, Dialog};
use super::offer::Media;
use super::stream::StreamPlan;
use super::{BotState, CallState, Output, Session, Setup};
use crate::protocol::{Role, Transfer};
use crate::sbc::NewCall;

const NOTE_EVERY: Duration = Duration::from_millis(200);
const RING_FOR: Duration = Duration::from_secs(30);
const TALK_MAX: Duration = Duration::from_secs(180);
const BRIDGE_MAX: Duration = Duration::from_secs(24 * 3_600);
/// The time that the bot has to tell the person that nobody waits any more.
const FAREWELL: Duration = Duration::from_secs(15);
/// Two calls that move to another node do not leave at the same moment, nor arrive.
const LEAVES_WITHIN: Duration = Duration::from_millis(600);
const ARRIVES_WITHIN: Duration = Duration::from_secs(10);

/// The warm transfer that a consultation call belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WarmTransferId {
    /// The core's tag in the caller's dialog.
    pub(super) caller: String,
    /// Tells the transfers of one call apart.
    pub(super) number: u64,
    /// The person talks with the caller at once, and with no bot: see `bridge.rs`.
    pub(super) is_bridge: bool,
}

/// The command to begin a consultation call on the shard of the caller's call.
#[derive(Debug, PartialEq, Eq)]
pub struct ConsultationRequest {
    pub(super) transfer_id: WarmTransferId,
    /// The caller's dialog, for Target-Dialog.
    pub(super) dialog: String,
    /// The id of the call that has this dialog now, and the name that the bot has for it.
    pub(crate) call: String,
    pub(super) call_sid: String,
    pub(super) from: Caller,
    pub(super) transfer: Transfer,
}

impl ConsultationRequest {
    /// The note for a consultation call that could not begin.
    pub(crate) fn failure(&self, status: u16) -> Note {
        let word = Word::Consultation { stage: Stage::Failed(status), replaces: String::new() };
        Note {
            to: self.transfer_id.caller.clone(),
            from: String::new(),
            number: self.transfer_id.number,
            word,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Calling,
    Ringing,
    Talking,
    Accepted,
    Bridged,
    /// With the status for the bot.
    Failed(u16),
}

/// A message between the two sessions of a warm transfer. The core's tag names a session, and so does the
/// Call-ID of an outgoing call.
#[derive(PartialEq, Eq)]
pub struct Note {
    pub(crate) to: String,
    pub(super) from: String,
    pub(super) number: u64,
    pub(super) word: Word,
}

#[derive(PartialEq, Eq)]
pub(super) enum Word {
    /// `replaces` names the consultation call's dialog, escaped for a URI.
    Consultation {
        stage: Stage,
        replaces: String,
    },
    /// With the caller's stream. Its URL may hold credentials, so no Contact has it.
    Waits(StreamPlan),
    Dismissed,
    Absent,
    /// A frame, and a DTMF digit, for the other side of a bridge.
    Audio(Vec<u8>),
    Key(char),
}

impl Note {
    pub(super) fn reply(&self, word: Word) -> Note {
        Note { to: self.from.clone(), from: self.to.clone(), number: self.number, word }
    }

    /// The reply if no session has the note's address. A reply gets none.
    pub(crate) fn returned(&self) -> Option<Note> {
        matches!(self.word, Word::Consultation { .. }).then(|| self.reply(Word::Absent))
    }
}

impl fmt::Debug for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Note").field("to", &self.to).finish_non_exhaustive()
    }
}

pub(super) struct Consultation {
    transfer_id: WarmTransferId,
    stage: Stage,
    /// The stage in the last note, and the time of the next.
    told: (Stage, Instant),
    /// The end of the present stage.
    ends: Instant,
    /// Until then the caller counts as waiting, even if the gateway has no such call.
    expected_until: Instant,
    is_abandoned: bool,
    stream: Stream,
}

enum Stream {
    Unknown,
    Known(StreamPlan),
    Begun,
}

impl Consultation {
    fn new(
        now: Instant,
        transfer_id: WarmTransferId,
        ends: Instant,
        expected_until: Instant,
    ) -> Consultation {
        let (stage, stream) = (Stage::Calling, Stream::Unknown);
        let told = (stage, now);
        Consultation { transfer_id, stage, told, ends, expected_until, is_abandoned: false, stream }
    }

    pub(super) fn resumed(now: Instant, transfer_id: WarmTransferId) -> Consultation {
        Consultation::new(now, transfer_id, now + TALK_MAX, now + ARRIVES_WITHIN)
    }

    /// Takes a response to the INVITE.
    pub(super) fn follow_response(&mut self, status: u16) {
        match status {
            180..200 if self.stage == Stage::Calling => self.stage = Stage::Ringing,
            300.. => self.fail(status),
            _ => {}
        }
    }

    pub(super) fn hear_key(&mut self, event: DtmfEvent) {
        match event {
            DtmfEvent::Down(digit) if digit.key() == '1' => self.accept(),
            DtmfEvent::Down(digit) if digit.key() == '2' && self.stage == Stage::Talking => {
                self.fail(603);
            }
            DtmfEvent::Down(_) | DtmfEvent::Up(_) => {}
        }
    }

    pub(super) fn accept(&mut self) {
        if self.stage == Stage::Talking {
            self.stage = Stage::Accepted;
        }
    }

    /// The first cause counts.
    fn fail(&mut self, status: u16) {
        if !matches!(self.stage, Stage::Failed(_)) {
            self.stage = Stage::Failed(status);
        }
    }
}

impl Session {
    /// Calls the person of a warm transfer.
    ///
    /// # Errors
    /// The parameters are too large.
    pub fn consultation(
        now: Instant,
        setup: Setup,
        new: &NewCall,
        consultation_request: &ConsultationRequest,
    ) -> Result<Session, NotCalled> {
        let Transfer { to, headers, timeout, consultation, .. } = &consultation_request.transfer;
        let Caller { number, name } = &consultation_request.from;
        let mut parameters = consultation.clone().unwrap_or_default();
        parameters.insert("briefing_for".to_owned(), consultation_request.call_sid.clone());
        let mut call = OutgoingCall {
            to: to[..to.floor_char_boundary(64)].to_owned(),
            caller: number[..number.floor_char_boundary(64)].to_owned(),
            headers: headers.clone(),
            parameters,
            ..OutgoingCall::default()
        };
        let mut dialog = Dialog::outgoing(new, &call, &setup.settings, setup.seed)?;
        dialog.start_consultation(&new.id, to, name, &consultation_request.transfer_id);
        call.headers.insert("Target-Dialog".to_owned(), consultation_request.dialog.clone());
        let state = CallState::Dialling(Dialling::Connecting(call.headers));
        let media = Media::first(&setup);
        let mut session = Session::with(now, setup, state, dialog, Role::Party, media);
        let ends = now + timeout.unwrap_or(RING_FOR);
        session.consultation =
            Some(Consultation::new(now, consultation_request.transfer_id.clone(), ends, now));
        session.detect_if_configured();
        session.send_invite(now);
        session.call = CallState::Dialling(Dialling::Calling { until: ends });
        Ok(session)
    }

    /// Whether the person has accepted, and waits to be joined with the caller.
    pub(super) fn is_accepted(&self) -> bool {
        self.consultation.as_ref().is_some_and(|it| it.stage == Stage::Accepted && !it.is_abandoned)
    }

    pub(super) fn read_note(&mut self, now: Instant, note: Note) {
        match &note.word {
            Word::Consultation { stage, replaces } => {
                return self.follow_consultation(now, &note, *stage, replaces);
            }
            Word::Audio(frame) => return self.play_bridged(note.number, frame),
            Word::Key(key) => return self.press_bridged(note.number, *key),
            Word::Waits(_) | Word::Dismissed | Word::Absent => {}
        }
        let Some(consultation) = self.consultation.as_mut().filter(|it| !it.is_abandoned) else {
            return;
        };
        match note.word {
            Word::Waits(_) if consultation.stage == Stage::Bridged => {
                consultation.expected_until = now + LEAVES_WITHIN;
                self.bridge = Some(Bridge::to_sender_of(&note));
                self.is_resumed = false;
            }
            Word::Audio(_) | Word::Key(_) => {}
            Word::Waits(plan) => {
                consultation.expected_until = now + LEAVES_WITHIN;
                if matches!(consultation.stream, Stream::Unknown) && !plan.url.is_empty() {
                    consultation.stream = Stream::Known(plan);
                }
            }
            Word::Absent if now < consultation.expected_until => {}
            Word::Absent | Word::Dismissed | Word::Consultation { .. } => {
                consultation.is_abandoned = true;
                let has_bot = matches!(self.bot, BotState::Open { .. });
                consultation.ends = if has_bot { now + FAREWELL } else { now };
                self.report_progress("abandoned");
            }
        }
    }

    /// Brings the consultation call up to date with its call, and the call with it. It runs after each input.
    pub(super) fn lead_consultation(&mut self, now: Instant) {
        let Some(consultation) = &mut self.consultation else { return };
        let is_up = matches!(self.call, CallState::Up(_));
        if is_up
            && matches!(consultation.stage, Stage::Calling | Stage::Ringing)
            && !consultation.is_abandoned
        {
            let is_bridge = consultation.transfer_id.is_bridge;
            consultation.stage = if is_bridge { Stage::Bridged } else { Stage::Talking };
            consultation.ends = now + if is_bridge { BRIDGE_MAX } else { TALK_MAX };
        }
        if consultation.ends <= now {
            consultation.fail(408);
        }
        if matches!(self.call, CallState::Ending | CallState::Over) {
            consultation.fail(if self.reporter.current.is_lost { 503 } else { 603 });
        }
        let stage = consultation.stage;
        if !consultation.is_abandoned
            && (consultation.told.0 != stage || consultation.told.1 <= now)
        {
            consultation.told = (stage, now + NOTE_EVERY);
            self.out.push_back(Output::Note(Box::new(Note {
                to: consultation.transfer_id.caller.clone(),
                from: self.dialog.address().to_owned(),
                number: consultation.transfer_id.number,
                word: Word::Consultation { stage, replaces: self.dialog.as_replaced() },
            })));
        }
        match (stage, &mut self.call, &mut consultation.stream) {
            (Stage::Failed(_), CallState::Dialling(Dialling::Calling { until }), _) => *until = now,
            (Stage::Failed(_), CallState::Up(_), _) => self.hang_up(now, false),
            (Stage::Talking, CallState::Up(_), Stream::Known(plan)) => {
                let mut plan = std::mem::take(plan);
                consultation.stream = Stream::Begun;
                plan.parameters.retain(|name, _| !self.dialog.parameters.contains_key(name));
                self.connects_since = now;
                self.open_stream(now, plan);
            }
            (_, _, _) => {}
        }
    }
}
