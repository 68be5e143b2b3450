//! Sorts and transcodes the packets of one stream in virtual time, for `tests/scripts/quality.py`.
//!
//! ```text
//! cargo run -p media-dsp --example transcode -- opus PCMA
//! ```
//!
//! Each line of the input and of the output is a packet: its time in ms, sequence number, timestamp,
//! and the bytes of its payload, all in decimal.

use std::error::Error;
use std::time::{Duration, Instant};

use media_dsp::{
    Header, ReorderBuffer, ReorderLimits, Sorted, Transcoded, Transcoder, TranscodingPlan,
};
use media_types::{AudioCodec, AudioFormat, Transcoding};

type Packet = (Header, Vec<u8>);

fn main() -> Result<(), Box<dyn Error>> {
    let format = |position| {
        let codec = AudioCodec::named(std::env::args().nth(position)?.as_bytes())?;
        Some(AudioFormat { payload_type: 0, codec })
    };
    let (from, to) = format(1).zip(format(2)).ok_or("the arguments are two codecs")?;
    let formats = [Transcoding { from, to }].into();
    let mut transcoder = Transcoder::new(TranscodingPlan { formats, ..TranscodingPlan::default() });
    let mut reorder_buffer = ReorderBuffer::new(ReorderLimits::SPEECH);
    let began = Instant::now();
    for line in std::io::stdin().lines() {
        let (arrival, packet) = parse(&line?).ok_or("a line is not a packet")?;
        let now = began + arrival;
        while let Some(at) = reorder_buffer.deadline().filter(|at| *at < now) {
            reorder_buffer.expire(at, |sorted| send(&mut transcoder, at - began, sorted));
        }
        let sequence = packet.0.sequence;
        reorder_buffer
            .push(now, 0, sequence, packet, |sorted| send(&mut transcoder, arrival, sorted));
    }
    while let Some(at) = reorder_buffer.deadline() {
        reorder_buffer.expire(at, |sorted| send(&mut transcoder, at - began, sorted));
    }
    Ok(())
}

fn parse(line: &str) -> Option<(Duration, Packet)> {
    let mut words = line.split(' ');
    let arrival = Duration::from_millis(words.next()?.parse().ok()?);
    let sequence = words.next()?.parse().ok()?;
    let timestamp = words.next()?.parse().ok()?;
    let payload = words.map(|byte| byte.parse().ok()).collect::<Option<_>>()?;
    Some((arrival, (Header { sequence, timestamp, ..Header::default() }, payload)))
}

fn send(transcoder: &mut Transcoder, time: Duration, sorted: Sorted<Packet>) {
    let (Sorted::Next((header, payload)) | Sorted::AfterLoss((header, payload))) = sorted else {
        return;
    };
    let print = |transcoded: Transcoded<'_>| {
        if let Transcoded::Packet(Header { sequence, timestamp, .. }, payload) = transcoded {
            let bytes = Vec::from_iter(payload.iter().map(u8::to_string)).join(" ");
            println!("{} {sequence} {timestamp} {bytes}", time.as_millis());
        }
    };
    if let Err(error) = transcoder.convert(header, &payload, print) {
        eprintln!("packet {}: {error}", header.sequence);
    }
}
