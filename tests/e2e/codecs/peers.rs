//! Real phones whose codecs the SBC transcodes: baresip, PJSIP and Chromium. None of them has
//! G.729, so our softphone takes that side.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use media_types::AudioCodec::{self, G722, G729, Opus, Pcma, Pcmu};
use nix::sys::signal::Signal;
use sbc_tests::baresip::{Baresip, Codec, Phone};
use sbc_tests::bed::V4;
use sbc_tests::net::run;
use sbc_tests::proc::Proc;
use sbc_tests::{can_make_namespaces, skip, wait_for};

use super::dtmf::{DIGITS, Form};
use super::ear::{frames_of, has_tone};
use super::lines::{ANY_CODEC, CALLEE_HZ, CALLER_HZ, Lines, port};
use super::softphone::Softphone;
use super::{LONG, assert_transcoded};
use crate::edge::{Edge, chromium, tone};

/// Starts baresip on a line: outside if it dials, otherwise inside.
fn baresip(lines: &Lines, line: usize, codec: AudioCodec, dial: Option<&str>) -> Baresip {
    let codec = match codec {
        Pcmu => Codec::PCMU,
        Pcma => Codec::PCMA,
        G722 => Codec::G722,
        Opus => Codec::OPUS,
        G729 | AudioCodec::Amr(_) => panic!("no {} in these tests of baresip", codec.name()),
    };
    let (ns, host, user, tone_hz) = match dial {
        Some(_) => ("out", V4.out, "alice", CALLER_HZ),
        None => ("in", V4.inside, "1234", CALLEE_HZ),
    };
    let listen = &format!("{host}:{}", port(line));
    let phone =
        Phone { user, listen, transport: "udp", tone_hz, params: "", dial, quit_after_s: 300 };
    Baresip::start_with(&lines.bed.net.ns(ns), lines.bed.dir.path(), &phone, codec)
}

/// Waits until the recording of a phone has a tone.
#[track_caller]
fn wait_recorded(recording: impl Fn() -> Option<PathBuf>, hz: u32) {
    let mut judged_bytes = 0;
    wait_for(&format!("{hz} Hz in a phone's recording"), LONG, || {
        let file = recording()?;
        // Judging the file is costly, so it has to grow by half first.
        let bytes = file.metadata().ok()?.len();
        if bytes < (judged_bytes * 3 / 2).max(12_000) {
            return None;
        }
        judged_bytes = bytes;
        has_tone(&frames_of(&file), hz).then_some(())
    });
}

fn quit(mut phone: Proc) {
    phone.signal(Signal::SIGTERM);
    phone.wait(LONG);
}

#[test]
fn baresip_is_heard_and_hears_in_each_pair_of_codecs() {
    if !can_make_namespaces("codecs of baresip") {
        return;
    }
    let pairs = [
        [Pcmu, Pcma],
        [Pcmu, G722],
        [Opus, Pcmu],
        [G722, Pcma],
        [Pcma, Opus],
        [G722, Opus],
        [Pcmu, G729],
        [Pcma, G729],
        [G722, G729],
        [Opus, G729],
    ];
    let lines = Lines::new(&[["", ANY_CODEC]; 10]);
    let dial = Some("sip:1234@10.1.0.1");
    for (line, [from, to]) in pairs.into_iter().enumerate() {
        if to == G729 {
            let mut callee = lines.callee(line, to);
            let caller = baresip(&lines, line, from, dial);
            callee.invited();
            callee.answer();
            callee.handset.wait_hears(CALLER_HZ);
            wait_recorded(|| caller.recording(), CALLEE_HZ);
            callee.hang_up();
            callee.hung_up();
        } else {
            let callee = baresip(&lines, line, to, None);
            let caller = baresip(&lines, line, from, dial);
            wait_recorded(|| callee.recording(), CALLER_HZ);
            wait_recorded(|| caller.recording(), CALLEE_HZ);
            quit(caller.proc);
            quit(callee.proc);
        }
        assert_transcoded(&lines.record(line), [from, to]);
    }
    assert_eq!(lines.node().metric("sbc_media_bad_payloads", ""), 0);
    lines.bed.finish();
}

/// The setting of the environment for PJSIP's module, which `tests/scripts/deps.sh` installs.
fn python_path() -> String {
    format!("PYTHONPATH={}", sbc_tests::root().join("target/pypi").display())
}

/// Starts PJSIP with G.722 as the caller of a line. Returns it and its recording.
fn pjsip(lines: &Lines, line: usize) -> (Proc, PathBuf) {
    let dir = lines.bed.dir.path();
    let heard = dir.join(format!("pjsip-{line}.wav"));
    let tone = dir.join("pjsip-tone.wav").display().to_string();
    run("sox", &format!("-n -r 16000 -c 1 -b 16 {tone} synth 60 sine {CALLER_HZ} gain -10"));
    let script = sbc_tests::root().join("tests/peers/pjsua.py");
    let args = [
        &python_path(),
        "PYTHONDONTWRITEBYTECODE=1",
        "python3",
        &script.to_string_lossy(),
        V4.out,
        &port(line).to_string(),
        "sip:1234@10.1.0.1",
        "G722",
        &tone,
        &heard.to_string_lossy(),
    ];
    let ns = lines.bed.net.ns("out");
    (Proc::start(&ns, dir, "pjsip", Path::new("/usr/bin/env"), &args.map(str::to_owned)), heard)
}

#[test]
fn pjsip_with_g722_talks_to_opus_and_its_dtmf_becomes_inband() {
    if !can_make_namespaces("codecs of PJSIP") {
        return;
    }
    let import = [&python_path(), "python3", "-c", "import pjsua2"];
    if !Command::new("env").args(import).output().is_ok_and(|out| out.status.success()) {
        return skip("pjsua2", "not installed: tests/scripts/deps.sh does it");
    }
    let with_tones = format!("{}\ncodecs = {{ transcode = [\"PCMA\"] }}", Form::Tones.setting());
    let lines = Lines::new(&[["", ANY_CODEC], ["", &with_tones]]);

    let callee = baresip(&lines, 0, Opus, None);
    let (caller, heard) = pjsip(&lines, 0);
    wait_recorded(|| callee.recording(), CALLER_HZ);
    wait_recorded(|| Some(heard.clone()), CALLEE_HZ);
    quit(caller);
    assert_transcoded(&lines.record(0), [G722, Opus]);

    let mut gateway = lines.callee(1, Pcma);
    let (caller, _) = pjsip(&lines, 1);
    gateway.invited();
    gateway.answer();
    gateway.handset.wait_hears(CALLER_HZ);
    caller.signal(Signal::SIGUSR1);
    Form::Tones.wait_dtmf(&mut gateway);
    gateway.handset.wait_hears(CALLER_HZ);
    gateway.hang_up();
    gateway.hung_up();
    Form::Tones.assert_dtmf(&gateway, DIGITS);
    lines.bed.finish();
}

/// Chromium offers Opus first, over DTLS-SRTP. The carrier has nothing but plain G.729, so G.711 loses nothing.
#[test]
fn a_browser_with_opus_calls_a_carrier_with_g729() {
    if !can_make_namespaces("codecs of a browser") {
        return;
    }
    let Some(place) = chromium() else { return };
    let edge = Edge::new("masquerade");
    // The carrier's route must come before the one between phones.
    let carrier = "[[trunk]]\nname = \"carrier\"\ninterface = \"access\"\npeers = \"10.1.0.10:5100\"\n\
                   media-security = \"plain\"\ncodecs = { transcode = [\"G729\"] }\n\
                   [[route]]\nsource = \"phones\"\nruri = \"1\"\ntarget = \"carrier\"\n[[route]]";
    let file = edge.node.dir.join("sbc.toml");
    let config = std::fs::read_to_string(&file).expect("the configuration");
    std::fs::write(&file, config.replacen("[[route]]", carrier, 1)).expect("the configuration");
    edge.node.order("config reload");
    let [own, sbc] = ["10.1.0.10:5100", "10.1.0.1:5060"].map(|a| a.parse().expect("an address"));
    let mut carrier = Softphone::new(&edge.net.ns("out"), own, sbc, G729, CALLEE_HZ);
    let tone = format!("PHONE_TONE={}", tone(edge.dir.path(), CALLER_HZ));
    let env = ["PHONE_CALL=1234", &tone];
    let alice = edge.browser(&place, "home", "alice", &env, &["alice", "secret"]);
    alice.wait_output("registered", Duration::from_secs(90));
    carrier.invited();
    carrier.answer();
    alice.wait_output(&format!("hears {CALLEE_HZ} Hz"), LONG);
    carrier.handset.wait_heard(0, CALLER_HZ);
    carrier.hang_up();
    carrier.hung_up();
    alice.wait_output("call ended", LONG);
    quit(alice);
    assert_transcoded(&edge.node.wait_cdrs(1)[0], [Pcmu, G729]);
    assert_eq!(edge.node.metric("sbc_media_bad_payloads", ""), 0);
    edge.node.stop();
}
