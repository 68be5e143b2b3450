//! Sends the calls' audio, and measures the node's kernel, whose work over veth counts as the sender's CPU time.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use data_encoding::BASE64;
use media_crypto::{MasterKey, Suite};
use media_types::AudioCodec;

use crate::Row;
use crate::peers::{Peers, Wave, audio};
use crate::rig::Sinks;
use crate::talk::{Counts, Endpoints, Talk, payload_type};

const SUITE: Suite = Suite::AesCm128HmacSha1_80;

fn key() -> MasterKey {
    MasterKey::generate(SUITE, |bytes| bytes.fill(2))
}

/// The callers' media description.
pub(crate) fn offer(row: &Row) -> String {
    let channels = if row.codec == AudioCodec::Opus { "/2" } else { "" };
    let map = format!("{}/{}{channels}", row.codec.name(), row.codec.clock_hz());
    let codecs = [(payload_type(row.codec), &*map)];
    if !row.is_encrypted {
        return audio("RTP/AVP", &codecs);
    }
    let key = BASE64.encode(key().expose());
    format!("{}a=crypto:1 {} inline:{key}\r\n", audio("RTP/SAVP", &codecs), SUITE.name())
}

pub(crate) struct Audio<'a> {
    calls: Talk<'a>,
    /// As many packets again, which the node's kernel drops at once. They measure the sender's own cost.
    dropped: Talk<'a>,
}

impl<'a> Audio<'a> {
    pub(crate) fn new(row: &Row, peers: &'a Peers, wave: &Wave, sinks: &'a Sinks) -> Audio<'a> {
        let key = row.is_encrypted.then(key);
        let calls = [
            Endpoints::new(&peers.caller.rtp, row.codec, key.as_ref(), &wave.ports[0]),
            Endpoints::new(&peers.callee.rtp, AudioCodec::Pcma, None, &wave.ports[1]),
        ];
        let to_sink = |(socket, sink): &'a (UdpSocket, SocketAddr)| {
            Endpoints::new(socket, AudioCodec::Pcma, None, &vec![*sink; wave.ports[0].len()])
        };
        let dropped = sinks.each_ref().map(to_sink);
        Audio { calls: Talk::new(calls), dropped: Talk::new(dropped) }
    }

    /// Returns the counts of the calls' packets. Their `sending` excludes the sender's own cost.
    pub(crate) fn run(&mut self, time: Duration) -> Counts {
        let mut calls = Counts::default();
        let mut dropped = Counts::default();
        for slot in 0..time.as_millis() {
            // The first packets after a sleep find cold caches, so the two kinds take turns at being first.
            if slot % 2 == 0 {
                self.calls.step(&mut calls);
                self.dropped.step(&mut dropped);
            } else {
                self.dropped.step(&mut dropped);
                self.calls.step(&mut calls);
            }
        }
        assert!(calls.received > 0, "no audio has come through");
        Counts { sending: calls.sending.saturating_sub(dropped.sending), ..calls }
    }
}
