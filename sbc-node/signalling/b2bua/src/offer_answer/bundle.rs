//! BUNDLE on a leg with DTLS (RFC 9143): the group in our SDP, and the relay's terms for it.
//!
//! The group follows from the two SDPs of a leg, so the record of a call needs nothing further. Each stream
//! keeps its own ports in the relay, but the group uses only those of its first stream, the *tagged* one.
//! If we decline the stream that the peer has tagged, our SDP may keep a *placeholder* for it (see
//! `Negotiation::draft`). A placeholder has no ports in the relay, and the next stream counts as tagged here.

use bytes::Bytes;
use media_types::{Bundle, Protection};
use smallvec::SmallVec;

use super::encryption::LegSdp;
use super::media::Media;
use super::passing::{Rewrite, Securities};
use super::video;
use crate::call::{Leg, Negotiation};
use crate::env::Cx;
use crate::media::{Local, Side};
use crate::sdp::{Group, Scheme, Sdp, Security, Setup, StreamAnchor};

/// The most sources of a stream that are taken from SDP.
const SSRCS_MAX: usize = 16;

/// The SDPs in force on a leg, unless ours plainly has no group. Most calls are spared their parsing.
fn with_group(leg: &Negotiation) -> Option<LegSdp<'_>> {
    let in_force = leg.in_force();
    let has_group = |ours: &Bytes| memchr::memmem::find(ours, b"a=group:BUNDLE").is_some();
    in_force.0.is_some_and(has_group).then(|| LegSdp::of(in_force))
}

/// The group that is in force on a leg.
pub(crate) fn group_of(leg: &Negotiation) -> Group {
    with_group(leg).map(|sdps| sdps.group().clone()).unwrap_or_default()
}

/// The stream that has the transport of a leg's group.
pub(super) fn transport_of(leg: &Leg) -> Option<usize> {
    group_of(&leg.sdp).first().copied()
}

/// The stream whose ports and keys stream `index` uses.
pub(crate) fn transport(protection: &Protection, index: usize) -> usize {
    protection.bundle.as_ref().map_or(index, |bundle| bundle.transport.into())
}

/// The relay's terms for stream `index` of a leg; `None` unless it is bundled.
pub(super) fn terms(leg: &LegSdp<'_>, index: usize) -> Option<Box<Bundle>> {
    let group = leg.group();
    if !group.contains(&index) {
        return None;
    }
    let (ours, theirs) = leg.stream(index)?;
    let mut ssrcs: SmallVec<_, _> = theirs.ssrcs().collect();
    ssrcs.dedup();
    ssrcs.truncate(SSRCS_MAX);
    let ids = [leg.ours()?.mid_extension(ours), leg.theirs()?.mid_extension(theirs)];
    Some(Box::new(Bundle {
        transport: u8::try_from(*group.first()?).ok()?,
        mid: ours.mid()?.into(),
        mid_extension: ids[0].and(ids[1]),
        payload_types: ours.codecs().iter().map(|codec| codec.payload).collect(),
        ssrcs,
    }))
}

impl Media {
    /// The ports of the group that is in force on a leg.
    pub(super) fn group_ports(&self, side: Side, leg: &Leg) -> Option<StreamAnchor> {
        let Local { rtp, rtcp } = self.streams.get(transport_of(leg)?)?.of(side).local?;
        Some(StreamAnchor::Relay { rtp, rtcp })
    }

    /// Gives the tagged stream of a leg the ports that our SDP names for it. They are still with another stream
    /// after an offer has removed that one, or has tagged a new one (RFC 9143 §7.5.3).
    pub(super) fn place_transport(&mut self, cx: &mut Cx<'_>, side: Side, leg: &Leg) -> Option<()> {
        let sdps = with_group(&leg.sdp)?;
        let tagged = *sdps.group().first()?;
        let named = sdps.ours()?.stream(tagged)?.rtp?;
        let holder = self
            .streams
            .iter()
            .position(|it| it.of(side).local.is_some_and(|it| it.rtp == named))?;
        let [from, to] = self.streams.get_disjoint_mut([holder, tagged]).ok()?;
        to.of(side).local?;
        match cx.anchor.swap_transport(self.id, [holder, tagged], side) {
            Ok(()) => from.side(side).swap_transport(to.side(side)),
            Err(_) => cx.env.stats.media_errors += 1,
        }
        Some(())
    }
}

/// The ports and the protection of our next SDP on a leg, with its group.
pub(crate) struct Layout<'l> {
    anchors: SmallVec<StreamAnchor, 2>,
    securities: Securities,
    group: Group,
    /// The group in the SDP before we rewrite it.
    written_group: Group,
    leg: &'l Negotiation,
}

impl<'l> Layout<'l> {
    pub(crate) fn new(sdp: &Sdp<'_>, rewrite: &Rewrite, leg: &'l Negotiation) -> Layout<'l> {
        let anchors = rewrite.anchors.clone();
        let securities = rewrite.securities.clone();
        let written_group = if securities.is_empty() { Group::new() } else { sdp.group() };
        let mut layout = Layout { anchors, securities, group: Group::new(), written_group, leg };
        let is_on = |index: &usize| {
            layout.security(*index).is_some_and(|security| security.scheme == Scheme::Dtls)
                && sdp.media().get(*index).is_some_and(|media| media.port() != 0)
                && layout.anchors.get(*index).is_some_and(|anchor| *anchor != StreamAnchor::Off)
        };
        let streams: Group = (0..layout.securities.len()).filter(is_on).collect();
        let Some(first) = streams.first().and_then(|index| layout.security(*index)) else {
            return layout;
        };
        let former = LegSdp::of(leg.in_force());
        let established = former.group();
        // RFC 5763 §5: only an offer has `a=setup:actpass`. An answer groups the streams in the order of the
        // peer's offer.
        if first.setup == Some(Setup::ActPass) {
            layout.offer(sdp, &streams, &former, established);
            // RFC 9143 §7.2: the first offer has ports for each stream, because the peer may decline the group.
            if established.is_empty() {
                return layout;
            }
        } else {
            let rank = |index: &usize| layout.security(*index)?.bundle_rank;
            let mut group: Group =
                streams.iter().copied().filter(|index| rank(index).is_some()).collect();
            group.sort_by_key(rank);
            layout.group = group;
        }
        layout.share_transport(rewrite.transport, &former, established);
        layout
    }

    pub(crate) fn anchors(&self) -> &[StreamAnchor] {
        &self.anchors
    }

    /// Writes the protection and the group. Call it after [`Sdp::anchor`].
    pub(crate) fn secure(&self, sdp: &mut Sdp<'_>) {
        if self.securities.iter().all(Option::is_none) {
            return;
        }
        sdp.secure(&self.securities, &self.anchors);
        sdp.set_group(&self.group);
        // Transport-wide feedback numbers the packets of a whole transport. A peer with a port for each
        // stream would report the other streams' packets as lost, and would misread reports on a group.
        for index in 0..sdp.media().len() {
            if self.group.contains(&index) != self.written_group.contains(&index) {
                sdp.remove_transport_feedback(index);
            }
        }
        video::make_numbers_unique(sdp, &self.group, self.leg);
        if sdp.media().iter().all(|media| media.port() != 0) {
            return;
        }
        // A declined stream keeps the name under which the peer knows it.
        let known = LegSdp::new(self.leg);
        for (index, media) in
            sdp.media_mut().iter_mut().enumerate().filter(|(_, it)| it.port() == 0)
        {
            let mut former = known
                .theirs()
                .into_iter()
                .chain(known.ours())
                .filter_map(|it| it.media().get(index));
            if let Some(former) = former.find(|former| former.kind() == media.kind()) {
                media.name_as(former);
            }
        }
    }

    fn security(&self, index: usize) -> Option<&Security> {
        self.securities.get(index)?.as_deref()
    }

    /// Chooses the group of an offer, and names its new streams.
    fn offer(
        &mut self,
        sdp: &Sdp<'_>,
        streams: &[usize],
        former: &LegSdp<'_>,
        established: &[usize],
    ) {
        // For the peer, a stream with a placeholder has never ended: it keeps its MID and stays tagged.
        let is_running = |index: &usize| {
            former
                .stream(*index)
                .is_some_and(|(ours, theirs)| ours.has_transport() && theirs.has_transport())
        };
        let new: Group = streams.iter().copied().filter(|index| !is_running(index)).collect();
        // Streams that already run outside a group show that the peer has declined BUNDLE.
        let has_declined_group = established.is_empty() && new.len() < streams.len();
        if !has_declined_group {
            self.group =
                streams.iter().copied().filter(|index| former.has_placeholder(*index)).collect();
            self.group.extend(established.iter().copied().filter(|index| streams.contains(index)));
            self.group.extend_from_slice_copy(&new);
        }
        let agreed_id = established.first().and_then(|index| former.local(*index)?.mid_extension);
        let id = agreed_id.or_else(|| sdp.free_extension_id());
        // RFC 8829 §5.2.2: a new stream has a new MID, also in the place of one that has ended.
        let named = former
            .theirs()
            .into_iter()
            .flat_map(Sdp::media)
            .chain(former.ours().into_iter().flat_map(Sdp::media));
        let highest = named.filter_map(|media| media.mid()?.parse::<u32>().ok()).max();
        let mut mids =
            (highest.map_or(0, |highest| u64::from(highest) + 1)..).map(|mid| mid.to_string());
        for index in streams {
            let Some(Some(security)) = self.securities.get_mut(*index) else { continue };
            security.mid_extension = if self.group.contains(index) { id } else { None };
            if new.contains(index) && self.leg.is_agreed() {
                security.mid = mids.next().map(Box::from);
            }
        }
    }

    /// Gives all streams of the group the same ports, ICE credentials and DTLS role (RFC 9143 §7.3, §7.5).
    fn share_transport(
        &mut self,
        ports: Option<StreamAnchor>,
        former: &LegSdp<'_>,
        established: &[usize],
    ) -> Option<()> {
        let tagged = *self.group.first()?;
        let ports = ports.or(self.anchors.get(tagged).copied())?;
        let survivor = self.group.iter().find(|index| established.contains(index));
        let mut shared = self.security(*survivor.unwrap_or(&tagged))?.clone();
        // The transport outlasts even an offer that replaces all of its streams.
        if let (None, Some(former)) =
            (survivor, established.first().and_then(|it| former.local(*it)))
        {
            shared.ice = former.ice;
        }
        for index in &self.group {
            *self.anchors.get_mut(*index)? = ports;
            let own = self.securities.get_mut(*index)?.as_deref_mut()?;
            own.ice.clone_from(&shared.ice);
            own.setup = shared.setup;
            own.rtcp_mux = shared.rtcp_mux;
            own.rtcp_fallback = false;
        }
        Some(())
    }
}
