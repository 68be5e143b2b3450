//! Offers that the SBC makes itself, for trunks that need one in every INVITE (`early-offer`).

use super::formats::{has, is_audio};
use super::passing::{Passing, Role};
use super::payload_types;
use super::transcode::Added;
use crate::call::Leg;
use crate::env::Cx;
use crate::media::Side;
use crate::routing::CodecPolicy;
use crate::sdp::Sdp;

/// Whether a leg's peer gets our own offer if the other side makes none.
pub(crate) fn offers_early(cx: &Cx<'_>, leg: &Leg) -> bool {
    leg.trunk.config.early_offer && cx.env.config.calls.anchor_media
}

/// Whether an SDP that passes as an offer answers our own one.
pub(super) fn is_answer_to_ours(cx: &Cx<'_>, p: &Passing<'_>) -> bool {
    // A provisional response may have had the same answer.
    let is_first = p.from == Side::B && p.reader.sdp.remote().is_none();
    p.role == Role::Offer
        && offers_early(cx, p.writer)
        && (is_first || p.writer.sdp.awaits_answer())
}

/// Adds the further codecs that the writer of such an answer may have, because many peers answer with
/// only one: those that it has named before, then those that it was offered and the relay can transcode.
pub(super) fn guess_codecs(sdp: &mut Sdp<'_>, p: &mut Passing<'_>) -> Added {
    p.writer.sdp.remember();
    let mut added = Added::new();
    for (index, media) in sdp.media_mut().iter_mut().enumerate().filter(|(_, m)| is_audio(m)) {
        let known = payload_types::known(&p.writer.sdp, index);
        let named = known.clone().filter(|known| known.is_peers);
        let offered = known.filter(|known| known.format.codec().audio_codec().is_some());
        for known in named.chain(offered) {
            let codec = known.format.codec();
            if codec.is_auxiliary() || has(&media.codecs(), &codec) {
                continue;
            }
            payload_types::add(&p.reader.sdp, index, media, &known.format);
            let new = media.codecs().into_iter().find(|new| new.is_same(&codec));
            added.extend(new.map(|new| (index, new.payload)));
        }
    }
    added
}

/// Codecs that we can offer for a side that has not named any. Only the first two are sure to be
/// understood; the others must be in a trunk's codec policy.
const OFFERED: [(&str, &str); 5] = [
    ("PCMA", "8 PCMA/8000"),
    ("PCMU", "0 PCMU/8000"),
    ("G722", "9 G722/8000"),
    ("G729", "18 G729/8000"),
    ("opus", "111 opus/48000/2"),
];

/// An audio offer on behalf of a side that has made none. The address is left unspecified, as by a
/// browser that has not gathered its ICE candidates.
pub(crate) fn our_offer(policies: [&CodecPolicy; 2]) -> String {
    let is_named = |codec: &str| {
        let mut names =
            policies.iter().flat_map(|policy| policy.allow.iter().chain(&policy.prefer));
        names.any(|name| name.eq_ignore_ascii_case(codec))
    };
    let maps = OFFERED.iter().enumerate().filter(|(n, (name, _))| *n < 2 || is_named(name));
    let maps: Vec<&str> =
        maps.map(|(_, (_, map))| *map).chain(["101 telephone-event/8000"]).collect();
    let mut text = "v=0\r\no=- 0 0 IN IP4 0.0.0.0\r\ns=-\r\nc=IN IP4 0.0.0.0\r\nt=0 0\r\n\
        m=audio 9 RTP/AVP"
        .to_owned();
    for map in &maps {
        text.push(' ');
        text.push_str(map.split(' ').next().unwrap_or_default());
    }
    text.push_str("\r\na=ice-ufrag:none\r\n");
    for map in &maps {
        text.push_str("a=rtpmap:");
        text.push_str(map);
        text.push_str("\r\n");
    }
    text.push_str("a=fmtp:101 0-16\r\n");
    text
}
