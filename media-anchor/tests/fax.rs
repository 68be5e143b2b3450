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

/// The indicator of the answer tone, as the first datagram (ITU-T T.38, annex A).
const ANSWER_TONE: [u8; 6] = [0, 0, 1, 0x04, 0, 0];

fn main() {
    if std::env::args().any(|arg| arg == SERVE) {
        return media_fax::serve().expect("serves");
    }
    a_missing_or_failing_program_is_counted();
    if !media_fax::is_installed() {
        return sbc_skip::skip("fax gateway", "libspandsp2 is not installed");
    }
    an_indicator_of_t38_becomes_its_tone();
}

/// A call in which A has T.38 and B has A-law. A has sent [`ANSWER_TONE`]; B is returned.
fn fax(fax_program: Option<Vec<OsString>>) -> (Bench, Endpoint) {
    let mut bench = Bench::with(55, Config { fax_program, ..config(55, 23_600..=23_619) });
    let (machine, trunk) = (bench.endpoint(2), bench.endpoint(3));
    let [to_a, _] = bench.call(StreamKind::Audio, (&machine, Latch::Auto), (&trunk, Latch::Auto));
    let t38 = Some(T38 { max_bit_rate: 14_400, max_datagram: 400 });
    let formats = [AudioFormat { payload_type: 8, codec: AudioCodec::Pcma }].into_iter().collect();
    let none = Processing::default;
    bench.handle.process(ID, 0, Side::A, &Processing { t38, ..none() }).expect("takes it");
    bench.handle.process(ID, 0, Side::B, &Processing { formats, ..none() }).expect("takes it");
    machine.send_raw(to_a.rtp, &ANSWER_TONE);
    (bench, trunk)
}

fn an_indicator_of_t38_becomes_its_tone() {
    let program = std::env::current_exe().expect("has a path");
    let (mut bench, trunk) = fax(Some(vec![program.into(), SERVE.into()]));
    assert!(bench.handle.can_fax());
    until("the answer tone comes", || {
        let (packet, _) = trunk.receive();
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
    let (bench, _) = fax(None);
    assert!(!bench.handle.can_fax());
    until("the gateway is refused", || bench.anchor.totals().services.fax_refused == 1);
    drop(bench);
    let (bench, _) = fax(Some(vec!["/bin/false".into()]));
    until("the crash is seen", || bench.anchor.totals().services.fax_crashes > 0);
}
