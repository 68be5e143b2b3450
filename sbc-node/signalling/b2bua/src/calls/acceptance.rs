//! The key by which an agent at an outside number accepts a caller. A mailbox presses none.
//!
//! ```text
//! 200 ─▶ ACK, and the sound in a loop ─ the key ─────────────▶ the caller is connected
//!                                     └ another key, or none ─▶ BYE; the agent has declined
//! ```
//!
//! Until then the offer stays in its set-up, and its caller hears the music.

use super::call::Call;
use crate::call::{Awaited, Leg, Step};
use crate::contract::{EndCause, EndedBy, Prompt};
use crate::env::Cx;
use crate::media::Side;
use crate::message::reason::EndHeaders;
use crate::service::{self, Confirmation, ServedCall, ServedLeg};
use crate::view::CallView;

const NOT_ACCEPTED: &str = "Not Accepted";

/// The digit that a service demands of the party on leg `b`, which has answered; `None` if it is connected at once.
pub(super) fn query_for(cx: &Cx<'_>, call: CallView<'_>, b: &Leg) -> Option<Confirmation> {
    let found =
        service::find(cx, |service| service.confirmation(cx, ServedCall(call), ServedLeg(b)));
    found.map(|(_, confirmation)| confirmation)
}

impl Call {
    /// Asks the agent whose 2xx is held back.
    pub(super) fn ask_to_accept(&mut self, cx: &mut Cx<'_>, query: Confirmation) {
        self.acknowledge_target(cx);
        // The relay learns the formats of a plain call only now.
        self.media.services_expected();
        self.process_media(cx);
        let Confirmation { sound, timeout, .. } = query;
        // A mobile network may connect the audio late, so the sound is repeated.
        let prompts = [
            Prompt::Gather { sound: None, count: 1, end_key: None, timeout },
            Prompt::Play { sound, repeat: true },
        ];
        let asked = self.with_services(|services, call| {
            prompts.iter().try_for_each(|prompt| services.prompt(cx, call, Side::B, prompt))
        });
        if asked.is_err() {
            self.drop_agent(cx, 488, "");
        }
    }

    /// Acts on the agent's key, or on its lack. Runs after every event of a call with media services.
    pub(super) fn follow_acceptance(&mut self, cx: &mut Cx<'_>) {
        let Some(key) = self.view().awaited_key() else { return };
        let Some(services) = self.media.services(Side::B).filter(|it| it.gather.is_none()) else {
            return;
        };
        if services.last_digit.is_none_or(|last| last.digit.key() != key) {
            return self.drop_agent(cx, 603, NOT_ACCEPTED);
        }
        self.media.end_services(cx);
        let call = self.key();
        let Some(setup) = self.phase.setup_mut() else { return };
        if let Some(held) = setup.committing_mut() {
            held.awaits = Awaited::Transferee;
        }
        cx.env
            .transfers
            .extend(setup.referred.as_ref().map(|it| Step::Answered { by: it.by, call }));
    }

    /// The agent or its mailbox has ended the call without a key, and needs no BYE.
    pub(super) fn agent_hung_up(&mut self, cx: &mut Cx<'_>) {
        self.fail(cx, 603, NOT_ACCEPTED, None, None, EndedBy::Callee);
    }

    fn drop_agent(&mut self, cx: &mut Cx<'_>, status: u16, reason: &str) {
        self.abandon(cx, EndHeaders::default());
        self.fail(cx, status, reason, None, None, EndedBy::Sbc(EndCause::Refused));
    }
}
