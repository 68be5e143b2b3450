//! The media services for a trunk's calls: transcoding, the form of DTMF, announcements, ringback
//! tone and music on hold.

use std::sync::Arc;
use std::time::Duration;

use media_types::{AudioCodec, Mos, Processing};
use serde::Deserialize;

/// The media services of a trunk. `Default` leaves its audio alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AudioPolicy {
    /// Codecs that offers to the trunk get if they lack them. The SBC transcodes if one is chosen.
    pub transcode: Vec<AudioCodec>,
    /// The trunk gets its packet time also in calls that need no transcoding.
    pub repacketize: bool,
    /// The bits per second of Opus that is transcoded for the trunk; `None` for the default.
    pub opus_bit_rate: Option<u32>,
    pub opus_fec: bool,
    pub dtmf: DtmfMode,
    pub fax: FaxMode,
    /// Announcements for callers of the trunk whose calls are refused.
    pub announce: Announcements,
    /// The ringback tone for callers of the trunk.
    pub ringback: Option<Arc<str>>,
    /// The music on hold for the trunk while the other side holds the call.
    pub hold_music: Option<Arc<str>>,
    /// The longest time for which the trunk gets no RTP in an answered call.
    pub keepalive: Option<Duration>,
    /// The trunk gets RTCP from the SBC in every call whose other side sends none.
    pub needs_rtcp: bool,
    /// The MOS below which the audio from the trunk counts as bad.
    pub min_mos: Mos,
}

impl Default for AudioPolicy {
    fn default() -> Self {
        AudioPolicy {
            transcode: Vec::new(),
            repacketize: false,
            opus_bit_rate: None,
            opus_fec: false,
            dtmf: DtmfMode::default(),
            fax: FaxMode::default(),
            announce: Announcements::default(),
            ringback: None,
            hold_music: None,
            keepalive: None,
            needs_rtcp: false,
            // Many users are dissatisfied with such audio (ITU-T G.107, annex B).
            min_mos: Mos(350),
        }
    }
}

impl AudioPolicy {
    /// Whether the SBC may have to read or write the audio of the trunk's calls between both sides.
    pub fn reads_audio(&self) -> bool {
        !self.transcode.is_empty()
            || self.repacketize
            || self.dtmf != DtmfMode::Auto
            || self.ringback.is_some()
            || self.hold_music.is_some()
            || self.keepalive.is_some()
            || self.needs_rtcp
    }

    /// Sets the fields of an endpoint's processing that its trunk decides.
    pub fn apply_to(&self, endpoint: &mut Processing) {
        endpoint.repacketize = self.repacketize;
        endpoint.opus_bit_rate = self.opus_bit_rate;
        endpoint.opus_fec = self.opus_fec;
        endpoint.keepalive = self.keepalive;
    }
}

/// The form in which a trunk sends and takes DTMF.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DtmfMode {
    /// RFC 4733 events if its SDP has telephone-event, otherwise in-band tones.
    #[default]
    Auto,
    /// Like `Auto`, but offers to the trunk always have telephone-event, and the SBC translates the
    /// other side's DTMF.
    Rfc4733,
    /// SIP INFO with `application/dtmf-relay`.
    Info,
    /// Tones in the audio.
    Inband,
}

impl DtmfMode {
    /// Whether our SDP for the trunk may have telephone-event.
    pub fn takes_events(self) -> bool {
        match self {
            DtmfMode::Auto | DtmfMode::Rfc4733 => true,
            DtmfMode::Info | DtmfMode::Inband => false,
        }
    }
}

/// The form in which a trunk takes faxes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaxMode {
    /// Whatever the other side offers.
    #[default]
    Pass,
    /// G.711 pass-through only. The SBC is the gateway if the other side uses T.38.
    G711,
}

/// The announcements for refused calls, by the status of the refusal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcements {
    /// The first entry for a status is used.
    pub by_status: Vec<(u16, Arc<str>)>,
    pub other: Option<Arc<str>>,
}

impl Announcements {
    /// The announcement for a refusal. There is none for redirections, challenges, and refusals
    /// after which the caller's device retries with a corrected request.
    pub fn sound(&self, status: u16) -> Option<&Arc<str>> {
        if !Announcements::is_for_people(status) {
            return None;
        }
        let listed = self.by_status.iter().find(|(listed, _)| *listed == status);
        listed.map(|(_, sound)| sound).or(self.other.as_ref())
    }

    /// Whether a final response ends the attempt of the person who calls.
    pub fn is_for_people(status: u16) -> bool {
        let is_retried = matches!(status, 401 | 407 | 413 | 415 | 416 | 420..=423 | 491);
        (400..700).contains(&status) && !is_retried && status != 487
    }
}
