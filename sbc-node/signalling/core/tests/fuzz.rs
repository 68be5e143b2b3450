//! Runs the fuzz targets on stable Rust: with the torture messages and the seeds, then with
//! mutations.
//!
//! Runs are bounded and repeatable. `sbc-node/fuzz` has the same targets for libFuzzer.

use std::path::PathBuf;
use std::time::Instant;

use sbc_core::fuzz::{
    fuzz_datagram, fuzz_presence, fuzz_proxy, fuzz_sdp, fuzz_stream, fuzz_stun, fuzz_translation,
    fuzz_uri,
};

const SDP: &[u8] = b"v=0\r\no=a 1 2 IN IP4 10.0.0.1\r\ns=x\r\nc=IN IP4 10.0.0.1\r\nb=AS:64\r\nt=0 0\r\na=ice-lite\r\n\
    m=audio 4000/2 RTP/AVP 0 8 96 101\r\na=rtpmap:96 opus/48000/2\r\na=fmtp:96 apt=8\r\na=rtcp:9 IN IP6 ::1\r\n\
    a=candidate:1 1 UDP 1 10.0.0.1 4 typ host\r\na=rtcp-mux\r\na=sendonly\r\nm=image 0 udptl t38\r\nc=IN IP6 ::\r\n";

const URIS: &[&str] = &[
    "sip:alice:pw@[2001:db8::1]:5060;transport=tcp;lr;maddr=192.0.2.1?Subject=a%20b&x=y",
    "sips:%61;phone-context=+1@example.com",
    "tel:+1-201-555-0123;ext=1;isub=2",
    "urn:service:sos",
    "sip:192.0.2.1",
];

const DIGEST: &[u8] = b"REGISTER sip:a SIP/2.0\r\nVia: SIP/2.0/UDP h;branch=z9hG4bKx;rport, SIP/2.0/TCP [::1]:9\r\n\
    f: \"a\\\"b\" <sip:x@y;z>;tag=1\r\nt: sip:x\r\ni: c@d\r\nCSeq: 1 REGISTER\r\nm: <sip:a@b>;expires=3, *\r\n\
    Authorization: Digest username=\"u\", realm=\"r\", nonce=\"n\", uri=\"sip:a\", response=\"00\", qop=auth, nc=00000001, cnonce=\"c\"\r\n\
    Reason: Q.850;cause=16;text=\"x\"\r\nSession-Expires: 90;refresher=uas\r\nReplaces: a;to-tag=b;from-tag=c\r\n\
    Call-Info: <sip:h>;appearance-index=1;appearance-uri=\"<sip:a@b>\", sip:h;appearance-index=*\r\n\
    Subscription-State: active;expires=3\r\nDate: Sat, 13 Nov 2010 23:29:00 GMT\r\nWarning: 399 h \"t\"\r\n\
    Content-Type: multipart/mixed;boundary=b\r\nl: 22\r\n\r\n--b\r\nA: b\r\n\r\nx\r\n--b--\r\n";

/// Inputs that once failed under libFuzzer.
fn found() -> Vec<Vec<u8>> {
    // Latin-1 that grows when transcoded, then an error near the end.
    let via = b"REGISTER sip:a SIP/2.0\r\nVia: SIP/2.0/UDP h\r\nX: ";
    vec![[&via[..], &[0xff; 200], b"\0\r\n\r\n"].concat()]
}

fn torture() -> Vec<Vec<u8>> {
    let mut all = vec![DIGEST.to_vec()];
    all.extend(found());
    for rfc in ["rfc4475", "rfc5118"] {
        let path: PathBuf = [env!("CARGO_MANIFEST_DIR"), "tests", "data", rfc].iter().collect();
        let mut files: Vec<_> =
            std::fs::read_dir(path).expect("data").map(|f| f.expect("file").path()).collect();
        files.sort();
        all.extend(files.iter().map(|f| std::fs::read(f).expect("message")));
    }
    assert!(all.len() > 60);
    all
}

/// A seeded generator, so that failures can be repeated.
struct Random(u64);

impl Random {
    fn below(&mut self, n: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % (n.max(1) as u64)).expect("small")
    }

    /// Changes `seed` in a few places: changed bytes, cuts, repetitions, pieces of another input.
    fn mutate(&mut self, seed: &[u8], other: &[u8]) -> Vec<u8> {
        const SPICE: &[&[u8]] = &[
            b"\r\n",
            b"\n",
            b"\r",
            b"\0",
            b"\\\0",
            b" ",
            b"\t",
            b":",
            b";",
            b",",
            b"\"",
            b"\\",
            b"<",
            b">",
            b"@",
            b"%",
            b"%00",
            b"[",
            b"]",
            b"=",
            b"?",
            b"\r\n ",
            b"\xff",
            b"\xc3\xa9",
            b"4294967296",
            b"-1",
            b"a=",
            b"m=",
            b"c=IN IP4 0.0.0.0\r\n",
        ];
        let mut data = seed.to_vec();
        for _ in 0..=self.below(4) {
            let at = self.below(data.len() + 1);
            match self.below(6) {
                0 => data.truncate(at),
                1 => {
                    let byte = u8::try_from(self.below(256)).expect("byte");
                    if let Some(b) = data.get_mut(at) {
                        *b = byte;
                    }
                }
                2 => drop(data.splice(at..at, SPICE[self.below(SPICE.len())].iter().copied())),
                3 => {
                    let end = (at + self.below(40)).min(data.len());
                    data.drain(at..end);
                }
                4 => {
                    let end = (at + self.below(60)).min(data.len());
                    let piece = data[at..end].to_vec();
                    data.splice(at..at, piece);
                }
                _ => {
                    let from = self.below(other.len());
                    let to = (from + self.below(80)).min(other.len());
                    data.splice(at..at, other[from..to].iter().copied());
                }
            }
        }
        data
    }
}

fn run(target: fn(&[u8]), seeds: &[Vec<u8>], rounds: usize) {
    for seed in seeds {
        target(seed);
    }
    let mut random = Random(0x9e37_79b9_7f4a_7c15);
    for _ in 0..rounds {
        let (seed, other) = (&seeds[random.below(seeds.len())], &seeds[random.below(seeds.len())]);
        let input = random.mutate(seed, other);
        if std::panic::catch_unwind(|| target(&input)).is_err() {
            panic!("input: {:?}", String::from_utf8_lossy(&input).escape_debug().to_string());
        }
    }
}

#[test]
fn datagrams() {
    run(fuzz_datagram, &torture(), 20_000);
}

#[test]
fn streams() {
    let seeds: Vec<Vec<u8>> = torture()
        .windows(2)
        .filter_map(|pair| pair.split_first())
        .map(|(a, b)| [&[17][..], a, b"\r\n\r\n", &b[0]].concat())
        .collect();
    run(fuzz_stream, &seeds, 20_000);
}

#[test]
fn descriptions() {
    run(fuzz_sdp, &[SDP.to_vec(), SDP[..200].to_vec()], 20_000);
}

const KEY: &str = "d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj";
const HEAD: &str = "v=0\r\no=- 1 1 IN IP4 192.0.2.1\r\ns=-\r\nc=IN IP4 192.0.2.1\r\nt=0 0\r\n";

/// The same stream as plain RTP, with SDES, and as a browser offers it.
fn streams_of_each_kind() -> [String; 3] {
    let print = ["AB"; 32].join(":");
    let formats = "a=rtpmap:96 opus/48000/2\r\na=rtpmap:8 PCMA/8000\r\n";
    [
        format!("m=audio 4000 RTP/AVP 96 8\r\n{formats}a=sendonly\r\n"),
        format!(
            "m=audio 4000 RTP/SAVP 96 8\r\n{formats}\
             a=crypto:1 AEAD_AES_256_GCM inline:{KEY}{}\r\n\
             a=crypto:2 AES_CM_128_HMAC_SHA1_80 inline:{KEY}|2^31|1:4\r\n",
            "A".repeat(22)
        ),
        format!(
            "m=audio 9 UDP/TLS/RTP/SAVPF 96 8\r\n{formats}a=mid:0\r\na=rtcp-mux\r\n\
             a=rtcp-fb:96 transport-cc\r\na=ice-ufrag:abcd\r\na=ice-pwd:0123456789012345678901\r\n\
             a=fingerprint:sha-256 {print}\r\na=setup:actpass\r\n\
             a=candidate:1 1 UDP 2130706431 192.0.2.1 4000 typ host\r\n"
        ),
    ]
}

#[test]
fn offers_and_answers_between_differently_protected_trunks() {
    let streams = streams_of_each_kind();
    let mut seeds = Vec::new();
    for choice in 0..36 {
        for offer in &streams {
            let answer = &streams[usize::from(choice / 6) % 3].replace("actpass", "active");
            let both = [&[choice], HEAD.as_bytes(), offer.as_bytes(), b"\0", HEAD.as_bytes()];
            seeds.push([&both.concat()[..], answer.as_bytes()].concat());
        }
    }
    run(|data| fuzz_translation(Instant::now(), data), &seeds, 10_000);
}

/// A registration, a call to the phone and a call from it, each message with the digit of its sender.
fn through_a_proxy() -> [Vec<String>; 5] {
    let message = |start: &str, method: &str, via: &str, to: &str, more: &str| {
        format!(
            "{start}\r\nVia: {via}\r\nFrom: <sip:a@x>;tag=1\r\nTo: <sip:b@x>{to}\r\nCall-ID: c\r\n\
             CSeq: 1 {method}\r\nContact: <sip:a@192.0.2.66;ob>;expires=9\r\n{more}l: 0\r\n\r\n"
        )
    };
    let request = |sender: u8, method: &str, branch: u8, to: &str, more: &str| {
        let via = format!("SIP/2.0/UDP 192.0.2.66;maddr=192.0.2.66;branch=z9hG4bK{branch}");
        message(&format!("{sender}{method} sip:b@192.0.2.66 SIP/2.0"), method, &via, to, more)
    };
    let response = |sender: u8, status: u16, method: &str| {
        message(&format!("{sender}SIP/2.0 {status} X"), method, "$V", ";tag=2", "")
    };
    [
        vec![
            request(0, "REGISTER", 1, "", "Max-Forwards: 9\r\nSupported: gruu\r\n"),
            response(1, 200, "REGISTER"),
            request(1, "INVITE", 2, "", "Route: $P\r\n"),
            response(0, 486, "INVITE"),
            request(1, "ACK", 2, ";tag=2", "Route: $P\r\n"),
        ],
        vec![
            request(0, "INVITE", 1, "", "Route: <sip:proxy.example;lr>\r\nMax-Breadth: 3\r\n"),
            response(1, 200, "INVITE"),
            request(0, "ACK", 2, ";tag=2", "Route: $R, <sip:192.0.2.66>\r\n"),
            request(0, "BYE", 3, ";tag=2", "Route: $R\r\n"),
            response(1, 200, "BYE"),
        ],
        vec![
            request(0, "INVITE", 1, "", ""),
            response(1, 503, "INVITE"),
            response(2, 180, "INVITE"),
            request(0, "CANCEL", 1, "", "Reason: SIP;cause=200\r\n"),
            request(0, "CANCEL", 2, "", ""),
        ],
        // The phone and a server name other ports of each other.
        vec![
            request(0, "INVITE", 1, "", ""),
            "!".to_owned(),
            response(1, 180, "INVITE").replace("$V", "$V, SIP/2.0/UDP 198.51.100.7:6379"),
            request(0, "INFO", 2, ";tag=2", "Route: $R\r\n")
                .replace("b@192.0.2.66", "10.0.0.1:6379"),
            request(0, "BYE", 3, ";tag=2", "Route: $R, <sip:10.0.0.2:6379;lr>\r\n"),
            request(1, "BYE", 4, ";tag=1", "Route: $R, <sip:198.51.100.7:6379;lr>\r\n"),
        ],
        vec![
            request(0, "INVITE", 1, "", ""),
            "!".to_owned(),
            response(1, 487, "INVITE"),
            response(2, 180, "INVITE"),
            response(2, 200, "INVITE"),
            request(0, "CANCEL", 1, "", ""),
        ],
    ]
}

#[test]
fn messages_through_a_proxy() {
    let mut seeds = Vec::new();
    for kind in ["0", "1", "2"] {
        seeds.extend(
            through_a_proxy().map(|flow| format!("{kind}{}", flow.join("\x01")).into_bytes()),
        );
    }
    let tortured = torture().into_iter().step_by(8);
    seeds.extend(tortured.map(|message| [&b"00"[..], &message].concat()));
    run(|data| fuzz_proxy(Instant::now(), data), &seeds, 1_500);
}

#[test]
fn binding_requests_and_responses() {
    let request = sbc_core::stun::request([7; 12]);
    let source = "192.0.2.1:5060".parse().expect("address");
    let answer = sbc_core::stun::answer(&request, source).expect("an answer").into_bytes();
    // One request with an unknown attribute that must be understood, one without FINGERPRINT.
    let odd = [&[0, 1, 0, 8][..], &request[4..20], &[0, 0x24, 0, 4, 1, 2, 3, 4]].concat();
    let bare = [&[0, 1, 0, 0][..], &request[4..20]].concat();
    run(fuzz_stun, &[request, answer, odd, bare], 50_000);
}

#[test]
fn presence_documents() {
    let document = "<?xml version=\"1.0\" encoding=\"UTF-8\"?><presence xmlns=\"urn:ietf:params:xml:ns:pidf\" \
        xmlns:dm=\"urn:ietf:params:xml:ns:pidf:data-model\" xmlns:r=\"urn:ietf:params:xml:ns:pidf:rpid\">\
        <tuple id=\"a\"><status><basic>open</basic></status><contact>sip:a@x</contact><note>&lt;b&#x41;</note></tuple>\
        <dm:person id=\"p\"><r:activities><r:away/></r:activities><dm:note><![CDATA[x&y]]></dm:note></dm:person></presence>";
    let summary = "Messages-Waiting: yes\r\nVoice-Message: 2/8 (0/2)\r\n";
    let bomb = "<!DOCTYPE a [<!ENTITY x \"y\">]><presence>&x;</presence>";
    let reginfo = "<reginfo state=\"full\"><registration aor=\"tel:+4930\" state=\"active\">\
        <contact state=\"terminated\"><uri>sip:user@10.0.0.9;rc=1</uri></contact></registration></reginfo>";
    let forwarding = "<SetForwarding><forwardingType>forwardNoAns</forwardingType><ringCount>4</ringCount>\
        <activateForward>true</activateForward><forwardDN>sip:j%C3%BC@x</forwardDN></SetForwarding>";
    let quiet =
        "<SetDoNotDisturb a='/>'><!--</b>--><doNotDisturbOn>1</doNotDisturbOn></SetDoNotDisturb>";
    let seeds =
        [document, summary, bomb, forwarding, quiet, reginfo].map(|seed| seed.as_bytes().to_vec());
    run(fuzz_presence, &seeds, 50_000);
}

#[test]
fn uris() {
    let seeds: Vec<Vec<u8>> = URIS.iter().map(|u| u.as_bytes().to_vec()).collect();
    run(fuzz_uri, &seeds, 50_000);
}
