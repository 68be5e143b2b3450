//! Terminates SRTP on a side. A packet is decrypted with the keys of the side that it comes from,
//! and encrypted with those of the side that it goes to, in place. A packet that is not authentic
//! changes nothing.

use std::net::SocketAddr;
use std::time::Instant;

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
    fn protect(&mut self, protect: &Protect) -> Option<PeerChange> {
        let Protection { ice, keys, feedback } = &protect.protection;
        self.feedback = *feedback;
        if ice.is_none() && *keys == Keys::None {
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
        if !checked.unwrap_or_else(|| !keyed || self.latch.may_accept(src, &usable)) {
            return Err(DropReason::Source);
        }
        let len = if keyed { secure.open(Component::Rtp, false, packet)? } else { packet.len() };
        let judgement = match checked {
            Some(_) => Judgement::Accept,
            None => {
                // An authentic packet needs no probation, but may be a late one from a former port.
                let at_once = Learning { window: learning.window, ..NO_PROBATION };
                let learning = if keyed && secure.is_fresh() { &at_once } else { learning };
                self.latch.packet(now, src, ident, learning, usable)
            }
        };
        Ok((len, judgement))
    }

    /// Decrypts an RTCP packet and returns its new length.
    pub(super) fn open_rtcp(&mut self, packet: &mut [u8]) -> Result<usize, DropReason> {
        let mux = self.rtcp_mux();
        let Some(secure) = self.secure.as_mut().filter(|secure| secure.has_keys()) else {
            return Ok(packet.len());
        };
        let len = secure.open(Component::Rtcp, mux, packet)?;
        if let (Some(srtp), Some(packet)) = (&secure.rtp.srtp, packet.get_mut(..len)) {
            srtp.sender.restore_reported(packet);
        }
        Ok(len)
    }

    /// Encrypts the packet in `buffer[..len]` and returns its new length.
    pub(super) fn seal(
        &mut self,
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
            srtp.sender.rename(packet);
        }
        let srtp = secure.srtp(component, mux).ok_or(DropReason::Keys)?;
        let sealed = match component {
            Component::Rtp => srtp.sender.protect_rtp(buffer, len),
            Component::Rtcp => srtp.sender.protect_rtcp(buffer, len),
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
        let Some(stream) = self.session_mut(id).and_then(|s| s.stream_mut(index)) else { return };
        let state = stream.side_mut(side);
        if let Some(ice) = &mut protect.protection.ice {
            state.admit_candidates(ice, |address| addresses.usable(address));
        }
        let change = state.protect(protect);
        let learnt = state.learnt();
        stream.cell.side(side).latched(learnt);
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
