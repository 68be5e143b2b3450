//! Runs the fuzz targets of this crate on stable Rust, with intact seeds, damaged seeds and random
//! bytes. `sbc-node/fuzz` runs the same targets with libFuzzer.

use std::time::Instant;

use media_crypto::dtls::Association;
use media_crypto::fuzz::{
    connectivity_check, fuzz_attribute, fuzz_dtls, fuzz_ice, fuzz_srtp, identity,
};
use media_crypto::{Fingerprint, Role};
use proptest::prelude::*;

fn attributes() -> Vec<Vec<u8>> {
    let key = "inline:d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj";
    let texts = [
        format!("1 AES_CM_128_HMAC_SHA1_80 {key}|2^20|1:4 WSH=64"),
        format!("2 AES_CM_128_HMAC_SHA1_32 {key};{key} UNENCRYPTED_SRTP"),
        format!("3 AEAD_AES_256_GCM {key}{}==", "A".repeat(22)),
        Fingerprint::of(b"a certificate").to_string(),
        "SHA-1 4A:AD:B9:B1:3F:82:18:3B:54:02:12:DF:3E:5D:49:6B:19:E5:7C:AB".to_owned(),
        "abcd 0123456789012345678901".to_owned(),
    ];
    texts.into_iter().map(String::into_bytes).collect()
}

/// A check that nominates, one with an unknown attribute, one from a stranger, and a whole message.
fn checks() -> Vec<Vec<u8>> {
    let nominating = vec![0, 0, 0, 1, 4, 0, 0, 0, 9, 3, 8, 1, 2, 3, 4, 5, 6, 7, 8];
    let controlled = vec![0, 2, 8, 1, 2, 3, 4, 5, 6, 7, 8, 6, 1, 7];
    vec![
        nominating.clone(),
        controlled,
        vec![3, 4, 3, b'a', b':', b'b'],
        connectivity_check(&nominating),
    ]
}

/// The suite, then an RTP packet with an extension, a plain one, and a report.
fn packets() -> Vec<Vec<u8>> {
    let extended =
        [&[0x91, 8, 0, 1, 0, 0, 0, 160, 0, 0, 0, 7][..], &[0, 0, 0, 5], &[0xbe, 0xde, 0, 1]];
    let extended = [&extended.concat()[..], &[0x10, 9, 0, 0], b"speech"].concat();
    let plain = [&[0x80, 8, 255, 255, 0, 0, 0, 160, 0, 0, 0, 7][..], b"speech"].concat();
    let mut report = vec![0x81, 201, 0, 7, 0, 0, 0, 9, 0, 0, 0, 7];
    report.resize(32, 0);
    let all = [extended, plain, report];
    (0..4)
        .flat_map(|suite| all.iter().map(move |packet| [&[suite], &packet[..]].concat()))
        .collect()
}

/// The first flights of a handshake.
fn records() -> Vec<Vec<u8>> {
    let (one, two) = (([192, 0, 2, 1], 1).into(), ([192, 0, 2, 1], 2).into());
    let new = |role| {
        let theirs = vec![identity().fingerprint()];
        Association::new(identity(), role, theirs, one).expect("an association")
    };
    let (mut client, mut server) = (new(Role::Client), new(Role::Server));
    let now = Instant::now();
    client.connect(now, two).expect("a handshake begins");
    let mut seeds = vec![Vec::new(); 2];
    for turn in 0..6 {
        let (from, to, source) = match turn % 2 {
            0 => (&mut client, &mut server, one),
            _ => (&mut server, &mut client, two),
        };
        while let Some((_, data)) = from.poll() {
            let len = u16::try_from(data.len()).expect("a datagram");
            seeds[turn % 2].extend([&len.to_be_bytes(), &data[..]].concat());
            to.handle(now, source, &data).expect("our own record");
        }
    }
    seeds
}

#[test]
fn seeds_keep_the_properties() {
    attributes().iter().for_each(|seed| fuzz_attribute(seed));
    checks().iter().for_each(|seed| fuzz_ice(seed));
    packets().iter().for_each(|seed| fuzz_srtp(seed));
    records().iter().for_each(|seed| fuzz_dtls(seed));
}

/// A seed with some bytes changed, cut off, or followed by others.
fn damaged(seeds: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let damage = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..5);
    let rest = prop::collection::vec(any::<u8>(), 0..40);
    let cut = prop::option::of(any::<prop::sample::Index>());
    (prop::sample::select(seeds), damage, cut, rest).prop_map(|(mut data, damage, cut, rest)| {
        for (at, with) in damage {
            let at = at.index(data.len());
            data[at] ^= with;
        }
        data.truncate(cut.map_or(data.len(), |cut| cut.index(data.len())));
        data.extend(rest);
        data
    })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(1_000) })]

    #[test]
    fn damaged_seeds_keep_the_properties(
        attribute in damaged(attributes()),
        check in damaged(checks()),
        packet in damaged(packets()),
    ) {
        fuzz_attribute(&attribute);
        fuzz_ice(&check);
        fuzz_srtp(&packet);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(100) })]

    #[test]
    fn damaged_records_keep_the_properties(records in damaged(records())) {
        fuzz_dtls(&records);
    }
}
