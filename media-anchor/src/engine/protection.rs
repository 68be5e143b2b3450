//! Terminates SRTP on a side. A packet is decrypted with the keys of the side that it comes from,
//! and encrypted with those of the side that it goes to, in place. A packet that is not authentic
//! changes nothing.

use std::net::SocketAddr;
use std::time::Instant;

use media_crypto::srtp::Sender;
use media_crypto::{dtls, stun};
use media_types::{Keys, Protection, Side};

use super::secure::{PeerChange, reason};
use super::session::SideState;
use super::{Engine, Output, Protect};
use crate::config::Learning;
use crate::events::Event;
use crate::ids::{Component, SessionId};
use crate::latch::{Ident, Judgement, NO_PROBATION};
use crate::stats::DropReason;

impl SideState {
    /// Sets how the side's packets are protected. Returns what [`Secure::update`] does.
    fn protect(&mut self, index: u8, protect: &Protect) -> Option<PeerChange> {
        let Protection { ice, keys, feedback, bundle, video } = &protect.protection;
        self.feedback = *feedback;
        self.set_bundle(index, bundle.as_deref());
        self.set_video(video.as_deref());
        if self.shared_transport().is_some() || (ice.is_none() && *keys == Keys::None) {
            self.secure = None;
            return None;
        }
        let (first, address) = (self.secure.is_none(), self.signalled());
        let secure = self.secure.get_or_insert_default();
        if protect.taken {
            secure.settle();
        }
        let change = secure.update(protect, address);
        if first && protect.taken {
            self.resume();
        }
        change
    }

    /// Whether a datagram negotiates addresses or keys (RFC 7983).
    pub(super) fn negotiates(&self, data: &[u8]) -> bool {
        let Some(secure) = &self.secure else { return false };
        (secure.protection.ice.is_some() && stun::is_stun(data))
            || (matches!(secure.protection.keys, Keys::Dtls { .. }) && dtls::is_dtls(data))
    }

    /// Judges the source of a media packet, and decrypts it. Returns its new length as well.
    pub(super) fn open_media(
        &mut self,
        now: Instant,
        src: SocketAddr,
        ident: Ident,
        packet: &mut [u8],
        learning: &Learning,
        usable: impl Fn(SocketAddr) -> bool,
    ) -> Result<(usize, Judgement), DropReason> {
        let Some(secure) = &mut self.secure else {
            return Ok((packet.len(), self.latch.packet(now, src, ident, learning, usable)));
        };
        let keyed = secure.has_keys();
        let checked = secure.rtp.agent.as_ref().map(|agent| agent.is_checked(src));
        let is_admitted = checked.unwrap_or_else(|| !keyed || self.latch.may_accept(src, &usable));
        // Only a source that the endpoint has just used can prove a new address. We have no replay
        // window for an older one, so its packets may be a recording.
        let ssrc = ident.map(|(ssrc, _)| ssrc);
        let may_move = keyed
            && checked.is_none()
            && self.latch.may_move_to(src, &usable)
            && secure.heard_ssrc.is_some_and(|heard| Some(heard) == ssrc);
        if !is_admitted && !may_move {
            return Err(DropReason::Source);
        }
        let opened =
            if keyed { secure.open(Component::Rtp, false, packet) } else { Ok(packet.len()) };
        if may_move && opened.is_ok() && secure.is_newest() {
            self.latch.move_to(src);
            return opened.map(|len| (len, Judgement::Latched));
        }
        if !is_admitted {
            return Err(DropReason::Source);
        }
        let len = opened?;
        if checked.is_some() {
            return Ok((len, Judgement::Accept));
        }
        // An authentic packet needs no probation, but may be a late one from a former port.
        let at_once = Learning { window: learning.window, ..NO_PROBATION };
        let learning = if keyed && secure.is_fresh() { &at_once } else { learning };
        let judgement = self.latch.packet(now, src, ident, learning, usable);
        if let Judgement::Accept | Judgement::Latched = judgement {
            secure.heard_ssrc = ssrc;
        }
        Ok((len, judgement))
    }

    /// Decrypts an RTCP packet and returns its new length.
    pub(super) fn open_rtcp(&mut self, packet: &mut [u8]) -> Result<usize, DropReason> {
        let mux = self.rtcp_mux();
        match self.secure.as_mut().filter(|secure| secure.has_keys()) {
            Some(secure) => secure.open(Component::Rtcp, mux, packet),
            None => Ok(packet.len()),
        }
    }

    /// Encrypts our RTP, and knows the SSRCs and sequence numbers that the endpoint receives.
    pub(super) fn sender(&self) -> Option<&Sender> {
        Some(&self.secure.as_ref()?.rtp.srtp.as_ref()?.sender)
    }

    /// Encrypts the packet of stream `index` in `buffer[..len]` and returns its new length.
    pub(super) fn seal(
        &mut self,
        index: u8,
        component: Component,
        buffer: &mut [u8],
        len: usize,
    ) -> Result<usize, DropReason> {
        if self.secure.is_none() {
            return Ok(len);
        }
        let mux = self.rtcp_mux();
        let Some(secure) = self.secure.as_mut().filter(|secure| secure.has_keys()) else {
            return Ok(len);
        };
        if component == Component::Rtcp
            && secure.has_rtcp_keys(mux)
            && let (Some(srtp), Some(packet)) = (&secure.rtp.srtp, buffer.get_mut(..len))
        {
            srtp.sender.rename(index, packet);
        }
        let srtp = secure.srtp(component, mux).ok_or(DropReason::Keys)?;
        let sealed = match component {
            Component::Rtp => srtp.sender.protect_rtp_of(index, buffer, len),
            Component::Rtcp => srtp.sender.protect_rtcp_of(index, buffer, len),
        };
        sealed.map_err(reason)
    }
}

impl Engine {
    pub(super) fn protect(
        &mut self,
        now: Instant,
        id: SessionId,
        index: u8,
        side: Side,
        protect: &mut Protect,
    ) {
        let addresses = self.addresses.clone();
        let Some(session) = self.session_mut(id) else { return };
        let Some(stream) = session.stream_mut(index) else { return };
        let state = stream.side_mut(side);
        if let Some(ice) = &mut protect.protection.ice {
            state.admit_candidates(ice, |address| addresses.usable(address));
        }
        let change = state.protect(index, protect);
        session.publish_endpoint(index, side);
        let begins = change.is_none();
        let known = change.and_then(|change| change.agreed);
        if let (Some(keys), Some(session)) = (known, self.session_mut(id)) {
            let shard = session.shard;
            let event = Event::Secured { session: id, stream: index.into(), side, keys };
            self.outputs.push_back(Output::Event { shard, event });
        }
        self.await_keys(now, id, index, side, begins);
        self.changed(now, id);
    }
}
