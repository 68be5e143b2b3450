//! One call with a bot, without I/O. This file has its state and its clock; `signalling.rs` has its SIP, and
//! `conversation.rs` its WebSocket.
//!
//! ```text
//! call:  Ringing ─ the bot accepts ─▶ Answered ─ ACK ─▶ Up ─ our BYE ─▶ Ending ─▶ Over
//!        Dialling ─ the callee answers ─────────────────┘
//! bot:   Connecting ─▶ Open ─ loss ─▶ Waiting ─▶ Connecting …
//!                        │               └─ no attempt is left ─▶ Lost ─ on-loss ─┐
//!                        └─ normal close ─▶ Gone ◀────────────────────────────────┘
//! ```

mod audio;
mod contract;
mod conversation;
mod dialling;
mod dialog;
mod hearing;
mod invite;
mod offer;
mod playout;
mod report;
mod retries;
mod signalling;
#[cfg(test)]
mod tests;
mod voice;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_bot_types::Parameters;
use sbc_sip::sip::Message;

use self::audio::{FRAME, Format};
pub use self::contract::{CloseCode, Input, LinkEvent, LinkOrder, Loss, Output, Refusal, Setup};
use self::dialling::Dialling;
use self::dialog::{Dialog, Repeated};
use self::hearing::Hearing;
pub(crate) use self::invite::role;
use self::offer::Media;
pub(crate) use self::playout::Budget;
use self::playout::Playout;
use self::report::Reporter;
use self::retries::Retries;
use self::voice::Voice;
use crate::protocol::{Messages, Role};
use crate::sbc::NewCall;

/// The frames that are made up for after a pause of the process. More would reach the caller as a burst.
const LATE_FRAMES_MAX: u32 = 5;
/// The time between the bot's last audio and our BYE, in which the caller's jitter buffer empties.
const LINGER: Duration = Duration::from_millis(200);

enum CallState {
    Dialling(Dialling),
    /// The INVITE waits for the WebSocket.
    Ringing(Box<Message>),
    /// Audio begins with the ACK, so that the caller hears the whole greeting.
    Answered,
    /// With the state of each track.
    Up(Vec<Hearing>),
    /// Our BYE has no response yet.
    Ending,
    Over,
}

enum BotState {
    Connecting,
    /// The next attempt to connect begins at `start`, and must succeed by `end`.
    Waiting {
        start: Instant,
        end: Instant,
    },
    Open {
        messages: Box<dyn Messages>,
        ping_at: Instant,
        awaits_pong: bool,
    },
    /// No attempt is left, and `on-loss` is next.
    Lost,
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
    role: Role,
    format: Format,
    media: Media,
    /// The CSeq of the core's last INVITE, and our last response to it.
    last_invite: Option<(u32, Bytes)>,
    /// Our 2xx that lacks its ACK.
    ok: Option<Repeated>,
    /// Our request that lacks its response.
    request: Option<Repeated>,
    is_transferring: bool,
    transfers: u32,
    /// The number of WebSockets that the call has had. After a takeover it begins at 1.
    connections: u32,
    retries: Retries,
    playout: Playout,
    voice: Voice,
    frame_at: Instant,
    began: Instant,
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
        let dialog = Dialog::new(invite, setup.settings.peer, setup.seed)?;
        let role = role(invite);
        let media = Media::accepting(invite::sdp(invite), role, &setup).ok_or((488, ""))?;
        let call = CallState::Ringing(Box::new(invite.clone()));
        let mut session = Session::with(now, setup, call, dialog, role, media);
        session.connect_relay();
        if invite.to_tag().is_some() {
            // The caller is connected already, and a failure is a loss like any other.
            session.connections = 1;
            session.accept(now);
            session.retries.note_loss(now);
            session.retry(now);
        } else {
            session.respond_to_invite(invite, 100);
            session.order(LinkOrder::Connect(session.setup.settings.timeout));
        }
        Ok(session)
    }

    fn with(
        now: Instant,
        setup: Setup,
        call: CallState,
        dialog: Dialog,
        role: Role,
        media: Media,
    ) -> Session {
        let format = Format::of(setup.settings.protocol);
        let [ssrc @ .., _, _, _, _] = setup.seed.to_be_bytes();
        Session {
            call,
            bot: BotState::Connecting,
            dialog,
            role,
            format,
            media,
            last_invite: None,
            ok: None,
            request: None,
            is_transferring: false,
            transfers: 0,
            connections: 0,
            retries: Retries::default(),
            playout: Playout::new(format, setup.budget.clone()),
            voice: Voice::new(u32::from_be_bytes(ssrc), format),
            frame_at: now + FRAME,
            began: now,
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
            (Input::Sip(message), _) => self.receive_sip(now, &message),
            (Input::Rtp(track, packet), CallState::Up(tracks)) => {
                tracks[track].receive(now, packet, self.role == Role::Party);
            }
            (Input::Rtp(..), _) => {}
            (Input::Link(event), _) => self.follow_link(now, event),
            (Input::Tick, _) => self.tick(now),
            (Input::Left, _) => {
                self.order(LinkOrder::Close(CloseCode::Restart));
                self.call = CallState::Over;
            }
        }
    }

    pub fn poll(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// The time of the next frame, which is that of all timers too. `None` once the call is over.
    pub fn deadline(&self) -> Option<Instant> {
        (!matches!(self.call, CallState::Over)).then_some(self.frame_at)
    }

    fn order(&mut self, order: LinkOrder) {
        self.out.push_back(Output::Link(order));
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
        self.pass_on_hearing(now);
        self.watch_link(now);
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

    fn play_frame(&mut self, now: Instant) {
        let (CallState::Up(_), Some(stream)) = (&self.call, self.media.voice()) else { return };
        self.carry_out_cues(now);
        let packet = self.voice.next_packet(self.frame_at, &mut self.playout, stream.events);
        if stream.may_send {
            self.out.extend(packet.map(Output::Rtp));
        }
        self.carry_out_cues(now);
    }

    fn end_without_bot(&mut self, now: Instant) {
        let is_busy = !self.playout.is_empty() || self.voice.is_dialling() || self.is_transferring;
        if is_busy || !matches!(self.call, CallState::Up(_)) {
            return;
        }
        match &mut self.bot {
            BotState::Lost => {
                self.bot = BotState::Gone { is_lost: true, bye_at: None };
                if let (Some(to), Role::Party) = (self.setup.settings.on_loss.clone(), self.role) {
                    self.refer(now, &to, &Parameters::new());
                }
            }
            BotState::Gone { is_lost, bye_at } => {
                let is_lost = *is_lost;
                if *bye_at.get_or_insert(now + LINGER) <= now {
                    self.hang_up(now, is_lost);
                }
            }
            BotState::Connecting | BotState::Waiting { .. } | BotState::Open { .. } => {}
        }
    }
}
