//! The client with a real child process. Its own time is virtual.

use std::time::{Duration, Instant};

use media_dsp::Header;
use media_fax::{BadDatagram, Client, GatewayId, Output, Settings, Totals};
use media_types::{AudioCodec, T38};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const SETTINGS: Settings = Settings {
    t38: T38 { max_bit_rate: 14_400, max_datagram: 400 },
    codec: AudioCodec::Pcma,
    packet_ms: 20,
};
/// The indicator of the answer tone, as the first datagram.
const ANSWER_TONE: [u8; 6] = [0, 0, 1, 0x04, 0, 0];

fn client() -> Client {
    Client::new(vec![env!("CARGO_BIN_EXE_fax-gateway").into()]).unwrap()
}

fn wait_for(what: &str, mut is_done: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(60);
    while !is_done() {
        assert!(Instant::now() < end, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Asks a gateway for the answer tone, and waits for it. All other gateways must stay silent.
fn assert_works(client: &mut Client, now: Instant, id: GatewayId) {
    client.udptl(id, &ANSWER_TONE).unwrap();
    wait_for("the answer tone", || {
        while let Some((from, output)) = client.receive(now) {
            if matches!(output, Output::Audio(payload) if payload != [0xd5; 160]) {
                assert_eq!(from, id);
                return true;
            }
        }
        false
    });
}

fn signal(client: &Client, signal: Signal) {
    kill(Pid::from_raw(client.child_id().unwrap().cast_signed()), signal).unwrap();
}

#[test]
fn a_child_without_privileges_serves_the_open_gateways() {
    let now = Instant::now();
    let mut client = client();
    assert_eq!((client.child_id(), client.deadline()), (None, None));
    let [first, second] = [(); 2].map(|()| client.open(now, SETTINGS).unwrap());
    assert_eq!(client.udptl(first, &[0x80, 8, 0]), Err(BadDatagram));
    assert_works(&mut client, now, first);
    client.close(first);
    assert_works(&mut client, now, second);
    assert_eq!(client.totals(), Totals { gateways: 1, crashes: 0, dropped: 0 });

    let process = format!("/proc/{}", client.child_id().unwrap());
    let status = std::fs::read_to_string(format!("{process}/status")).unwrap();
    assert!(status.contains("CapPrm:\t0000000000000000\n"), "{status}");
    assert!(status.contains("NoNewPrivs:\t1\n"), "{status}");
    drop(client);
    assert!(!std::path::Path::new(&process).exists());
}

#[test]
fn a_killed_child_is_replaced_and_its_gateways_begin_afresh() {
    let now = Instant::now();
    let mut client = client();
    let id = client.open(now, SETTINGS).unwrap();
    assert_works(&mut client, now, id);
    signal(&client, Signal::SIGKILL);
    wait_for("the end of the child", || {
        client.maintain(now);
        client.child_id().is_none()
    });
    while client.receive(now).is_some() {}
    client.udptl(id, &ANSWER_TONE).unwrap();

    let later = now + Duration::from_secs(1);
    client.maintain(later);
    assert_works(&mut client, later, id);
    assert_eq!(client.totals(), Totals { gateways: 1, crashes: 1, dropped: 1 });
}

#[test]
fn a_child_that_hangs_blocks_nobody_and_is_replaced() {
    let now = Instant::now();
    let mut client = client();
    let id = client.open(now, SETTINGS).unwrap();
    signal(&client, Signal::SIGSTOP);
    wait_for("the socket to be full", || {
        (0..1_000)
            .for_each(|_| client.audio(id, AudioCodec::Pcma, Header::default(), &[0xd5; 160]));
        client.totals().dropped > 0
    });
    client.maintain(now + Duration::from_secs(4));
    assert_eq!(client.totals().crashes, 0);
    let later = now + Duration::from_secs(5);
    client.maintain(later);
    assert_eq!(client.totals().crashes, 1);
    assert_works(&mut client, later, id);
}

#[test]
fn a_missing_program_is_tried_once_a_second_and_gateways_are_limited() {
    let now = Instant::now();
    let directory = tempfile::tempdir().unwrap();
    let mut client = Client::new(vec![directory.path().join("missing").into()]).unwrap();
    assert_eq!((0..300).filter_map(|_| client.open(now, SETTINGS)).count(), 200);
    (0..8).for_each(|_| client.maintain(client.deadline().unwrap()));
    assert_eq!(client.totals(), Totals { gateways: 200, crashes: 3, dropped: 0 });
}
