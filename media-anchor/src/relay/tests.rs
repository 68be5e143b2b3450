//! Tests of a relay thread's single steps, with sockets on loopback.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use media_types::{Latch, Remote, Side, StreamKind};

use super::*;
use crate::address::Addresses;
use crate::cells::StreamCell;
use crate::config::{Config, Learning, OffloadConfig};
use crate::ids::SessionId;

/// A socket of the test on a free port.
fn socket() -> (UdpSocket, SocketAddr) {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let addr = socket.local_addr().unwrap();
    (socket, addr)
}

/// The messages that open a session with one port pair, for an endpoint behind NAT.
fn open(id: u64, ports: [UdpSocket; 2], cell: &Arc<StreamCell>) -> [Message; 3] {
    let (id, stream, side) = (SessionId(id), 0, Side::A);
    let rtp_addr = ports[0].local_addr().unwrap();
    let [rtp, rtcp] = ports;
    let signalled = SocketAddr::new(IpAddr::from([10, 0, 0, 1]), 4_000);
    let remote = Remote {
        rtp: Some(signalled),
        rtcp: None,
        rtcp_mux: false,
        sends: true,
        receives: true,
        latch: Latch::Force,
    };
    let new = NewSide {
        id,
        stream,
        kind: StreamKind::Audio,
        side,
        rtp: rtp_addr,
        dscp: None,
        taken: false,
        sockets: Sockets::Own { rtp, rtcp },
        cell: cell.clone(),
    };
    [
        Message::Command(Command::Open { id, shard: 0, timeout: None }),
        Message::Bind(Box::new(new)),
        Message::Command(Command::Remote {
            id,
            stream,
            side,
            remote,
            linked: false,
            relearn: true,
        }),
    ]
}

#[test]
fn datagrams_of_an_ended_session_are_not_judged_as_those_of_a_new_one() {
    let mut config = Config::new(Vec::new());
    config.policy.allow_local = true;
    let addresses = Arc::new(Addresses::new(&config, None));
    let engine = Engine::new(addresses, Learning::default(), OffloadConfig::default(), false);
    let mailbox = Arc::new(Mailbox::new().unwrap());
    let totals = Arc::default();
    let mut relay =
        Relay::new(engine, mailbox.clone(), totals, None, Duration::ZERO, None).unwrap();
    let mut events = Events::new(8);
    let mut batch = Batch::new(BATCH);
    let [former, new]: [Arc<StreamCell>; 2] = Default::default();

    let (port, to) = socket();
    open(1, [port, socket().0], &former).into_iter().for_each(|message| mailbox.post(message));
    relay.drain(&mut events, &mut batch, Duration::ZERO);
    let (caller, from) = socket();
    let send = |sequence: u8| {
        let packet = [0x80, 0, 0, sequence, 0, 0, 0, 0, 0, 0, 0, 7, 1, 2, 3, 4];
        caller.send_to(&packet, to).unwrap();
    };
    (1..=3).for_each(send);
    relay.drain(&mut events, &mut batch, Duration::ZERO);
    assert_eq!(former.stats().a.latched, Some(from));

    // The call ends while its caller still sends, and another one begins.
    (4..=9).for_each(send);
    mailbox.post(Message::Command(Command::Close { id: SessionId(1) }));
    open(2, [socket().0, socket().0], &new).into_iter().for_each(|message| mailbox.post(message));
    relay.drain(&mut events, &mut batch, Duration::ZERO);
    assert_eq!(new.stats().a.latched, None);
    assert_eq!(new.stats().a.dropped, [0; DropReason::COUNT]);
}

#[test]
fn consecutive_sessions_spread_over_relay_threads() {
    let mut counts = [0; 4];
    for n in 0..4000 {
        counts[thread_of(SessionId(n), 4)] += 1;
    }
    assert!(counts.iter().all(|n| (900..1100).contains(n)), "{counts:?}");
}
