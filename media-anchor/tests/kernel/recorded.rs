//! Tests of the eBPF relay's handling of audio (MOS, copies for recordings), and of recording to a
//! full disk.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

use media_anchor::kernel::KernelMode;
use media_anchor::offload::{self, Flow, FlowChange, UserspaceReason};
use media_anchor::{Event, Processing, Side, StreamKind};
use media_types::{RecordedFile, RecordingFault, RecordingFile, Tap};
use nix::sched::{CloneFlags, unshare};
use sbc_kit::scaled;

use crate::anchored::{Bench, ID, PATIENCE};
use crate::call::{Call, apply, count, opened};
use crate::netns::{Net, available};

/// An RTP packet of A-law whose payload repeats one byte.
fn packet(sequence: u16, timestamp: u32, byte: u8, len: usize) -> Vec<u8> {
    let mut data = vec![0x80, 8];
    data.extend(sequence.to_be_bytes());
    data.extend(timestamp.to_be_bytes());
    data.extend([0, 0, 0, 7]);
    data.resize(len, byte);
    data
}

impl Bench {
    fn recording(backend: KernelMode, test: &str, directory: &Path) -> Option<Bench> {
        let (ips, peers) = (["10.1.0.1", "10.2.0.1"], ["10.1.0.2:5000", "10.2.0.2:6000"]);
        let mut bench = Bench::with(StreamKind::Audio, backend, test, ips, peers, Some(directory))?;
        let file = Some(RecordingFile { name: "a.wav".into(), paused: false });
        let processing =
            Processing { tap: Tap { file, ..Tap::default() }, ..Processing::default() };
        for side in Side::BOTH {
            bench.handle.process(ID, 0, side, &processing).expect("takes it");
        }
        Some(bench)
    }

    /// Both endpoints send for 20 ms, in step with the clock: A bytes of `byte`, B of the next one.
    fn talk(&mut self, began: Instant, byte: u8) {
        self.sequence += 1;
        let ticks = u32::try_from(began.elapsed().as_millis() / 20 * 160).expect("fits");
        self.exchange_of(&[byte, byte + 1].map(|byte| packet(self.sequence, ticks, byte, 172)));
        std::thread::sleep(Duration::from_millis(20));
    }

    fn event<T>(&self, pick: impl FnMut(Event) -> Option<T>) -> T {
        let mut events = std::iter::from_fn(|| self.events.recv_timeout(scaled(PATIENCE)).ok());
        events.find_map(pick).expect("the event comes")
    }

    fn finish(&mut self) -> Box<RecordedFile> {
        self.handle.close(ID);
        self.event(|event| match event {
            Event::Recorded { file, .. } => Some(file),
            _ => None,
        })
    }
}

#[test]
fn ebpf_counts_gaps_and_copies_the_packets_of_recorded_flows() {
    if !available("gaps and copies") {
        return;
    }
    let net = Net::new();
    let Some((mut offload, _)) = net.sbc.run(|| opened(KernelMode::Ebpf, "gaps and copies")) else {
        return;
    };
    let copies = offload.copies().expect("eBPF copies");
    for call in [Call::v4(&net, 1), Call::v6(&net, 2)] {
        let [from_a, from_b] = call.flows();
        let changes = [Flow { tap: Some(77), ..from_a }, from_b].map(FlowChange::Install);
        net.sbc.run(|| apply(offload.as_mut(), &changes));
        let before = Instant::now();
        // Two are lost, one is late, and then the sender begins again.
        let numbers = [65_533, 65_534, 0, 3, 2, 4, 40_000, 40_001];
        let lengths = [12, 172, 176, 177, 512, 513, 1_400, 172];
        let sent = std::iter::zip(numbers, lengths).map(|(n, len)| packet(n, 0, 0x55, len));
        let sent: Vec<Vec<u8>> = sent.collect();
        let report = [0x80, 201, 0, 2, 0, 0, 0, 7, 0, 0, 0, 7];
        for packet in &sent {
            assert_eq!(call.a_to_b(packet).0, *packet);
            call.a_to_b(&report);
            call.a_to_b(b"no RTP");
            call.b_to_a(packet);
        }
        assert_eq!(count(offload.as_mut(), from_a.id).lost, 2);
        let mut copied = Vec::new();
        copies.drain(&mut |copy| {
            assert!(copy.tap == 77 && !copy.follows_gap);
            assert!(copy.at + Duration::from_millis(1) >= before);
            copied.push(copy.packet.to_vec());
        });
        assert_eq!(copied, sent);
    }
}

#[test]
fn ebpf_follows_the_jitter_and_marks_what_a_full_ring_has_missed() {
    if !available("jitter and a full ring") {
        return;
    }
    let net = Net::new();
    let opened = net.sbc.run(|| opened(KernelMode::Ebpf, "jitter and a full ring"));
    let Some((mut offload, _)) = opened else { return };
    let call = Call::v4(&net, 1);
    let flow = Flow { tap: Some(2), ..call.flows()[0] };
    net.sbc.run(|| apply(offload.as_mut(), &[FlowChange::Install(flow)]));
    // The timestamps go to and fro by 200 ms, which is far more than this machine adds.
    let send = |n: u16| call.a_to_b(&packet(n, u32::from(n % 2) * 1_600, 0x55, 600));
    (0..4_200).for_each(|n| drop(send(n)));
    let counters = count(offload.as_mut(), flow.id);
    assert!((150_000..250_000).contains(&counters.jitter_us), "{counters:?}");
    let copies = offload.copies().expect("eBPF copies");
    let mut gaps = Vec::new();
    copies.drain(&mut |copy| gaps.push(copy.follows_gap));
    assert!((4_000..4_200).contains(&gaps.len()) && !gaps.contains(&true));
    gaps.clear();
    (4_200..4_202).for_each(|n| drop(send(n)));
    copies.drain(&mut |copy| gaps.push(copy.follows_gap));
    assert_eq!(gaps, [true, false]);
}

#[test]
fn a_call_in_the_kernel_has_a_mos_without_rtcp() {
    let Some(mut bench) = Bench::v4(KernelMode::Ebpf, "a score without RTCP") else { return };
    bench.until_in_kernel();
    let lost_before = bench.handle.stats(ID)[0].a.lost;
    for _ in 0..100 {
        // The endpoints share one count, so each of them leaves out every second number.
        bench.exchange();
    }
    bench.handle.close(ID);
    let last = bench.event(|event| match event {
        Event::Final { streams, .. } => Some(streams[0].a),
        _ => None,
    });
    assert!(last.kernel_packets >= 100 && last.lost >= lost_before + 99, "{last:?}");
    let quality = last.quality.expect("a score");
    assert!((4_800..=5_000).contains(&quality.worst.loss) && quality.mean.0 < 250, "{quality:?}");
}

#[test]
fn a_call_is_recorded_in_ebpf_and_leaves_nftables_for_it() {
    use offload::Path::{Kernel, Userspace};
    for (backend, path) in
        [(KernelMode::Ebpf, Kernel), (KernelMode::Nftables, Userspace(UserspaceReason::Tap))]
    {
        let directory = tempfile::tempdir().expect("a directory");
        let Some(mut bench) = Bench::recording(backend, "recorded", directory.path()) else {
            return;
        };
        let began = Instant::now();
        while bench.paths() != [path; 2] {
            assert!(began.elapsed() < scaled(PATIENCE), "stays: {:?}", bench.paths());
            bench.talk(began, 0x10);
        }
        (0..25).for_each(|_| bench.talk(began, 0x20));
        assert_eq!(bench.paths(), [path; 2]);
        let file = bench.finish();
        assert!(file.digest.is_ok() && file.gaps.is_empty(), "{file:?}");
        // Without formats the file is in µ-law.
        let mut expected = [0x20, 0x21];
        let (from, to) = (media_types::AudioCodec::Pcma, media_types::AudioCodec::Pcmu);
        assert!(media_dsp::change_law(from, to, &mut expected));
        let wav = std::fs::read(directory.path().join("a.wav")).expect("has its name");
        for (channel, expected) in expected.into_iter().enumerate() {
            let samples = wav.iter().skip(channel).step_by(2).filter(|s| **s == expected).count();
            assert!((10 * 160..26 * 160).contains(&samples), "{backend:?}: {samples} samples");
        }
    }
}

/// Mounts a file system of 256 kB that only this thread and those that it starts see.
fn mount_small(directory: &Path) {
    unshare(CloneFlags::CLONE_NEWNS).expect("a mount namespace");
    let target = CString::new(directory.as_os_str().as_bytes()).expect("a path");
    let (none, private) = (std::ptr::null(), libc::MS_REC | libc::MS_PRIVATE);
    // SAFETY: the strings outlive the call, and a change of propagation needs no others.
    let result = unsafe { libc::mount(none, c"/".as_ptr(), none, private, std::ptr::null()) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    let (tmpfs, size) = (c"tmpfs".as_ptr(), c"size=256k".as_ptr());
    // SAFETY: all strings end in 0 and outlive the call.
    let result = unsafe { libc::mount(tmpfs, target.as_ptr(), tmpfs, 0, size.cast()) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
}

#[test]
fn a_full_disk_is_named_and_the_call_goes_on() {
    if !available("a full disk") {
        return;
    }
    let directory = tempfile::tempdir().expect("a directory");
    let test = || {
        mount_small(directory.path());
        let Some(mut bench) = Bench::recording(KernelMode::Ebpf, "full disk", directory.path())
        else {
            return;
        };
        let began = Instant::now();
        let part = directory.path().join("a.wav.part");
        while !part.metadata().is_ok_and(|file| file.len() > 100) {
            assert!(began.elapsed() < scaled(PATIENCE), "nothing is written");
            bench.talk(began, 0x10);
        }
        std::fs::write(directory.path().join("other"), vec![1; 256 << 10]).expect_err("is full");
        let fault = bench.event(|event| match event {
            Event::RecordingLost { fault, .. } => Some(fault),
            _ => None,
        });
        assert_eq!(fault, RecordingFault::DiskFull);
        assert!(!bench.handle.can_record());
        bench.talk(began, 0x10);
        let file = bench.finish();
        assert_eq!(file.gaps.last().and_then(|gap| gap.fault), Some(fault), "{file:?}");
        let totals = bench.anchor.totals().services;
        assert!(totals.recording_fault == Some(fault) && totals.dropped_audio_ms > 0, "{totals:?}");
    };
    std::thread::scope(|scope| drop(scope.spawn(test)));
}
