//! The contract of every [`Anchor`], as a test. The fake of the core's tests and the relay of the
//! node both run it, so that the fake cannot hide behaviour of the relay.

use super::{
    Anchor, InterfaceId, Latch, Local, MediaError, MediaId, Remote, Side, SideSpec, StreamKind,
    Taken,
};

const ID: MediaId = MediaId(77);

fn remote(rtp: &str) -> Remote {
    let rtp = rtp.parse().ok();
    let sends = true;
    let receives = true;
    Remote { rtp, rtcp: None, rtcp_mux: false, sends, receives, latch: Latch::Auto }
}

/// Goes through the life of a session on interface 0, which has IPv4 and IPv6.
pub(crate) fn keep(anchor: &mut impl Anchor) {
    let spec = |ipv6| SideSpec { interface: InterfaceId(0), ipv6, group: 0 };
    let bind = |anchor: &mut dyn Anchor, kind, side, ipv6| -> Local {
        anchor.bind(ID, 0, kind, side, spec(ipv6)).expect("a free port")
    };
    assert!(anchor.bind(ID, 0, StreamKind::Audio, Side::A, spec(false)).is_err(), "not open");
    anchor.open(ID, None).expect("opens");

    let v4 = bind(anchor, StreamKind::Audio, Side::B, false);
    assert_eq!(v4.rtp.port() % 2, 0, "RFC 3550 §11");
    assert_eq!(bind(anchor, StreamKind::Audio, Side::B, false), v4, "the same spec");
    assert_ne!(bind(anchor, StreamKind::Audio, Side::A, false), v4, "the sides have their own");
    // Fax takes over the ports of audio, and gives them back when it is refused.
    assert_eq!(bind(anchor, StreamKind::Image, Side::B, false), v4, "another kind");
    assert_eq!(bind(anchor, StreamKind::Audio, Side::B, false), v4, "and back");

    // Phones that ring together each have the ports that they were offered.
    let v6 = bind(anchor, StreamKind::Audio, Side::B, true);
    assert!(v6.rtp.is_ipv6() && v4.rtp.is_ipv4());
    assert_eq!(bind(anchor, StreamKind::Audio, Side::B, false), v4);
    assert_eq!(bind(anchor, StreamKind::Audio, Side::B, true), v6);
    anchor.settle(ID);
    assert_eq!(bind(anchor, StreamKind::Audio, Side::B, true), v6, "bound last");
    assert_ne!(bind(anchor, StreamKind::Audio, Side::B, false), v4, "free since the answer");

    // A caller with a forbidden media address is refused before any phone rings, and nothing
    // changes.
    for bad in ["0.0.0.0:4000", "224.0.0.1:4000", "169.254.169.254:80", "[fe80::1]:4000"] {
        let remote = remote(bad);
        let at = bad.parse().expect("an address");
        assert_eq!(anchor.check(ID, &remote), Err(MediaError::Forbidden(at)));
        for (index, side) in [(0, Side::B), (1, Side::A)] {
            let result = anchor.remote(ID, index, side, &remote, true);
            assert_eq!(result, Err(MediaError::Forbidden(at)));
        }
    }
    // The remote address may be set before its side has a port.
    assert_eq!(anchor.remote(ID, 1, Side::A, &remote("192.0.2.44:4000"), true), Ok(()));

    // Media may not go to the other end of the same session: that would be a loop.
    let own = anchor.bind(ID, 0, StreamKind::Audio, Side::A, spec(false)).expect("bound").rtp;
    let looped = remote(&own.to_string());
    assert_eq!(anchor.remote(ID, 0, Side::B, &looped, true), Err(MediaError::Forbidden(own)));

    anchor.drop_stream(ID, 0);
    assert_ne!(bind(anchor, StreamKind::Audio, Side::A, false).rtp, own, "ports rest");
    let kept = bind(anchor, StreamKind::Audio, Side::A, false);
    assert!(!anchor.close(ID).is_empty());
    assert!(anchor.stats(ID).is_empty() && anchor.close(ID).is_empty());

    // After a transfer, the next call goes on at the port that the remaining peer knows.
    let next = MediaId(78);
    anchor.open(next, None).expect("opens");
    let first = anchor.bind(next, 0, StreamKind::Audio, Side::A, spec(false)).expect("a free port");
    let taken = Taken { spec: spec(false), local: kept, latched: None };
    anchor.rebind(next, 0, StreamKind::Audio, Side::A, &taken).expect("the port is free again");
    let again = anchor.bind(next, 0, StreamKind::Audio, Side::A, spec(false));
    assert!(again == Ok(kept) && first != kept);
    anchor.close(next);
}
