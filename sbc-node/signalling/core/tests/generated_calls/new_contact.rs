//! A phone that registers again on its flow while it rings. It has not moved, so it rings once.

use bytes::Bytes;
use sbc_core::contract::Input;

use crate::dialog::State;
use crate::fault::{Checked, ensure};
use crate::node;
use crate::peer::RING_MS;
use crate::play::{Ending, Stage};
use crate::script::Feature;

const PHONE: usize = 1;

impl Stage {
    pub(crate) fn call_with_new_contact(&mut self) -> Checked<Ending> {
        if !self.party(PHONE).has(Feature::Registers) {
            return Ok(Ending::Skipped);
        }
        self.world.peers[0].call(&node::uri(0, PHONE), None);
        self.world.run_for(RING_MS / 2)?;
        let rings = !self.world.legs(PHONE, State::Early).is_empty();
        let invites = self.world.peers[PHONE].dialogs.len();
        self.replace_contact()?;
        self.world.settle()?;
        let is_called_again = self.world.peers[PHONE].dialogs.len() > invites;
        ensure!(!(rings && is_called_again), "a phone that has not moved is called again");
        let Some(legs) = self.answered(0, None).zip(self.answered(PHONE, None)) else {
            ensure!(!self.must_connect(0, PHONE), "a call fails", "after a new Contact");
            return Ok(Ending::CallOver);
        };
        self.begin(legs.into());
        Ok(Ending::Done)
    }

    /// The phone removes its Contact, and registers one with another user part.
    fn replace_contact(&mut self) -> Checked {
        let uri = format!("sip:{}@{}", node::number(PHONE), node::peer_address(PHONE));
        let text = node::register(PHONE)
            .to_string()
            .replace("z9hG4bKregister", "z9hG4bKagain")
            .replace("1 REGISTER", "2 REGISTER")
            .replace(&format!("<{uri}>"), &format!("<{uri}>;expires=0, <sip:new-{}>", &uri[4..]));
        self.world.input(Input::Message { flow: node::flow(PHONE), data: Bytes::from(text) })
    }
}
