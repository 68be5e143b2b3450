//! The use of ICE on a leg (RFC 8445, RFC 8839).
//!
//! Connectivity checks find the peer's address if both offer and answer have ICE, and at least one
//! of the two agents sends checks. In all other cases media uses the addresses in `c=` and `m=`.

use data_encoding::BASE64;
use media_crypto::ice::{Credentials, Mode, Peer};
use media_types::Ice;
use rand::Rng;

use super::demand::answers_with_key;
use crate::call::Leg;
use crate::env::Cx;
use crate::sdp::{Scheme, Security, Setup};

/// Whether we are an ICE lite agent on a leg, and so send no connectivity checks. This does not
/// change once a session uses ICE.
pub(crate) fn is_lite(cx: &Cx<'_>, leg: &Leg, former: Option<&Security>) -> bool {
    if let Some(former) = former.filter(|former| former.ice.is_some()) {
        return former.lite;
    }
    let interface = cx.env.config.interfaces.get(usize::from(leg.hop.interface.0));
    !leg.trunk.config.full_ice && !interface.is_some_and(|interface| interface.full_ice)
}

/// Whether our answer to a peer's offer of a stream has ICE. `former` is our last SDP.
pub(crate) fn is_answered(
    cx: &Cx<'_>,
    leg: &Leg,
    asked: &Security,
    former: Option<&Security>,
) -> bool {
    if asked.ice.is_none() {
        return false;
    }
    // Two lite agents would wait for each other's checks.
    if asked.lite && is_lite(cx, leg, former) {
        return false;
    }
    // With SDES, ICE is used only where it is configured.
    asked.scheme == Scheme::Dtls || (leg.trunk.config.ice && answers_with_key(leg, asked))
}

/// Whether connectivity checks find the address of a leg's peer, by both SDPs.
pub(crate) fn finds_address(ours: &Security, theirs: &Security) -> bool {
    let both = ours.ice.is_some() && theirs.ice.is_some();
    both && !(ours.lite && theirs.lite)
}

/// The relay's ICE parameters for a leg. `theirs` is `None` before the answer, when checks may come
/// already.
pub(crate) fn of_relay(ours: &Security, theirs: Option<&Security>) -> Option<Ice> {
    let credentials = ours.ice.clone()?;
    if theirs.is_some_and(|theirs| !finds_address(ours, theirs)) {
        return None;
    }
    let mode = if ours.lite {
        Mode::Lite
    } else {
        // The offerer is the controlling agent, and so is any agent whose peer is lite (RFC 8445
        // §6.1.1). The agents resolve a role conflict themselves.
        let we_offer = ours.setup == Some(Setup::ActPass);
        Mode::Full { controls: we_offer || theirs.is_some_and(|theirs| theirs.lite) }
    };
    let peer = theirs.and_then(|theirs| {
        let credentials = theirs.ice.clone()?;
        Some(Peer { credentials, candidates: theirs.candidates.clone() })
    });
    Some(Ice { ours: credentials, theirs: peer.into_iter().collect(), mode })
}

pub(crate) fn new_credentials(cx: &mut Cx<'_>) -> Credentials {
    let mut bytes = [0; 24];
    cx.ids().rng().fill_bytes(&mut bytes);
    let (ufrag, password) = bytes.split_at(6);
    Credentials { ufrag: BASE64.encode(ufrag).into(), password: BASE64.encode(password).into() }
}
