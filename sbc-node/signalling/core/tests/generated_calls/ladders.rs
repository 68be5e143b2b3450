//! Compares the ladders that the core reports with the messages on the wire.

use std::net::SocketAddr;

use bytes::Bytes;
use sbc_core::contract::{Direction, Trace, TraceSide};
use sbc_core::redact;

use crate::fault::{Checked, ensure, fail};
use crate::message::Message;
use crate::node;
use crate::script::RECORDER;

/// The messages of one input that no ladder has shown yet.
#[derive(Default)]
pub(crate) struct Ladders {
    unreported: Vec<(Direction, SocketAddr, Bytes)>,
    /// The Call-IDs in the ladders of the present node, once another one has died.
    known_since_takeover: Option<Vec<String>>,
}

fn call_id(data: &[u8]) -> String {
    let message = str::from_utf8(data).ok().and_then(Message::read);
    message.map(|message| message.value("Call-ID").to_owned()).unwrap_or_default()
}

fn is_of_pickup(data: &[u8]) -> bool {
    let message = str::from_utf8(data).ok().and_then(Message::read);
    message.is_some_and(|message| message.value("To").contains(node::PICKUP_CODE))
}

impl Ladders {
    pub(crate) fn on_wire(&mut self, direction: Direction, peer: SocketAddr, data: &Bytes) {
        // A registration belongs to no call.
        if !str::from_utf8(data).is_ok_and(|text| text.contains(" REGISTER\r\n")) {
            self.unreported.push((direction, peer, data.clone()));
        }
    }

    pub(crate) fn reported(&mut self, trace: &Trace) -> Checked {
        let shown = trace.data.redacted();
        let is_same = |(direction, peer, data): &(Direction, SocketAddr, Bytes)| {
            (*direction, *peer, data.len()) == (trace.direction, trace.remote, shown.len())
                && (*data == shown || redact::message(data) == shown)
        };
        let Some(at) = self.unreported.iter().position(is_same) else {
            fail!("a ladder has a message that was not on the wire", "{trace:?}");
        };
        self.unreported.remove(at);
        let is_recorder = trace.remote.ip() == node::peer_address(RECORDER).ip();
        ensure!(
            is_recorder == (trace.side == TraceSide::Recorder) && trace.local.is_some(),
            "a ladder has a wrong party",
            "{trace:?}"
        );
        if let Some(known) = &mut self.known_since_takeover {
            known.push(call_id(&shown));
        }
        Ok(())
    }

    pub(crate) fn take_over(&mut self) {
        self.unreported.clear();
        self.known_since_takeover = Some(Vec::new());
    }

    /// Call it after each input and its outputs. The INVITE of a pickup is reported with its final
    /// response, so it may wait until the step `is_over`.
    pub(crate) fn check(&mut self, is_over: bool) -> Checked {
        for (direction, peer, data) in std::mem::take(&mut self.unreported) {
            if !is_over && is_of_pickup(&data) {
                self.unreported.push((direction, peer, data));
                continue;
            }
            // The next node cannot know a dialog that was not replicated.
            let known = self.known_since_takeover.as_ref();
            let is_lost = known.is_some_and(|known| !known.contains(&call_id(&data)));
            ensure!(is_lost, "a message is in no ladder", "{direction:?} {data:?}");
        }
        Ok(())
    }
}
