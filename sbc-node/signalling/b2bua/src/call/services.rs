//! The media services of a call: the audio played to each side, and the handling of its DTMF.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::leg::slot;
use crate::contract::DtmfDigits;
use crate::media::{Digit, Mixing, Play, Side};
use crate::sip::Message;
use crate::timer::TimerKey;

/// The media services of a call. Most calls have none.
#[derive(Debug, Default)]
pub(crate) struct Services {
    sides: [SideServices; 2],
    /// An application has used the services. A peer's DTMF by INFO alone does not set this.
    pub(crate) has_application: bool,
    pub(crate) bye: Option<HeldBye>,
}

impl Services {
    pub(crate) fn of(&self, side: Side) -> &SideServices {
        &self.sides[slot(side)]
    }

    pub(crate) fn of_mut(&mut self, side: Side) -> &mut SideServices {
        &mut self.sides[slot(side)]
    }
}

/// The services for one side.
#[derive(Debug, Default)]
pub(crate) struct SideServices {
    /// An announcement, ringback tone, or an application's prompt. Music on hold follows from the
    /// SDP instead.
    pub(crate) play: Option<Play>,
    /// The voices that the side exchanges with other calls. A service sets them again after a takeover.
    pub(crate) mixing: Option<Mixing>,
    /// An application gets an event for each DTMF digit.
    pub(crate) listens: bool,
    pub(crate) gather: Option<Gathering>,
    /// The last DTMF digit, for phones that send each one in two forms.
    pub(crate) last_digit: Option<LastDigit>,
    /// DTMF digits for the side that wait for the response to our last INFO.
    pub(crate) unsent: VecDeque<Digit>,
    /// The time by which the relay has written the DTMF digits that it got for the side.
    pub(crate) written_at: Option<Instant>,
}

/// The BYE of a side, answered already, until the other side has all DTMF that came before it.
#[derive(Debug)]
pub(crate) struct HeldBye {
    pub(crate) side: Side,
    pub(crate) request: Message,
    pub(crate) at: Instant,
    pub(crate) timer: Option<TimerKey>,
}

/// DTMF digits that are being collected for an application.
#[derive(Debug)]
pub(crate) struct Gathering {
    pub(crate) keys: DtmfDigits,
    pub(crate) count: usize,
    pub(crate) end_key: Option<char>,
    /// The timeout for each digit.
    pub(crate) timeout: Duration,
    pub(crate) timer: Option<TimerKey>,
}

/// A DTMF digit, with the form and time of its arrival.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastDigit {
    pub(crate) digit: Digit,
    pub(crate) by_info: bool,
    pub(crate) at: Instant,
}
