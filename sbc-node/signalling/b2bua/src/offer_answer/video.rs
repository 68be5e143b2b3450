//! Video that the relay can read: its payload types on each leg, and requests for key frames.
//!
//! Within a BUNDLE group a payload type has one meaning (RFC 9143 §9.1.1), but a phone with separate ports may
//! use 96 for both Opus and VP8. The video then gets other numbers in the group, and the relay rewrites them.

use media_types::VideoFormats;

use super::encryption::LegSdp;
use super::media::Media;
use super::passing::{Passing, Securities};
use crate::call::Negotiation;
use crate::env::Cx;
use crate::media::{Side, StreamKind};
use crate::sdp::Sdp;

/// The relay's changes to the video in stream `index` on its way between two legs; `None` for other media.
pub(super) fn formats(
    from: &LegSdp<'_>,
    to: &LegSdp<'_>,
    index: usize,
) -> Option<Box<VideoFormats>> {
    let ((sent, of_sender), (ours, received)) = from.stream(index).zip(to.stream(index))?;
    let is_declined = [sent, of_sender, ours, received].iter().any(|media| media.port() == 0);
    if sent.kind() != StreamKind::Video || is_declined {
        return None;
    }
    let retransmissions = received.codecs().into_iter().filter(|codec| codec.is_called("rtx"));
    Some(Box::new(VideoFormats {
        renumbered: sent.numbers_in(received),
        retransmissions: retransmissions.map(|codec| codec.payload).collect(),
    }))
}

/// Gives the reader its own numbers back where the writer repeats numbers that we have chosen.
pub(super) fn restore_numbers(sdp: &mut Sdp<'_>, securities: &Securities, p: &Passing<'_>) {
    for (index, media) in sdp.media_mut().iter_mut().enumerate() {
        if media.kind() != StreamKind::Video || securities.get(index).is_none_or(Option::is_none) {
            continue;
        }
        let [writer, reader] = [&p.writer, &p.reader].map(|leg| LegSdp::new(&leg.sdp));
        let [Some(ours), Some(readers)] =
            [writer.ours(), reader.theirs()].map(|sdp| sdp?.media().get(index))
        else {
            continue;
        };
        let mut pairs = ours.numbers_in(readers);
        let codecs = media.codecs();
        let known = ours.codecs();
        let is_repeated = |number: u8| {
            codecs.iter().any(|it| {
                it.payload == number && known.iter().any(|k| k.payload == number && k.is_same(it))
            })
        };
        pairs.retain(|(from, _)| is_repeated(*from));
        let new_number =
            |own: u8| pairs.iter().find(|(from, _)| *from == own).map_or(own, |(_, to)| *to);
        let mut numbers: Vec<u8> = codecs.iter().map(|codec| new_number(codec.payload)).collect();
        numbers.sort_unstable();
        numbers.dedup();
        // Renumber only if no two formats would end up with the same payload type.
        if numbers.len() == codecs.len() {
            media.renumber_video(&pairs);
        }
    }
}

/// Renumbers each video format of a group whose number has another meaning in its audio or in earlier video.
pub(super) fn make_numbers_unique(sdp: &mut Sdp<'_>, group: &[usize], leg: &Negotiation) {
    if group.len() < 2 {
        return;
    }
    let former = LegSdp::new(leg);
    let all =
        former.ours().into_iter().chain(former.theirs()).flat_map(Sdp::media).chain(sdp.media());
    let used: Vec<u8> = all.flat_map(|media| media.codecs()).map(|codec| codec.payload).collect();
    // RFC 5761 §4 rules out the numbers from 64 to 95.
    let mut free = (96..=127).chain(35..=63).filter(|number| !used.contains(number));
    let is_video =
        |index: &usize| sdp.media().get(*index).is_some_and(|it| it.kind() == StreamKind::Video);
    // Audio comes first, so it keeps its payload types and only video is renumbered.
    let mut order = group.to_vec();
    order.sort_by_key(is_video);
    let mut meanings = Vec::new();
    for index in order {
        let Some(media) = sdp.media_mut().get_mut(index) else { continue };
        if media.kind() == StreamKind::Video {
            let is_taken = |(number, text): &(u8, String)| {
                meanings
                    .iter()
                    .any(|(known, meaning): &(u8, String)| known == number && meaning != text)
            };
            let taken = media.described_formats().into_iter().filter(is_taken);
            let pairs: Vec<(u8, u8)> = taken.map(|(number, _)| number).zip(&mut free).collect();
            media.renumber_video(&pairs);
        }
        meanings.extend(media.described_formats());
    }
}

impl Media {
    /// Asks a side for key frames by RTCP. Returns false if none of its video takes that.
    pub(crate) fn request_key_frames(&self, cx: &mut Cx<'_>, side: Side) -> bool {
        let mut has_asked = false;
        for (index, stream) in self.streams.iter().enumerate() {
            if stream.kind == StreamKind::Video && stream.of(side).takes_key_frame_requests {
                has_asked |= cx.anchor.request_key_frame(self.id, index, side).is_ok();
            }
        }
        has_asked
    }
}
