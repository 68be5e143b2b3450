//! Sessions that are joined inside this node: the SDP of one session points to a media port of
//! another, because a proxy core sent a call back through the SBC, or because a PBX left the media
//! path.
//!
//! A PBX leaves by one re-INVITE to each call, and the second one may come seconds after the first.
//! It relays media meanwhile. So a side that had an endpoint keeps it until the SDPs of both sides
//! point to each other, and returns to it when one of them no longer does.
//!
//! The table contains only such sides, and only signalling uses it. The host's own network carries
//! their packets from port to port.

use std::net::SocketAddr;

use hashbrown::HashMap;
use media_types::{Remote, Side};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use crate::ids::SessionId;

/// Maximum number of sessions that media may pass in a row.
const SESSIONS: usize = 8;

/// One side of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SideId {
    pub(crate) session: SessionId,
    pub(crate) stream: u8,
    pub(crate) side: Side,
}

/// A side whose SDP points to a port of another session.
struct Link {
    to: SocketAddr,
    /// The endpoint in SDP. Its address is `to`.
    named: Remote,
    /// The endpoint that the side had before.
    before: Option<Remote>,
}

impl Link {
    /// The endpoint that the side uses while the other side's SDP does not point back to it.
    /// Without a former endpoint, the side uses the port at once: the other side may point back
    /// later, or belong to an unrelated call, which drops the packets.
    fn alone(&self, side_id: SideId) -> Change {
        let Remote { sends, receives, .. } = self.named;
        match self.before {
            Some(before) => {
                let remote = Remote { sends, receives, ..before };
                Change { side_id, remote, linked: false }
            }
            None => self.joined(side_id),
        }
    }

    fn joined(&self, side_id: SideId) -> Change {
        Change { side_id, remote: self.named, linked: true }
    }
}

/// The endpoint that a side has from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) side_id: SideId,
    pub(crate) remote: Remote,
    /// The endpoint is a port of another session.
    pub(crate) linked: bool,
}

/// The joined sides of all sessions.
#[derive(Default)]
pub(crate) struct Links(Mutex<Table>);

impl Links {
    /// Keep the guard until the relay threads have the changes, so that these arrive in order.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock()
    }
}

/// The methods take `owner`, which returns the side that owns a port.
#[derive(Default)]
pub(crate) struct Table(HashMap<SideId, Link>);

impl Table {
    /// Records that the SDP of `from` points to a port of another session. `before` is the side's
    /// current endpoint, used if the side is not in the table yet. Returns `None`, and changes
    /// nothing, if the media would come back to the same session or pass too many sessions.
    pub(crate) fn connect(
        &mut self,
        from: SideId,
        named: Remote,
        before: Option<Remote>,
        owner: impl Fn(SocketAddr) -> Option<SideId>,
    ) -> Option<SmallVec<Change, 2>> {
        let to = named.rtp?;
        if !self.has_end(from, to, &owner) {
            return None;
        }
        let known = self.0.get(&from).map(|link| (link.to, link.before));
        let before = known.map_or(before, |(_, before)| before);
        let mut changes = SmallVec::new();
        if known.is_some_and(|(port, _)| port != to) {
            changes.extend(self.disconnect(from, &owner));
        }
        let link = Link { to, named, before };
        let alone = link.alone(from);
        let joined = link.joined(from);
        self.0.insert(from, link);
        match self.partner(from, &owner) {
            Some((side_id, partner)) => changes.extend([joined, partner.joined(side_id)]),
            None => changes.push(alone),
        }
        Some(changes)
    }

    /// Records that the SDP of a side no longer points to another session. Returns the change for
    /// the side that it was joined with.
    pub(crate) fn disconnect(
        &mut self,
        from: SideId,
        owner: impl Fn(SocketAddr) -> Option<SideId>,
    ) -> Option<Change> {
        let partner = self.partner(from, owner).map(|(side_id, partner)| partner.alone(side_id));
        self.0.remove(&from);
        partner
    }

    /// The side that the SDP of `from` points to, if that side's SDP points back to `from`.
    fn partner(
        &self,
        from: SideId,
        owner: impl Fn(SocketAddr) -> Option<SideId>,
    ) -> Option<(SideId, &Link)> {
        let side_id = owner(self.0.get(&from)?.to)?;
        let partner = self.0.get(&side_id)?;
        (owner(partner.to) == Some(from)).then_some((side_id, partner))
    }

    /// Whether media from `from` to the port `to` leaves this node in the end.
    fn has_end(
        &self,
        from: SideId,
        to: SocketAddr,
        owner: impl Fn(SocketAddr) -> Option<SideId>,
    ) -> bool {
        let mut next = Some(to);
        for _ in 0..SESSIONS {
            let Some(side_id) = next.and_then(&owner) else { return true };
            if side_id.session == from.session {
                return false;
            }
            let onwards = SideId { side: side_id.side.other(), ..side_id };
            next = self.0.get(&onwards).map(|link| link.to);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use media_types::Latch;

    use super::*;

    fn side_id(session: u64, side: Side) -> SideId {
        SideId { session: SessionId(session), stream: 0, side }
    }

    /// The test port of a side: four ports per session, A first.
    fn port(session: u64, side: Side) -> SocketAddr {
        let nth = u16::try_from(session).unwrap() * 4 + if side == Side::A { 0 } else { 2 };
        SocketAddr::from(([192, 0, 2, 1], 10_000 + nth))
    }

    fn owner(at: SocketAddr) -> Option<SideId> {
        let nth = u64::from(at.port() - 10_000);
        Some(side_id(nth / 4, if nth % 4 == 0 { Side::A } else { Side::B }))
    }

    fn remote(rtp: SocketAddr) -> Remote {
        let (sends, receives) = (true, true);
        Remote { rtp: Some(rtp), rtcp: None, rtcp_mux: false, sends, receives, latch: Latch::Auto }
    }

    fn connect(links: &mut Table, from: (u64, Side), to: (u64, Side)) -> bool {
        links.connect(side_id(from.0, from.1), remote(port(to.0, to.1)), None, owner).is_some()
    }

    #[test]
    fn the_pbx_stays_between_two_calls_until_both_name_each_other() {
        let pbx = |port| remote(([192, 0, 2, 66], port).into());
        let (one, two) = (side_id(1, Side::B), side_id(2, Side::A));
        let (to_one, to_two) = (remote(port(1, Side::B)), remote(port(2, Side::A)));
        let change = |side_id, remote, linked| Change { side_id, remote, linked };
        let mut links = Table::default();
        let half = links.connect(one, to_two, Some(pbx(4_000)), owner).unwrap();
        assert_eq!(half[..], [change(one, pbx(4_000), false)]);
        let held = Remote { sends: false, ..to_two };
        let half = links.connect(one, held, None, owner).unwrap();
        assert!(!half[0].remote.sends, "a hold counts at once");
        links.connect(one, to_two, None, owner).unwrap();
        let both = links.connect(two, to_one, Some(pbx(4_002)), owner).unwrap();
        assert_eq!(both[..], [change(two, to_one, true), change(one, to_two, true)]);
        // The PBX returns, by one re-INVITE after the other.
        let back = links.disconnect(one, owner);
        assert_eq!(back, Some(change(two, pbx(4_002), false)));
        assert_eq!(links.disconnect(two, owner), None);
    }

    #[test]
    fn two_sessions_meet_and_a_row_of_them_passes_media_on() {
        let mut links = Table::default();
        for n in 1..7 {
            assert!(connect(&mut links, (n, Side::B), (n + 1, Side::A)), "{n}");
            assert!(connect(&mut links, (n + 1, Side::A), (n, Side::B)), "{n}");
        }
    }

    #[test]
    fn no_row_is_a_ring_or_without_end() {
        let mut links = Table::default();
        assert!(!connect(&mut links, (1, Side::A), (1, Side::B)), "onto itself");
        assert!(!connect(&mut links, (1, Side::A), (1, Side::A)));
        for n in 1..4 {
            assert!(connect(&mut links, (n, Side::B), (n + 1, Side::A)));
        }
        assert!(!connect(&mut links, (4, Side::B), (1, Side::A)), "round by three others");
        links.disconnect(side_id(2, Side::B), owner);
        assert!(connect(&mut links, (4, Side::B), (1, Side::A)), "open again");
        links = Table::default();
        let row = (1..20).rev().map(|n| connect(&mut links, (n, Side::B), (n + 1, Side::A)));
        assert_eq!(row.filter(|connected| *connected).count(), 17, "each run is bounded");
    }
}
