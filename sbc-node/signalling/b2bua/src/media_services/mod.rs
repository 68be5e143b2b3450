//! The media services of a call: the audio that the SBC plays to a side, and DTMF.
//!
//! The operations change [`Services`](super::call::Services), from which `offer_answer` derives the
//! relay's processing.

mod dtmf;
mod prompts;

pub(crate) use dtmf::digit_in;

use super::env::Cx;
use crate::call_id::CallId;
use crate::contract::{AudioEvent, AudioEventKind, Event};
use crate::media::Side;

/// Raises an event about the audio of a side, for applications.
pub(crate) fn raise(cx: &mut Cx<'_>, call: CallId, side: Side, what: AudioEventKind) {
    cx.event(Event::Audio(Box::new(AudioEvent { call, side, what })));
}
