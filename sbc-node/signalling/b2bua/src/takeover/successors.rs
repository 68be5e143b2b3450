//! Finds the interfaces and trunks of a record whose names this node does not know: the operator may
//! have renamed or removed them since the call began, or this node may have another file.

use std::borrow::Cow;

use crate::contract::{ReplicatedCall, ReplicatedLeg, ReplicatedStreamSide};
use crate::env::Cx;
use crate::net::{Flow, Interface};

/// A record with the names of this node's configuration.
pub(crate) struct LocalRecord<'a> {
    pub(crate) record: Cow<'a, ReplicatedCall>,
    /// Whether no interface leads to the peer of a leg any more. Such a leg has got an interface that
    /// is good enough to try a BYE.
    pub(crate) is_cut_off: bool,
}

impl<'a> LocalRecord<'a> {
    /// Replaces the names of interfaces and trunks that this node does not know by their successors. The record
    /// is copied only if a name is unknown.
    pub(crate) fn of(cx: &Cx<'_>, record: &'a ReplicatedCall) -> LocalRecord<'a> {
        let attempts = record.early.iter().flat_map(|early| &early.attempts);
        let mut legs = [&record.a, &record.b].into_iter().chain(attempts.map(|a| &a.leg));
        if legs.all(|leg| interface_named(cx, leg).is_some() && has_trunk(cx, leg)) {
            return LocalRecord { record: Cow::Borrowed(record), is_cut_off: false };
        }
        let mut local = record.clone();
        let mut renamed = Vec::new();
        let mut is_cut_off = false;
        for leg in legs_mut(&mut local) {
            let successor = interface_for(cx, leg);
            is_cut_off |= successor.is_none();
            let Some(interface) = successor.or_else(|| any_interface(cx, leg)) else { continue };
            let former = std::mem::replace(&mut leg.interface, interface.name.to_string());
            renamed.push((former, interface));
            if let Some(trunk) = trunk_for(cx, leg, interface) {
                leg.trunk = trunk;
            }
        }
        for side in stream_sides_mut(&mut local) {
            if let Some((_, now)) = renamed.iter().find(|(former, _)| *former == side.interface) {
                side.interface = now.name.to_string();
            }
        }
        let names = |record: &ReplicatedCall| {
            let [a, b] = [&record.a, &record.b];
            format!("{} on {}, {} on {}", a.trunk, a.interface, b.trunk, b.interface)
        };
        tracing::warn!(
            call = %record.id,
            before = names(record),
            now = names(&local),
            "a trunk or interface of an adopted call is not configured here"
        );
        LocalRecord { record: Cow::Owned(local), is_cut_off }
    }
}

/// The legs to the peers. Recorders are left out: a recording goes on without one that is gone.
fn legs_mut(record: &mut ReplicatedCall) -> impl Iterator<Item = &mut ReplicatedLeg> {
    let attempts = record.early.iter_mut().flat_map(|early| &mut early.attempts);
    let tried = attempts.flat_map(|attempt| {
        let forks = attempt.forks.iter_mut().map(|fork| &mut fork.leg);
        [&mut attempt.leg].into_iter().chain(forks)
    });
    [&mut record.a, &mut record.b].into_iter().chain(tried)
}

fn stream_sides_mut(
    record: &mut ReplicatedCall,
) -> impl Iterator<Item = &mut ReplicatedStreamSide> {
    record.streams.iter_mut().flat_map(|stream| [&mut stream.a, &mut stream.b])
}

fn has_trunk(cx: &Cx<'_>, leg: &ReplicatedLeg) -> bool {
    cx.env.routing.table().trunk_of_leg(&leg.trunk).is_some()
}

fn interface_named<'a>(cx: &'a Cx<'_>, leg: &ReplicatedLeg) -> Option<&'a Interface> {
    cx.env.config.interfaces.iter().find(|interface| *interface.name == *leg.interface)
}

/// The interface of a leg: by its name, by the address that the peer knows, or by the leg's trunk.
fn interface_for<'a>(cx: &'a Cx<'_>, leg: &ReplicatedLeg) -> Option<&'a Interface> {
    let interfaces = &cx.env.config.interfaces;
    let listens = |interface: &&Interface| {
        interface.listeners.iter().any(|listener| Some(listener.local) == leg.our_address)
    };
    if let Some(known) = interface_named(cx, leg).or_else(|| interfaces.iter().find(listens)) {
        return Some(known);
    }
    let trunk = cx.env.routing.table().trunk_of_leg(&leg.trunk)?;
    interfaces.get(usize::from(trunk.config.interface.0))
}

/// An interface with the leg's transport and address family, or else the first one.
fn any_interface<'a>(cx: &'a Cx<'_>, leg: &ReplicatedLeg) -> Option<&'a Interface> {
    let interfaces = &cx.env.config.interfaces;
    let can_send = |interface: &&Interface| {
        interface.listeners.iter().any(|listener| {
            let family = leg.next_hop.map(|peer| peer.is_ipv4());
            listener.transport == leg.transport && family == Some(listener.local.is_ipv4())
        })
    };
    interfaces.iter().find(can_send).or(interfaces.first())
}

/// The trunk that has replaced the trunk of a leg: the one to which new calls of its peer belong.
fn trunk_for(cx: &Cx<'_>, leg: &ReplicatedLeg, interface: &Interface) -> Option<String> {
    if has_trunk(cx, leg) {
        return None;
    }
    let remote = leg.next_hop?;
    let local = leg.our_address.unwrap_or(remote);
    let flow =
        Flow { interface: interface.id, transport: leg.transport, local, remote, conn: None };
    let successor = cx.env.routing.identify(&flow)?;
    // A trunk that merely covers the peer of a removed one belongs to somebody else, and is not billed.
    if let Some(removed) = cx.env.routing.table().removed.get(&leg.trunk)
        && (removed.config.peers != successor.config.peers
            || removed.config.sources != successor.config.sources)
    {
        return None;
    }
    Some(successor.name().to_string())
}
