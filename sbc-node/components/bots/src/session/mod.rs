//! One call with a bot, without I/O. This file has its state and its clock; `signalling.rs` has its SIP, and
//! `stream.rs` its WebSocket.
//!
//! ```text
//! call:  Ringing ─ the bot accepts ─▶ Answered ─ ACK ─▶ Up ─ our BYE ─▶ Ending ─▶ Over
//!        Dialling ─ the callee answers ─────────────────┘
//! bot:   Idle ─▶ Connecting ─▶ Open ─ loss, with `reconnect` ─▶ Waiting ─▶ Connecting …
//!                                │                                 └─ no attempt is left ─┐
//!                                └─ any other end ─▶ Ended ◀──────────────────────────────┘
//!                                                      └─ the queue is played ─▶ Gone
//! ```

mod answerer;
mod audio;
mod bridge;
mod consultation;
mod contract;
mod conversation;
mod dialling;
mod dialog;
mod digits;
mod invite;
mod jitter_buffer;
mod music;
mod offer;
mod pacing;
mod placeholders;
mod playout;
mod report;
mod retries;
mod script;
mod signalling;
mod stream;
#[cfg(test)]
mod tests;
mod transfer;
mod voice;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_bot_types::Parameters;
use sbc_sip::sip::Message;

use self::answerer::Answerer;
use self::audio::{FRAME, Format};
use self::bridge::Bridge;
use self::consultation::Consultation;
pub use self::consultation::{ConsultationRequest, Note};
pub use self::contract::{
    CloseCode, Input, LinkCommand, LinkEvent, Loss, Output, Refusal, ScriptCommand, ScriptEvent,
    Setup,
};
use self::dialling::Dialling;
use self::dialog::{Dialog, Repeated};
pub(crate) use self::dialog::{check_call, first_call};
pub(crate) use self::invite::role;
use self::jitter_buffer::JitterBuffer;
pub(crate) use self::music::prepare_sounds;
use self::offer::Media;
use self::placeholders::TextContext;
pub(crate) use self::playout::Budget;
use self::playout::Playout;
use self::report::Reporter;
use self::retries::Retries;
use self::script::Script;
use self::stream::{StreamEnd, StreamPlan};
use self::transfer::Transfers;
use self::voice::Voice;
use crate::protocol::{Messages, Role, Transfer};
use crate::sbc::NewCall;

/// The frames that are made up for after a pause of the process. More would reach the caller as a burst.
const LATE_FRAMES_MAX: u32 = 5;
/// The time between the bot's last audio and our BYE, in which the caller's jitter buffer empties.
const LINGER: Duration = Duration::from_millis(200);
/// A caller that has no answer after this time hears ringing.
const RING_AFTER: Duration = Duration::from_secs(1);

enum CallState {
    Dialling(Dialling),
    /// The INVITE waits for the bot.
    Ringing(Box<Message>),
    /// Audio begins with the ACK, so that the caller hears the whole greeting.
    Answered,
    /// With the state of each track.
    Up(Vec<JitterBuffer>),
    /// Our BYE has no response yet.
    Ending,
    Over,
}

enum BotState {
    /// The call has no stream. The queue is still played.
    Idle,
    Connecting,
    /// The next attempt to connect begins at `start`, and must succeed by `end`.
    Waiting {
        start: Instant,
        end: Instant,
    },
    Open {
        messages: Box<dyn Messages>,
        since: Instant,
        ping_at: Instant,
        awaits_pong: bool,
        /// The last word to the bot was that the call is on hold.
        knows_hold: bool,
    },
    /// [`Session::after_stream`] follows once the queue is played and no transfer is under way.
    Ended(StreamEnd),
    /// The call ends once the queue is played and no transfer is under way.
    Gone {
        is_lost: bool,
        bye_at: Option<Instant>,
    },
}

/// Call [`Session::handle`], then [`Session::poll`] until it returns `None`, and give it an [`Input::Tick`]
/// at its [`Session::deadline`].
pub struct Session {
    setup: Setup,
    call: CallState,
    bot: BotState,
    dialog: Dialog,
    /// The id of the call into which a transfer has brought the dialog.
    moved_to: Option<String>,
    role: Role,
    format: Format,
    media: Media,
    /// The CSeq of the core's last INVITE, and our last response to it.
    last_invite: Option<(u32, Bytes)>,
    /// Our 2xx that lacks its ACK.
    ok: Option<Repeated>,
    /// Our request that lacks its response.
    request: Option<Repeated>,
    transfers: Transfers,
    /// Set in the second session of a warm transfer.
    consultation: Option<Consultation>,
    /// Set in both sessions of a bridged `<Dial>`, from its answer on.
    bridge: Option<Bridge>,
    answerer: Option<Box<Answerer>>,
    plan: StreamPlan,
    script: Option<Box<Script>>,
    /// The stream continues one that was lost, or that another node had.
    is_resumed: bool,
    /// The caller's frames that wait for the stream to open, from the first sound on.
    first_words: VecDeque<Vec<u8>>,
    /// The number of WebSockets that the call has had on this node.
    connections: u32,
    retries: Retries,
    playout: Playout,
    voice: Voice,
    frame_at: Instant,
    /// The time of the 180, until it is sent.
    rings_at: Option<Instant>,
    /// The time from which the call has needed its bot.
    connects_since: Instant,
    /// The time of the first `start` on this node.
    started: Option<Instant>,
    reporter: Reporter,
    /// Whether [`Output::Begun`] is still to come.
    awaits_begin: bool,
    out: VecDeque<Output>,
}

impl Session {
    /// Begins with the INVITE of a new call, or with the re-INVITE after a takeover.
    ///
    /// # Errors
    /// The response to an INVITE that cannot be taken.
    pub fn invited(now: Instant, setup: Setup, invite: &Message) -> Result<Session, Refusal> {
        let dialog = Dialog::new(invite, &setup)?;
        let role = role(invite);
        let media = Media::accepting(invite::sdp(invite), role, &setup).ok_or((488, ""))?;
        let call = CallState::Ringing(Box::new(invite.clone()));
        let mut session = Session::with(now, setup, call, dialog, role, media);
        session.connect_relay();
        if invite.to_tag().is_some() {
            // The caller is connected already, and a failure is a loss like any other.
            session.is_resumed = true;
            session.consultation =
                session.dialog.transfer_id.clone().map(|it| Consultation::resumed(now, it));
            session.accept(now);
        } else {
            session.respond_to_invite(invite, 100);
            session.rings_at = (role == Role::Party).then_some(now + RING_AFTER);
        }
        session.begin(now);
        Ok(session)
    }

    /// The first step of an incoming call, of an outgoing one at its answer, and after a takeover.
    fn begin(&mut self, now: Instant) {
        // Its stream comes with a note.
        if self.consultation.is_some() {
            return;
        }
        self.connects_since = now;
        if self.begin_script(now) {
            return;
        }
        let url = self.fill_in(&self.setup.settings.url, TextContext::Url);
        self.open_stream(now, StreamPlan { url, parameters: Parameters::new() });
    }

    /// The bot has not taken a call that still rings.
    fn stream_refused(&mut self, reason: &str) {
        if !self.skip_refused_stream(reason) {
            self.refuse(503, reason);
        }
    }

    /// The stream is over, and its audio has been played.
    fn after_stream(&mut self, now: Instant, end: StreamEnd) {
        if self.script_goes_on(end) {
            return;
        }
        let is_lost = end == StreamEnd::Lost;
        self.end_call(is_lost);
        if let (true, Role::Party, Some(to)) =
            (is_lost && self.consultation.is_none(), self.role, self.setup.settings.on_loss.clone())
        {
            self.refer(now, &Transfer { to: to.to_string(), ..Transfer::default() });
        }
    }

    /// Hangs up once the queue is played and no transfer is under way. No stream must be open.
    fn end_call(&mut self, is_lost: bool) {
        self.bot = BotState::Gone { is_lost, bye_at: None };
    }

    fn with(
        now: Instant,
        setup: Setup,
        call: CallState,
        dialog: Dialog,
        role: Role,
        media: Media,
    ) -> Session {
        let format = Format::of(&setup.settings);
        let [ssrc @ .., _, _, _, _] = setup.seed.to_be_bytes();
        Session {
            call,
            bot: BotState::Idle,
            dialog,
            moved_to: None,
            role,
            format,
            media,
            last_invite: None,
            ok: None,
            request: None,
            transfers: Transfers::default(),
            consultation: None,
            bridge: None,
            answerer: None,
            plan: StreamPlan::default(),
            script: None,
            is_resumed: false,
            first_words: VecDeque::new(),
            connections: 0,
            retries: Retries::new(setup.settings.timeout),
            playout: Playout::new(format, setup.budget.clone()),
            voice: Voice::new(u32::from_be_bytes(ssrc), format),
            frame_at: now + FRAME,
            rings_at: None,
            connects_since: now,
            started: None,
            reporter: Reporter::default(),
            awaits_begin: false,
            out: VecDeque::new(),
            setup,
        }
    }

    pub fn handle(&mut self, now: Instant, input: Input<'_>) {
        match (input, &mut self.call) {
            (_, CallState::Over) => {}
            (Input::Sip(message), _) => {
                self.note_for_script(&message);
                self.receive_sip(now, &message);
            }
            (Input::Rtp(track, packet), CallState::Up(tracks)) => {
                return tracks[track].receive(now, packet);
            }
            (Input::Rtp(..), _) => {}
            (Input::Link(event), _) => self.follow_link(now, event),
            (Input::Note(note), _) => self.read_note(now, *note),
            (Input::Script(event), _) => self.take_script_event(now, *event),
            (Input::InCall(call), _) => {
                self.moved_to = (call != self.setup.call).then_some(call);
                self.note_move();
            }
            (Input::Tick, _) => self.tick(now),
            (Input::Left, _) => {
                self.send_command(LinkCommand::Close(CloseCode::Restart));
                self.leave_script();
                self.call = CallState::Over;
                // It goes on elsewhere, and has not failed.
                self.consultation = None;
            }
        }
        self.lead_consultation(now);
        self.follow_script(now);
    }

    pub fn poll(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// The time of the next frame, which is that of all timers too. `None` once the call is over.
    pub fn deadline(&self) -> Option<Instant> {
        (!matches!(self.call, CallState::Over)).then_some(self.frame_at)
    }

    fn send_command(&mut self, command: LinkCommand) {
        self.out.push_back(Output::Link(command));
    }

    fn tick(&mut self, now: Instant) {
        let late = now.saturating_duration_since(self.frame_at).as_millis() / FRAME.as_millis();
        let skipped = u32::try_from(late).unwrap_or(u32::MAX).saturating_sub(LATE_FRAMES_MAX);
        self.voice.skip(skipped);
        self.frame_at += FRAME * skipped;
        while self.frame_at <= now {
            self.play_frame(now);
            self.frame_at += FRAME;
        }
        self.drain_jitter_buffers(now);
        self.report_hold();
        self.report_answerer();
        self.watch_transfer(now);
        self.watch_link(now);
        self.ring(now);
        self.watch_dialling(now);
        self.repeat_sip(now);
        self.report(now);
        self.end_without_bot(now);
    }

    fn report(&mut self, now: Instant) {
        if let (CallState::Up(_), Role::Party) = (&self.call, self.role)
            && let Some(report) = self.reporter.due(now)
        {
            self.out.push_back(Output::Report(self.dialog.remote_tag.clone(), report));
        }
    }

    /// Whether the other side takes no audio.
    fn is_held(&self) -> bool {
        let is_up = matches!(self.call, CallState::Up(_));
        is_up && self.role == Role::Party && self.media.voice().is_some_and(|it| !it.may_send)
    }

    fn play_frame(&mut self, now: Instant) {
        let (CallState::Up(_), Some(stream)) = (&self.call, self.media.voice()) else { return };
        self.carry_out_cues(now);
        if !stream.may_send {
            // The audio waits for the end of the hold, and its marks with it.
            self.voice.skip(1);
            self.listen_to_voice(None);
            return self.playout.pause();
        }
        let packet = self.voice.next_packet(self.frame_at, &mut self.playout, stream.events);
        self.listen_to_voice(packet.as_deref());
        self.out.extend(packet.map(Output::Rtp));
        self.carry_out_cues(now);
    }

    fn end_without_bot(&mut self, now: Instant) {
        // A hold may last for ever, so the last words of a bot that has gone do not wait for its end.
        if matches!(self.bot, BotState::Ended(_) | BotState::Gone { .. }) && self.is_held() {
            self.reporter.add_dropped(self.playout.queued());
            self.playout.clear();
            self.voice.release();
        }
        let is_busy =
            !self.playout.is_empty() || self.voice.is_dialling() || self.is_transferring();
        if is_busy || !matches!(self.call, CallState::Up(_)) {
            return;
        }
        if let BotState::Ended(end) = self.bot {
            self.bot = BotState::Idle;
            return self.after_stream(now, end);
        }
        if let BotState::Gone { is_lost, bye_at } = &mut self.bot
            && *bye_at.get_or_insert(now + LINGER) <= now
        {
            let is_lost = *is_lost;
            self.hang_up(now, is_lost);
        }
    }
}
