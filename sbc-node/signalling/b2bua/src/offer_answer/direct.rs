//! Direct media: our SDP names the other peer in place of the relay.
//!
//! Nothing else changes. The call negotiates as usual and keeps its ports, so `release.rs` can bring the
//! media back for a recording, a prompt or a transfer.

use std::net::IpAddr;

use smallvec::SmallVec;

use super::media::Media;
use super::passing::{Passing, Rewrite, Role};
use super::processing::may_convert;
use super::streams::side_spec;
use crate::call::Leg;
use crate::media::{Remote, Side};
use crate::sdp::{Sdp, StreamAnchor};

/// The endpoint of each stream, as an SDP names it.
pub(super) type Endpoints = SmallVec<StreamAnchor, 2>;

/// The reason why the peers of two legs can reach each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Neighbours {
    Zone,
    /// Both signal from this address. Their SDPs have yet to show that they share a network.
    Nat(IpAddr),
}

impl Neighbours {
    pub(super) fn of(one: &Leg, other: &Leg) -> Option<Neighbours> {
        let [near, far] = [one, other].map(|leg| &leg.trunk.config.direct_media);
        if near.zone.is_some() && near.zone == far.zone {
            return Some(Neighbours::Zone);
        }
        let host = |leg: &Leg| {
            let source = leg.hop.flow.map(|flow| flow.remote.ip());
            source.or(leg.hop.lost).unwrap_or(leg.hop.target.addr.ip())
        };
        let is_one_nat = near.is_for_one_nat && far.is_for_one_nat && host(one) == host(other);
        is_one_nat.then(|| Neighbours::Nat(host(one)))
    }

    /// Whether media passes between these two addresses.
    pub(super) fn connects(self, one: IpAddr, other: IpAddr) -> bool {
        match (self, one, other) {
            (Neighbours::Zone, ..) => one.is_ipv6() == other.is_ipv6(),
            // The subscribers behind a carrier's NAT share its address, but cannot reach each other.
            (Neighbours::Nat(public), IpAddr::V4(a), IpAddr::V4(b)) => {
                a.is_private()
                    && a.octets()[..3] == b.octets()[..3]
                    && ![one, other].contains(&public)
            }
            (Neighbours::Nat(_), ..) => false,
        }
    }
}

/// The one host of all endpoints; `None` if they have none or several.
pub(super) fn host_of(endpoints: &[StreamAnchor]) -> Option<IpAddr> {
    let mut hosts = endpoints.iter().filter_map(|endpoint| match endpoint {
        StreamAnchor::Relay { rtp, .. } => Some(rtp.ip()),
        StreamAnchor::Off => None,
    });
    let first = hosts.next()?;
    hosts.all(|host| host == first).then_some(first)
}

/// The endpoint of a peer; `None` if its SDP has no address, as with ICE or `c=0.0.0.0`.
pub(super) fn endpoint_of(remote: &Remote) -> Option<StreamAnchor> {
    let rtp = remote.rtp.filter(|rtp| !rtp.ip().is_unspecified())?;
    Some(StreamAnchor::Relay { rtp, rtcp: remote.rtcp.unwrap_or(rtp) })
}

impl Media {
    /// Whether the peers may be sending to each other, so that the relay gets no packets.
    pub(crate) fn is_direct(&self) -> bool {
        self.direct.is_on
    }

    /// Our SDP on a leg of another node's call names other addresses than those of its relay.
    pub(crate) fn direct_media_restored(&mut self) {
        self.direct.is_on = true;
    }

    /// Whether the trunks and the services of the call leave the relay nothing to do.
    pub(super) fn may_leave_relay(&self, one: &Leg, other: &Leg) -> bool {
        !may_convert(one, other) && !self.may_be_recorded && self.services.is_none()
    }

    /// The writer's own endpoints, if the reader of its SDP shall send to them. An answer may still show
    /// that the relay is needed, and `release.rs` then corrects both legs.
    pub(super) fn direct_endpoints(
        &mut self,
        sdp: &Sdp<'_>,
        rewrite: &Rewrite,
        p: &Passing<'_>,
    ) -> Option<Endpoints> {
        let neighbours = Neighbours::of(p.writer, p.reader)?;
        let is_first = p.role == Role::Offer && !self.is_renegotiating();
        // In one early dialog, only the relay can follow a further target or a move of either side.
        let begins_direct = neighbours == Neighbours::Zone && !self.has_one_dialog;
        let is_due = if is_first { begins_direct } else { self.direct.is_on };
        let is_for_transfer = p.writer.sdp.is_stand_in() || p.reader.sdp.is_stand_in();
        if !is_due
            || is_for_transfer
            || (p.role == Role::Answer && self.is_relay_offered(p.from, p.writer))
            || !self.may_leave_relay(p.writer, p.reader)
            || rewrite.securities.iter().any(Option::is_some)
        {
            return None;
        }
        let mut endpoints = Endpoints::new();
        for (stream, anchor) in sdp.streams().zip(&rewrite.anchors) {
            endpoints.push(match anchor {
                StreamAnchor::Off => StreamAnchor::Off,
                StreamAnchor::Relay { .. } => {
                    let rtp = stream
                        .rtp
                        .filter(|rtp| !rtp.ip().is_unspecified() && !stream.protocol.is_msrp())?;
                    StreamAnchor::Relay { rtp, rtcp: stream.rtcp.unwrap_or(rtp) }
                }
            });
        }
        let host = host_of(&endpoints).filter(|host| host.is_ipv6() == side_spec(p.reader).ipv6)?;
        // Before its first SDP, only its zone is known of the reader.
        let of_reader = self.peer_endpoints(p.from.other()).and_then(|all| host_of(&all));
        let reader_host = if is_first { host } else { of_reader.unwrap_or(host) };
        if !neighbours.connects(host, reader_host) {
            return None;
        }
        self.direct.is_on = true;
        self.direct.changes = 0;
        Some(endpoints)
    }

    /// Whether our SDP on the leg of a side names the relay.
    fn is_relay_offered(&self, side: Side, leg: &Leg) -> bool {
        let Some(Ok(ours)) = leg.sdp.local().map(|ours| Sdp::parse(ours)) else { return false };
        ours.streams().zip(self.anchors(side)).any(|(stream, anchor)| {
            matches!(anchor, StreamAnchor::Relay { rtp, .. } if stream.rtp == Some(rtp))
        })
    }

    /// The endpoints of a side's peer in the streams that run; `None` if one of them is unknown.
    pub(super) fn peer_endpoints(&self, side: Side) -> Option<Endpoints> {
        let endpoints = self.streams.iter().map(|stream| match &stream.of(side).remote {
            Some(remote) if stream.is_running() => endpoint_of(remote),
            Some(_) | None => Some(StreamAnchor::Off),
        });
        endpoints.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phones_behind_one_nat_are_connected_only_inside_one_private_network() {
        let nat = Neighbours::Nat([203, 0, 113, 7].into());
        let connects = |one: [u8; 4], other: [u8; 4]| nat.connects(one.into(), other.into());
        assert!(connects([192, 168, 1, 20], [192, 168, 1, 21]));
        assert!(!connects([192, 168, 1, 20], [192, 168, 2, 20]));
        assert!(!connects([100, 64, 0, 1], [100, 64, 0, 2]));
        assert!(!connects([203, 0, 113, 7], [203, 0, 113, 7]));
    }
}
