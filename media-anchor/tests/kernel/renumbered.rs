//! Tests of audio whose SSRC, sequence numbers and timestamps change in the kernel.

use std::time::Instant;

use media_anchor::kernel::KernelMode;
use media_anchor::offload::{Flow, FlowChange, Path, UserspaceReason};
use media_anchor::{Processing, Side};
use media_types::{AudioCodec, AudioFormat, Digit, EventFormat, Renumbering};
use sbc_kit::scaled;

use crate::anchored::{Bench, ID, PATIENCE};
use crate::call::{Call, apply, opened, receive, waits};
use crate::frame::Tap;
use crate::netns::{Net, available};

fn packet(ssrc: u32, sequence: u16, timestamp: u32) -> Vec<u8> {
    let header = [&sequence.to_be_bytes()[..], &timestamp.to_be_bytes(), &ssrc.to_be_bytes()];
    [&[0x80, 8][..], &header.concat(), &[0x55; 160]].concat()
}

fn numbers(packet: &[u8]) -> (u32, u16, u32) {
    let word = |at: usize| u32::from_be_bytes(packet[at..at + 4].try_into().expect("four"));
    (word(8), u16::from_be_bytes([packet[2], packet[3]]), word(4))
}

#[test]
fn ebpf_renumbers_one_source_and_leaves_others_and_rtcp_to_userspace() {
    if !available("renumbering") {
        return;
    }
    let net = Net::new();
    let Some((mut offload, _)) = net.sbc.run(|| opened(KernelMode::Ebpf, "renumbering")) else {
        return;
    };
    let by =
        Renumbering { from_ssrc: 7, to_ssrc: 0xdead_beef, sequence: 1_000, timestamp: 1 << 31 };
    let tap = Tap::open(&net.b, "eth0");
    // The device finishes the checksums of the first two calls, and the sender those of the others.
    let calls = [Call::v4(&net, 1), Call::v6(&net, 2), Call::v4(&net, 3), Call::v6(&net, 4)];
    for (call, port) in calls.iter().zip(6_001..) {
        if call.session == 3 {
            net.a.cmd("ethtool", &["-K", "eth0", "tx", "off"]);
        }
        let [from_a, from_b] = call.flows().map(|flow| Flow { leaves_rtcp: true, ..flow });
        let changes = [Flow { renumbering: Some(by), ..from_a }, from_b].map(FlowChange::Install);
        net.sbc.run(|| apply(offload.as_mut(), &changes));
        // Both numbers wrap around, and the last packet is late.
        for (sequence, sent) in [(64_535, 65_535), (64_537, 1), (64_536, 0)] {
            let heard = call.a_to_b(&packet(7, sequence, 0xf000_0000 + u32::from(sequence))).0;
            assert_eq!(heard, packet(by.to_ssrc, sent, 0x7000_0000 + u32::from(sequence)));
            let captured = tap.next_udp(port).expect("captured");
            assert!(captured.checksums_hold, "{captured:?}");
        }
        assert_eq!(call.b_to_a(&packet(9, 5, 6)).0, packet(9, 5, 6));
        assert!(!waits(&call.sa) && !waits(&call.sb), "userspace saw none of it");

        let report = vec![0x80, 201, 0, 1, 0, 0, 0, 7];
        let long_report = [&report[..], &report].concat();
        for (from, to, data) in [
            (&call.a, &call.sa, packet(8, 1, 1)),
            (&call.a, &call.sa, report),
            (&call.b, &call.sb, long_report),
        ] {
            from.send_to(&data, to.local_addr().expect("bound")).expect("send");
            assert_eq!(receive(to).0, data);
        }
        let last = net.sbc.run(|| call.remove(offload.as_mut())).map(|counters| {
            let last = counters.last.expect("audio has passed");
            (last.ssrc, last.sequence, last.timestamp)
        });
        assert_eq!(last, [(by.to_ssrc, 1, 0x7000_0000 + 64_537), (9, 5, 6)]);
    }
}

#[test]
fn ebpf_counts_each_digit_once_and_no_short_audio() {
    if !available("DTMF in eBPF") {
        return;
    }
    let net = Net::new();
    let Some((mut offload, _)) = net.sbc.run(|| opened(KernelMode::Ebpf, "DTMF in eBPF")) else {
        return;
    };
    let call = Call::v4(&net, 1);
    let changes = call.flows().map(FlowChange::Install);
    net.sbc.run(|| apply(offload.as_mut(), &changes));
    for (sequence, timestamp) in (1..).zip([160, 320, 480, 480, 480, 960, 960, 1_120]) {
        call.a_to_b(&packet(7, sequence, timestamp)[..16]);
    }
    let counters = net.sbc.run(|| call.remove(offload.as_mut()));
    assert_eq!(counters.map(|counters| counters.digits), [2, 0]);
}

impl Bench {
    /// Sends the next packet from a side, and returns it as the other one gets it.
    fn say(&mut self, from: Side) -> Vec<u8> {
        let (socket, to, hears) = match from {
            Side::A => (&self.a, self.to[0], &self.b),
            Side::B => (&self.b, self.to[1], &self.a),
        };
        let data = packet(7, self.sequence, u32::from(self.sequence) * 160);
        socket.send_to(&data, to).expect("sends");
        receive(hears).0
    }

    /// Lets `talk` send packets until the path from A is as wanted.
    fn until_path(&mut self, is_wanted: impl Fn(Path) -> bool, mut talk: impl FnMut(&mut Bench)) {
        let deadline = Instant::now() + scaled(PATIENCE);
        while !is_wanted(self.paths()[0]) {
            assert!(Instant::now() < deadline, "stays: {:?}", self.paths());
            talk(self);
        }
    }
}

#[test]
fn a_digit_continues_the_numbers_of_the_kernel_and_ebpf_those_of_the_digit() {
    let renumbering = Path::Userspace(UserspaceReason::Renumber);
    for (backend, path) in [(KernelMode::Ebpf, Path::Kernel), (KernelMode::Nftables, renumbering)] {
        let Some(mut bench) = Bench::v4(backend, "a digit between two flows") else { continue };
        // The digit waits until the kernel has returned the flow, which takes long on a busy machine.
        bench.b.set_read_timeout(Some(PATIENCE)).expect("takes it");
        let formats =
            [AudioFormat { payload_type: 8, codec: AudioCodec::Pcma }].into_iter().collect();
        let events = Some(EventFormat { payload_type: 101, clock_hz: 8_000 });
        let processing = Processing { formats, events, ..Processing::default() };
        bench.handle.process(ID, 0, Side::B, &processing).expect("takes it");
        let next_of_a = |bench: &mut Bench| {
            bench.sequence = bench.sequence.wrapping_add(1);
            numbers(&bench.say(Side::A))
        };
        bench.until_in_kernel();
        (0..50).for_each(|_| bench.exchange());
        let mut heard = next_of_a(&mut bench);

        let digit = Digit::new('5', 60).expect("a digit");
        bench.handle.send_digit(ID, 0, Side::B, digit).expect("takes it");
        let events = [(); 5].map(|()| numbers(&receive(&bench.b).0));
        assert!(events.iter().all(|(ssrc, _, _)| *ssrc == 7), "{events:?}");
        // The estimate for nftables needs packets at their own pace.
        if backend == KernelMode::Ebpf {
            assert_eq!(events[0].1, heard.1.wrapping_add(1));
        }
        bench.until_path(|path| path == renumbering, |bench| drop(bench.say(Side::B)));

        heard = events[4];
        let mut talk = |bench: &mut Bench| {
            let next = next_of_a(bench);
            assert_eq!((next.0, next.1), (7, heard.1.wrapping_add(1)));
            assert!(next.2.wrapping_sub(heard.2).cast_signed() > 0, "{heard:?} {next:?}");
            heard = next;
        };
        bench.until_path(|now| now == path, &mut talk);
        (0..20).for_each(|_| talk(&mut bench));
        assert_eq!(bench.paths()[0], path);
    }
}
