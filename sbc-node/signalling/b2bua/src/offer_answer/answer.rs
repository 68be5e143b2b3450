//! Offer/answer and the media anchor (RFC 3264). An SDP from one side gets its ports, is reported
//! to the anchor, and is written for the other side with our addresses.
//!
//! The operations that call this know which transaction carries the SDP and whether it is an offer.

use bytes::Bytes;
use smallvec::SmallVec;

use super::direct::host_of;
use super::encryption::{self, LegSdp};
use super::media::Media;
use super::offer::pad_to;
use super::passing::{
    NO_COMMON_CODEC, Passing, Refusal, Rewrite, Role, is_readable, not_acceptable,
};
use super::streams::{remote_of, side_spec};
use super::transcode::Choice;
use super::{
    bundle, downgrade, dtmf, fax, formats, hold_music, payload_types, preconditions,
    stated_bandwidth, transcode, video,
};
use crate::call::{Leg, Negotiation, Offer, Review};
use crate::contract::RecordingState;
use crate::env::Cx;
use crate::media::{Local, Remote, Side, StreamKind};
use crate::routing::Hold;
use crate::sdp::{Anchoring, Direction, Sdp, SdpErrorKind, Security, Stream, StreamAnchor};
use crate::sip::Message;

/// The addresses of an answered stream. They are set last, so that no packet passes unprotected.
struct Endpoints {
    index: usize,
    writer: Remote,
    /// The new address of the reader, which made the offer.
    reader: Option<Remote>,
    /// Our answer has `rtcp-mux`.
    mux: bool,
}

/// The protection of an answered stream.
#[derive(Default)]
struct AnsweredStream {
    /// For the answer to the reader; `None` if it stays as the writer sent it.
    security: Option<Box<Security>>,
    /// Connectivity checks find the address of the writer.
    by_checks: bool,
}

impl Media {
    /// Takes an SDP from one side (the writer) and returns the text for the other side (the reader).
    pub(crate) fn pass(&mut self, cx: &mut Cx<'_>, mut p: Passing<'_>) -> Result<Bytes, Refusal> {
        let mut sdp = Sdp::parse(p.sdp).map_err(|error| match error.kind {
            SdpErrorKind::TooMany => not_acceptable("SDP Too Large"),
            _ => not_acceptable("Bad Session Description"),
        })?;
        if self.is_renegotiating() && p.role != Role::OurOffer {
            downgrade::check(p.writer, &sdp)?;
        }
        // Without the relay, the SDP is only recorded, and is forwarded unchanged.
        if !cx.env.config.calls.anchor_media {
            let body = Bytes::copy_from_slice(p.sdp);
            self.exchange(&mut p, &sdp, body.clone());
            return Ok(body);
        }
        sdp.spread_transport();
        if p.role == Role::Answer {
            return self.answer(cx, &mut sdp, &mut p);
        }
        let rewrite = self.offer(cx, &mut sdp, &mut p)?;
        self.write_for_reader(cx, &mut sdp, rewrite, &mut p)
    }

    /// Puts the offer of the INVITE back into force for the early dialog with leg `b`. The caller may
    /// have made another one in another early dialog, and each has its own session (RFC 3261 §13.2.2.4).
    pub(crate) fn restore_first_offer(
        &mut self,
        cx: &mut Cx<'_>,
        invite: &Message,
        a: &mut Leg,
        b: &Leg,
    ) {
        if a.sdp.local().is_none() || a.sdp.is_stand_in() || self.is_renegotiating() {
            return;
        }
        let first = preconditions::first_offer(invite, a, Some(b));
        let Some(sdp) = first.filter(|sdp| a.sdp.remote() != Some(sdp)) else { return };
        // The callee has this offer already, so its leg stays as it is.
        let reader = &mut b.clone();
        let passing = Passing { from: Side::A, role: Role::Offer, sdp: &sdp, writer: a, reader };
        if self.pass(cx, passing).is_err() {
            cx.env.stats.media_errors += 1;
        }
    }

    /// The last step for an offer or answer: adapts it to the reader's leg, puts in our addresses and keys, and
    /// records it on both legs. Returns the text to send.
    fn write_for_reader(
        &mut self,
        cx: &mut Cx<'_>,
        sdp: &mut Sdp<'_>,
        mut rewrite: Rewrite,
        p: &mut Passing<'_>,
    ) -> Result<Bytes, Refusal> {
        if p.role != Role::OurOffer {
            p.writer.sdp.set_ipv6(sdp.is_ipv6());
        }
        if let Some(state) = self.indication
            && p.reader.peer.record_aware
        {
            sdp.set_attribute("record", indicated(state, p.sdp).as_str());
        }
        preconditions::adapt(sdp, p);
        // We add no codecs to a plain call.
        if !self.is_plain() || p.reader.trunk.config.states_bandwidth || sdp.has_bandwidth() {
            let of_reader = p.reader.sdp.remote().map(|it| &**it);
            stated_bandwidth::state(sdp, Some(p.sdp), p.reader, of_reader);
        }
        super::directions::set_directions(sdp, p);
        self.write_msrp(cx, sdp, p);
        rewrite.direct = self.direct_endpoints(sdp, &rewrite, p);
        rewrite.transport = self.group_ports(p.from.other(), p.reader);
        video::restore_numbers(sdp, &rewrite.securities, p);
        let body = write(sdp, &rewrite, p.reader.trunk.config.hold, &p.reader.sdp);
        // The SRTP keys of a leg are parsed from our own SDP later. If that failed, media would be unencrypted.
        if sdp.is_too_long() {
            return Err(not_acceptable("SDP Too Large"));
        }
        self.exchange(p, sdp, body.clone());
        Ok(body)
    }

    /// Advances the negotiations of both legs. `body` is the text of `sdp` for the reader.
    fn exchange(&mut self, p: &mut Passing<'_>, sdp: &Sdp<'_>, body: Bytes) {
        match p.role {
            Role::OurOffer => p.reader.sdp.send_offer(body),
            Role::Offer => {
                p.writer.sdp.receive_offer(Bytes::copy_from_slice(p.sdp));
                p.reader.sdp.send_offer(body);
            }
            Role::Answer => {
                // The payload types of a first answer keep their meaning after a second one.
                let is_other = |known: &Bytes| known != p.sdp;
                if p.writer.sdp.is_agreed()
                    && !self.is_renegotiating()
                    && p.writer.sdp.remote().is_some_and(is_other)
                {
                    p.writer.sdp.remember();
                    p.reader.sdp.remember();
                }
                p.writer.sdp.receive_answer(Bytes::copy_from_slice(p.sdp));
                p.reader.sdp.send_answer(body);
                self.note_codecs(sdp);
            }
        }
    }

    /// Puts the offer and the answer into force, and returns the answer rewritten for the offerer. The writer
    /// is the answerer, and the reader is the offerer. The steps: check the answer, choose encryption and
    /// formats, bind ports, write the SDP, and then give the relay the keys and the addresses.
    fn answer(
        &mut self,
        cx: &mut Cx<'_>,
        sdp: &mut Sdp<'_>,
        p: &mut Passing<'_>,
    ) -> Result<Bytes, Refusal> {
        let has_codec = self.round.offer().is_some_and(|offer| offer.has_first_codec_of(sdp));
        if !has_codec && formats::lacks_offered_codec(sdp, p.writer.sdp.local()) {
            return Err(NO_COMMON_CODEC);
        }
        let mut offer = self.round.take_offer().filter(|offer| offer.from != p.from);
        self.fit_answer(sdp, p, offer.as_deref())?;
        self.open_session(cx)?;
        // Most calls are plain RTP at 8 kHz, for which the relay needs only addresses.
        let is_plain = |media: &crate::sdp::Media<'_>| {
            !media.may_be_secured() && (media.kind() != StreamKind::Audio || media.is_narrowband())
        };
        let is_plain = self.applied_basis.is_none()
            && offer.as_ref().is_some_and(|offer| offer.is_plain)
            && sdp.media().iter().all(is_plain);
        let mut rewrite = Rewrite::default();
        let mut by_checks = SmallVec::<bool, 8>::new();
        if !is_plain {
            for answered in answered_security(cx, sdp, p, offer.as_deref())? {
                rewrite.securities.push(answered.security);
                by_checks.push(answered.by_checks);
            }
            dtmf::answer(sdp, p, &rewrite.securities);
        }
        // The reader may have dropped the writer's codec in an offer that we have answered ourselves.
        let is_outdated =
            offer.is_none() && formats::lacks_offered_codec(sdp, p.reader.sdp.remote());
        let transcodes =
            transcode::may_transcode(p.writer, p.reader) || self.is_transcoded() || is_outdated;
        let has_guessed = is_outdated || offer.as_ref().is_some_and(|offer| offer.is_guess);
        self.answer_formats(sdp, p, &rewrite, is_plain, transcodes);
        let mut endpoints = SmallVec::<Endpoints, 1>::new();
        // A stream with the transport of a BUNDLE group ends only after another one has taken that over.
        let transports = [&p.writer, &p.reader].map(|leg| bundle::transport_of(leg));
        let mut ended_transports = SmallVec::<usize, 2>::new();
        for (index, stream) in sdp.streams().enumerate() {
            let line = offer.as_mut().and_then(|offer| offer.lines.get_mut(index));
            let mut anchor = StreamAnchor::Off;
            if line.as_ref().is_some_and(|line| line.bundled) {
                // A bundled stream uses the ports of its group, or is off.
                if stream.active
                    && let Some(first) = sdp.bundle_of(index)
                {
                    anchor = rewrite.anchors.get(first).copied().unwrap_or(StreamAnchor::Off);
                }
            } else if stream.active && self.stream(index, stream.kind).is_some() {
                // RFC 8839 §4.2.5: without ICE in the answer, the addresses in its SDP are used.
                let mut writer = remote_of(&stream, p.writer, by_checks.get(index) == Some(&true));
                // RFC 5761 §5.1.1: an answer cannot accept what was not offered.
                writer.rtcp_mux = writer.rtcp_mux && has_mux(p.writer.sdp.local(), index);
                cx.anchor.check(self.id, &writer)?;
                anchor = self.bind_answered(cx, p, index, &stream)?;
                let security = rewrite.securities.get(index).and_then(Option::as_deref);
                let mux = security.map_or(writer.rtcp_mux, |security| security.rtcp_mux);
                let reader = line.and_then(|line| line.remote.take());
                endpoints.push(Endpoints { index, writer, reader, mux });
                // A call that begins on hold needs our RTCP too.
                if stream.direction != Direction::SendRecv {
                    self.applied_basis.get_or_insert_default();
                }
            } else if transports.contains(&Some(index)) {
                ended_transports.push(index);
            } else {
                self.drop_stream(cx, index);
            }
            rewrite.anchors.push(anchor);
        }
        if let Some(offer) = offer {
            self.round.set_offer(offer);
        }
        hold_music::answer(sdp, p, self.is_renegotiating());
        fax::answer_as_t38(sdp, p)?;
        let replaced = self.replaced_answer(p);
        let body = self.write_for_reader(cx, sdp, rewrite, p)?;
        let has_replaced_answer = replaced.is_some_and(|old| !self.is_same_for_reader(&old, &body))
            || self.review.is_some_and(|review| review.has_replaced_answer);
        // A later re-INVITE may avoid transcoding, or correct what the caller knows (`review.rs`).
        if transcodes || has_guessed || has_replaced_answer {
            self.review = Some(Review { has_guessed, has_replaced_answer, ..Review::default() });
        }
        for index in ended_transports {
            self.place_transport(cx, p.from, p.writer);
            self.place_transport(cx, p.from.other(), p.reader);
            self.drop_stream(cx, index);
        }
        match (is_plain, p.from) {
            (true, _) => {}
            (false, Side::A) => self.protect_all(cx, p.writer, p.reader)?,
            (false, Side::B) => self.protect_all(cx, p.reader, p.writer)?,
        }
        for Endpoints { index, writer, reader, mux } in endpoints {
            if let Some(reader) = reader {
                self.set_remote(cx, index, p.from.other(), reader, true)?;
            }
            self.set_remote(cx, index, p.from, writer, self.is_renegotiating())?;
            self.settle_mux(cx, index, p.from.other(), mux)?;
        }
        self.prove_hosts(cx, p.from, p.writer);
        self.prove_hosts(cx, p.from.other(), p.reader);
        Ok(body)
    }

    /// Our last answer to the caller, if the callee now answers the same offer differently.
    fn replaced_answer(&self, p: &Passing<'_>) -> Option<Bytes> {
        let is_first_offer = p.from == Side::B && !self.is_renegotiating();
        if !is_first_offer {
            return None;
        }
        let former = p.writer.sdp.remote()?;
        if p.reader.sdp.is_stand_in() || self.is_same_for_reader(former, p.sdp) {
            return None;
        }
        p.reader.sdp.local().cloned()
    }

    /// Whether two answers mean the same to their reader. Without direct media, their addresses may differ.
    fn is_same_for_reader(&self, one: &[u8], other: &[u8]) -> bool {
        if self.direct.is_on { one == other } else { formats::is_same_session(one, other) }
    }

    /// Leaves an answer with formats that its reader has offered and that the relay can provide.
    fn answer_formats(
        &self,
        sdp: &mut Sdp<'_>,
        p: &mut Passing<'_>,
        rewrite: &Rewrite,
        is_plain: bool,
        transcodes: bool,
    ) {
        // An answer may list further codecs (RFC 3264 §6.1), also those that a trunk has denied.
        let is_open = [&p.writer, &p.reader].iter().all(|leg| leg.trunk.config.codecs.is_open());
        if !is_open && let Some(Ok(offered)) = p.writer.sdp.local().map(|text| Sdp::parse(text)) {
            for (media, offered) in sdp.media_mut().iter_mut().zip(offered.media()) {
                let offered = offered.media_codecs();
                if !media.media_codecs().iter().all(|c| offered.iter().any(|o| o.is_same(c))) {
                    formats::retain(media, &offered);
                }
            }
        }
        if transcodes || transcode::translates_dtmf(p.writer, p.reader) {
            // A second answer to the INVITE's offer is chosen in view of the answer that the reader already
            // has.
            let is_further = p.writer.sdp.remote().is_some() && !self.is_renegotiating();
            let former = if is_further { p.reader.sdp.local() } else { None };
            let former = former.and_then(|text| Sdp::parse(text).ok());
            let admitted_kbps = self.admitted_kbps(p.from.other(), p.reader);
            let choice = Choice { transcodes, former: former.as_ref(), admitted_kbps };
            transcode::answer(sdp, p, &rewrite.securities, choice);
        } else if is_plain {
            return;
        }
        // The writer may have chosen a payload type from a part of the offer that it did not get.
        let asked = p.reader.sdp.remote().and_then(|text| Sdp::parse(text).ok());
        // Nor may a format get a number from the history that the offer uses otherwise.
        let has_history = !p.reader.sdp.history().formats.is_empty();
        if has_history || asked.is_some_and(|asked| payload_types::contradicts(sdp, &asked)) {
            p.reader.sdp.remember();
        }
        for (index, media) in sdp.media_mut().iter_mut().enumerate() {
            if is_readable(media, &rewrite.securities, index) {
                payload_types::keep_meanings(&p.reader.sdp, index, media, false);
            }
        }
    }

    /// Makes an answer fit its offer (RFC 3264 §6).
    fn fit_answer(
        &self,
        sdp: &mut Sdp<'_>,
        p: &Passing<'_>,
        offer: Option<&Offer>,
    ) -> Result<(), Refusal> {
        let mut fits = false;
        if let Some(offer) = offer {
            offer.keep_declined(sdp);
            fits = offer.fits(sdp);
            if fits && !offer.is_padded {
                return Ok(());
            }
        }
        let had_stream = sdp.has_active_stream();
        let asked = p.reader.sdp.remote().and_then(|asked| Sdp::parse(asked).ok());
        match asked {
            // Drop only the declined streams that we added to the offer. A full fit would reject the
            // audio that the fax gateway has yet to turn into the T.38 of the offer.
            Some(asked) if fits => pad_to(sdp, &asked),
            Some(asked) => sdp.fit(&asked),
            None => {}
        }
        let in_dialog = self.is_renegotiating();
        // A call cannot begin with an answer that has lost all its streams by being fitted.
        if had_stream && !sdp.has_active_stream() && !in_dialog {
            return Err(not_acceptable("Answer Does Not Match"));
        }
        Ok(())
    }

    /// Gives an answered stream its ports on the reader's side.
    fn bind_answered(
        &mut self,
        cx: &mut Cx<'_>,
        p: &Passing<'_>,
        index: usize,
        stream: &Stream<'_>,
    ) -> Result<StreamAnchor, Refusal> {
        let in_dialog = self.is_renegotiating();
        let to = p.from.other();
        let kind = stream.kind;
        let near = side_spec(p.reader);
        let far = side_spec(p.writer);
        let Some(state) = self.streams.get_mut(index) else { return Ok(StreamAnchor::Off) };
        state.kind = kind;
        // Phones that ring together may have been offered ports of different address families.
        let is_elsewhere = state.side(p.from).spec.is_some_and(|spec| spec != far);
        if !in_dialog && is_elsewhere {
            self.bind(cx, index, kind, p.from, far)?;
        }
        let Local { rtp, rtcp } = self.bind(cx, index, kind, to, near)?;
        Ok(StreamAnchor::Relay { rtp, rtcp })
    }

    /// Remembers the codecs of an answer, so that it need not be parsed again when the call ends.
    fn note_codecs(&mut self, sdp: &Sdp<'_>) {
        let mut names = String::with_capacity(16);
        for name in codecs(sdp.media()) {
            names.push_str(name);
            names.push('\n');
        }
        self.codecs = Some(names.into());
    }

    /// Takes the codecs of a call that another node has answered from the SDP of its leg A.
    pub(crate) fn codecs_restored(&mut self, a: &Negotiation) {
        // Our last SDP to the caller may have been an offer.
        self.codecs = Some(super::formats::in_use(a, &codecs_of(a.local())).join("\n").into());
    }

    /// Codec or format names of the last answer, one entry per live stream. `sdp_text` is that of leg A,
    /// for calls that another node has answered.
    pub(crate) fn codecs(&self, sdp_text: Option<&Bytes>) -> Vec<String> {
        match &self.codecs {
            Some(names) => names.lines().map(str::to_owned).collect(),
            None => codecs_of(sdp_text),
        }
    }
}

/// Whether stream `index` of an offer has `rtcp-mux`.
fn has_mux(offer: Option<&Bytes>, index: usize) -> bool {
    let offer = offer.and_then(|text| Sdp::parse(text).ok());
    offer.is_some_and(|offer| offer.stream(index).is_some_and(|stream| stream.rtcp_mux))
}

/// The recording state to indicate to a side (RFC 7866 §7.1.2). The other side may record the call,
/// too, and says so in its SDP `theirs`.
pub(crate) fn indicated(ours: RecordingState, theirs: &[u8]) -> RecordingState {
    match memchr::memmem::find(theirs, b"\na=record:on") {
        Some(_) => RecordingState::On,
        None => ours,
    }
}

/// Codec or format names of an SDP that we sent, one entry per live stream.
pub(crate) fn codecs_of(sdp_text: Option<&Bytes>) -> Vec<String> {
    let media = sdp_text.map_or_else(Vec::new, |d| crate::sdp::formats(d));
    codecs(&media).map(str::to_owned).collect()
}

fn codecs<'m>(media: &'m [crate::sdp::Media<'_>]) -> impl Iterator<Item = &'m str> {
    let live = media.iter().filter(|m| m.port() != 0);
    live.filter_map(|m| m.first_codec().or_else(|| m.formats().next()))
}

/// The protection of an answer's streams.
fn answered_security(
    cx: &mut Cx<'_>,
    sdp: &Sdp<'_>,
    p: &Passing<'_>,
    offer: Option<&Offer>,
) -> Result<Vec<AnsweredStream>, Refusal> {
    let writer_sdp = LegSdp::new(&p.writer.sdp);
    let reader_sdp = LegSdp::new(&p.reader.sdp);
    let security = |index: usize| {
        let Some(answered) = sdp.security(index) else { return Ok(AnsweredStream::default()) };
        let line = offer.and_then(|offer| offer.lines.get(index));
        let before = line.map(|line| line.before).unwrap_or_default();
        let legs = (&*p.writer, &*p.reader);
        let security =
            encryption::answer(cx, index, &answered, legs, (&writer_sdp, &reader_sdp), before)?;
        // The relay runs ICE only in a stream whose protection the SBC terminates.
        let sent = if security.is_some() { writer_sdp.local(index) } else { None };
        let by_checks =
            sent.is_some_and(|sent| encryption::protection(&sent, Some(&answered)).ice.is_some());
        Ok(AnsweredStream { security, by_checks })
    };
    (0..sdp.media().len()).map(security).collect()
}

/// Writes an SDP with our addresses for a leg.
pub(super) fn write(
    sdp: &mut Sdp<'_>,
    rewrite: &Rewrite,
    hold: Hold,
    state: &Negotiation,
) -> Bytes {
    let layout = bundle::Layout::new(sdp, rewrite, state);
    let streams = layout.anchors();
    let first = streams.iter().find_map(|s| match s {
        StreamAnchor::Relay { rtp, .. } => Some(rtp.ip()),
        StreamAnchor::Off => None,
    });
    let dtls = sdp.has_raw_dtls();
    // If every stream is off, any address will do except that of the other side.
    let address = first.unwrap_or(std::net::IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED));
    let direct = rewrite.direct.as_deref();
    let anchoring = Anchoring {
        username: "-",
        session_id: state.session(),
        version: state.version(),
        address: direct.and_then(host_of).unwrap_or(address),
        streams: direct.unwrap_or(streams),
        rtcp_mux: true,
        crypto: true,
        dtls,
    };
    sdp.anchor(&anchoring);
    if direct.is_some() {
        // RFC 3264 §8: only the version of `o=` may change, also when the media comes back.
        sdp.set_origin("-", state.session(), state.version(), address);
    }
    layout.secure(sdp);
    if hold == Hold::Inactive {
        sdp.hold_as_inactive();
    }
    state.draft(sdp, address)
}
