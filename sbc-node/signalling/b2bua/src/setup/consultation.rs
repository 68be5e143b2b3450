//! The call in which a bot consults a person, before it joins that person with its caller by an attended
//! transfer. Its INVITE names the bot's dialog with the caller in Target-Dialog (RFC 4538).
//!
//! The target is reached as that of the bot's REFER would be: by the rules of the first call's owner, and
//! at that owner's cost.

use super::invite::{self, Accepted, ConsultingCall, NewCall, Treatment};
use crate::call::BridgedDial;
use crate::env::{Candidate, Cx, Refuse};
use crate::sip::{self, Edit, HeaderName, Message};

impl Candidate {
    /// Accepts the INVITE without a plan. Its target comes to the gate as the call's first redirection.
    pub(super) fn start_consultation(
        mut self: Box<Self>,
        cx: &mut Cx<'_>,
        consulting_call: Box<ConsultingCall>,
        calls: usize,
    ) -> Option<NewCall> {
        if let Err(refuse) = invite::check(cx, &self, calls) {
            return self.refused(cx, refuse);
        }
        if let Some(dial) = &consulting_call.dial {
            let Some(invite) = presenting_caller(cx, &self.request.message, dial) else {
                return self.refused(cx, Refuse::new(500, ""));
            };
            self.request.message = invite;
        }
        // A bot that is full must still get rid of its callers, so its own limit only counts the call.
        let permit = match cx.env.routing.admit(cx.now, &self.sender.trunk, true) {
            Ok(permit) => permit,
            Err(reject) => return self.refused(cx, reject.into()),
        };
        let accepted = Accepted::unrouted(&self, permit);
        Some(NewCall {
            candidate: self,
            accepted,
            service: Treatment::Consultation(consulting_call),
        })
    }
}

/// The INVITE with the name and the privacy that the caller has now. The gateway knows only the first
/// INVITE of its call, and a transfer may have replaced the caller since then.
fn presenting_caller(cx: &Cx<'_>, invite: &Message, dial: &BridgedDial) -> Option<Message> {
    let mut edit = Edit::of(invite);
    edit.set(HeaderName::From, (&*dial.from, ";tag=", invite.from_tag()));
    if dial.is_private {
        edit.set(HeaderName::Privacy, "id");
    }
    sip::parse(edit.finish(), &cx.env.config.limits).ok()
}
