//! Sends a first T.38 packet to fax machines that wait for each other. Some machines send nothing
//! before they have received a packet. Others are behind a NAT that lets nothing in before it has
//! seen a packet from inside.

use std::time::{Duration, Instant};

use media_types::{Side, StreamKind};

use super::{Engine, Output};
use crate::ids::{Component, SessionId};

/// The delay before our first packet, in which the machines may start by themselves. It is also the
/// interval between our packets.
const PATIENCE: Duration = Duration::from_millis(200);

/// Maximum number of our packets to a machine that receives nothing.
const PACKETS: u8 = 3;

/// A UDPTL packet with the indicator "no signal" (ITU-T T.38, 7.2 and 9.1). Its sequence number
/// precedes the first regular one, so that the other machine's packets do not look like repeats.
pub(super) const NO_SIGNAL: &[u8] = &[0xff, 0xff, 1, 0, 0, 0];

/// A stream whose machines may need a packet.
pub(super) struct Prompt {
    at: Instant,
    session: SessionId,
    stream: u8,
    left: u8,
}

impl Engine {
    /// A side was signalled. Watches a T.38 stream once both endpoints are known, if one of them
    /// has received nothing yet.
    pub(super) fn watch_fax(&mut self, now: Instant, session: SessionId, index: u8) {
        let Some(stream) = self.session_mut(session).and_then(|s| s.stream_mut(index)) else {
            return;
        };
        let both = stream.side(Side::A).is_signalled() && stream.side(Side::B).is_signalled();
        let waits = stream.side(Side::A).unprompted || stream.side(Side::B).unprompted;
        if stream.kind != StreamKind::Image || !both || !waits {
            return;
        }
        if !std::mem::replace(&mut stream.prompting, true) {
            let at = now + PATIENCE;
            self.prompts.push_back(Prompt { at, session, stream: index, left: PACKETS });
        }
    }

    /// Sends packets to the machines that have received none yet.
    pub(super) fn prompt(&mut self, now: Instant) {
        while let Some(prompt) = self.prompts.pop_front_if(|prompt| prompt.at <= now) {
            let Prompt { session, stream: index, left, .. } = prompt;
            let Some(stream) = self.session_mut(session).and_then(|s| s.stream_mut(index)) else {
                continue;
            };
            let over = stream.kind != StreamKind::Image || left == 1;
            let mut datagrams = Vec::new();
            for side in [Side::A, Side::B] {
                let (to, from) = (stream.side(side), stream.side(side.other()));
                // Packets that the kernel relays are not seen here.
                let relayed = from.flow(Component::Rtp).is_installed();
                let waits = to.unprompted && from.sends_to(to) && !to.is_internal() && !relayed;
                let path = to.latch.destination().zip(to.sending_port(Component::Rtp));
                let sent = path.filter(|_| waits);
                datagrams.extend(sent.map(|(to, (by, _))| Output::Send {
                    by,
                    to,
                    data: NO_SIGNAL.into(),
                }));
                if relayed || (over && sent.is_some()) {
                    stream.side_mut(side).unprompted = false;
                }
            }
            stream.prompting = !over;
            if stream.kind == StreamKind::Image {
                self.outputs.extend(datagrams);
            }
            if !over {
                let at = now + PATIENCE;
                self.prompts.push_back(Prompt { at, session, stream: index, left: left - 1 });
            }
        }
    }
}
