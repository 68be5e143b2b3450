//! A call with audio between two of the test's own phones, with SRTP on the caller's side or without.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::mpsc::{self, TryRecvError};
use std::thread::JoinHandle;
use std::time::Duration;

use data_encoding::BASE64;
use media_crypto::srtp::{GROWTH_MAX, Receiver, Sender};
use media_crypto::{MasterKey, Suite};
use sbc_kit::message::media_of;
use sbc_kit::until;
use sbc_tests::agent::{Agent, Direction};
use sbc_tests::net::socket_in;

use crate::LONG;
use crate::lab::Lab;

const SUITE: Suite = Suite::AesCm128HmacSha1_80;
const HEADER_BYTES: usize = 12;
const PAYLOAD: [u8; 160] = [0xd5; 160];
/// The packets that each party sends at a time.
const BURST: usize = 5;

/// The addresses of one call leg.
#[derive(Clone, Copy)]
pub(crate) struct Leg {
    /// The phone's SIP socket. [`Leg::media`] is derived from it.
    pub(crate) phone: SocketAddr,
    pub(crate) sbc: Ipv4Addr,
}

impl Leg {
    pub(crate) fn media(self) -> SocketAddr {
        SocketAddr::new(self.phone.ip(), 40_000 + 2 * self.phone.port())
    }
}

/// The signalling of both phones during the call.
///
/// An election among the guests is so slow that it counts as an outage. The node then sends silent
/// phones a session refresh, and hangs up without an answer. So a thread answers while the test waits.
struct Signalling {
    /// The thread ends when this is dropped.
    running: mpsc::Sender<()>,
    thread: JoinHandle<[Agent; 2]>,
}

impl Signalling {
    fn start(mut agents: [Agent; 2], legs: [Leg; 2]) -> Signalling {
        let (running, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                for (agent, leg) in agents.iter_mut().zip(legs) {
                    agent.answer_refresh(leg.media(), Duration::from_millis(50));
                }
            }
            agents
        });
        Signalling { running, thread }
    }

    fn stop(self) -> [Agent; 2] {
        drop(self.running);
        self.thread.join().expect("the phones' thread")
    }
}

fn agent(lab: &Lab, name: &'static str, leg: Leg) -> Agent {
    let sbc = SocketAddr::from((leg.sbc, 5060));
    Agent::new(&lab.ns, name, &leg.phone.to_string(), sbc).with_patience(LONG)
}

/// The media of one phone.
struct Party {
    socket: UdpSocket,
    to: SocketAddr,
    srtp: Option<(Sender, Receiver)>,
    /// The sequence number of the last packet that it has sent.
    sent: u16,
    /// The highest sequence number that it has received.
    heard: u16,
}

impl Party {
    fn new(lab: &Lab, leg: Leg) -> Party {
        let sbc = SocketAddr::from((leg.sbc, 5060));
        let socket = socket_in(&lab.ns, &leg.media().to_string());
        socket.set_nonblocking(true).expect("non-blocking");
        Party { socket, to: sbc, srtp: None, sent: 0, heard: 0 }
    }

    fn send(&mut self) {
        self.sent += 1;
        let sequence = u32::from(self.sent);
        let mut packet = [0x8008_0000 | sequence, sequence * 160, 9].map(u32::to_be_bytes).concat();
        packet.extend(PAYLOAD);
        let mut length = packet.len();
        if let Some((sender, _)) = &mut self.srtp {
            packet.resize(length + GROWTH_MAX, 0);
            length = sender.protect_rtp(&mut packet, length).expect("encrypts");
        }
        self.socket.send_to(&packet[..length], self.to).expect("sends");
    }

    /// Reads the waiting packets, which must be intact.
    fn listen(&mut self) {
        let mut packet = [0; 2048];
        while let Ok(mut length) = self.socket.recv(&mut packet) {
            if let Some((_, receiver)) = &mut self.srtp {
                length = receiver.unprotect_rtp(&mut packet[..length]).expect("decrypts");
            }
            assert_eq!(packet[HEADER_BYTES..length], PAYLOAD);
            self.heard = self.heard.max(u16::from_be_bytes([packet[2], packet[3]]));
        }
    }
}

pub(crate) struct Call {
    signalling: Signalling,
    parties: [Party; 2],
}

impl Call {
    pub(crate) fn answered(lab: &Lab, [from, to]: [Leg; 2], number: &str, has_srtp: bool) -> Call {
        let [mut caller, mut callee] = [from, to].map(|leg| Party::new(lab, leg));
        let mut caller_sip = agent(lab, "caller", from);
        let mut callee_sip = agent(lab, "callee", to);
        let key = MasterKey::generate(SUITE, |bytes| bytes.fill(7));
        let mut offer = caller_sip.sdp(from.media(), Direction::Both);
        if has_srtp {
            let inline = BASE64.encode(key.expose());
            offer = offer.replace("RTP/AVP", "RTP/SAVP");
            offer += &format!("a=crypto:1 {} inline:{inline}\r\n", SUITE.name());
        }
        caller_sip.invite_with(number, &offer);
        callee.to = callee_sip.answer(to.media(), Direction::Both);
        let answer = caller_sip.answer_to_offer();
        caller.to = media_of(&answer);
        if has_srtp {
            let inline = answer.split("inline:").nth(1).and_then(|rest| rest.get(..40));
            let theirs = BASE64.decode(inline.expect("a key").as_bytes()).expect("base64");
            let theirs = MasterKey::generate(SUITE, |bytes| bytes.copy_from_slice(&theirs));
            caller.srtp = Some((Sender::new(&key), Receiver::new(&theirs, 0)));
        }
        let signalling = Signalling::start([caller_sip, callee_sip], [from, to]);
        let mut call = Call { signalling, parties: [caller, callee] };
        call.is_heard("after the answer");
        call
    }

    /// Waits until packets that are sent from now on arrive in both directions.
    #[track_caller]
    pub(crate) fn is_heard(&mut self, when: &str) {
        // Both parties send equally many packets.
        let sent_before = self.parties[0].sent;
        until(&format!("audio {when}"), LONG, || {
            for party in &mut self.parties {
                party.listen();
                (0..BURST).for_each(|_| party.send());
            }
            self.parties.iter().all(|party| party.heard > sent_before)
        });
    }

    /// The caller's BYE must reach the callee, and be answered.
    pub(crate) fn hang_up(self) {
        let [mut caller, mut callee] = self.signalling.stop();
        std::thread::scope(|scope| {
            scope.spawn(|| callee.gone(LONG));
            caller.bye();
        });
    }
}
