//! A leg in the record of its call, and on the node that takes the call over.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use crate::call::{FlowRecovery, Leg, Negotiation, Peer, PeerPath};
use crate::contract::{ReplicatedCall, ReplicatedLeg, ScreenedAs};
use crate::dialog::Dialog;
use crate::env::Cx;
use crate::invite_dialog::{InviteDialog, OwedAck};
use crate::net::{INTERNAL, InterfaceId, Listener, Target};
use crate::offer_answer::early_offer::offers_early;
use crate::routing::Trunk;
use crate::sip::NameAddr;
use crate::sip::value::FromValue;

pub(super) fn interface_name(cx: &Cx<'_>, id: InterfaceId) -> String {
    let found = cx.env.config.interfaces.get(usize::from(id.0));
    found.map_or_else(String::new, |i| str::to_owned(&i.name))
}

/// Our Contact as the peer of a leg knows it.
fn contact_of(cx: &Cx<'_>, leg: &Leg, listener: Option<&Listener>) -> String {
    if leg.moved {
        return UNANNOUNCED.to_owned();
    }
    let names = listener.and_then(|listener| cx.names(&leg.hop, listener));
    names.map_or_else(String::new, |names| names.contact(leg.dialog.secure).to_owned())
}

/// The placeholder for our Contact in a record while the peer still has the Contact of a former
/// node, or may have another session than the record. The next node sends it a re-INVITE.
pub(super) const UNANNOUNCED: &str = "-";

/// The flags for [`Leg::screened_as`] in `ReplicatedLeg::supported`, above those of [`Peer::bits`].
const WITHHELD: u32 = 1 << 30;
const REPLACED: u32 = 1 << 31;

fn screening_flag(leg: &Leg) -> u32 {
    match leg.screened_as {
        None => 0,
        Some(ScreenedAs::Withheld) => WITHHELD,
        Some(ScreenedAs::Replaced) => REPLACED,
    }
}

/// The trunk may have lost its `caller-id` since the call began. The number is then withheld.
fn restored_screening(record: &ReplicatedLeg, trunk: &Trunk) -> Option<ScreenedAs> {
    match record.supported & (WITHHELD | REPLACED) {
        0 => None,
        REPLACED if trunk.config.caller_id.is_some() => Some(ScreenedAs::Replaced),
        _ => Some(ScreenedAs::Withheld),
    }
}

pub(crate) fn leg_record(cx: &Cx<'_>, leg: &Leg) -> ReplicatedLeg {
    let listener = cx.listener(&leg.hop);
    let (ours, theirs) = leg.sdp.in_force();
    ReplicatedLeg {
        trunk: str::to_owned(&leg.trunk.config.name),
        user: leg.user.clone(),
        interface: interface_name(cx, leg.hop.interface),
        group: leg.group,
        our_address: listener.map(|listener| listener.local),
        contact: contact_of(cx, leg, listener),
        dialog: Dialog::clone(&leg.dialog),
        transport: leg.hop.target.transport,
        next_hop: Some(leg.hop.target.addr),
        connection: leg.by_connection(),
        allow: leg.peer.allow,
        supported: leg.peer.bits() | screening_flag(leg),
        session_timer: leg.dialog.session_record(),
        min_se: leg.dialog.min_se(),
        sdp_session: leg.sdp.session(),
        sdp_version: leg.sdp.version(),
        sdp_local: ours.cloned(),
        sdp_remote: theirs.cloned(),
        sdp_history: Some(leg.sdp.history_record()),
        moving_seq: leg.dialog.moving_seq().or(unseen_ok(cx, leg, leg.dialog.owed_ack())),
        history: leg.history.clone(),
        is_unproven: leg.is_unproven,
    }
}

/// The CSeq of a 2xx that we have not acknowledged yet, if the peer retransmits it to this node's fixed
/// address. The next node never receives that 2xx, so it sends the ACK unprompted. `None` if the 2xx has an
/// offer, which that node could not answer.
pub(crate) fn unseen_ok(cx: &Cx<'_>, leg: &Leg, owed: Option<OwedAck>) -> Option<u32> {
    let owed = owed?;
    let has_offer = owed.needs_answer && !offers_early(cx, leg);
    let is_fixed = leg.group == 0 && cx.listener(&leg.hop)?.local != INTERNAL;
    (is_fixed && !has_offer).then_some(owed.seq)
}

/// Restores a leg from its record; `None` if its interface does not exist here.
pub(crate) fn restored_leg(cx: &Cx<'_>, record: &ReplicatedLeg) -> Option<Leg> {
    let interface = interface_by_name(cx, &record.interface)?;
    let trunk = match cx.env.routing.table().trunk_of_call(&record.trunk) {
        Some(trunk) => trunk.clone(),
        None => Arc::new(Trunk::removed(&record.trunk, interface)),
    };
    let transport = record.transport;
    let unknown = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), transport.default_port());
    let local = expected_at(cx, interface, record);
    let target = Target { local, ..Target::new(transport, record.next_hop.unwrap_or(unknown)) };
    let lost = record.connection.then(|| target.addr.ip());
    let step = cx.env.config.calls.adopt_cseq_step;
    let mut dialog = InviteDialog::restored(&record.dialog, step, record.session_timer, cx.now);
    dialog.raise_min_se(record.min_se);
    dialog.inherit_move(record.moving_seq);
    Some(Leg {
        user: record.user.clone(),
        peer: Peer::from_bits(record.allow, record.supported),
        sdp: Negotiation::restored(record).with_peer_of(&trunk.config),
        group: record.group,
        origin: None,
        history: record.history.clone(),
        is_unproven: record.is_unproven,
        screened_as: restored_screening(record, &trunk),
        recovery: FlowRecovery { last_seq: Some(0), ..FlowRecovery::default() },
        ..Leg::new(trunk, dialog, PeerPath { interface, target, flow: None, lost })
    })
}

/// The address group for the media of a leg. After a transfer, the legs of a call may have belonged to
/// different groups, of which another node may hold one by now.
pub(crate) fn group_here(cx: &Cx<'_>, call: &ReplicatedCall, leg: &ReplicatedLeg) -> u32 {
    if cx.env.config.elsewhere.has(leg.group) { call.group() } else { leg.group }
}

pub(super) fn interface_by_name(cx: &Cx<'_>, name: &str) -> Option<InterfaceId> {
    cx.env.config.interfaces.iter().find(|i| *i.name == *name).map(|i| i.id)
}

/// Whether the Contact that a leg's peer knows points to this node. Records of earlier releases
/// lack the Contact; for them this is `true`, and only the media decides.
pub(crate) fn knows_our_contact(cx: &Cx<'_>, record: &ReplicatedLeg) -> bool {
    let Some(id) = interface_by_name(cx, &record.interface) else { return false };
    // A peer inside the process has ended with the former node, and a re-INVITE makes the next one.
    if record.our_address == Some(INTERNAL) {
        return false;
    }
    record.contact.is_empty() || listener_of(cx, id, record).is_some()
}

/// Our address from which a leg's peer expects requests. If this node has another address than the
/// former node, the listener with the same port is used.
fn expected_at(cx: &Cx<'_>, id: InterfaceId, record: &ReplicatedLeg) -> Option<SocketAddr> {
    let listeners = &cx.env.config.interfaces.get(usize::from(id.0))?.listeners;
    // Several listeners may advertise one name.
    let is_former = |l: &&Listener| {
        l.group != 0 && l.transport == record.transport && Some(l.local) == record.our_address
    };
    if let Some(former) = listeners.iter().find(is_former) {
        return Some(former.local);
    }
    if let Some(listener) = listener_of(cx, id, record) {
        return Some(listener.local);
    }
    let contact = NameAddr::from_value(&record.contact).ok()?;
    let port = contact.uri().ok()?.port()?;
    let same =
        listeners.iter().find(|l| l.transport == record.transport && l.advertise_port == port);
    same.map(|listener| listener.local)
}

/// The listener behind our Contact as a leg's peer knows it.
fn listener_of<'a>(
    cx: &'a Cx<'_>,
    id: InterfaceId,
    record: &ReplicatedLeg,
) -> Option<&'a Listener> {
    let interfaces = &cx.env.config.interfaces;
    interfaces.get(usize::from(id.0))?.listeners.iter().find(|listener| {
        let names = cx.env.config.names(id, listener);
        names.is_some_and(|names| names.contact(record.dialog.secure) == record.contact)
    })
}
