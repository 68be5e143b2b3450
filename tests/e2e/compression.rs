//! Compressed bodies between the SBC and Kamailio's `gzcompress`.
//!
//! ```text
//! alice ── plain ── sbc ── deflate ── Kamailio ── plain ── bob
//! ```

use sbc_tests::baresip::{Baresip, Phone};
use sbc_tests::bed::{Bed, V4};
use sbc_tests::can_make_namespaces;

use crate::codecs::LONG;
use crate::upstream::kamailio;

fn phone<'a>(user: &'a str, listen: &'a str, tone_hz: u32, dial: Option<&'a str>) -> Phone<'a> {
    Phone { user, listen, transport: "udp", tone_hz, params: "", dial, quit_after_s: 60 }
}

#[test]
fn kamailio_reads_a_compressed_offer_and_its_compressed_answer_connects_the_call() {
    if !can_make_namespaces("compressed bodies") {
        return;
    }
    let bed = Bed::prepared(V4, "udp", |_, config| {
        let trunk = "name = \"inside\"\n";
        assert_eq!(config.matches(trunk).count(), 1, "{config}");
        config.replace(trunk, &format!("{trunk}compression = \"deflate\"\n"))
    });
    let inside = bed.net.ns("in");
    let dir = bed.dir.path();
    let _proxy = kamailio(&inside, dir, include_str!("../peers/kamailio-gzcompress.cfg"));
    bed.wait_listening("in", 5060);
    let bob = Baresip::start(&inside, dir, &phone("1234", "10.2.0.11:5060", 1_000, None));
    let dial = format!("sip:1234@{}", V4.advertised);
    let alice = phone("alice", "10.1.0.10:5060", 440, Some(&dial));
    let alice = Baresip::start(&bed.net.ns("out"), dir, &alice);
    for (phone, hz) in [(&alice, 1_000.0), (&bob, 440.0)] {
        phone.wait_hears(1, LONG);
        phone.assert_heard(hz, 1.0);
    }
}
