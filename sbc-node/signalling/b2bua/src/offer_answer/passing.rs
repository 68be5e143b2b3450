//! An SDP that passes from one leg to the other: how it is rewritten, or why it is refused.

use smallvec::SmallVec;

use crate::call::Leg;
use crate::media::{MediaError, Side};
use crate::routing::CodecPolicy;
use crate::sdp::{CodecFilter, Media, Sdp, Security, StreamAnchor};

/// The refusal of an SDP that cannot be relayed, with the response for its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub status: u16,
    pub(crate) reason: &'static str,
    /// The cause is local and may be temporary, so the response has a Retry-After.
    pub(crate) retry: bool,
}

impl From<MediaError> for Refusal {
    fn from(error: MediaError) -> Self {
        match error {
            MediaError::NoPorts | MediaError::TooManySessions => {
                Refusal { status: 503, reason: "No Media Port", retry: true }
            }
            MediaError::NoAddress | MediaError::Forbidden(_) => {
                Refusal { status: 488, reason: "Media Address Not Acceptable", retry: false }
            }
            MediaError::Unknown => {
                Refusal { status: 500, reason: "Media Session Lost", retry: false }
            }
        }
    }
}

pub(super) const NO_COMMON_CODEC: Refusal = not_acceptable("No Common Codec");
pub(super) const NO_ACCEPTABLE_MEDIA: Refusal = not_acceptable("No Acceptable Media");

impl Refusal {
    /// Whether the codec lists of a trunk can be the cause.
    pub(crate) fn is_about_codecs(self) -> bool {
        self == NO_COMMON_CODEC || self == NO_ACCEPTABLE_MEDIA
    }
}

pub(crate) const fn not_acceptable(reason: &'static str) -> Refusal {
    Refusal { status: 488, reason, retry: false }
}

/// Whether an SDP is an offer or an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Offer,
    /// An offer that we make, because the side that should have written it has made none.
    OurOffer,
    Answer,
}

/// An SDP and the legs that it crosses between.
pub(crate) struct Passing<'a> {
    /// The side that wrote it.
    pub(crate) from: Side,
    pub(crate) role: Role,
    pub(crate) sdp: &'a [u8],
    pub(crate) writer: &'a mut Leg,
    pub(crate) reader: &'a mut Leg,
}

/// The changes to an SDP for its reader, by `m=` line.
#[derive(Default)]
pub(crate) struct Rewrite {
    pub(crate) anchors: SmallVec<StreamAnchor, 2>,
    pub(crate) securities: Securities,
    /// The endpoints of the other peer, which take the place of `anchors` with direct media.
    pub(crate) direct: Option<SmallVec<StreamAnchor, 2>>,
    /// The ports of the reader's BUNDLE group, which stay even if their stream ends.
    pub(crate) transport: Option<StreamAnchor>,
}

/// The protection that we write for each `m=` line; `None` where it stays as its writer has it.
pub(crate) type Securities = SmallVec<Option<Box<Security>>, 1>;

/// Whether the relay can read stream `index` of an SDP: it is plain RTP, or the SBC terminates SRTP.
pub(super) fn is_readable(media: &Media<'_>, securities: &Securities, index: usize) -> bool {
    !media.may_be_secured() || securities.get(index).is_some_and(Option::is_some)
}

/// Applies a codec policy, and declines streams without an allowed codec.
pub(super) fn apply_codecs(sdp: &mut Sdp<'_>, policy: &CodecPolicy) {
    if !policy.is_open() {
        sdp.filter_codecs(&filter_of(policy));
    }
}

/// Applies a codec policy to one stream. Returns `false` if it allows none of the codecs.
pub(super) fn apply_policy(media: &mut Media<'_>, policy: &CodecPolicy) -> bool {
    policy.is_open() || media.filter_codecs(&filter_of(policy))
}

fn filter_of(policy: &CodecPolicy) -> CodecFilter {
    let list = |names: &[Box<str>]| names.iter().map(|n| n.to_string()).collect();
    CodecFilter {
        allow: list(&policy.allow),
        deny: list(&policy.deny),
        prefer: list(&policy.prefer),
        telephone_event: true,
    }
}
