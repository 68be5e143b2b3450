//! rtpengine as the media relay of another SBC, controlled by its `ng` protocol: a cookie and a
//! bencoded dictionary in a datagram.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::path::Path;
use std::time::Duration;

use sbc_kit::again;
use sbc_kit::command::is_installed;

use crate::net::{socket_in, wait_listening};
use crate::proc::Proc;

const CONTROL: u16 = 2223;

/// A running rtpengine.
pub struct Rtpengine {
    _proc: Proc,
    control: UdpSocket,
    requests: u32,
}

impl Rtpengine {
    pub fn is_installed() -> bool {
        is_installed("rtpengine")
    }

    /// Starts rtpengine with media at `address` and without its kernel module.
    pub fn start(ns: &str, dir: &Path, address: &str) -> Rtpengine {
        let args = [
            "--config-file=none",
            "--foreground",
            "--log-stderr",
            "--table=-1",
            "--port-min=41000",
            "--port-max=41999",
            &format!("--interface={address}"),
            &format!("--listen-ng=127.0.0.1:{CONTROL}"),
        ]
        .map(str::to_owned);
        let proc = Proc::start(ns, dir, "rtpengine", Path::new("rtpengine"), &args);
        wait_listening(ns, CONTROL);
        let control = socket_in(ns, "127.0.0.1:0");
        control.connect(("127.0.0.1", CONTROL)).expect("connect");
        control.set_read_timeout(Some(Duration::from_secs(10))).expect("timeout");
        Rtpengine { _proc: proc, control, requests: 0 }
    }

    /// Sends a command with its arguments and the SDP; returns the rewritten SDP. The argument `flags`
    /// is a list, whose items are separated by spaces.
    pub fn translate(&mut self, command: &str, sdp: &str, words: &[(&str, &str)]) -> String {
        let mut request = BTreeMap::from([("command", command), ("sdp", sdp)]);
        request.extend(words.iter().copied());
        let text = |text: &str| format!("{}:{text}", text.len());
        let items = request.iter().map(|(key, value)| match *key {
            "flags" => format!("5:flagsl{}e", value.split(' ').map(text).collect::<String>()),
            _ => text(key) + &text(value),
        });
        self.requests += 1;
        let request = format!("{} d{}e", self.requests, items.collect::<String>());
        self.control.send(request.as_bytes()).expect("send");
        let mut data = [0; 16_384];
        let length = again(|| self.control.recv(&mut data)).expect("an answer of rtpengine");
        let answer = String::from_utf8_lossy(&data[..length]).into_owned();
        let (_, rest) = answer.split_once("3:sdp").unwrap_or_else(|| panic!("{answer}"));
        let (length, sdp) = rest.split_once(':').expect("a length");
        sdp[..length.parse::<usize>().expect("a number")].to_owned()
    }
}
