//! Calls with a chat by MSRP (RFC 4975) beside their audio.

use std::net::SocketAddr;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sbc_core::media::{Fingerprint, MediaId, MsrpSide};

use crate::fault::{Checked, ensure, fail};
use crate::media::Leg;
use crate::script::{Feature, RECORDER, Script, name};
use crate::sdp::{Kind, Stream};
use crate::session::{Agreed, CERTIFICATE};
use crate::world::World;

/// The script of a seed among mobile networks, in which most peers chat.
pub(crate) fn script(seed: u64) -> Script {
    let mut script = crate::mobile::script(seed);
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(48));
    for party in &mut script.parties[..RECORDER] {
        party.features.extend(rng.random_ratio(4, 5).then_some(Feature::Chats));
    }
    script
}

/// The stream in an offer or answer of a peer.
pub(crate) fn stream(address: SocketAddr, is_tls: bool) -> Stream {
    let (protocol, scheme) = if is_tls { ("TCP/TLS/MSRP", "msrps") } else { ("TCP/MSRP", "msrp") };
    Stream {
        path: format!("{scheme}://{address}/peer;tcp"),
        fingerprint: is_tls.then(|| Fingerprint::of(CERTIFICATE).to_string()),
        ..Stream::new(Kind::Message, address, protocol)
    }
}

pub(crate) fn has_tls(stream: &Stream) -> bool {
    stream.protocol.contains("TLS")
}

/// The relay's end of a leg's chat, with the session and the place of its stream.
fn end<'w>(
    world: &'w World,
    leg: Leg,
    chat: Agreed<'_>,
) -> Checked<((MediaId, usize), &'w MsrpSide)> {
    let who = name(leg.party);
    for (id, streams) in world.relay.msrp.iter().flatten() {
        for stream in streams {
            let mut sides = stream.sides.iter().flatten();
            let Some(side) = sides.find(|side| side.uri == chat.sbc.path) else { continue };
            let path = side.peer.as_ref().map(|peer| &peer.path);
            ensure!(path == Some(&chat.own.path), "the relay has a wrong path", "{who}: {path:?}");
            ensure!(side.is_tls == has_tls(chat.own), "a chat has TLS at one end", "{who}");
            return Ok(((*id, stream.index), side));
        }
    }
    fail!("the SBC's SDP names a chat that the relay lacks", "{who}: {}", chat.sbc.path);
}

/// Whether both legs have a chat, which the relay must then join. With `is_gated`, it mutes the first leg.
pub(crate) fn check(world: &World, legs: [Leg; 2], is_gated: bool) -> Checked<bool> {
    let [Some(a), Some(b)] = legs.map(|leg| world.stream(leg, Kind::Message)) else {
        return Ok(false);
    };
    let (one, a) = end(world, legs[0], a)?;
    let (other, b) = end(world, legs[1], b)?;
    ensure!(one == other, "the relay does not join the chats");
    ensure!(a.is_muted || !is_gated, "a caller chats before the answer");
    ensure!((is_gated || !a.is_muted) && !b.is_muted, "a chat is muted without a reason");
    Ok(true)
}
