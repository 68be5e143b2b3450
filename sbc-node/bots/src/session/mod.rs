//! One call to a bot, without I/O. This file has its state and its clock; `signalling.rs` has its SIP, and
//! `conversation.rs` its WebSocket.
//!
//! ```text
//! call:  Ringing ─ the bot accepts ─▶ Answered ─ ACK ─▶ Up ─ our BYE ─▶ Ending ─▶ Over
//! bot:   Connecting ─▶ Open ─ loss ─▶ Waiting ─▶ Connecting …
//!                        │               └─ no attempt is left ─▶ Lost ─ on-loss ─┐
//!                        └─ normal close ─▶ Gone ◀────────────────────────────────┘
//! ```

mod contract;
mod conversation;
mod dialog;
mod hearing;
mod invite;
mod offer;
mod playout;
mod retries;
pub(crate) mod rtp;
mod signalling;
#[cfg(test)]
mod tests;
mod voice;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_sip::sip::Message;

pub(crate) use self::contract::{
    CloseCode, Input, LinkEvent, LinkOrder, Loss, Output, Refusal, Setup,
};
use self::dialog::{Dialog, Repeated};
use self::hearing::Hearing;
pub(crate) use self::invite::role;
use self::offer::Agreed;
pub(crate) use self::playout::Budget;
use self::playout::Playout;
use self::retries::Retries;
use self::rtp::FRAME;
use self::voice::Voice;
use crate::twilio::{Parameters, Role, Writer};

/// The frames that are made up for after a pause of the process. More would reach the caller as a burst.
const LATE_FRAMES_MAX: u32 = 5;
/// The time between the bot's last audio and our BYE, in which the caller's jitter buffer empties.
const LINGER: Duration = Duration::from_millis(200);

enum CallState {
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
        writer: Writer,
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
pub(crate) struct Session {
    setup: Setup,
    call: CallState,
    bot: BotState,
    dialog: Dialog,
    role: Role,
    /// The first stream, on which the bot speaks.
    agreed: Agreed,
    /// The CSeq of the last INVITE, and our last response to it.
    last_invite: (u32, Bytes),
    /// Our 2xx that lacks its ACK.
    ok: Option<Repeated>,
    /// Our REFER or BYE that lacks its response.
    request: Option<Repeated>,
    is_transferring: bool,
    transfers: u32,
    /// The number of WebSockets that the call has had. After a takeover it begins at 1.
    connections: u32,
    retries: Retries,
    playout: Playout,
    voice: Voice,
    frame_at: Instant,
    /// Each call logs only the first mistake of its bot.
    has_complained: bool,
    out: VecDeque<Output>,
}

impl Session {
    /// Begins with the INVITE of a new call, or with the re-INVITE after a takeover.
    pub(crate) fn new(now: Instant, setup: Setup, invite: &Message) -> Result<Session, Refusal> {
        let dialog = Dialog::new(invite, setup.settings.peer, setup.seed)?;
        let role = role(invite);
        let answer = offer::answer(invite::sdp(invite), role, &setup.ports, 0);
        let agreed = answer.and_then(|(streams, _)| streams.first().copied()).ok_or((488, ""))?;
        let seq = invite.cseq().map_or(0, |cseq| cseq.number);
        let trying = dialog.response(invite, 100, "").finish();
        let [ssrc @ .., _, _, _, _] = setup.seed.to_be_bytes();
        let mut session = Session {
            call: CallState::Ringing(Box::new(invite.clone())),
            bot: BotState::Connecting,
            dialog,
            role,
            agreed,
            last_invite: (seq, trying.clone()),
            ok: None,
            request: None,
            is_transferring: false,
            transfers: 0,
            connections: 0,
            retries: Retries::default(),
            playout: Playout::new(setup.budget.clone()),
            voice: Voice::new(u32::from_be_bytes(ssrc)),
            frame_at: now + FRAME,
            has_complained: false,
            out: VecDeque::new(),
            setup,
        };
        if invite.to_tag().is_some() {
            // The caller is connected already, and a failure is a loss like any other.
            session.connections = 1;
            session.accept(now);
            session.retries.note_loss(now);
            session.retry(now);
        } else {
            session.out.push_back(Output::Sip(trying));
            session.order(LinkOrder::Connect(session.setup.settings.timeout));
        }
        Ok(session)
    }

    pub(crate) fn handle(&mut self, now: Instant, input: Input<'_>) {
        match (input, &mut self.call) {
            (_, CallState::Over) => {}
            (Input::Sip(message), _) => self.receive_sip(now, &message),
            (Input::Rtp(track, packet), CallState::Up(tracks)) => {
                let events = self.agreed.events.map(|events| events.payload_type);
                tracks[track].receive(now, packet, events);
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

    pub(crate) fn poll(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// The time of the next frame, which is that of all timers too. `None` once the call is over.
    pub(crate) fn deadline(&self) -> Option<Instant> {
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
        self.repeat_sip(now);
        self.end_without_bot(now);
    }

    fn play_frame(&mut self, now: Instant) {
        if !matches!(self.call, CallState::Up(_)) {
            return;
        }
        self.carry_out_cues(now);
        let packet = self.voice.next_packet(self.frame_at, &mut self.playout, self.agreed.events);
        if self.agreed.may_send {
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
