//! AMR and AMR-WB against rtpengine, which has its own payload formats and the codecs of FFmpeg.
//!
//! ```text
//! caller ─ PCMA ─ rtpengine ─ AMR ─ SBC ─ PCMA ─ callee
//! ```

use std::path::Path;

use sbc_tests::rtpengine::Rtpengine;
use sbc_tests::three::{Plan, Three};

use crate::codecs::lines::Call;

/// The name and the clock rate of each codec, and its `octet-align`.
const FORMATS: [(&str, u32, u8); 4] =
    [("AMR", 8_000, 1), ("AMR", 8_000, 0), ("AMR-WB", 16_000, 1), ("AMR-WB", 16_000, 0)];

fn with_transcoding(_: &Path, config: String) -> String {
    let inside = "name = \"inside\"\n";
    config.replacen(inside, &format!("{inside}codecs = {{ transcode = [\"PCMA\"] }}\n"), 1)
}

fn connect(
    three: &Three,
    gateway: &mut Rtpengine,
    (name, clock_hz, aligned): (&str, u32, u8),
) -> Call {
    // The port of the caller makes its Call-ID.
    let port =
        5_100 + u16::try_from(clock_hz / 1_000).expect("a small number") + 4 * u16::from(aligned);
    let mut call = super::phones(three, port);
    let id = format!("{name}-{aligned}");
    let flags = format!(
        "codec-mask-all codec-transcode-{name}/{clock_hz}/1///octet-align--{aligned};mode-set--1,2"
    );
    let dialog = [("call-id", &*id), ("from-tag", "a"), ("ICE", "remove")];
    call.caller.call_through("1234", |offer| {
        gateway.translate("offer", offer, &[&dialog[..], &[("flags", &flags)]].concat())
    });
    call.callee.invited();
    call.callee.answer();
    let ok = call.caller.acknowledge(200);
    let (_, answer) = ok.split_once("\r\n\r\n").expect("a body");
    assert!(
        answer.contains(&format!(" {name}/{clock_hz}\r\n")) && answer.contains("mode-set=1,2;"),
        "{answer}"
    );
    assert_eq!(answer.contains("octet-align=1"), aligned == 1, "{answer}");
    call.caller.follow(&gateway.translate(
        "answer",
        answer,
        &[&dialog[..], &[("to-tag", "b")]].concat(),
    ));
    call.callee.acknowledged();
    call
}

#[test]
fn rtpengine_is_heard_and_hears_in_each_format_of_amr_also_after_a_kill() {
    if !super::can_run("/usr/bin/rtpengine") {
        return;
    }
    let mut three = Three::with(Plan { edit: with_transcoding, ..Plan::default() });
    let mut gateway = Rtpengine::start(&three.net.ns("out"), three.dir.path(), "10.1.0.10");
    let mut owner = three.holder();
    for format in FORMATS {
        let mut call = connect(&three, &mut gateway, format);
        call.wait_both_hear();
        if Some(&format) == FORMATS.last() {
            assert_eq!(three.node(owner).metric("sbc_media_bad_payloads", ""), 0);
            owner = super::kill_holder(&mut three, 1);
            call.wait_both_hear();
        }
        call.end();
    }
    let is_transcoded =
        |cdr: &serde_json::Value| cdr["media"][0]["a"]["converted"] == "AMR-WB to PCMA";
    assert!(three.node(owner).wait_cdrs(1).iter().any(is_transcoded));
    assert_eq!(three.node(owner).metric("sbc_media_bad_payloads", ""), 0);
}
