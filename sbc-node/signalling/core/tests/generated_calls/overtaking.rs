//! A core registrar whose call to a new contact overtakes its 200 to the REGISTER.

use bytes::Bytes;
use sbc_core::contract::{Input, Output, ResolveId};
use sbc_core::net::{Target, Transport};

use crate::fault::{Checked, ensure, fail};
use crate::message::Message;
use crate::node;
use crate::play::{Ending, Stage};
use crate::script::{Action, Feature, Script};

const CORE: usize = 0;
const PHONE: usize = 1;
/// The SBC has repeated a REGISTER that was lost.
const REPEATED_MS: u64 = 600;

/// The script of a seed that begins with such a call.
pub(crate) fn script(seed: u64) -> Script {
    let mut script = Script::generate(seed);
    script.steps[0].action = Action::CallBeforeRegistered;
    let phone = &mut script.parties[PHONE];
    phone.add(&[Feature::Registers, Feature::RegistersAtCaller]);
    // The SBC has no password for a phone.
    phone.features.retain(|it| !matches!(it, Feature::ChallengesCalls | Feature::ChallengesAll));
    script
}

fn granted(register: &Message) -> Message {
    register.response(200, "core").with("Contact", register.value("Contact"))
}

/// The core registrar is the only peer that the SBC looks up.
pub(crate) fn resolved(id: ResolveId) -> Input {
    Input::Resolved { id, result: Ok(vec![Target::new(Transport::Udp, node::peer_address(CORE))]) }
}

/// The input that follows an output of the core, while a phone registers outside the script.
pub(crate) fn grant_at_once(output: Output) -> Option<Input> {
    match output {
        Output::Shard { input, .. } => Some(*input),
        Output::Resolve { id, .. } => Some(resolved(id)),
        Output::Transmit(transmit) => {
            let message = Message::read(str::from_utf8(&transmit.data).ok()?)?;
            let data = Bytes::from(granted(&message).to_string());
            message.status().is_none().then(|| Input::Message { flow: node::flow(CORE), data })
        }
        _ => None,
    }
}

impl Stage {
    pub(crate) fn call_before_registered(&mut self) -> Checked<Ending> {
        let phone = self.party(PHONE);
        if !phone.has(Feature::Registers) || !phone.has(Feature::RegistersAtCaller) {
            return Ok(Ending::Skipped);
        }
        let text = node::register(PHONE)
            .to_string()
            .replace("z9hG4bKregister", "z9hG4bKagain")
            .replace("1 REGISTER", "2 REGISTER")
            .replace("Contact: <sip:", "Contact: <sip:new-");
        self.world.input(Input::Message { flow: node::flow(PHONE), data: Bytes::from(text) })?;
        self.world.run_for(REPEATED_MS)?;
        let Some(register) = self.world.peers[CORE].registration.take() else {
            fail!("a REGISTER does not reach the core registrar");
        };
        let ok = granted(&register);
        let invite = self.world.peers[CORE].call(ok.uri_of("Contact").unwrap_or_default(), None);
        self.world.run_for(100)?;
        ensure!(self.world.peers[PHONE].dialogs.is_empty(), "a call reaches a former contact");
        self.world.peers[CORE].txn.respond(ok);
        self.world.settle()?;
        let Some(legs) = self.answered(CORE, None).zip(self.answered(PHONE, None)) else {
            let status = self.world.peers[CORE].dialogs[invite].status;
            ensure!(!self.must_connect(CORE, PHONE), "a call fails", "{status:?}");
            return Ok(Ending::CallOver);
        };
        self.begin(legs.into());
        Ok(Ending::Done)
    }
}
