//! Offer/answer and the media anchor (RFC 3264). An SDP from one side gets its ports, is reported
//! to the anchor, and is written for the other side with our addresses.
//!
//! The operations that call this know which transaction carries the SDP and whether it is an offer.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::b2bua::call::{Leg, Media, Offer, SdpState};
use crate::b2bua::encryption::{self, LegSdp};
use crate::b2bua::env::Cx;
use crate::b2bua::passing::{AnsweredStream, Passing, Refusal, Rewrite, Role, not_acceptable};
use crate::b2bua::streams::{is_ipv6, remote_of, side_spec};
use crate::b2bua::{dtmf, fax, hold_music, transcode};
use crate::contract::RecordingState;
use crate::media::{Local, Remote, Side};
use crate::routing::Hold;
use crate::sdp::{Anchoring, Sdp, Stream, StreamAnchor};

impl Media {
    /// Takes an SDP from one side and returns the text for the other.
    pub(crate) fn pass(&mut self, cx: &mut Cx<'_>, mut p: Passing<'_>) -> Result<Bytes, Refusal> {
        let mut sdp = Sdp::parse(p.sdp).map_err(|_| not_acceptable("Bad Session Description"))?;
        if !cx.env.config.calls.anchor_media {
            let body = Bytes::copy_from_slice(p.sdp);
            p.writer.sdp.remote = Some(body.clone());
            p.reader.sdp.local = Some(body.clone());
            self.note_codecs(&sdp, p.role);
            return Ok(body);
        }
        let rewrite = match p.role {
            Role::Offer | Role::OurOffer => self.offer(cx, &mut sdp, &mut p)?,
            Role::Answer => self.answer(cx, &mut sdp, &mut p)?,
        };
        let hold = p.reader.trunk.config.hold;
        if p.role != Role::OurOffer {
            p.writer.sdp.ipv6 = is_ipv6(&sdp).or(p.writer.sdp.ipv6);
            p.writer.sdp.remote = Some(Bytes::copy_from_slice(p.sdp));
        }
        if let Some(state) = self.indication
            && p.reader.peer.record_aware
        {
            let state = indicated(state, p.sdp);
            sdp.set_attribute("record", state.as_str());
        }
        let body = write(&mut sdp, &rewrite, hold, &mut p.reader.sdp);
        p.reader.sdp.local = Some(body.clone());
        self.note_codecs(&sdp, p.role);
        Ok(body)
    }

    /// Our SDP on a leg, as the answer to an offer that only repeats its peer's last SDP.
    pub(crate) fn repeated(&self, cx: &mut Cx<'_>, leg: &Leg) -> Option<Bytes> {
        let said = leg.sdp.local.clone()?;
        if !self.secured {
            return Some(said);
        }
        Some(encryption::as_answer(cx, leg).unwrap_or(said))
    }

    /// Puts the offer and the answer into force.
    fn answer(
        &mut self,
        cx: &mut Cx<'_>,
        sdp: &mut Sdp<'_>,
        p: &mut Passing<'_>,
    ) -> Result<Rewrite, Refusal> {
        let mut offer = self.offer.take().filter(|offer| offer.from != p.from);
        self.fit_answer(sdp, p, offer.as_deref())?;
        self.open_session(cx)?;
        let mut answered = self.secure_answer(cx, sdp, p, offer.as_deref())?;
        if transcode::may_transcode(p.writer, p.reader)
            || transcode::translates_dtmf(p.writer, p.reader)
        {
            transcode::answer(sdp, p, &answered);
        }
        let mut rewrite = Rewrite::default();
        for (index, stream) in sdp.streams().enumerate() {
            let line = offer.as_mut().and_then(|offer| offer.lines.get_mut(index));
            let is_bundled = line.as_ref().is_some_and(|line| line.bundled);
            let mut anchor = StreamAnchor::Off;
            let mut security = None;
            if is_bundled {
                // A bundled stream uses the ports of its group, or is off.
                let group = sdp.bundle_of(index).filter(|_| stream.active);
                let ports = group.and_then(|first| rewrite.anchors.get(first).copied());
                anchor = ports.unwrap_or(StreamAnchor::Off);
            } else if stream.active && self.stream(index, stream.kind).is_some() {
                let answered = answered.get_mut(index).map(std::mem::take);
                let moved = line.and_then(|line| line.remote.take());
                anchor = self.answer_stream(cx, p, (index, &stream), answered.as_ref(), moved)?;
                security = answered.and_then(|answered| answered.security);
            } else {
                self.drop_stream(cx, index);
            }
            rewrite.anchors.push(anchor);
            rewrite.securities.push(security);
        }
        if let Some(offer) = &mut offer {
            offer.is_answered = true;
        }
        self.offer = offer;
        self.stale = true;
        hold_music::answer(sdp, p);
        fax::answer_as_t38(sdp, p)?;
        Ok(rewrite)
    }

    /// Makes an answer fit its offer (RFC 3264 §6).
    fn fit_answer(
        &self,
        sdp: &mut Sdp<'_>,
        p: &Passing<'_>,
        offer: Option<&Offer>,
    ) -> Result<(), Refusal> {
        if let Some(offer) = offer {
            offer.keep_declined(sdp);
            if offer.fits(sdp) {
                return Ok(());
            }
        }
        let had_stream = sdp.has_active_stream();
        let asked = p.reader.sdp.remote.as_ref().and_then(|asked| Sdp::parse(asked).ok());
        if let Some(asked) = asked {
            sdp.fit(&asked);
        }
        let in_dialog = self.before.is_some();
        if had_stream && !sdp.has_active_stream() && !in_dialog {
            return Err(not_acceptable("Answer Does Not Match"));
        }
        Ok(())
    }

    /// The protection and the telephone-event formats of an answer, by `m=` line; empty if all
    /// packets pass unchanged.
    fn secure_answer(
        &mut self,
        cx: &mut Cx<'_>,
        sdp: &mut Sdp<'_>,
        p: &Passing<'_>,
        offer: Option<&Offer>,
    ) -> Result<Vec<AnsweredStream>, Refusal> {
        let mut answered = Vec::new();
        if self.secured || sdp.media().iter().any(crate::sdp::Media::may_be_secured) {
            answered = answered_security(cx, sdp, p, offer)?;
        }
        let translations = dtmf::answer(sdp, p, &answered);
        if translations.iter().any(Option::is_some) {
            self.secured = true;
            answered.resize_with(sdp.media().len(), AnsweredStream::default);
        }
        for (answered, translation) in answered.iter_mut().zip(translations) {
            let [of_writer, of_reader] = &mut answered.protections;
            (of_writer.dtmf, of_reader.dtmf) = translation.map(|[w, r]| (w, r)).unzip();
        }
        Ok(answered)
    }

    /// Puts one stream into force. `moved` is the new address of the reader, which made the offer.
    fn answer_stream(
        &mut self,
        cx: &mut Cx<'_>,
        p: &Passing<'_>,
        (index, stream): (usize, &Stream<'_>),
        answered: Option<&AnsweredStream>,
        moved: Option<Remote>,
    ) -> Result<StreamAnchor, Refusal> {
        let in_dialog = self.before.is_some();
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
        // Protection is set before the addresses, so that no packet passes unprotected.
        if let Some(AnsweredStream { protections: [of_writer, of_reader], .. }) = answered {
            self.protect(cx, index, p.from, of_writer.clone())?;
            self.protect(cx, index, to, of_reader.clone())?;
        }
        if let Some(remote) = moved {
            self.set_remote(cx, index, to, remote, true)?;
        }
        // RFC 8839 §4.2.5: without ICE in the answer, the addresses in its SDP are used.
        let by_checks = answered.is_some_and(|answered| answered.protections[0].ice.is_some());
        self.set_remote(cx, index, p.from, remote_of(stream, p.writer, by_checks), in_dialog)?;
        let security = answered.and_then(|answered| answered.security.as_ref());
        let mux = security.map_or(stream.rtcp_mux, |security| security.rtcp_mux);
        self.settle_mux(cx, index, to, mux)?;
        Ok(StreamAnchor::Relay { rtp, rtcp })
    }

    /// Takes the answer of `side` to our own offer, which only repeated the session in force.
    /// Nothing is sent on. After a transfer, another endpoint may answer, with other SRTP keys and
    /// without ICE.
    pub(crate) fn note(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        (a, b): (&mut Leg, &mut Leg),
        sdp: &Bytes,
    ) -> Result<(), Refusal> {
        let parsed = Sdp::parse(sdp).map_err(|_| not_acceptable(""))?;
        let leg = match side {
            Side::A => &mut *a,
            Side::B => &mut *b,
        };
        leg.sdp.remote = Some(Bytes::copy_from_slice(sdp));
        let sdps = LegSdp::new(&leg.sdp);
        let mut remotes: SmallVec<[(usize, Remote); 1]> = SmallVec::new();
        for (index, stream) in parsed.streams().enumerate().filter(|(_, s)| s.active) {
            remotes.push((index, remote_of(&stream, leg, sdps.has_checks(index))));
        }
        // Protection is set before the addresses, so that no packet passes unprotected.
        self.protect_again(cx, a, Some(b));
        for (index, remote) in remotes {
            self.set_remote(cx, index, side, remote, false)?;
        }
        self.relearn(cx, side);
        self.stale = true;
        Ok(())
    }

    /// Remembers the codecs of an answer, so that it need not be parsed again when the call ends.
    /// Offers are ignored: they only list what could be used.
    fn note_codecs(&mut self, sdp: &Sdp<'_>, role: Role) {
        if role != Role::Answer {
            return;
        }
        let mut names = String::with_capacity(16);
        for name in codecs(sdp.media()) {
            names.push_str(name);
            names.push('\n');
        }
        self.codecs = Some(names.into());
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
        encryption::answer(
            cx,
            index,
            &answered,
            (&*p.writer, &*p.reader),
            (&writer_sdp, &reader_sdp),
            before,
        )
    };
    (0..sdp.media().len()).map(security).collect()
}

/// Writes an SDP with our addresses. The version goes up only if the text differs from the last one
/// on that leg (RFC 3264 §8).
pub(super) fn write(
    sdp: &mut Sdp<'_>,
    rewrite: &Rewrite,
    hold: Hold,
    state: &mut SdpState,
) -> Bytes {
    let streams = &rewrite.anchors;
    let first = streams.iter().find_map(|s| match s {
        StreamAnchor::Relay { rtp, .. } => Some(rtp.ip()),
        StreamAnchor::Off => None,
    });
    let dtls = sdp.has_raw_dtls();
    // If every stream is off, any address will do except that of the other side.
    let address = first.unwrap_or(std::net::IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED));
    let mut anchoring = Anchoring {
        username: "-",
        session_id: state.session,
        version: state.version,
        address,
        streams,
        rtcp_mux: true,
        crypto: true,
        dtls,
    };
    sdp.anchor(&anchoring);
    sdp.secure(&rewrite.securities, streams);
    if hold == Hold::Inactive {
        sdp.hold_as_inactive();
    }
    let body = sdp.to_bytes();
    match &state.local {
        None => body,
        Some(last) if *last == body => body,
        Some(_) => {
            state.version += 1;
            anchoring.version = state.version;
            sdp.set_origin(anchoring.username, anchoring.session_id, state.version, address);
            sdp.to_bytes()
        }
    }
}
