//! RTCP feedback (RFC 4585, RFC 5104): removes the kinds that an endpoint does not understand, and writes
//! key frame requests.

use media_types::Feedback;

use super::session::SideState;
use crate::rtp::{self, PAYLOAD_FEEDBACK, TRANSPORT_FEEDBACK};

const NACK: u8 = 1;
const PLI: u8 = 1;
const FIR: u8 = 4;

/// The rest of a compound packet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Remainder {
    pub(super) len: usize,
    /// The packet has asked for a key frame, but only in a form that was removed.
    pub(super) lacks_key_frame_request: bool,
}

/// Whether one endpoint may send feedback that the other one does not understand. Without any feedback in
/// SDP, RTCP may be encrypted from end to end, and must stay as it is.
pub(super) fn is_filtered(from: &SideState, to: &SideState) -> bool {
    from.feedback != Feedback::NONE && to.feedback != Feedback::ALL
}

/// Removes the feedback messages from a compound packet that are not `understood`.
pub(super) fn keep_understood(packet: &mut [u8], understood: Feedback) -> Remainder {
    let (mut from, mut to) = (0, 0);
    let (mut has_asked, mut still_asks) = (false, false);
    loop {
        let Some(part @ &[first, kind, ..]) =
            packet.get(from..).and_then(|it| rtp::parts(it).next())
        else {
            return Remainder { len: to, lacks_key_frame_request: has_asked && !still_asks };
        };
        let len = part.len();
        let (stays, asks) = match (kind, first & 0x1f) {
            (TRANSPORT_FEEDBACK, NACK) => (understood.nack, false),
            (PAYLOAD_FEEDBACK, PLI) => (understood.pli, true),
            (PAYLOAD_FEEDBACK, FIR) => (understood.fir, true),
            (TRANSPORT_FEEDBACK | PAYLOAD_FEEDBACK, _) => (understood.other, false),
            _ => (true, false),
        };
        has_asked |= asks;
        if stays {
            still_asks |= asks;
            packet.copy_within(from..from + len, to);
            to += len;
        }
        from += len;
    }
}

/// A compound packet with a Picture Loss Indication for the source `media`.
pub(super) fn picture_loss(sender: u32, media: u32) -> Vec<u8> {
    let header = [0x80 | PLI, PAYLOAD_FEEDBACK, 0, 2];
    [&rtp::empty_report(sender)[..], &header, &sender.to_be_bytes(), &media.to_be_bytes()].concat()
}

/// A compound packet with a Full Intra Request. The endpoint ignores one that repeats the last `number`.
pub(super) fn full_intra(sender: u32, media: u32, number: u8) -> Vec<u8> {
    let header = [0x80 | FIR, PAYLOAD_FEEDBACK, 0, 4];
    let entry = [media.to_be_bytes(), [number, 0, 0, 0]].concat();
    [&rtp::empty_report(sender)[..], &header, &sender.to_be_bytes(), &[0; 4], &entry].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_stay_and_each_kind_of_feedback_follows_its_attribute() {
        let nack = [0x81, 205, 0, 3, 0, 0, 0, 7, 0, 0, 0, 8, 0, 1, 0, 0];
        let congestion = [0x8f, 205, 0, 2, 0, 0, 0, 7, 0, 0, 0, 8];
        let bye = [0x81, 203, 0, 1, 0, 0, 0, 7];
        let whole = [&picture_loss(7, 8)[..], &nack, &congestion, &bye].concat();
        let report = rtp::empty_report(7);
        let cases = [
            (Feedback::ALL, whole.clone(), false),
            (Feedback::NONE, [report, bye].concat(), true),
            (
                Feedback { pli: true, ..Feedback::NONE },
                [&picture_loss(7, 8)[..], &bye].concat(),
                false,
            ),
            (
                Feedback { nack: true, fir: true, ..Feedback::NONE },
                [&report[..], &nack, &bye].concat(),
                true,
            ),
        ];
        for (understood, wanted, lacks_key_frame_request) in cases {
            let mut packet = whole.clone();
            let kept = keep_understood(&mut packet, understood);
            assert_eq!(
                kept,
                Remainder { len: wanted.len(), lacks_key_frame_request },
                "{understood:?}"
            );
            assert_eq!(packet[..kept.len], wanted);
        }
        assert_eq!(keep_understood(&mut nack[..9].to_vec(), Feedback::ALL).len, 0, "cut off");
    }
}
