//! A fax gateway with real sockets and a real child process. The child is this program, which
//! therefore has no test harness.

#[path = "support/mod.rs"]
#[expect(dead_code, reason = "shared with the tests of the relay")]
mod support;

use std::ffi::OsString;

use media_anchor::config::Config;
use media_anchor::{Latch, Processing, Side, StreamKind};
use media_types::{AudioCodec, AudioFormat, T38};
use support::{Bench, Endpoint, ID, config, until};

/// Whether the tests request steering.
const STEER: bool = true;

/// The argument that makes this program the child.
const SERVE: &str = "--serve-faxes";

/// The datagram with the indicator of the answer tone (ITU-T T.38, annex A).
fn answer_tone(seq: u16) -> [u8; 6] {
    let [high, low] = seq.to_be_bytes();
    [high, low, 1, 0x04, 0, 0]
}

fn main() {
    let has = |wanted: &str| std::env::args().any(|arg| arg == wanted);
    if has(SERVE) {
        return media_fax::serve().expect("serves");
    }
    // nextest asks each program for its tests, and then for the ignored ones.
    if has("--list") {
        if !has("--ignored") {
            println!("a_gateway_runs_in_a_child_process: test");
        }
        return;
    }
    a_missing_or_failing_program_is_counted();
    if !media_fax::is_installed() {
        return sbc_skip::skip("fax gateway", "libspandsp2 is not installed");
    }
    an_indicator_of_t38_becomes_its_tone();
}

/// A call in which A has T.38 and B has A-law. Returns B, and a function by which A sends its next
/// [`answer_tone`]. A fax machine repeats it, and the first one may precede the relay's settings.
fn fax(fax_program: Option<Vec<OsString>>) -> (Bench, Endpoint, impl FnMut()) {
    let mut bench = Bench::with(55, Config { fax_program, ..config(55, 23_600..=23_619) });
    let (machine, trunk) = (bench.endpoint(2), bench.endpoint(3));
    let [to_a, _] = bench.call(StreamKind::Audio, (&machine, Latch::Auto), (&trunk, Latch::Auto));
    let t38 = Some(T38 { max_bit_rate: 14_400, max_datagram: 400 });
    let formats = [AudioFormat { payload_type: 8, codec: AudioCodec::Pcma }].into_iter().collect();
    let none = Processing::default;
    bench.handle.process(ID, 0, Side::A, &Processing { t38, ..none() }).expect("takes it");
    bench.handle.process(ID, 0, Side::B, &Processing { formats, ..none() }).expect("takes it");
    let mut seqs = 0..=u16::MAX;
    let mut indicate = move || {
        machine.send_raw(to_a.rtp, &answer_tone(seqs.next().expect("one for each packet")));
    };
    indicate();
    (bench, trunk, indicate)
}

fn an_indicator_of_t38_becomes_its_tone() {
    let program = std::env::current_exe().expect("has a path");
    let (mut bench, trunk, mut indicate) = fax(Some(vec![program.into(), SERVE.into()]));
    assert!(bench.handle.can_fax());
    until("the answer tone comes", || {
        let (packet, _) = trunk.receive();
        indicate();
        assert_eq!((packet[1] & 0x7f, packet.len()), (8, 172));
        // 2,100 Hz change their sign 84 times in 20 ms.
        let changes = packet[12..].windows(2).filter(|pair| (pair[0] ^ pair[1]) & 0x80 != 0);
        (82..=85).contains(&changes.count())
    });
    assert_eq!(bench.anchor.totals().services.fax_gateways, 1);
    bench.handle.close(ID);
    until("the gateway is closed", || bench.anchor.totals().services.fax_gateways == 0);
}

fn a_missing_or_failing_program_is_counted() {
    let (bench, ..) = fax(None);
    assert!(!bench.handle.can_fax());
    until("the gateway is refused", || bench.anchor.totals().services.fax_refused == 1);
    drop(bench);
    let (bench, ..) = fax(Some(vec!["/bin/false".into()]));
    until("the crash is seen", || bench.anchor.totals().services.fax_crashes > 0);
}
