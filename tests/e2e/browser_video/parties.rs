//! The parties of a video call: a browser with JsSIP, and baresip with VP8 over plain RTP.

use std::path::PathBuf;

use nix::sys::signal::Signal;
use sbc_kit::{http, until};
use sbc_tests::baresip::{self, Baresip, Phone};
use sbc_tests::net::stream_in;
use sbc_tests::proc::Proc;
use sbc_tests::three::LONG;
use sbc_tests::wait_for;
use serde_json::Value;

use crate::edge::{browser, tone};

/// One second of each. A jitter buffer holds less, so media from before a step cannot pass for it.
const FRESH_AUDIO_PACKETS: u64 = 50;
const FRESH_PICTURES: u64 = 10;

const PHONE_HZ: u32 = 1000;
const PHONE_CONTROL: &str = "127.0.0.1:4444";

/// The places of a test's parties.
pub(super) struct Site {
    /// The folder with the scripts of the web phone.
    pub(super) scripts: PathBuf,
    /// The test's folder, which contains the SBC's certificate.
    pub(super) dir: PathBuf,
    pub(super) browser_ns: String,
    /// The SBC's WebSocket.
    pub(super) url: &'static str,
    pub(super) phone_ns: String,
    pub(super) phone_listen: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Media {
    Audio,
    AudioAndVideo,
}

#[derive(Clone, Copy)]
pub(super) enum Engine {
    Chromium,
    Firefox,
}

pub(super) trait Party {
    /// The frequency of the tone that this party plays.
    fn tone_hz(&self) -> u32;
    fn hold(&self);
    fn resume(&self);
    /// Waits until the peer has put this party on hold, or has resumed the call.
    fn wait_held(&self, is_held: bool);
    /// Waits until this media has arrived for a second from now on.
    fn wait_receives(&self, media: Media, peer_hz: u32);
}

/// A registered web phone of `tests/jssip/browser.js`.
pub(super) struct Browser {
    proc: Proc,
    name: String,
    ns: String,
    port: u16,
    tone_hz: u32,
}

impl Browser {
    pub(super) fn alice(site: &Site, engine: Engine, bundle_policy: &str) -> Browser {
        Browser::start(site, engine, bundle_policy, "alice", 8080, 440)
    }

    pub(super) fn bob(site: &Site, engine: Engine, bundle_policy: &str) -> Browser {
        Browser::start(site, engine, bundle_policy, "bob", 8081, 1000)
    }

    fn start(
        site: &Site,
        engine: Engine,
        bundle_policy: &str,
        user: &str,
        port: u16,
        tone_hz: u32,
    ) -> Browser {
        let (program, microphone) = match engine {
            Engine::Chromium => ("chromium", format!("PHONE_TONE={}", tone(&site.dir, tone_hz))),
            Engine::Firefox => ("firefox", format!("PHONE_HZ={tone_hz}")),
        };
        let variables = [
            microphone,
            format!("PHONE_BROWSER={program}"),
            format!("PHONE_BUNDLE={bundle_policy}"),
            format!("PHONE_CA={}", site.dir.join("sbc.pem").display()),
            format!("PHONE_PORT={port}"),
            "PHONE_VIDEO=yes".to_owned(),
        ];
        let env = variables.each_ref().map(String::as_str);
        let name = format!("{user}-{program}-{bundle_policy}");
        let at = (site.browser_ns.as_str(), site.dir.as_path(), name.as_str());
        let proc = browser(&site.scripts, at, site.url, &env, &[user, "secret"]);
        let started = Browser { proc, name, ns: site.browser_ns.clone(), port, tone_hz };
        started.wait_registrations(1);
        started
    }

    /// The number of times that the page has registered on a new connection.
    pub(super) fn registrations(&self) -> usize {
        self.count_lines("registered")
    }

    pub(super) fn wait_registrations(&self, count: usize) {
        until(&format!("{} to register", self.name), LONG, || self.registrations() >= count);
    }

    pub(super) fn call(&self, user: &str, media: Media) {
        match media {
            Media::Audio => self.step(&format!("call-without-video/{user}")),
            Media::AudioAndVideo => self.step(&format!("call/{user}")),
        }
        self.wait_answered();
    }

    pub(super) fn wait_answered(&self) {
        self.proc.wait_output("call answered", LONG);
    }

    pub(super) fn add_video(&self) {
        self.step("add-video");
    }

    pub(super) fn remove_video(&self) {
        self.step("remove-video");
    }

    pub(super) fn hang_up(&self) {
        self.step("hang-up");
    }

    /// Unregisters and closes the browser.
    pub(super) fn quit(mut self) {
        self.assert_no_error();
        self.proc.signal(Signal::SIGTERM);
        self.proc.wait(LONG);
    }

    /// Runs an order, and names it in the output of a failed test.
    fn step(&self, order: &str) {
        eprintln!("{}: {order}", self.name);
        self.order(order);
    }

    /// Runs one of the `orders` of `pages.js`. An order with an offer returns after the answer.
    fn order(&self, order: &str) -> Value {
        let stream = stream_in(&self.ns, &format!("127.0.0.1:{}", self.port));
        stream.set_read_timeout(Some(LONG)).expect("a timeout");
        // HTTP/1.0 has no chunks.
        let response = http::ask(stream, &format!("GET /do/{order} HTTP/1.0"), &[], "");
        let response = response.unwrap_or_else(|error| panic!("{}: {order}: {error}", self.name));
        let result: Value = serde_json::from_str(http::body(&response)).expect("JSON");
        assert!(result["error"].is_null(), "{}: {order}: {result}", self.name);
        result
    }

    fn count_lines(&self, text: &str) -> usize {
        self.proc.output().lines().filter(|line| *line == text).count()
    }

    /// The page reports each exception, and each SDP that the browser refuses.
    fn assert_no_error(&self) {
        let output = self.proc.output();
        let error = output.lines().find(|line| line.starts_with("error: "));
        assert_eq!(error, None, "{}", self.name);
    }
}

impl Party for Browser {
    fn tone_hz(&self) -> u32 {
        self.tone_hz
    }

    fn hold(&self) {
        self.step("hold");
    }

    fn resume(&self) {
        self.step("resume");
    }

    fn wait_held(&self, is_held: bool) {
        until(&format!("{} to have hold = {is_held}", self.name), LONG, || {
            self.assert_no_error();
            (self.count_lines("remote hold") > self.count_lines("remote resume")) == is_held
        });
    }

    fn wait_receives(&self, media: Media, peer_hz: u32) {
        let has_video = media == Media::AudioAndVideo;
        self.order("mark");
        let mut polls = 0;
        let report = wait_for(&format!("{media:?} at {}", self.name), LONG, || {
            self.assert_no_error();
            let report = self.order("report");
            // A wait that fails leaves some reports in the test's output.
            polls += 1;
            if polls % 50 == 0 {
                eprintln!("{}: {report}", self.name);
            }
            let count = |name: &str| report[name].as_u64().expect("a number");
            let hears =
                count("hz") == u64::from(peer_hz) && count("audio_packets") >= FRESH_AUDIO_PACKETS;
            let sees = !has_video || count("pictures") >= FRESH_PICTURES;
            let has_streams = count("video_streams") == u64::from(has_video);
            (hears && sees && has_streams).then_some(report)
        });
        assert_eq!(report["transports"], 1, "{}: {report}", self.name);
    }
}

/// A baresip with the number 70.
pub(super) struct VideoPhone {
    baresip: Baresip,
    ns: String,
}

impl VideoPhone {
    pub(super) fn start(site: &Site, dial: Option<&str>) -> VideoPhone {
        let phone = Phone {
            user: "70",
            listen: site.phone_listen,
            transport: "udp",
            tone_hz: PHONE_HZ,
            params: "",
            dial,
            quit_after_s: 600,
        };
        let control = format!("module ctrl_tcp.so\nctrl_tcp_listen {PHONE_CONTROL}\n");
        let baresip = Baresip::start_with_video(&site.phone_ns, &site.dir, &phone, &control);
        VideoPhone { baresip, ns: site.phone_ns.clone() }
    }

    /// Checks the tone in the recording, which baresip 1.0 stops at the first hold.
    pub(super) fn assert_hears(&self, hz: u32) {
        self.baresip.wait_hears(1, LONG);
        self.baresip.assert_heard(f64::from(hz), 1.0);
    }

    fn command(&self, name: &str) -> String {
        baresip::command(&self.ns, PHONE_CONTROL, name, "")
    }

    /// The audio packets received from all sources.
    fn audio_packets(&self) -> u64 {
        self.command("audio_debug").lines().filter_map(|line| number_after("rcvd=", line)).sum()
    }

    /// The pictures that were decoded and displayed.
    fn pictures(&self) -> u64 {
        let state = self.command("video_debug");
        let display = state.lines().find(|line| line.contains("vidisp:"));
        display.and_then(|line| number_after("frames=", line)).unwrap_or(0)
    }
}

fn number_after(label: &str, line: &str) -> Option<u64> {
    line.split_once(label)?.1.split_whitespace().next()?.parse().ok()
}

impl Party for VideoPhone {
    fn tone_hz(&self) -> u32 {
        PHONE_HZ
    }

    fn hold(&self) {
        eprintln!("phone: hold");
        self.command("hold");
    }

    fn resume(&self) {
        eprintln!("phone: resume");
        self.command("resume");
    }

    fn wait_held(&self, is_held: bool) {
        let direction = if is_held { "dir=recvonly" } else { "dir=sendrecv" };
        until(&format!("{direction} at the phone"), LONG, || {
            self.command("audio_debug").contains(direction)
        });
    }

    fn wait_receives(&self, media: Media, _peer_hz: u32) {
        wait_growth("audio at the phone", FRESH_AUDIO_PACKETS, || self.audio_packets());
        match media {
            Media::Audio => until("the phone to close its display", LONG, || {
                self.command("video_debug").contains("vidisp: none")
            }),
            Media::AudioAndVideo => {
                wait_growth("pictures at the phone", FRESH_PICTURES, || self.pictures());
            }
        }
    }
}

/// Waits until a counter of baresip has grown by `amount`. A hold may reset the counter.
fn wait_growth(what: &str, amount: u64, counter: impl Fn() -> u64) {
    let mut lowest = u64::MAX;
    until(what, LONG, || {
        let count = counter();
        lowest = lowest.min(count);
        count - lowest >= amount
    });
}
