//! Video calls of Chromium and Firefox, with a plain SIP video phone and with each other. Sound and
//! pictures must go on after hold and resume, after video is removed and added, and after a takeover.
//! A browser has one transport for both (BUNDLE, RFC 9143), and the phone has a port for each.

mod clusters;
mod parties;

use sbc_tests::can_make_namespaces;

use self::parties::{Browser, Engine, Media, Party, Site, VideoPhone};
use crate::edge::{Edge, chromium};

const PHONE_TRUNK: &str = r#"[[trunk]]
name = "desk"
interface = "access"
peers = "10.1.0.10:5070"
media-security = "plain"

[[route]]
source = "phones"
ruri = "70"
target = "desk"

"#;

/// Waits until each party receives fresh media from the other one.
fn wait_media(parties: [&dyn Party; 2], media: Media) {
    let [first, second] = parties;
    first.wait_receives(media, second.tone_hz());
    second.wait_receives(media, first.tone_hz());
}

fn hold_and_resume(holder: &dyn Party, held: &dyn Party) {
    holder.hold();
    held.wait_held(true);
    holder.resume();
    held.wait_held(false);
    wait_media([holder, held], Media::AudioAndVideo);
}

#[test]
fn a_browser_with_max_bundle_holds_and_resumes_video_with_a_plain_phone() {
    if !can_make_namespaces("video of a browser") {
        return;
    }
    let Some(scripts) = chromium() else { return };
    let edge = Edge::edited("masquerade", |config| {
        config.replacen("[[route]]", &format!("{PHONE_TRUNK}[[route]]"), 1)
    });
    let site = Site {
        scripts,
        dir: edge.dir.path().to_owned(),
        browser_ns: edge.net.ns("home"),
        url: "wss://10.1.0.1:7443/",
        phone_ns: edge.net.ns("out"),
        phone_listen: "10.1.0.10:5070",
    };
    let phone = VideoPhone::start(&site, None);
    let alice = Browser::alice(&site, Engine::Chromium, "max-bundle");
    alice.call("70", Media::AudioAndVideo);
    wait_media([&alice, &phone], Media::AudioAndVideo);
    phone.assert_hears(alice.tone_hz());
    hold_and_resume(&alice, &phone);
    alice.hang_up();
    alice.quit();
    edge.node.stop();
}
