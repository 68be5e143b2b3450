//! Services and changes of the phones in random order, on a faulty network. The strict receivers check
//! the source all the time, the SBC's own RTCP must describe it, and at the end each phone must hear the
//! other one.

use media_types::{DtmfUse, OwnRtcp, PlayMode, Remote};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Step {
    Announcement,
    Music,
    Digit,
    /// Only G.722 makes packets wait for a missing one.
    Transcoding(AudioFormat),
    Gathering,
    Keepalive,
    /// A gets the SBC's own RTCP until its next service, and at least one report is due.
    Reports,
    Plain(Side),
    /// The phone stops sending, or begins again.
    Mute(Side),
    /// The phone takes another port by an offer. It sends `lag` more packets from the former one.
    Move {
        side: Side,
        lag: u32,
    },
    /// The phone repeats its SDP. A NAT gives it another port `lag` packets later.
    Refresh {
        side: Side,
        lag: u32,
    },
}

#[derive(Clone, Copy, Debug)]
struct Phone {
    /// With `Force`, the phone is behind NAT, and its SDP has a private address.
    latch: Latch,
    /// It begins the call without sending, unless it is behind NAT.
    only_listens: bool,
}

impl Phone {
    const PLAIN: Phone = Phone { latch: Latch::Auto, only_listens: false };

    fn is_behind_nat(self) -> bool {
        self.latch == Latch::Force
    }
}

struct Script {
    call: Call,
    phones: [Phone; 2],
    remotes: [Remote; 2],
    muted: [Option<Talker>; 2],
}

impl Script {
    fn new(seed: u64, phones: [Phone; 2]) -> Script {
        let remotes = Side::BOTH.map(|side| {
            let phone = phones[slot(side)];
            let private = SocketAddr::from(([10, 0, 0, 1], 4_000));
            remote(if phone.is_behind_nat() { private } else { endpoint(side) }, phone.latch)
        });
        let mut call = Call::unsignalled(KernelStats::Packets).on_usual_network(seed);
        call.bench.open();
        let mut script = Script { call, phones, remotes, muted: [None, None] };
        for (side, phone) in Side::BOTH.into_iter().zip(phones) {
            script.signal(side);
            script.call.talk(side, PCMA);
            script.call.process(side, speaking(PCMA));
            if phone.only_listens && !phone.is_behind_nat() {
                script.play(Step::Mute(side));
            }
        }
        script.call.run(200);
        script
    }

    fn signal(&mut self, side: Side) {
        self.call.bench.signal(side, &self.remotes[slot(side)]);
        self.call.collect();
    }

    fn play(&mut self, step: Step) {
        let call = &mut self.call;
        match step {
            Step::Announcement => {
                call.process(Side::A, call.playing(PCMA, "beep", PlayMode::Replace, false));
            }
            Step::Music => call.process(Side::A, call.playing(PCMA, "scale", PlayMode::Fill, true)),
            Step::Digit => call.send_digit(Side::A, '2'),
            Step::Transcoding(to) => call.process(Side::B, transcoding(PCMA, to)),
            Step::Gathering => {
                call.process(Side::B, Processing { dtmf_use: DtmfUse::Collect, ..speaking(PCMA) });
                if call.talkers[slot(Side::B)].is_some() {
                    call.press_event(Side::B, EVENTS, 0);
                }
            }
            Step::Keepalive => {
                let keepalive = Some(Duration::from_millis(200));
                call.process(Side::A, Processing { keepalive, ..speaking(PCMA) });
            }
            Step::Reports => {
                call.process(Side::A, Processing { rtcp: OwnRtcp::Always, ..speaking(PCMA) });
                self.await_report();
            }
            Step::Plain(side) => call.process(side, speaking(PCMA)),
            Step::Mute(side) => {
                std::mem::swap(&mut call.talkers[slot(side)], &mut self.muted[slot(side)]);
            }
            Step::Move { side, lag } => {
                self.remotes[slot(side)].rtp.iter_mut().for_each(next_port);
                self.signal(side);
                self.run(lag);
                next_port(&mut self.call.addresses[slot(side)]);
            }
            Step::Refresh { side, lag } => {
                self.signal(side);
                self.run(lag);
                if self.phones[slot(side)].is_behind_nat() {
                    next_port(&mut self.call.addresses[slot(side)]);
                }
            }
        }
    }

    /// RFC 3550 §6.4.1: a report has the SSRC of the source that its receiver hears, and its time.
    fn await_report(&mut self) {
        self.call.reports[0].clear();
        let began = self.call.bench.now;
        while self.call.reports[0].is_empty() {
            if self.call.bench.now - began > Duration::from_millis(6_100) {
                // These phones send no RTCP, so a NAT has no port for it.
                return assert!(self.phones[0].is_behind_nat(), "A gets no report");
            }
            self.run(1);
        }
        let report = &self.call.reports[0][0];
        let Some(last) = self.call.heard[0].last() else { return };
        let (last, _) = Header::split(last).unwrap();
        assert_eq!(report.word(1), last.ssrc);
        if report.is_of_sender() && self.call.talkers[1].is_some() {
            let ahead = report.word(4).wrapping_sub(last.timestamp).cast_signed();
            assert!(ahead.abs() < 8_000, "the report is {ahead} ticks ahead");
        }
    }

    /// The clock of a muted phone runs on.
    fn run(&mut self, packets: u32) {
        self.call.run(u64::from(packets) * 20);
        for talker in self.muted.iter_mut().flatten() {
            talker.header.timestamp = talker.header.timestamp.wrapping_add(packets * 160);
        }
    }

    /// Ends all services. A phone behind NAT has to send to be found.
    fn finish(mut self) {
        for side in Side::BOTH {
            self.play(Step::Plain(side));
            if self.phones[slot(side)].is_behind_nat() && self.muted[slot(side)].is_some() {
                self.play(Step::Mute(side));
            }
        }
        self.run(200);
        self.call.heard = Default::default();
        self.run(25);
        for side in Side::BOTH {
            let call = &mut self.call;
            if call.talkers[slot(side.other())].is_none() {
                continue;
            }
            assert!(call.heard(side).len() >= 15, "{side:?} hears nothing");
            assert_eq!(call.reached_ports[slot(side)], call.addresses[slot(side)].port());
            let (flow, _) = call.kernel[slot(side.other())].expect("a flow in the kernel");
            assert_eq!(flow.arrives.src, call.addresses[slot(side.other())]);
        }
    }
}

fn next_port(addr: &mut SocketAddr) {
    addr.set_port(addr.port() + 2);
}

/// Plays steps, each for a number of packets.
fn play(seed: u64, phones: [Phone; 2], steps: &[(Step, u32)]) {
    let mut script = Script::new(seed, phones);
    script.call.send_digit(Side::A, '1');
    for &(step, packets) in steps {
        script.play(step);
        script.run(packets);
    }
    script.finish();
}

fn phone() -> impl Strategy<Value = Phone> {
    let latch = select(&[Latch::Auto, Latch::Off, Latch::Force, Latch::ForceOwnHost][..]);
    (latch, prop::bool::weighted(0.2))
        .prop_map(|(latch, only_listens)| Phone { latch, only_listens })
}

/// Half of the steps are so short that packets from before them are still under way.
fn step() -> impl Strategy<Value = (Step, u32)> {
    use Step::{Announcement, Digit, Gathering, Keepalive, Music};
    let side = || select(&Side::BOTH[..]);
    let step = prop_oneof![
        5 => select(&[Announcement, Music, Digit, Gathering, Keepalive][..]),
        2 => select(&[PCMU, G722][..]).prop_map(Step::Transcoding),
        3 => side().prop_map(Step::Plain),
        1 => Just(Step::Reports),
        1 => side().prop_map(Step::Mute),
        1 => (side(), 0..30u32).prop_map(|(side, lag)| Step::Move { side, lag }),
        1 => (side(), 0..30u32).prop_map(|(side, lag)| Step::Refresh { side, lag }),
    ];
    (step, prop_oneof![1..5u32, 5..40u32])
}

#[test]
fn the_kernel_gets_a_source_only_when_the_packets_from_before_its_splice_have_come() {
    let steps =
        [(Step::Digit, 24), (Step::Music, 5), (Step::Announcement, 15), (Step::Plain(Side::A), 1)];
    play(8_563_508_903_534_489_278, [Phone::PLAIN; 2], &steps);
}

#[test]
fn a_late_packet_in_the_kernel_does_not_set_the_source_back() {
    let (beep, plain) = (Step::Announcement, Step::Plain(Side::A));
    play(
        6_393_590_117_758_460_854,
        [Phone::PLAIN; 2],
        &[(beep, 31), (plain, 36), (beep, 39), (beep, 1)],
    );
}

#[test]
fn a_phone_whose_first_packets_are_out_of_order_is_found_at_its_next_port() {
    let behind_nat = Phone { latch: Latch::Force, ..Phone::PLAIN };
    let refresh = Step::Refresh { side: Side::B, lag: 1 };
    play(3_212_741_730_634_010_676, [Phone::PLAIN, behind_nat], &[(refresh, 1)]);
}

proptest! {
    #[test]
    fn services_in_any_order_on_a_faulty_network_give_one_source(
        seed: u64,
        phones in [phone(), phone()],
        steps in vec(step(), 1..14),
    ) {
        play(seed, phones, &steps);
    }
}
