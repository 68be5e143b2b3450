//! An endpoint that asks for keepalives gets silence in its own source while nothing else comes.

use media_types::Remote;

use super::*;

fn keeping_alive(format: AudioFormat) -> Processing {
    Processing { keepalive: Some(Duration::from_secs(1)), ..speaking(format) }
}

#[test]
fn rfc6263_only_a_pause_is_filled_with_keepalives() {
    for format in [PCMA, G722, G729, OPUS] {
        let mut call = Call::talking(keeping_alive(format), speaking(format));
        call.run(3_000);
        assert!(call.stays(UserspaceReason::Keepalive));
        assert_eq!(call.heard(Side::A).len(), 150);
        let talker = call.talkers[1].take();
        call.run(3_500);
        let heard = call.heard(Side::A);
        assert_eq!(heard.len(), 3);
        assert_continuous(&headers(&heard), format.codec.clock_hz());
        let samples = decoded(&heard, format);
        let loudest = samples.iter().map(|sample| sample.abs()).max();
        assert!(loudest.is_some_and(|level| level < 200), "{format:?}: {loudest:?}");
        call.talkers[1] = talker;
        call.run(2_000);
        assert_eq!(call.heard(Side::A).len(), 100);
    }
}

#[test]
fn keepalives_need_no_other_side_and_obey_the_direction() {
    let mut call = Call::new(KernelStats::Counts);
    call.process(Side::A, keeping_alive(PCMU));
    call.run(2_000);
    assert_eq!((call.heard(Side::A).len(), call.heard(Side::B).len()), (2, 0));
    let sending = Remote { receives: false, ..remote(endpoint(Side::A), Latch::Auto) };
    call.bench.signal(Side::A, &sending);
    call.run(3_000);
    assert_eq!(call.heard(Side::A).len(), 0);
}
