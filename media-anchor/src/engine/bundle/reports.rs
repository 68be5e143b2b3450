//! Takes the share of one stream out of a compound RTCP packet of a BUNDLE group (RFC 9143 §9.2).

use crate::rtp::{
    self, BLOCK, PAYLOAD_FEEDBACK, RECEIVER_REPORT, SENDER_REPORT, TRANSPORT_FEEDBACK, word,
};

const SOURCE_DESCRIPTION: u8 = 202;

/// A compound packet with the parts that concern one stream; `None` if there are none. `is_sent` knows the
/// SSRCs that the endpoint sends in that stream, and `is_received` those that it receives there.
pub(super) fn share(
    packet: &[u8],
    is_sent: impl Fn(u32) -> bool,
    is_received: impl Fn(u32) -> bool,
) -> Option<Vec<u8>> {
    let mut reports = Vec::new();
    let mut rest = Vec::new();
    let mut has_own_part = false;
    for part in rtp::parts(packet) {
        let (Some(&kind), Some(sender)) = (part.get(1), word(part, 4)) else { continue };
        let is_own = match kind {
            SENDER_REPORT | RECEIVER_REPORT => {
                reports.extend(report(part, is_sent(sender), &is_received).unwrap_or_default());
                continue;
            }
            // RFC 3550 §6.1: each compound packet has a CNAME.
            SOURCE_DESCRIPTION => {
                rest.extend_from_slice(part);
                continue;
            }
            // Feedback that leaves the field for its source empty lists the sources behind it.
            TRANSPORT_FEEDBACK | PAYLOAD_FEEDBACK => match word(part, 8) {
                Some(0) => (12..).step_by(4).map_while(|at| word(part, at)).any(&is_received),
                source => source.is_some_and(&is_received),
            },
            _ => is_sent(sender),
        };
        if is_own {
            has_own_part = true;
            rest.extend_from_slice(part);
        }
    }
    if reports.is_empty() {
        if !has_own_part {
            return None;
        }
        reports.extend(rtp::empty_report(word(packet, 4)?));
    }
    reports.append(&mut rest);
    Some(reports)
}

/// A sender or receiver report with only the blocks of one stream. It is a sender report only if its sender
/// belongs to that stream.
fn report(part: &[u8], is_own_sender: bool, is_received: impl Fn(u32) -> bool) -> Option<Vec<u8>> {
    let &[first, kind, ..] = part else { return None };
    let blocks_at = if kind == SENDER_REPORT { 28 } else { 8 };
    let (blocks, _) = part.get(blocks_at..)?.as_chunks::<BLOCK>();
    let blocks = blocks.iter().take(usize::from(first & 0x1f)).map(|block| block.as_slice());
    let blocks: Vec<&[u8]> = blocks.filter(|it| word(it, 0).is_some_and(&is_received)).collect();
    if blocks.is_empty() && !is_own_sender {
        return None;
    }
    let (kind, sender) = if is_own_sender {
        (kind, part.get(4..blocks_at)?)
    } else {
        (RECEIVER_REPORT, part.get(4..8)?)
    };
    let [high, low] = u16::try_from((sender.len() + blocks.len() * BLOCK) / 4).ok()?.to_be_bytes();
    let header = [0x80 | u8::try_from(blocks.len()).ok()?, kind, high, low];
    Some([&header, sender, &blocks.concat()].concat())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::engine::feedback::{full_intra, picture_loss};

    fn block(ssrc: u8) -> Vec<u8> {
        [&[0, 0, 0, ssrc][..], &[ssrc; 20]].concat()
    }

    /// The endpoint sends `sent` and receives `sent + 10` in the stream.
    fn share_of(packet: &[u8], sent: u32) -> Option<Vec<u8>> {
        share(packet, |ssrc| ssrc == sent, |ssrc| ssrc == sent + 10)
    }

    #[test]
    fn each_stream_gets_its_own_sender_blocks_and_feedback() {
        let sender = [&[0, 0, 0, 1][..], &[9; 20]].concat();
        let name = [0x81, 202, 0, 2, 0, 0, 0, 1, 1, 1, b'x', 0];
        let request = &picture_loss(1, 12)[8..];
        let whole =
            [&[0x82, 200, 0, 18][..], &sender, &block(11), &block(12), &name, request].concat();
        let audio = [&[0x81, 200, 0, 12][..], &sender, &block(11), &name].concat();
        let video = [&[0x81, 201, 0, 7, 0, 0, 0, 1][..], &block(12), &name, request].concat();
        assert_eq!([1, 2, 3].map(|sent| share_of(&whole, sent)), [Some(audio), Some(video), None]);
    }

    #[test]
    fn feedback_without_a_report_gets_an_empty_one() {
        let request = full_intra(7, 12, 1);
        assert_eq!(share_of(&request[8..], 2), Some(request.clone()));
        assert_eq!(share_of(&request, 1), None);
    }

    proptest! {
        #[test]
        fn the_share_of_any_packet_consists_of_whole_parts(
            parts in prop::collection::vec((0x80..0xa0u8, 200..208u8, prop::collection::vec(0..3u32, 0..20)), 0..5),
        ) {
            let mut packet = Vec::new();
            for (first, kind, words) in parts {
                packet.extend([first, kind, 0, u8::try_from(words.len()).unwrap()]);
                packet.extend(words.iter().flat_map(|word| word.to_be_bytes()));
            }
            if let Some(share) = share(&packet, |ssrc| ssrc == 1, |ssrc| ssrc == 2) {
                prop_assert!(matches!(share[1], SENDER_REPORT | RECEIVER_REPORT));
                prop_assert_eq!(rtp::parts(&share).map(<[u8]>::len).sum::<usize>(), share.len());
            }
        }
    }
}
