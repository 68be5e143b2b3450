//! The protection of a side's packets: SRTP with keys from signalling or from a DTLS handshake,
//! and connectivity checks (ICE). `protection.rs` applies it to packets.

use std::net::SocketAddr;

use media_crypto::ice::Agent;
use media_crypto::srtp::Error;
use media_crypto::{Role, dtls};
use media_types::{Ice, Keys, Protection, SrtpKeys};

use super::Protect;
use super::forks::Forks;
use super::handshake::Handshake;
use super::srtp::Srtp;
use crate::ids::Component;
use crate::stats::DropReason;

/// The protection of a side that has keys or uses ICE.
#[derive(Default)]
pub(super) struct Secure {
    pub(super) protection: Protection,
    /// Gives our packets other SSRCs than those of a former sender.
    offset: u32,
    /// The failure of a handshake was reported.
    pub(super) reported: bool,
    pub(super) rtp: Port,
    pub(super) rtcp: Port,
    pub(super) forks: Forks,
    /// The SSRC of the last authentic packet from the endpoint.
    pub(super) heard_ssrc: Option<u32>,
}

/// The SDP comes from another endpoint than the one before.
pub(super) struct PeerChange {
    /// Its keys, if a handshake has agreed on them before.
    pub(super) agreed: Option<Box<SrtpKeys>>,
}

/// The handshake and SRTP state of one port. With keys from signalling or with rtcp-mux, the keys
/// of the RTP port also protect RTCP.
#[derive(Default)]
pub(super) struct Port {
    pub(super) agent: Option<Agent>,
    pub(super) handshake: Handshake,
    /// The peer may begin another handshake, because an offer was answered since the last one.
    pub(super) may_renew: bool,
    pub(super) srtp: Option<Srtp>,
}

impl Secure {
    pub(super) fn port(&self, component: Component) -> &Port {
        match component {
            Component::Rtp => &self.rtp,
            Component::Rtcp => &self.rtcp,
        }
    }

    pub(super) fn port_mut(&mut self, component: Component) -> &mut Port {
        match component {
            Component::Rtp => &mut self.rtp,
            Component::Rtcp => &mut self.rtcp,
        }
    }

    /// A port, and the keys that signalling wants.
    pub(super) fn handshake(&mut self, component: Component) -> (&Keys, &mut Port) {
        let port = match component {
            Component::Rtp => &mut self.rtp,
            Component::Rtcp => &mut self.rtcp,
        };
        (&self.protection.keys, port)
    }

    pub(super) fn has_keys(&self) -> bool {
        self.protection.keys != Keys::None
    }

    /// Applies an offer or answer, and keeps the state of everything that it does not change.
    /// Reports whether it comes from another endpoint than the one before, whose address in SDP was
    /// `address`.
    pub(super) fn update(
        &mut self,
        protect: &Protect,
        address: Option<SocketAddr>,
    ) -> Option<PeerChange> {
        self.offset = protect.offset;
        let new = protect.protection.clone();
        for component in [Component::Rtp, Component::Rtcp] {
            self.port_mut(component).set_ice(component, new.ice.as_ref());
        }
        let former = std::mem::replace(&mut self.protection, new);
        if self.forks.is_other_fork(&former.keys, &self.protection.keys) {
            return self.exchange_fork(former.keys, address);
        }
        match (&former.keys, &self.protection.keys) {
            (Keys::None, Keys::None) => {}
            (Keys::Sdes(former), Keys::Sdes(new)) => {
                if let Some(srtp) = &mut self.rtp.srtp {
                    srtp.update(former, new, self.offset);
                }
            }
            // RFC 8842 §4: a transfer that keeps the certificate keeps the association, which began in
            // another session.
            (Keys::Dtls { theirs: known, .. }, Keys::Dtls { theirs, agreed: Some(keys), .. })
                if self.rtp.srtp.is_none() && known.iter().any(|f| theirs.contains(f)) =>
            {
                let srtp = Srtp::following(keys, self.offset);
                self.begin_with(Some(srtp));
            }
            (Keys::Dtls { role: was, theirs: known, .. }, Keys::Dtls { role, theirs, .. })
                if was == role =>
            {
                let mut same = true;
                for port in [&mut self.rtp, &mut self.rtcp] {
                    same &= port.handshake.expect(known, theirs);
                    port.may_renew = true;
                    port.srtp.iter_mut().for_each(|srtp| srtp.receiver.allow_restart());
                }
                self.reported &= same;
                return (!same).then_some(PeerChange { agreed: None });
            }
            (Keys::Dtls { .. }, Keys::Dtls { .. }) => {
                // The former keys are used until a new handshake is complete.
                self.await_handshake();
            }
            (Keys::None | Keys::Sdes(_) | Keys::Dtls { .. }, new) => {
                let known = match new {
                    Keys::None => None,
                    Keys::Sdes(keys) => Some(keys),
                    Keys::Dtls { agreed, .. } => agreed.as_deref(),
                };
                let srtp = known.map(|keys| Srtp::following(keys, self.offset));
                let awaits = srtp.is_none() && *new != Keys::None;
                self.begin_with(srtp);
                if awaits {
                    self.await_handshake();
                }
            }
        }
        None
    }

    /// Installs keys that need no handshake on this node. The peer may still start a handshake.
    fn begin_with(&mut self, srtp: Option<Srtp>) {
        for port in [&mut self.rtp, &mut self.rtcp] {
            (port.srtp, port.handshake, port.may_renew) = (None, Handshake::Off, true);
        }
        self.rtp.srtp = srtp;
    }

    /// Puts the DTLS and SRTP state of the former fork aside, and restores that of the present
    /// fork, if it has any. `address` is the former fork's address in SDP.
    fn exchange_fork(&mut self, former: Keys, address: Option<SocketAddr>) -> Option<PeerChange> {
        let (Keys::Dtls { theirs: present, .. }, Keys::Dtls { theirs: next, .. }) =
            (former, &self.protection.keys)
        else {
            return None;
        };
        let ports = [&mut self.rtp, &mut self.rtcp];
        let before = ports.map(|port| (std::mem::take(&mut port.handshake), port.srtp.take()));
        let [rtp, rtcp] = self.forks.exchange(present, next, address, before);
        (self.rtp.handshake, self.rtp.srtp) = rtp;
        (self.rtcp.handshake, self.rtcp.srtp) = rtcp;
        self.reported = false;
        Some(PeerChange { agreed: self.forks.agreed() })
    }

    /// The call is answered: no other fork can get it.
    pub(super) fn settle(&mut self) {
        self.forks.settle();
    }

    fn await_handshake(&mut self) {
        self.reported = false;
        for port in [&mut self.rtp, &mut self.rtcp] {
            port.handshake = Handshake::Waiting { early: None };
        }
    }

    /// Sets the keys that a handshake has agreed on.
    pub(super) fn agree(&mut self, component: Component, keys: &SrtpKeys) {
        let offset = match component {
            Component::Rtp => self.offset,
            // The SRTP sender of the RTP port rewrites the SSRCs, so RTCP needs no offset.
            Component::Rtcp => 0,
        };
        if component == Component::Rtp {
            self.forks.agree(keys);
        }
        let port = self.port_mut(component);
        match &mut port.srtp {
            Some(srtp) => {
                srtp.renew_ours(&keys.ours, offset);
                srtp.receiver.renew(&keys.theirs, keys.mki_len);
            }
            None => port.srtp = Some(Srtp::new(keys)),
        }
    }

    /// The keys for a component.
    pub(super) fn srtp(&mut self, component: Component, mux: bool) -> Option<&mut Srtp> {
        let own = component == Component::Rtcp && self.has_rtcp_keys(mux);
        if own { self.rtcp.srtp.as_mut() } else { self.rtp.srtp.as_mut() }
    }

    /// Whether RTCP has keys of its own: from a handshake on the RTCP port (RFC 5764 §4.1).
    pub(super) fn has_rtcp_keys(&self, mux: bool) -> bool {
        !mux && matches!(self.protection.keys, Keys::Dtls { .. })
    }
}

impl Secure {
    /// SDP has another address for the endpoint. Without ICE that needs another handshake (RFC 5763
    /// §6.6), which we begin if we are the client.
    pub(super) fn moved(&mut self, to: Option<SocketAddr>) {
        let is_back = self.forks.is_back(to);
        let is_client = matches!(self.protection.keys, Keys::Dtls { role: Role::Client, .. });
        if self.protection.ice.is_some() || !is_client || is_back {
            return;
        }
        for port in [&mut self.rtp, &mut self.rtcp] {
            if port.handshake.is_over() {
                port.handshake = Handshake::Waiting { early: None };
            }
        }
    }
}

impl Port {
    /// Prepares for another handshake if a record begins one. The former keys are used until it is
    /// complete.
    pub(super) fn renew(&mut self, keys: &Keys, record: &[u8]) {
        let is_server = matches!(keys, Keys::Dtls { role: Role::Server, .. });
        let due = is_server && self.may_renew && self.handshake.is_over();
        if due && dtls::is_client_hello(record) {
            (self.handshake, self.may_renew) = (Handshake::Waiting { early: None }, false);
        }
    }

    fn set_ice(&mut self, component: Component, ice: Option<&Ice>) {
        let Some(ice) = ice else {
            self.agent = None;
            return;
        };
        let agent = self.agent.get_or_insert_with(|| Agent::new(ice.ours.clone(), ice.mode));
        agent.restart(ice.ours.clone());
        let number = match component {
            Component::Rtp => 1,
            Component::Rtcp => 2,
        };
        for peer in &ice.theirs {
            let candidates = peer.candidates.iter().filter(|c| c.component == number);
            agent.peer(&peer.credentials, candidates.map(|c| c.address));
        }
    }
}

impl Secure {
    /// Whether the last RTP packet was a new one, not a possible replay.
    pub(super) fn is_fresh(&self) -> bool {
        self.rtp.srtp.as_ref().is_some_and(|srtp| srtp.receiver.is_fresh())
    }

    /// Whether the last RTP packet was ahead of all earlier ones of its source.
    pub(super) fn is_newest(&self) -> bool {
        self.rtp.srtp.as_ref().is_some_and(|srtp| srtp.receiver.is_newest())
    }

    pub(super) fn open(
        &mut self,
        component: Component,
        mux: bool,
        packet: &mut [u8],
    ) -> Result<usize, DropReason> {
        let srtp = self.srtp(component, mux).ok_or(DropReason::Keys)?;
        let opened = match component {
            Component::Rtp => srtp.receiver.unprotect_rtp(packet),
            Component::Rtcp => srtp.receiver.unprotect_rtcp(packet),
        };
        opened.map_err(reason)
    }
}

pub(super) fn reason(error: Error) -> DropReason {
    match error {
        Error::Malformed => DropReason::Garbage,
        Error::NoSpace => DropReason::Oversize,
        Error::NotAuthentic | Error::Repeated | Error::Exhausted => DropReason::Auth,
    }
}
