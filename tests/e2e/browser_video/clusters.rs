//! Each browser as caller and as callee, through all steps and the death of the call's node.

use std::path::Path;

use sbc_kit::command::is_installed;
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, skip};

use super::parties::{Browser, Engine, Media, Party, Site, VideoPhone};
use super::{hold_and_resume, wait_media};
use crate::edge::{certificate, chromium};

const USERS_AND_ROUTES: &str = r#"[[trunk]]
name = "phones"
interface = "access"

[[trunk]]
name = "desk"
interface = "core"
peers = "10.2.0.10:5070"
sources = "10.2.0.10:5070"
media-security = "plain"

[registrar]
trunk = "phones"
domains = ["example.com"]

[[user]]
name = "alice"
ha1-md5 = "b1726872c344b6dc8365b774f8fd6412"

[[user]]
name = "bob"
ha1-md5 = "2664cba6663a734ef3a6fefc0c0d0821"

[[route]]
source = "phones"
ruri = "70"
target = "desk"

[[route]]
source = ["phones", "desk"]
target = "phones"

"#;

const WEBSOCKET: &str = r#""tcp://10.1.0.100:5060", "wss://10.1.0.100:7443"]
tls = { certificates = [{ chain = "../sbc.pem", key = "../sbc.key" }] }
websocket = { origins = ["http://127.0.0.1:8080", "http://127.0.0.1:8081"] }"#;

fn config(dir: &Path, config: String) -> String {
    if !dir.join("sbc.pem").exists() {
        certificate(dir);
    }
    // The browsers run on the host of the trunk `outside`, which must not claim their requests.
    let outside = "peers = \"10.1.0.10\"";
    config
        .replace("\"tcp://10.1.0.100:5060\"]", WEBSOCKET)
        .replace(outside, &format!("{outside}\nsources = \"10.1.0.10:5060\""))
        .replacen("[[route]]", &format!("{USERS_AND_ROUTES}[[route]]"), 1)
}

/// Starts the cluster, unless the test must be skipped.
fn start(test: &str) -> Option<(Three, Site)> {
    if !can_make_namespaces(test) {
        return None;
    }
    if !is_installed("firefox-esr") {
        skip(test, "no firefox-esr here");
        return None;
    }
    let scripts = chromium()?;
    let three = Three::with(Plan { edit: config, ..Plan::default() });
    let site = Site {
        scripts,
        dir: three.dir.path().to_owned(),
        browser_ns: three.net.ns("out"),
        url: "wss://10.1.0.100:7443/",
        phone_ns: three.net.ns("in"),
        phone_listen: "10.2.0.10:5070",
    };
    Some((three, site))
}

fn remove_and_add_video(browser: &Browser, peer: &dyn Party) {
    browser.remove_video();
    wait_media([browser, peer], Media::Audio);
    browser.add_video();
    wait_media([browser, peer], Media::AudioAndVideo);
}

/// Takes a video call through all steps before and after a takeover, and ends it. `peer_browser` is
/// `peer` if that is a browser. Returns the node that was killed.
fn walk_through(
    three: &mut Three,
    browser: &Browser,
    peer: &dyn Party,
    peer_browser: Option<&Browser>,
) -> usize {
    hold_and_resume(browser, peer);
    hold_and_resume(peer, browser);
    remove_and_add_video(browser, peer);

    let browsers = [Some(browser), peer_browser].into_iter().flatten();
    let registered: Vec<_> = browsers.map(|each| (each, each.registrations())).collect();
    let owner = three.holder();
    three.wait_carried(&[owner], 1);
    eprintln!("killing node {owner}");
    three.kill(owner);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], 1);
    wait_media([browser, peer], Media::AudioAndVideo);
    // The WebSockets have died with the node, and the next offers need new ones.
    for (each, count) in registered {
        each.wait_registrations(count + 1);
    }

    hold_and_resume(browser, peer);
    hold_and_resume(peer, browser);
    match peer_browser {
        Some(other) => remove_and_add_video(other, browser),
        None => remove_and_add_video(browser, peer),
    }
    browser.hang_up();
    three.wait_carried(&[survivor], 0);
    owner
}

/// The browser calls the phone with one bundle policy, and is then called with the other.
fn with_a_plain_phone(test: &str, engine: Engine, caller_policy: &str, callee_policy: &str) {
    let Some((mut three, site)) = start(test) else { return };
    let phone = VideoPhone::start(&site, None);
    let alice = Browser::alice(&site, engine, caller_policy);
    alice.call("70", Media::AudioAndVideo);
    wait_media([&alice, &phone], Media::AudioAndVideo);
    phone.assert_hears(alice.tone_hz());
    let killed = walk_through(&mut three, &alice, &phone, None);
    alice.quit();
    drop(phone);
    three.restart(killed);

    let alice = Browser::alice(&site, engine, callee_policy);
    let phone = VideoPhone::start(&site, Some("sip:alice@10.2.0.100"));
    alice.wait_answered();
    wait_media([&alice, &phone], Media::AudioAndVideo);
    phone.assert_hears(alice.tone_hz());
    walk_through(&mut three, &alice, &phone, None);
    alice.quit();
}

#[test]
fn chromium_and_a_plain_phone_keep_video_through_offers_and_takeovers() {
    with_a_plain_phone("video of Chromium", Engine::Chromium, "balanced", "max-bundle");
}

/// With `max-bundle`, Firefox offers video with port 0 and `a=bundle-only` (RFC 9143, section 6).
#[test]
fn firefox_and_a_plain_phone_keep_video_through_offers_and_takeovers() {
    with_a_plain_phone("video of Firefox", Engine::Firefox, "max-bundle", "balanced");
}

/// The first call begins with video. The second one gets it later, as a new stream.
#[test]
fn chromium_and_firefox_keep_video_through_offers_and_takeovers() {
    let Some((mut three, site)) = start("video between Chromium and Firefox") else { return };
    let bob = Browser::bob(&site, Engine::Firefox, "max-bundle");
    let alice = Browser::alice(&site, Engine::Chromium, "max-bundle");
    alice.call("bob", Media::AudioAndVideo);
    bob.wait_answered();
    wait_media([&alice, &bob], Media::AudioAndVideo);
    let killed = walk_through(&mut three, &alice, &bob, Some(&bob));
    alice.quit();
    bob.quit();
    three.restart(killed);

    let bob = Browser::bob(&site, Engine::Chromium, "balanced");
    let alice = Browser::alice(&site, Engine::Firefox, "balanced");
    alice.call("bob", Media::Audio);
    bob.wait_answered();
    wait_media([&alice, &bob], Media::Audio);
    alice.add_video();
    wait_media([&alice, &bob], Media::AudioAndVideo);
    walk_through(&mut three, &alice, &bob, Some(&bob));
    alice.quit();
    bob.quit();
}
