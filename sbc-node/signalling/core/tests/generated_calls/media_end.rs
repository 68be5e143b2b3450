//! The SBC as the end of a leg's media: its own RTCP, and the codec that it transcodes.

use media_types::OwnRtcp;

use crate::fault::{Checked, ensure};
use crate::media::End;
use crate::script::Feature;
use crate::sdp::{Codec, Kind};

/// A peer gets RTCP on hold and while the SBC makes its audio, but none that it cannot decrypt.
pub(crate) fn check_reports(to: &End<'_>, from: &End<'_>, is_direct: bool) -> Checked {
    let processing = &to.port.processing;
    let is_fax = [to, from].iter().any(|end| end.stream.own.kind == Kind::Image);
    let is_opaque = to.services().any(|service| service == "end-to-end SRTP");
    if is_fax || is_opaque || is_direct {
        ensure!(processing.rtcp == OwnRtcp::Never, "a peer gets RTCP that is not for it");
    } else if to.party.has(Feature::TrunkRtcpReports) {
        ensure!(processing.rtcp == OwnRtcp::Always, "a trunk lacks its RTCP");
    } else {
        let is_held = !to.stream.sends() || !to.stream.receives();
        let is_ours = processing.play.is_some() || !from.port.processing.convert.is_empty();
        ensure!(processing.rtcp != OwnRtcp::Never || !(is_held || is_ours), "a peer gets no RTCP");
    }
    Ok(())
}

/// The answer to the first offer of a caller that shares no codec with its callee.
pub(crate) fn check_choice(caller: &End<'_>, callee: &End<'_>) -> Checked {
    // The SBC keeps a codec that the caller has chosen, or has had in an earlier answer of the callee.
    let has_settled = caller.party.has_any(&[Feature::LateOffer, Feature::TurnsInPrack])
        || callee.party.has(Feature::AnswersTwice);
    let offered = &caller.party.codecs;
    if has_settled || offered.iter().any(|codec| callee.party.codecs.contains(codec)) {
        return Ok(());
    }
    let [ours, theirs] = [caller, callee].map(|end| end.stream.codecs());
    let is_wide = |codec: &Codec| codec.is_wideband();
    if theirs.iter().all(is_wide) && offered.iter().any(is_wide) {
        ensure!(
            ours.iter().all(is_wide),
            "a wideband call is transcoded to narrowband",
            "{ours:?}"
        );
        let cheapest = [Codec::G722, Codec::Opus].into_iter().find(|it| offered.contains(it));
        ensure!(
            cheapest.is_none_or(|it| ours == [it]),
            "a codec is dearer than needed",
            "{ours:?}"
        );
    } else if !theirs.iter().any(is_wide) && offered.iter().any(|codec| codec.is_g711()) {
        ensure!(
            ours.iter().all(|codec| codec.is_g711()),
            "a codec is dearer than needed",
            "{ours:?}"
        );
    }
    Ok(())
}
