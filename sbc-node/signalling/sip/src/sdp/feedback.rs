//! The RTCP feedback that a stream announces in `a=rtcp-fb` (RFC 4585 §4.2, RFC 5104 §7.1).
//!
//! Many video phones announce feedback under RTP/AVP or RTP/SAVP, so the attributes count, not the profile.

use media_types::{Feedback, StreamKind};

use super::bundle::extension;
use super::line::Line;
use super::media::Media;
use super::session::Sdp;

/// The kind of feedback in a line; `None` for other lines.
fn announced(line: &Line<'_>) -> Option<Feedback> {
    let (_, value) = line.attribute().filter(|_| line.is_attribute("rtcp-fb"))?;
    let words = || value.split_ascii_whitespace().skip(1).map(str::to_ascii_lowercase);
    let nack = words().eq(["nack"]);
    let pli = words().eq(["nack", "pli"]);
    let fir = words().eq(["ccm", "fir"]);
    Some(Feedback { nack, pli, fir, other: !(nack || pli || fir) })
}

/// Whether a line announces transport-wide congestion control: its feedback, or a version of the header
/// extension that numbers the packets for it.
fn is_transport_wide(line: &Line<'_>) -> bool {
    if let Some((_, uri)) = extension(line) {
        return uri.contains("transport-wide-cc");
    }
    let kind = line.attribute().and_then(|(_, value)| value.split_ascii_whitespace().nth(1));
    line.is_attribute("rtcp-fb") && kind.is_some_and(|it| it.eq_ignore_ascii_case("transport-cc"))
}

impl Sdp<'_> {
    /// Removes transport-wide congestion control from stream `index`, and from the session level.
    pub fn remove_transport_feedback(&mut self, index: usize) {
        let Some(media) = self.media.get_mut(index) else { return };
        media.lines.retain(|line| !is_transport_wide(line));
        self.session.retain(|line| !is_transport_wide(line));
    }
}

impl Media<'_> {
    /// Whether the profile is AVPF or SAVPF.
    fn has_feedback_profile(&self) -> bool {
        self.protocol_str().ends_with(['F', 'f'])
    }

    /// The feedback that the writer understands.
    pub(super) fn feedback(&self) -> Feedback {
        let mut all = Feedback { other: self.has_feedback_profile(), ..Feedback::NONE };
        for kind in self.lines.iter().filter_map(announced) {
            all.nack |= kind.nack;
            all.pli |= kind.pli;
            all.fir |= kind.fir;
        }
        all
    }

    /// Leaves the feedback that is `allowed` and fits the profile. Video gets both forms of key frame
    /// requests as far as they are allowed, because the SBC converts them for the other side.
    pub(super) fn set_feedback(&mut self, allowed: Feedback) {
        let has_profile = self.has_feedback_profile();
        let is_video = self.kind() == StreamKind::Video;
        self.lines.retain(|line| match announced(line) {
            Some(kind) if kind.other => has_profile,
            Some(kind) => {
                let is_allowed = (kind.nack && allowed.nack)
                    || (kind.pli && allowed.pli)
                    || (kind.fir && allowed.fir);
                is_allowed && (has_profile || is_video)
            }
            // Endpoints without the profile do not expect header extensions.
            None => {
                has_profile
                    || !(line.is_attribute("extmap") || line.is_attribute("extmap-allow-mixed"))
            }
        });
        if !is_video {
            return;
        }
        let present = self.feedback();
        let payloads: Vec<u8> = self.media_codecs().iter().map(|codec| codec.payload).collect();
        let requests =
            [("nack pli", allowed.pli && !present.pli), ("ccm fir", allowed.fir && !present.fir)];
        for (kind, _) in requests.iter().filter(|(_, is_missing)| *is_missing) {
            for payload in &payloads {
                self.push_attribute("rtcp-fb", &format!("{payload} {kind}"));
            }
        }
    }
}
