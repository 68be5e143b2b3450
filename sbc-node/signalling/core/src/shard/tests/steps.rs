//! The steps that most ladders share.

use super::basic::{a_acks, a_request, b_request, invite_text};
use super::world::{Who, World};
use crate::sip::Message;

impl World {
    /// A sends the INVITE of [`invite_text`].
    pub(super) fn a_invites(&mut self, rest: &str) {
        let invite = invite_text(self, rest);
        self.says(Who::A, &invite);
    }

    /// A calls. Returns the INVITE as B gets it.
    pub(super) fn a_calls(&mut self, rest: &str) -> Message {
        self.a_invites(rest);
        self.expect(Who::B, "INVITE")
    }

    /// A gets the 200 to its call and acknowledges it, and B gets an ACK. Returns the 200.
    pub(super) fn a_confirms(&mut self) -> Message {
        let ok = self.expect(Who::A, "200");
        a_acks(self, &ok);
        self.expect(Who::B, "ACK");
        ok
    }

    /// A sends the request of [`a_request`].
    pub(super) fn a_sends(&mut self, ok: &Message, method: &str, seq: u32, rest: &str) {
        let request = a_request(self, ok, method, seq, rest);
        self.says(Who::A, &request);
    }

    /// B sends the request of [`b_request`].
    pub(super) fn b_sends(
        &mut self,
        invite: &Message,
        tag: &str,
        method: &str,
        seq: u32,
        rest: &str,
    ) {
        let request = b_request(self, invite, tag, method, seq, rest);
        self.says(Who::B, &request);
    }
}
