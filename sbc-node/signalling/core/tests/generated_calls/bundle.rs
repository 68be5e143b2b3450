//! BUNDLE of a model peer with DTLS (RFC 9143), and its checks of the SBC's groups.

use std::net::SocketAddr;

use crate::fault::{Checked, ensure};
use crate::sdp::{Sdp, Stream};

/// The `m=` lines that both SDPs have in their group, the tagged one first.
fn agreed(own: &Sdp, sbc: &Sdp) -> Vec<usize> {
    let is_bundled = |stream: &Stream| stream.is_active() && stream.rank.is_some();
    let pairs = own.streams.iter().zip(&sbc.streams).enumerate();
    let mut lines: Vec<usize> = pairs
        .filter(|(_, (own, sbc))| is_bundled(own) && is_bundled(sbc))
        .map(|(at, _)| at)
        .collect();
    lines.sort_by_key(|at| own.streams[*at].rank);
    lines
}

/// The SBC's address for the group of `m=` line `index`; `None` if the line is in none.
pub(crate) fn transport(own: &Sdp, sbc: &Sdp, index: usize) -> Option<SocketAddr> {
    let lines = agreed(own, sbc);
    lines.contains(&index).then(|| sbc.streams[lines[0]].address)
}

/// Names the DTLS streams of an offer, and puts them into its group as a browser does: new ones last.
pub(crate) fn offer(streams: &mut [Stream], in_force: Option<&(Sdp, Sdp)>) {
    let established = in_force.map(|(own, sbc)| agreed(own, sbc)).unwrap_or_default();
    let with_dtls =
        |(_, stream): &(usize, &mut Stream)| stream.is_active() && stream.setup.is_some();
    for (index, stream) in streams.iter_mut().enumerate().filter(with_dtls) {
        let known = in_force.and_then(|(own, _)| own.streams.get(index)?.mid.clone());
        stream.mid = known.or_else(|| Some(format!("line{index}")));
        let place = established.iter().position(|at| *at == index);
        stream.rank = Some(place.unwrap_or(established.len() + index));
    }
}

/// Checks an SDP of the SBC that answers `own`, or that `own` answers.
pub(crate) fn check(own: &Sdp, sbc: &Sdp, before: Option<&(Sdp, Sdp)>) -> Checked {
    let is_answer = sbc
        .streams
        .iter()
        .any(|it| it.is_active() && it.setup.as_deref().is_some_and(|it| it != "actpass"));
    let lines = agreed(own, sbc);
    let established = before.map(|(own, sbc)| agreed(own, sbc)).unwrap_or_default();
    for (index, (own, sbc)) in own.streams.iter().zip(&sbc.streams).enumerate() {
        if !own.is_active() || !sbc.is_active() || own.rank.is_none() {
            continue;
        }
        ensure!(own.mid == sbc.mid, "a stream has two MIDs");
        ensure!(
            lines.contains(&index) || !established.contains(&index),
            "a stream leaves its group"
        );
    }
    for stream in lines.iter().map(|at| &sbc.streams[*at]) {
        let tagged = &sbc.streams[lines[0]];
        let is_shared = (stream.address, &stream.association, &stream.setup)
            == (tagged.address, &tagged.association, &tagged.setup);
        ensure!(is_shared || !is_answer, "the streams of a group have different transports");
        let mut others = lines.iter().flat_map(|at| &sbc.streams[*at].formats);
        let is_ambiguous =
            others.any(|a| stream.formats.iter().any(|b| a.number == b.number && a != b));
        ensure!(!is_ambiguous, "a payload type has two meanings in a group");
    }
    Ok(())
}
