//! The token that leads the failure of a transmission back to its transaction.

use crate::net::SendToken;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Server,
}

const OURS: u64 = 1 << 63;
const SERVER: u64 = 1 << 62;
/// The bits of a generation that fit into a token, below the mark of a proxy.
const GENERATION: u32 = 0x1fff_ffff;

/// The [`SendToken`] of a transaction. Bit 63 is set in all tokens of the layer; no other part of
/// the core may set it.
pub(super) fn seal_token(side: Side, index: u32, generation: u32) -> SendToken {
    let side = match side {
        Side::Client => 0,
        Side::Server => SERVER,
    };
    SendToken(OURS | side | u64::from(generation & GENERATION) << 32 | u64::from(index))
}

pub(super) fn open_token(SendToken(token): SendToken) -> Option<(Side, u32, u32)> {
    if token & OURS == 0 {
        return None;
    }
    let side = if token & SERVER == 0 { Side::Client } else { Side::Server };
    let index = u32::try_from(token & u64::from(u32::MAX)).ok()?;
    let generation = u32::try_from(token >> 32 & u64::from(GENERATION)).ok()?;
    Some((side, index, generation))
}

/// Whether the generation in a token matches that of a transaction.
pub(super) fn same_generation(token: u32, transaction: u32) -> bool {
    token == transaction & GENERATION
}
