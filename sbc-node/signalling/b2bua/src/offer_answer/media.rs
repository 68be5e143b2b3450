//! The media session of a call. Only this folder changes its fields; the others report events.

use media_crypto::ice::Credentials;
use smallvec::SmallVec;

use crate::call::{
    CallBandwidth, DirectState, MsrpState, Review, Round, Services, SettingsBasis, SideServices,
    StreamState, Taps,
};
use crate::contract::RecordingState;
use crate::media::{MediaId, Mixing, Play, Side};
use crate::routing::TrunkConfig;

/// The media session of a call.
#[derive(Debug)]
pub(crate) struct Media {
    pub(super) id: MediaId,
    pub(super) open: bool,
    pub(super) streams: SmallVec<StreamState, 1>,
    /// Our ICE credentials for all phones that ring together: they are offered the same ports.
    pub(super) ice: Option<Credentials>,
    pub(super) round: Round,
    /// `None` unless an answer has made a review due.
    pub(super) review: Option<Review>,
    /// The codecs of the last answer, one per line; `None` until one has passed here.
    pub(super) codecs: Option<Box<str>>,
    /// The call is recorded or may be, so the relay has to read its audio.
    pub(super) may_be_recorded: bool,
    /// The recording state that SDP indicates to recording-aware sides; `None` if the call has no
    /// recording.
    pub(super) indication: Option<RecordingState>,
    pub(super) taps: Option<Box<Taps>>,
    /// The fork whose answer is in force while the call is being set up.
    pub(super) fork: u8,
    /// An offer of another fork has been tried since that answer, so the session may have parts of both.
    pub(super) mixes_forks: bool,
    /// The state of the call when the relay last got its settings. `None` as long as the call has
    /// needed none, as most calls never do.
    pub(super) applied_basis: Option<SettingsBasis>,
    pub(super) services: Option<Box<Services>>,
    pub(super) direct: DirectState,
    /// `None` unless a trunk of the call has a limit.
    pub(super) bandwidth: Option<Box<CallBandwidth>>,
    pub(super) is_emergency: bool,
    /// The relay drops the early media of sides A and B.
    pub(super) muted: [bool; 2],
    /// The caller gets one early dialog: see `first_answer.rs`.
    pub(super) has_one_dialog: bool,
    pub(super) msrp: Option<Box<MsrpState>>,
}

impl Media {
    pub(crate) fn new(id: MediaId) -> Self {
        let streams = SmallVec::new();
        Media {
            id,
            open: false,
            streams,
            ice: None,
            round: Round::Idle,
            review: None,
            codecs: None,
            may_be_recorded: false,
            indication: None,
            taps: None,
            fork: 0,
            mixes_forks: false,
            applied_basis: None,
            services: None,
            direct: DirectState::default(),
            bandwidth: None,
            is_emergency: false,
            muted: [false; 2],
            has_one_dialog: false,
            msrp: None,
        }
    }

    pub(crate) fn id(&self) -> MediaId {
        self.id
    }

    /// Whether the relay has a session for the call.
    pub(crate) fn is_open(&self) -> bool {
        self.open
    }

    /// Whether the relay has needed no settings so far.
    pub(crate) fn is_plain(&self) -> bool {
        self.applied_basis.is_none()
    }

    pub(crate) fn streams(&self) -> &[StreamState] {
        &self.streams
    }

    pub(crate) fn fork(&self) -> u8 {
        self.fork
    }

    /// The caller has got the SDP of this fork.
    pub(crate) fn fork_described(&mut self, fork: u8) {
        self.fork = fork;
        self.mixes_forks = false;
    }

    /// The caller has got the SDP of these forks from another node, in an order that the record does not say.
    pub(crate) fn forks_restored(&mut self, described: impl Iterator<Item = u8>) {
        for (earlier, fork) in described.enumerate() {
            self.fork = fork;
            self.mixes_forks = earlier > 0;
        }
    }

    /// Whether leg A and the relay have the session of this fork, and nothing of another.
    pub(crate) fn is_wholly_of(&self, fork: u8) -> bool {
        self.fork == fork && !self.mixes_forks
    }

    pub(crate) fn may_be_recorded(&self) -> bool {
        self.may_be_recorded
    }

    pub(crate) fn recording_expected(&mut self) {
        self.may_be_recorded = true;
    }

    /// The next SDP for a recording-aware side has this state.
    pub(crate) fn indication_changed(&mut self, state: Option<RecordingState>) {
        self.indication = state;
    }

    pub(crate) fn taps(&self) -> Option<&Taps> {
        self.taps.as_deref()
    }

    /// The relay's next settings copy the audio to these destinations.
    pub(crate) fn taps_changed(&mut self, taps: Option<Box<Taps>>) {
        self.taps = taps;
    }

    /// `None` if the call has never needed a service.
    pub(crate) fn all_services(&self) -> Option<&Services> {
        self.services.as_deref()
    }

    /// An application is about to use the services, so the relay has to read the audio.
    pub(crate) fn services_expected(&mut self) {
        self.services.get_or_insert_default().has_application = true;
    }

    pub(crate) fn playback_began(&mut self, side: Side, play: Play) {
        // A prompt switches on DTMF interworking for the rest of the call. The warning tone must not.
        if *play.sound != *TrunkConfig::WARNING_TONE {
            self.services_expected();
        }
        self.services.get_or_insert_default().of_mut(side).play = Some(play);
    }

    pub(crate) fn mixing_changed(&mut self, side: Side, mixing: Option<Mixing>) {
        self.services.get_or_insert_default().of_mut(side).mixing = mixing;
    }

    pub(crate) fn listening_began(&mut self, side: Side) {
        self.services_expected();
        self.services.get_or_insert_default().of_mut(side).listens = true;
    }

    pub(crate) fn services(&self, side: Side) -> Option<&SideServices> {
        self.services.as_ref().map(|services| services.of(side))
    }

    /// Removes the services: for good, or until [`Media::return_services`].
    pub(crate) fn take_services(&mut self) -> Option<Box<Services>> {
        self.services.take()
    }

    pub(crate) fn return_services(&mut self, services: Box<Services>) {
        self.services = Some(services);
    }

    /// Whether a side has hung up, and its BYE waits for DTMF.
    pub(crate) fn holds_bye(&self) -> bool {
        self.services.as_ref().is_some_and(|services| services.bye.is_some())
    }

    /// The caller may not know our last answer, so it gets that session again in an offer.
    pub(crate) fn answer_replaced(&mut self) {
        self.review.get_or_insert_default().has_replaced_answer = true;
    }

    pub(crate) fn needs_review(&self) -> bool {
        self.review.is_some()
    }

    /// Whether a re-INVITE, UPDATE or PRACK is changing the session.
    pub(crate) fn is_renegotiating(&self) -> bool {
        matches!(self.round, Round::InDialog(_))
    }
}
