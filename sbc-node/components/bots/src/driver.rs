//! The task of one call: connects its [`Session`] to the shards, the relay, the bot and the clock.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use media_sockets::InternalSocket;
use sbc_bot_types::NotCalled;
use tokio::sync::oneshot;

use crate::bot::Bot;
use crate::calls::{Inbox, Mail};
use crate::link::Link;
use crate::sbc::{Path, Sbc};
use crate::script_worker::ScriptWorker;
use crate::session::{ConsultationRequest, Input, Note, Output, ScriptEvent, Session};

/// The packets of the relay that are read for one frame.
const PACKETS_MAX: usize = 64;
/// The calls are served in turns of this length, so that one wake-up serves many. It divides a frame, so the
/// frames of a call stay 20 ms apart.
const TURN: Duration = Duration::from_millis(5);

/// The other calls of the gateway.
pub(crate) trait Others: Send + Sync {
    /// Begins the consultation call for the call that has this path.
    fn start_consultation(
        self: Arc<Self>,
        bot: Arc<Bot>,
        path: Path,
        consultation_request: Box<ConsultationRequest>,
    );

    fn pass_on(&self, note: Box<Note>);
}

pub(crate) struct Driver {
    pub(crate) session: Session,
    pub(crate) bot: Arc<Bot>,
    pub(crate) sbc: Arc<dyn Sbc>,
    pub(crate) others: Arc<dyn Others>,
    pub(crate) path: Path,
    /// One for each track. They are read at each frame, so that a packet costs no wake-up.
    pub(crate) ports: Vec<InternalSocket>,
    /// It closes when the call has left this node.
    pub(crate) inbox: Inbox,
    /// `None` for a call without a script.
    pub(crate) worker: Option<ScriptWorker>,
    /// Tells the API whether an outgoing call has begun. `None` for a call to the bot.
    pub(crate) begun: Option<oneshot::Sender<Result<(), NotCalled>>>,
}

impl Driver {
    pub(crate) async fn run(mut self) {
        let mut link = Link::default();
        let mut timer = std::pin::pin!(tokio::time::sleep_until(Instant::now().into()));
        loop {
            self.drain(&mut link);
            let Some(deadline) = self.session.deadline().map(turn_of) else { return };
            if timer.deadline() != deadline.into() {
                timer.as_mut().reset(deadline.into());
            }
            let input = tokio::select! {
                biased;
                received = self.inbox.mail.recv() => match received {
                    Some(Mail::Sip(path, message)) => {
                        self.path = path;
                        Input::Sip(message)
                    }
                    Some(Mail::Note(note)) => Input::Note(note),
                    None => Input::Left,
                },
                Ok(()) = self.inbox.call.changed() => {
                    Input::InCall(self.inbox.call.borrow_and_update().clone())
                }
                () = &mut timer => {
                    self.receive_rtp();
                    link.refill();
                    self.worker.iter_mut().for_each(ScriptWorker::refill);
                    Input::Tick
                }
                event = next_of(&mut self.worker) => Input::Script(Box::new(event)),
                event = link.next() => Input::Link(event),
            };
            self.session.handle(Instant::now(), input);
        }
    }

    fn receive_rtp(&mut self) {
        let now = Instant::now();
        for (track, port) in self.ports.iter().enumerate() {
            for packet in std::iter::from_fn(|| port.receive()).take(PACKETS_MAX) {
                self.session.handle(now, Input::Rtp(track, &packet));
            }
        }
    }

    fn drain(&mut self, link: &mut Link) {
        while let Some(output) = self.session.poll() {
            match output {
                Output::Sip(message) => self.sbc.send(self.path, message),
                Output::Relay(track, address) => self.ports[track].connect(address),
                Output::Rtp(packet) => self.ports[0].send(packet),
                Output::Link(command) => {
                    if let Some(event) = link.carry_out(command, &self.bot) {
                        self.session.handle(Instant::now(), Input::Link(event));
                    }
                }
                Output::Consultation(consultation_request) => Arc::clone(&self.others)
                    .start_consultation(Arc::clone(&self.bot), self.path, consultation_request),
                Output::Note(note) => self.others.pass_on(note),
                Output::Script(command) => {
                    if let Some(event) = self.worker.as_mut().and_then(|it| it.carry_out(*command))
                    {
                        self.session.handle(Instant::now(), Input::Script(Box::new(event)));
                    }
                }
                Output::Report(tag, report) => self.sbc.report(self.path, tag, report),
                Output::ThirdParty(tag, action) => self.sbc.third_party(self.path, tag, action),
                // The call goes on if nobody waits for this any more.
                Output::Begun(result) => _ = self.begun.take().map(|begun| begun.send(result)),
            }
        }
    }
}

/// The start of the first [`TURN`] that is not before `deadline`.
fn turn_of(deadline: Instant) -> Instant {
    static FIRST: OnceLock<Instant> = OnceLock::new();
    let first = *FIRST.get_or_init(|| deadline);
    let since_first = deadline.saturating_duration_since(first).as_nanos();
    first + Duration::from_nanos_u128(since_first.next_multiple_of(TURN.as_nanos()))
}

async fn next_of(worker: &mut Option<ScriptWorker>) -> ScriptEvent {
    match worker {
        Some(worker) => worker.next().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_frames_of_all_calls_fall_into_four_turns_and_keep_their_distance() {
        let first = turn_of(Instant::now());
        let frame = Duration::from_millis(20);
        let turn_ms = |deadline_us| {
            let deadline = first + Duration::from_micros(deadline_us);
            assert_eq!(turn_of(deadline + frame), turn_of(deadline) + frame);
            (turn_of(deadline) - first).as_millis()
        };
        assert_eq!([0, 1, 5_000, 5_001, 14_999, 19_999].map(turn_ms), [0, 5, 5, 10, 15, 20]);
    }
}
