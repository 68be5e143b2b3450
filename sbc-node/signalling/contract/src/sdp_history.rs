//! The memory that a leg has of its earlier SDPs. It is replicated with the leg, and has no keys.

use crate::media::StreamKind;
use crate::sdp::{Format, Scheme, Sdp};

/// The facts from the earlier SDPs of a leg that its later ones need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SdpHistory {
    /// Empty until the session changes for the first time.
    pub formats: Vec<KnownFormat>,
    /// Audio has been two-way, so a stream that is one-way now is on hold.
    pub was_two_way: bool,
    /// The positions of two `m=` lines that the peer has in the opposite order to the leg's stored SDPs.
    pub swapped_lines: Option<[u8; 2]>,
    /// Set only in a record: our last SDP to the peer is not the one in force, as after a refused offer.
    pub has_other_sent: bool,
    /// An application holds the call. The peer takes no re-INVITE, so its SDPs do not show that.
    pub is_held_untold: bool,
    pub encryption: LastEncryption,
}

/// The encryption of a leg's last stream of each kind. It outlasts the stream, so that the next one cannot
/// have less.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastEncryption {
    pub audio: Scheme,
    pub video: Scheme,
    /// RTP of any other kind, such as real-time text.
    pub text: Scheme,
    pub has_chat_tls: bool,
}

impl LastEncryption {
    /// The scheme for RTP of this kind.
    pub fn of(self, kind: StreamKind) -> Scheme {
        match kind {
            StreamKind::Audio => self.audio,
            StreamKind::Video => self.video,
            StreamKind::Application => self.text,
            StreamKind::Image => Scheme::Plain,
        }
    }

    pub fn has_srtp(self) -> bool {
        self.audio != Scheme::Plain || self.video != Scheme::Plain || self.text != Scheme::Plain
    }

    /// Takes the encryption of the kinds that have a stream in an agreed session.
    #[must_use]
    pub fn after(self, ours: &Sdp<'_>, theirs: &Sdp<'_>) -> LastEncryption {
        let lines = || ours.media().iter().enumerate();
        let scheme = |kind: StreamKind| {
            let of_kind = lines().filter(|(_, media)| media.kind() == kind);
            let agreed = of_kind.filter_map(|(index, _)| agreed_scheme(ours, theirs, index));
            agreed.max_by_key(|scheme| *scheme != Scheme::Plain).unwrap_or(self.of(kind))
        };
        let chats = lines().filter_map(|(index, _)| ours.msrp(index).zip(theirs.msrp(index)));
        let has_tls = chats.map(|(own, peers)| own.is_tls && peers.is_tls).max();
        LastEncryption {
            audio: scheme(StreamKind::Audio),
            video: scheme(StreamKind::Video),
            text: scheme(StreamKind::Application),
            has_chat_tls: has_tls.unwrap_or(self.has_chat_tls),
        }
    }
}

/// An audio format in an SDP of a leg. The peer's formats are what it can do; ours keep their payload
/// types (RFC 3264 §8.3.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownFormat {
    /// The number of its `m=` line, from 0.
    pub stream: u8,
    pub is_peers: bool,
    pub format: Format,
}

/// The scheme on which two SDPs agree for a stream; `None` if it is off or not RTP.
pub fn agreed_scheme(ours: &Sdp<'_>, theirs: &Sdp<'_>, index: usize) -> Option<Scheme> {
    let (own, peers) = (ours.security(index)?.scheme, theirs.security(index)?.scheme);
    Some(if own == peers { own } else { Scheme::Plain })
}
