//! Rewrites offers for the other side, and keeps the state that their answers need.

use media_types::Protection;
use smallvec::SmallVec;

use super::encryption::{self, LegSdp, OfferPath};
use super::media::Media;
use super::passing::{
    NO_ACCEPTABLE_MEDIA, Passing, Refusal, Rewrite, Role, Securities, apply_codecs, is_readable,
    not_acceptable,
};
use super::streams::{remote_of, side_spec};
use super::{
    bandwidth, demand, downgrade, dtmf, early_offer, fax, formats, hold_music, ice, payload_types,
    processing, transcode,
};
use crate::call::{FormerSecurity, Leg, Offer, Offered, StreamState};
use crate::env::Cx;
use crate::media::{Local, MAX_STREAMS, MediaError, Remote, Side};
use crate::sdp::{Sdp, StreamAnchor};

impl Offer {
    /// Declines the streams that an answer accepts although we had declined them (RFC 3264 §6).
    pub(crate) fn keep_declined(&self, answer: &mut Sdp<'_>) {
        for (line, media) in self.lines.iter().zip(answer.media_mut()) {
            if line.anchor == StreamAnchor::Off && !line.bundled && media.port() != 0 {
                media.reject();
            }
        }
    }

    /// Whether an answer begins with a static payload type of the offer, as nearly all do.
    pub(crate) fn has_first_codec_of(&self, answer: &Sdp<'_>) -> bool {
        self.lines.iter().zip(answer.media()).any(|(line, media)| {
            let first = media.formats().next().map_or(0, formats::static_bit);
            media.port() != 0 && line.static_codecs & first != 0
        })
    }

    /// Whether an answer has the same streams, and none that the offer had switched off
    /// (RFC 3264 §6).
    pub(crate) fn fits(&self, answer: &Sdp<'_>) -> bool {
        let fits = |(line, media): (&Offered, &crate::sdp::Media<'_>)| {
            let on = line.bundled || line.anchor != StreamAnchor::Off;
            line.kind == media.kind() && (media.port() == 0 || on)
        };
        self.lines.len() == answer.media().len() && self.lines.iter().zip(answer.media()).all(fits)
    }
}

/// Adds the declined streams that only the reader's session has, because an offer may not have fewer
/// than the last one (RFC 3264 §8). After a pickup, each leg has the streams of its own first offer.
/// After a transfer whose offer it has refused, the reader may take a stream for active that has ended.
fn pad(offer: &mut Sdp<'_>, reader: &Leg, streams: &[StreamState]) -> bool {
    let Some(Ok(known)) = reader.sdp.local().map(|text| Sdp::parse(text)) else { return false };
    let mut further = known.media().iter().enumerate().skip(offer.media().len()).peekable();
    let runs = |index: usize| streams.get(index).is_some_and(StreamState::is_running);
    if further.peek().is_none() || further.any(|(index, media)| media.port() != 0 && runs(index)) {
        return false;
    }
    pad_to(offer, &known);
    true
}

/// Gives an SDP as many streams as `known` has. The added ones are declined.
pub(super) fn pad_to(offer: &mut Sdp<'_>, known: &Sdp<'_>) {
    let mut all = known.clone();
    for (slot, media) in all.media_mut().iter_mut().zip(offer.media()) {
        slot.clone_from(media);
    }
    offer.fit(&all);
}

/// The protection of an offer, by `m=` line. Both lists are empty if there is nothing but plain RTP.
#[derive(Default)]
struct Secured {
    /// The protection to offer to the reader.
    securities: Securities,
    /// The data for our answer to the writer.
    answers: SmallVec<ToAnswer, 1>,
    /// The refusal of the last stream that was declined because its protection cannot be relayed.
    refused: Option<Refusal>,
}

#[derive(Clone, Copy, Default)]
struct ToAnswer {
    before: FormerSecurity,
    /// Our answer has ICE, so connectivity checks find the writer's address.
    by_checks: bool,
}

impl Media {
    /// Declines streams that cannot be relayed and binds ports for the reader's side. A running
    /// session goes on unchanged until the answer (RFC 3264 §8).
    pub(super) fn offer(
        &mut self,
        cx: &mut Cx<'_>,
        sdp: &mut Sdp<'_>,
        p: &mut Passing<'_>,
    ) -> Result<Rewrite, Refusal> {
        let is_padded = self.is_renegotiating() && pad(sdp, p.reader, &self.streams);
        let asked: SmallVec<bool, 8> = sdp.media().iter().map(|m| m.port() != 0).collect();
        if asked.iter().skip(MAX_STREAMS).any(|on| *on) {
            return Err(not_acceptable("Too Many Streams"));
        }
        sdp.decline_unrelayed();
        self.decline_msrp(cx, sdp, p.writer);
        let mut dispensable = Vec::new();
        if self.is_renegotiating() && p.role != Role::OurOffer {
            downgrade::decline_plain(p.writer, sdp, &self.streams);
            dispensable = bandwidth::unraised_video(sdp, p);
        }
        let is_guess = early_offer::is_answer_to_ours(cx, p);
        let guessed = if is_guess { early_offer::guess_codecs(sdp, p) } else { Default::default() };
        // The order matters: the writer's codec policy and bandwidth limit, then the codecs that we add for
        // transcoding, then the reader's policy and limit.
        apply_codecs(sdp, &p.writer.trunk.config.codecs);
        self.admit_offer(sdp, p.from, p.writer)?;
        let added = self.add_codecs(cx, sdp, p);
        if fax::lacks_t38(p.reader) && cx.anchor.can_fax() {
            fax::replace_t38(sdp, encryption::has_encryption(p.writer, p.reader));
        }
        let is_unprotected = encryption::is_plain(sdp, p.writer, p.reader);
        apply_codecs(sdp, &p.reader.trunk.config.codecs);
        self.admit_offer(sdp, p.from.other(), p.reader)?;
        let Secured { securities, answers, mut refused } =
            if is_unprotected { Secured::default() } else { self.secure_offer(cx, sdp, p) };
        // Guessed and added codecs go last, so that the reader prefers one that needs no transcoding.
        transcode::put_last(sdp, &guessed);
        match added {
            Ok(added) => {
                transcode::put_last(sdp, &added);
                transcode::withdraw_unreadable(sdp, &added, &securities);
            }
            Err(limit) => refused = refused.or(Some(limit)),
        }
        if transcode::translates_dtmf(p.writer, p.reader) {
            transcode::offer_events(sdp, p.reader, &securities);
        }
        let has_usual_events = dtmf::offer(sdp, p, &securities);
        for (index, media) in sdp.media_mut().iter_mut().enumerate() {
            if is_unprotected || is_readable(media, &securities, index) {
                payload_types::keep_meanings(&p.reader.sdp, index, media, true);
            }
        }
        let nothing_left = asked.contains(&true) && !sdp.has_active_stream();
        if nothing_left || self.loses_stream(sdp, &asked, &dispensable) {
            return Err(refused.unwrap_or(NO_ACCEPTABLE_MEDIA));
        }
        self.open_session(cx)?;
        // The peer will answer for the address family that it was offered, whatever its
        // Contact says.
        let ipv6 = p.reader.sdp.ipv6().unwrap_or_else(|| side_spec(p.reader).ipv6);
        p.reader.sdp.set_ipv6(Some(ipv6));
        // Bind ports for each active stream, and remember every `m=` line for the check of the answer.
        let mut lines = SmallVec::new();
        for (index, stream) in sdp.streams().enumerate() {
            let ToAnswer { before, by_checks } = answers.get(index).copied().unwrap_or_default();
            let mut line = Offered {
                kind: stream.kind,
                anchor: StreamAnchor::Off,
                bundled: sdp.media().get(index).is_some_and(crate::sdp::Media::is_bundle_only),
                static_codecs: sdp.media().get(index).map_or(0, formats::static_codecs),
                before,
                remote: None,
            };
            if stream.active {
                let remote = remote_of(&stream, p.writer, by_checks);
                // Connectivity checks and a handshake may come before the answer.
                let security = securities.get(index).and_then(Option::as_deref);
                let early = security.map(|ours| encryption::protection(ours, None));
                self.offer_stream(cx, p, index, &mut line, (remote, early))?;
            }
            lines.push(line);
        }
        let anchors = lines.iter().map(|line: &Offered| line.anchor).collect();
        let is_first = p.writer.sdp.local().is_none() && p.reader.sdp.local().is_none();
        let is_usual = is_first && is_unprotected && has_usual_events && !self.has_one_dialog;
        // Targets share their ports, so an unusual offer to one counts for the answers of all.
        if !is_usual || processing::may_convert(p.writer, p.reader) {
            self.applied_basis.get_or_insert_default();
        }
        let is_plain = is_usual && p.role == Role::Offer;
        let offer = Offer { from: p.from, lines, is_plain, is_padded, is_guess };
        self.round.set_offer(Box::new(offer));
        if self.is_renegotiating() {
            hold_music::offer(sdp, p.reader);
        }
        Ok(Rewrite { anchors, securities, ..Rewrite::default() })
    }

    /// Adds the codecs that the SBC may transcode to. If the relay has no capacity for that,
    /// returns the refusal for an offer that is not acceptable without them.
    fn add_codecs(
        &self,
        cx: &mut Cx<'_>,
        sdp: &mut Sdp<'_>,
        p: &Passing<'_>,
    ) -> Result<transcode::Added, Refusal> {
        let transcoded = self.is_renegotiating() && self.is_transcoded();
        // The writer may turn to a codec that only the SBC has offered it.
        let turns = self.is_renegotiating()
            && transcode::may_transcode(p.writer, p.reader)
            && formats::lacks_agreed_codec(sdp, &LegSdp::new(&p.reader.sdp));
        // A bot has only one codec. A peer that has named none may have either law of G.711.
        let guesses = p.writer.trunk.config.is_bot() && p.reader.sdp.remote().is_none();
        if !transcoded && !turns && !guesses && p.reader.trunk.config.audio.transcode.is_empty() {
            return Ok(transcode::Added::new());
        }
        if !transcoded && !cx.anchor.can_transcode() {
            cx.env.stats.transcoding_limited += 1;
            return Err(not_acceptable("Transcoding Limit"));
        }
        Ok(transcode::add_codecs(sdp, p.reader, transcoded || turns, guesses))
    }

    /// Whether we had to decline a running stream in an in-dialog offer. The peer would lose that
    /// stream, instead of only having its change refused.
    fn loses_stream(&self, sdp: &Sdp<'_>, asked: &[bool], dispensable: &[usize]) -> bool {
        let mut streams = sdp.media().iter().zip(asked).zip(&self.streams).enumerate();
        self.is_renegotiating()
            && streams.any(|(index, ((media, asked), state))| {
                *asked && media.port() == 0 && state.is_running() && !dispensable.contains(&index)
            })
    }

    /// Gives one stream its ports on the reader's side. `remote` is the writer's address, and `early` the
    /// protection until the answer.
    fn offer_stream(
        &mut self,
        cx: &mut Cx<'_>,
        p: &Passing<'_>,
        index: usize,
        line: &mut Offered,
        (remote, early): (Remote, Option<Protection>),
    ) -> Result<(), Refusal> {
        let in_dialog = self.is_renegotiating();
        let state = self.stream(index, line.kind).ok_or(MediaError::Unknown)?;
        let running = in_dialog && state.is_running();
        // A caller that has moved its media in an early dialog listens there until the next target answers.
        let has_moved = !in_dialog
            && p.writer.sdp.local().is_some()
            && state
                .of(p.from)
                .remote
                .is_some_and(|known| known.rtp.is_some() && known.rtp != remote.rtp)
            && p.from == Side::A;
        let mut kind = line.kind;
        // The writer's new address takes effect only with the answer, so it is just checked and stored.
        if running || has_moved {
            kind = state.kind;
            cx.anchor.check(self.id, &remote)?;
            line.remote = Some(remote);
        } else {
            state.kind = kind;
            self.set_remote(cx, index, p.from, remote, false)?;
        }
        let to = p.from.other();
        let Local { rtp, rtcp } = self.bind(cx, index, kind, to, side_spec(p.reader))?;
        line.anchor = StreamAnchor::Relay { rtp, rtcp };
        match early {
            Some(early) if !running => self.protect(cx, index, to, early),
            Some(_) | None => Ok(()),
        }
    }

    /// Decides about the protection of an offer. Declines the streams whose protection cannot be
    /// relayed.
    fn secure_offer(&mut self, cx: &mut Cx<'_>, sdp: &mut Sdp<'_>, p: &Passing<'_>) -> Secured {
        let mut secured = Secured::default();
        let writer_sdp = LegSdp::new(&p.writer.sdp);
        let reader_sdp = LegSdp::new(&p.reader.sdp);
        // In a click-to-dial the SBC stands in for a caller that has no session.
        let is_for_nobody = p.writer.sdp.is_stand_in() && p.writer.sdp.local().is_none();
        let is_ours = p.role == Role::OurOffer || is_for_nobody;
        let offer_path = OfferPath {
            // The protection demanded of the writer does not matter if the offer is ours.
            demanded: if is_ours { None } else { demand::demanded(p.writer) },
            // The target of a transfer cannot know the transferee's rollover counter (RFC 4568
            // §6.4.1), so it gets a stream and a key from the SBC.
            // A caller with one early dialog keeps its first key, whichever target answers.
            terminates: self.may_be_recorded
                || self.has_one_dialog
                || processing::reads_audio(p.writer, p.reader)
                || processing::may_play_warning(p.writer, p.reader)
                || cx.env.config.calls.supervision.is_some()
                || p.writer.sdp.is_stand_in(),
            reader: p.reader,
            writer_sdp: &writer_sdp,
            reader_sdp: &reader_sdp,
        };
        for index in 0..sdp.media().len() {
            let mut answer = ToAnswer::default();
            let security = match sdp.security(index).zip(sdp.media().get(index)) {
                Some((offered, media)) => {
                    let line = (index, media.kind());
                    let security =
                        encryption::offer(cx, line, &offered, &offer_path, &mut self.ice);
                    answer.before = FormerSecurity::new(&writer_sdp, &offered, index);
                    if let Ok(Some(_)) = &security {
                        let former = writer_sdp.local(index);
                        answer.by_checks =
                            ice::is_answered(cx, p.writer, &offered, former.as_ref());
                    }
                    security
                }
                None => match sdp.media().get(index).filter(|media| media.port() != 0) {
                    Some(media) if media.protocol().is_msrp() => Ok(None),
                    Some(media) => encryption::offer_other(media, &offer_path).map(|()| None),
                    None => Ok(None),
                },
            };
            if let (Err(refusal), Some(media)) = (&security, sdp.media_mut().get_mut(index)) {
                media.reject();
                secured.refused = Some(*refusal);
            }
            secured.securities.push(security.unwrap_or_default());
            secured.answers.push(answer);
        }
        if secured.securities.iter().any(Option::is_some) {
            sdp.decline_bundled();
        }
        secured
    }
}
