//! The SIP messages of a call and its captured media as one file in the pcapng format
//! (draft-ietf-opsawg-pcapng), which unlike pcap has comments.
//!
//! The SIP messages and each node's media are interfaces of their own. A packet whose payload was removed
//! keeps its original length, like one that tcpdump has cut.

use std::net::{IpAddr, SocketAddr};

use prost::Message as _;
use prost::bytes::Bytes;
use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;

use crate::pcap::{self, LINKTYPE_ETHERNET, SNAP_BYTES};

const SECTION_BLOCK: u32 = 0x0a0d_0d0a;
const INTERFACE_BLOCK: u32 = 1;
const PACKET_BLOCK: u32 = 6;
const BYTE_ORDER_MAGIC: u32 = 0x1a2b_3c4d;
const OPTION_COMMENT: u16 = 1;
const OPTION_INTERFACE_NAME: u16 = 2;
const OPTION_PACKET_FLAGS: u16 = 2;
const FLAG_INBOUND: u32 = 1;
const FLAG_OUTBOUND: u32 = 2;
/// The most notes in the comments of the file. Each note is also the comment of the packet after it.
const FILE_NOTES_MAX: usize = 50;

/// The profiles of SRTP in an `m=` line, each with the profile of the same stream after its decryption.
const SECURE_PROFILES: [(&str, &str); 4] = [
    ("RTP/SAVP", "RTP/AVP"),
    ("RTP/SAVPF", "RTP/AVPF"),
    ("UDP/TLS/RTP/SAVP", "RTP/AVP"),
    ("UDP/TLS/RTP/SAVPF", "RTP/AVPF"),
];

/// The file of one part, as a node has stored it.
pub struct CapturedPart {
    head: pb::CapturePart,
    records: Vec<pb::CaptureRecord>,
}

impl CapturedPart {
    /// Reads up to the first damaged record: a crash may have cut the last one. `None` without a head.
    pub fn parse(mut file: Bytes) -> Option<CapturedPart> {
        let head = pb::CapturePart::decode_length_delimited(&mut file).ok()?;
        let next = || pb::CaptureRecord::decode_length_delimited(&mut file).ok();
        // A power cut may leave zeros, each of which is an empty record.
        let records = std::iter::from_fn(next).take_while(|record| record.at_us > 0).collect();
        Some(CapturedPart { head, records })
    }

    /// Makes the part a capture of headers.
    pub fn remove_audio(&mut self) {
        self.head.audio = false;
        for record in &mut self.records {
            record.data.truncate(record.data.len().saturating_sub(record.audio_bytes as usize));
        }
    }
}

struct Packet {
    at_us: u64,
    interface: u32,
    is_inbound: bool,
    from: SocketAddr,
    to: SocketAddr,
    data: Bytes,
    /// The length of the whole datagram.
    len: usize,
    comments: Vec<String>,
}

/// The file of a call. `gaps` are sentences about the reasons why it may be incomplete.
pub fn merge(ladder: &[pb::TraceEvent], parts: Vec<CapturedPart>, gaps: &[String]) -> Vec<u8> {
    let mut comments = gaps.to_vec();
    let mut interfaces = vec!["SIP".to_owned()];
    let messages = ladder.iter().filter(|event| !event.message.is_empty());
    let mut packets: Vec<Packet> = messages.map(message).collect();
    let mut notes = Vec::new();
    for (interface, CapturedPart { head, records }) in (1..).zip(parts) {
        let content = if head.audio { "headers and audio" } else { "headers" };
        comments.push(format!("{}: node {} captures {content}", Utc(head.began_ms), head.node));
        interfaces.push(format!("media at {}", head.node));
        for record in records {
            match address(&record.local).zip(address(&record.remote)) {
                Some(ends) => packets.push(media(interface, ends, record)),
                None => notes.push((record.at_us, record.comment)),
            }
        }
    }
    // The sort is stable, so SIP messages of one millisecond keep their order.
    packets.sort_by_key(|packet| packet.at_us);
    notes.sort_by_key(|(at_us, _)| *at_us);
    for (count, (at_us, text)) in notes.into_iter().enumerate() {
        if count < FILE_NOTES_MAX {
            comments.push(format!("{}: {text}", Utc(at_us / 1_000)));
        }
        let next = packets.partition_point(|packet| packet.at_us < at_us);
        let last = packets.len().saturating_sub(1);
        if let Some(packet) = packets.get_mut(next.min(last)) {
            packet.comments.push(text);
        }
    }

    let mut file = Vec::new();
    // Version 1.0 as two 16-bit numbers, and a section of unknown length.
    let mut section = words(&[BYTE_ORDER_MAGIC, 1, u32::MAX, u32::MAX]);
    comments.iter().for_each(|text| add_option(&mut section, OPTION_COMMENT, text.as_bytes()));
    add_block(&mut file, SECTION_BLOCK, section);
    for name in interfaces {
        let mut interface = words(&[LINKTYPE_ETHERNET, SNAP_BYTES]);
        add_option(&mut interface, OPTION_INTERFACE_NAME, name.as_bytes());
        add_block(&mut file, INTERFACE_BLOCK, interface);
    }
    packets.iter().for_each(|packet| add_block(&mut file, PACKET_BLOCK, packet_body(packet)));
    file
}

fn message(event: &pb::TraceEvent) -> Packet {
    let (from, to) = pcap::ends(event);
    let (data, comments) = match with_plain_profiles(&event.message) {
        Some((data, profile)) => {
            let text =
                format!("The SDP had {profile}. It is changed because the capture is decrypted.");
            (data.into(), vec![text])
        }
        None => (event.message.clone(), Vec::new()),
    };
    let at_us = event.at_ms.saturating_mul(1_000);
    Packet {
        at_us,
        interface: 0,
        is_inbound: event.inbound,
        from,
        to,
        len: data.len(),
        data,
        comments,
    }
}

/// A message whose SDP describes plain RTP, and the first profile of SRTP that it had. Wireshark would
/// otherwise take the decrypted packets for SRTP, and refuse to play them. `None` if nothing changes.
fn with_plain_profiles(message: &[u8]) -> Option<(Vec<u8>, &'static str)> {
    let body_at = message.windows(4).position(|bytes| bytes == b"\r\n\r\n")? + 4;
    let (head, body) = message.split_at(body_at);
    let mut first = None;
    let mut plain_body = Vec::new();
    for line in body.split_inclusive(|byte| *byte == b'\n') {
        let text = str::from_utf8(line).ok().filter(|text| text.starts_with("m="));
        let profile = text.and_then(|text| text.split(' ').nth(2));
        match text.zip(SECURE_PROFILES.into_iter().find(|(secure, _)| Some(*secure) == profile)) {
            Some((text, (secure, plain))) => {
                first.get_or_insert(secure);
                plain_body.extend(text.replacen(secure, plain, 1).bytes());
            }
            None => plain_body.extend(line),
        }
    }
    let first = first?;
    let mut changed = Vec::new();
    for line in head.split_inclusive(|byte| *byte == b'\n') {
        let name = line.split(|byte| *byte == b':').next().unwrap_or_default().trim_ascii();
        if name.eq_ignore_ascii_case(b"content-length") || name.eq_ignore_ascii_case(b"l") {
            changed.extend(name);
            changed.extend(format!(": {}\r\n", plain_body.len()).bytes());
        } else {
            changed.extend(line);
        }
    }
    changed.extend(plain_body);
    Some((changed, first))
}

fn media(
    interface: u32,
    (local, remote): (SocketAddr, SocketAddr),
    record: pb::CaptureRecord,
) -> Packet {
    let (from, to) = if record.received { (remote, local) } else { (local, remote) };
    Packet {
        at_us: record.at_us,
        interface,
        is_inbound: record.received,
        from,
        to,
        len: record.data.len().max(record.length as usize),
        data: record.data,
        comments: if record.comment.is_empty() { Vec::new() } else { vec![record.comment] },
    }
}

fn address(bytes: &[u8]) -> Option<SocketAddr> {
    let (ip, port) = bytes.split_last_chunk()?;
    let ip = match <[u8; 4]>::try_from(ip) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(ip).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_be_bytes(*port)))
}

fn packet_body(packet: &Packet) -> Vec<u8> {
    let (frame, whole_bytes) = pcap::frame((packet.from, packet.to), &packet.data, packet.len);
    let [high, low] = [packet.at_us >> 32, packet.at_us & u64::from(u32::MAX)].map(word);
    let lengths = [frame.len(), whole_bytes].map(word);
    let mut body = words(&[packet.interface, high, low, lengths[0], lengths[1]]);
    add_padded(&mut body, &frame);
    let flags = if packet.is_inbound { FLAG_INBOUND } else { FLAG_OUTBOUND };
    add_option(&mut body, OPTION_PACKET_FLAGS, &flags.to_le_bytes());
    packet.comments.iter().for_each(|text| add_option(&mut body, OPTION_COMMENT, text.as_bytes()));
    body
}

fn word(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn add_padded(body: &mut Vec<u8>, bytes: &[u8]) {
    body.extend(bytes);
    body.resize(body.len().next_multiple_of(4), 0);
}

fn add_option(body: &mut Vec<u8>, code: u16, value: &[u8]) {
    let len = u16::try_from(value.len()).unwrap_or(u16::MAX);
    body.extend(code.to_le_bytes());
    body.extend(len.to_le_bytes());
    add_padded(body, value.get(..len.into()).unwrap_or_default());
}

/// A block has its type and its length, its body, the end of its options, and its length again.
fn add_block(file: &mut Vec<u8>, kind: u32, body: Vec<u8>) {
    let len = word(body.len() + 16);
    file.extend(words(&[kind, len]));
    file.extend(body);
    file.extend(words(&[0, len]));
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::prelude::*;

    use super::*;

    fn invite(profile: &str) -> pb::TraceEvent {
        let sdp = format!(
            "v=0\r\no=- 1 1 IN IP4 192.0.2.2\r\ns=-\r\nc=IN IP4 192.0.2.2\r\nt=0 0\r\n\
             m=audio 4000 {profile} 8\r\na=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:{}\r\n",
            "x".repeat(40)
        );
        let message = format!(
            "INVITE sip:bob@example.net SIP/2.0\r\nVia: SIP/2.0/UDP a;branch=z9hG4bK1\r\n\
             From: <sip:alice@example.net>;tag=1\r\nTo: <sip:bob@example.net>\r\nCall-ID: 1\r\n\
             CSeq: 1 INVITE\r\nContent-Type: application/sdp\r\nl: {}\r\n\r\n{sdp}",
            sdp.len()
        );
        let (local, remote) = ("192.0.2.1:5060".to_owned(), "192.0.2.2:5060".to_owned());
        let message = message.into();
        pb::TraceEvent { at_ms: 1_000, inbound: true, local, remote, message, ..Default::default() }
    }

    /// A part with a note, a packet that was sent, and a dropped one without its payload.
    fn part_file() -> Vec<u8> {
        let packet = |sequence: u8| pb::CaptureRecord {
            at_us: 2_000_000 + u64::from(sequence),
            local: vec![192, 0, 2, 1, 0x27, 0x10].into(),
            remote: vec![192, 0, 2, 2, 0x0f, 0xa0].into(),
            data: vec![0x80, 8, 0, sequence, 0, 0, 0, 0, 0, 0, 0, 7, 0xd5, 0xd5, 0xd5].into(),
            length: 15,
            audio_bytes: 3,
            ..Default::default()
        };
        let dropped = pb::CaptureRecord {
            received: true,
            comment: "dropped: source".to_owned(),
            data: packet(2).data.slice(..12),
            audio_bytes: 0,
            ..packet(2)
        };
        let comment = "a note".to_owned();
        let note = pb::CaptureRecord { at_us: 2_000_000, comment, ..Default::default() };
        let head = pb::CapturePart { node: "n1".to_owned(), audio: true, ..Default::default() };
        let records = [dropped, packet(1), note].map(|it| it.encode_length_delimited_to_vec());
        [head.encode_length_delimited_to_vec(), records.concat()].concat()
    }

    /// `None` without tshark.
    fn rtp_rows(capture: &[u8]) -> Option<Vec<String>> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), capture).unwrap();
        let mut tshark = Command::new("tshark");
        tshark.args("-n -T fields -E separator=| -Y rtp&&!_ws.malformed -r".split(' '));
        let fields = "frame.interface_name ip.src udp.length rtp.seq rtp.payload frame.comment";
        tshark.arg(file.path()).args(fields.split(' ').flat_map(|field| ["-e", field]));
        let output = tshark.output().ok()?;
        let rows = String::from_utf8_lossy(&output.stdout).replace("<MISSING>", "");
        Some(rows.lines().map(str::to_owned).collect())
    }

    #[test]
    fn tshark_decodes_the_media_of_an_srtp_call_as_rtp_with_its_comments() {
        let mut parts = [(); 2].map(|()| CapturedPart::parse(part_file().into()).unwrap());
        parts[1].remove_audio();
        let profiles = ["RTP/SAVP", "UDP/TLS/RTP/SAVPF"];
        for ((part, profile), payload) in parts.into_iter().zip(profiles).zip(["d5d5d5", ""]) {
            let Some(rows) = rtp_rows(&merge(&[invite(profile)], vec![part], &[])) else {
                return sbc_skip::skip("tshark_decodes_the_media", "tshark is not installed");
            };
            let sent = format!("media at n1|192.0.2.1|23|1|{payload}|a note");
            assert_eq!(rows, [&sent, "media at n1|192.0.2.2|23|2||dropped: source"]);
        }
    }

    #[test]
    fn only_the_profile_and_the_length_of_a_message_change() {
        let plain = invite("RTP/AVP").message;
        assert_eq!(with_plain_profiles(&plain), None);
        let changed = with_plain_profiles(&invite("RTP/SAVP").message);
        assert_eq!(changed, Some((plain.to_vec(), "RTP/SAVP")));
    }

    #[test]
    fn a_file_that_a_crash_has_cut_keeps_its_whole_records() {
        let file = part_file();
        let records =
            |file: &[u8]| CapturedPart::parse(file.to_vec().into()).unwrap().records.len();
        assert_eq!(records(&file[..file.len() - 1]), 2);
        assert_eq!(records(&[&file[..], &[0; 4_096]].concat()), 3);
    }

    proptest! {
        #[test]
        fn damaged_parts_and_messages_give_whole_blocks(changes: Vec<(prop::sample::Index, u8)>) {
            let (mut file, mut message) = (part_file(), invite("RTP/SAVP").message.to_vec());
            for (at, byte) in changes.into_iter().take(5) {
                *at.get_mut(&mut file) = byte;
                *at.get_mut(&mut message) = byte;
            }
            let ladder = [pb::TraceEvent { message: message.into(), ..Default::default() }];
            let capture = merge(&ladder, Vec::from_iter(CapturedPart::parse(file.into())), &[]);
            let mut rest = &capture[..];
            while let Some(len) = rest.get(4..8) {
                let block;
                (block, rest) = rest.split_at(u32::from_le_bytes(len.try_into()?) as usize);
                prop_assert!(block.ends_with(len) && block.len() % 4 == 0);
            }
        }
    }
}
