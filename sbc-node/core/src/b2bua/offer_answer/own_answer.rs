//! The SBC's own SDP answer, so that a caller hears an announcement or ringback tone before any
//! target answers.

use bytes::Bytes;

use crate::b2bua::answer::write;
use crate::b2bua::call::{FormerSecurity, Leg, Media};
use crate::b2bua::encryption::{self, LegSdp};
use crate::b2bua::env::Cx;
use crate::b2bua::passing::{Refusal, Rewrite, apply_codecs, not_acceptable};
use crate::b2bua::streams::{is_ipv6, remote_of, side_spec};
use crate::b2bua::transcode;
use crate::media::{Local, MAX_STREAMS, Protection, Side, StreamKind};
use crate::routing::Hold;
use crate::sdp::{Sdp, StreamAnchor};

impl Media {
    /// Answers the first audio stream of the caller's offer and declines the others. Offers that were
    /// sent on to targets stay open.
    pub(crate) fn answer_alone(
        &mut self,
        cx: &mut Cx<'_>,
        a: &mut Leg,
        offer: &Bytes,
    ) -> Result<Bytes, Refusal> {
        let mut asked = Sdp::parse(offer).map_err(|_| not_acceptable(""))?;
        apply_codecs(&mut asked, &a.trunk.config.codecs);
        let (mut sdp, index) = audio_answer(&asked, a).ok_or(not_acceptable(""))?;
        let (Some(stream), Some(offered)) = (asked.stream(index), asked.security(index)) else {
            return Err(not_acceptable(""));
        };
        a.sdp.ipv6 = is_ipv6(&asked).or(a.sdp.ipv6);
        encryption::check_offered(a, &offered)?;
        // SRTP keys that were passed through from a target must not be reused as our own.
        let former = if self.secured { LegSdp::new(&a.sdp).local(index) } else { None };
        let before = FormerSecurity::default();
        let ours = encryption::answered_by_us(cx, &offered, former.as_ref(), a, before)?;
        let protection = encryption::protection(&ours, Some(&offered));

        self.open_session(cx)?;
        if let Some(state) = self.stream(index, StreamKind::Audio) {
            state.kind = StreamKind::Audio;
        }
        let Local { rtp, rtcp } = self.bind(cx, index, StreamKind::Audio, Side::A, side_spec(a))?;
        let by_checks = protection.ice.is_some();
        self.secured |= protection != Protection::default();
        self.protect(cx, index, Side::A, protection)?;
        self.set_remote(cx, index, Side::A, remote_of(&stream, a, by_checks), false)?;
        self.settle_mux(cx, index, Side::A, ours.rtcp_mux)?;

        let mut rewrite = Rewrite::default();
        rewrite.anchors.resize(index, StreamAnchor::Off);
        rewrite.anchors.push(StreamAnchor::Relay { rtp, rtcp });
        rewrite.securities.resize(index, None);
        rewrite.securities.push(Some(Box::new(ours)));
        let body = write(&mut sdp, &rewrite, Hold::Pass, &mut a.sdp);
        a.sdp.remote = Some(offer.clone());
        a.sdp.local = Some(body.clone());
        Ok(body)
    }
}

/// An answer with one codec in one stream, and the index of that stream. It lacks our addresses.
fn audio_answer<'a>(asked: &Sdp<'a>, leg: &Leg) -> Option<(Sdp<'a>, usize)> {
    let mut streams = asked.streams().zip(asked.media()).take(MAX_STREAMS).enumerate();
    let (index, (stream, offered)) = streams.find(|(_, (stream, media))| {
        let listens = stream.active && stream.direction.receives();
        listens && stream.kind == StreamKind::Audio && !media.audio_codecs().is_empty()
    })?;
    let mut sdp = asked.clone();
    sdp.remove_session_attributes();
    for (at, media) in sdp.media_mut().iter_mut().enumerate() {
        let port = media.port();
        media.reject();
        if at == index {
            media.set_port(port);
            transcode::answer_with_own(media, offered, false);
            transcode::answer_events(media, offered, leg.trunk.config.audio.dtmf);
            media.set_direction(stream.direction.reversed());
        }
    }
    Some((sdp, index))
}
