//! The registrar with a million bindings: process memory per binding, and the time of a REGISTER
//! and of a lookup. For comparison it also prints the time of one uncached memory read on this
//! machine.
//!
//! `cargo bench -p sbc-core --bench registrar [-- COUNT]`

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_core::net::{Flow, InterfaceId, Transport};
use sbc_core::registrar::{Device, Registrar, RegistrarPolicy, Replays, Users};
use sbc_core::sip::{self, Limits, Message, Method};

#[path = "../../../src/global_allocator.rs"]
mod global_allocator;

/// Minimum number of lookups.
const LOOKUPS: usize = 5_000_000;
/// Lookups that are timed together.
const NAMES: usize = 100;

/// Cache lines of 64 bytes to read: about as much memory as the table.
const LINES: u32 = 1 << 22;

/// Resident memory of this process in bytes.
fn resident() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split_whitespace().nth(1).and_then(|n| n.parse::<usize>().ok());
    pages.unwrap_or(0) * 4096
}

/// A typical REGISTER of a phone behind NAT.
fn register(n: usize) -> Message {
    let text = format!(
        "REGISTER sip:example.com SIP/2.0\r\n\
         Via: SIP/2.0/UDP 192.168.1.{};branch=z9hG4bK{n:x};rport\r\nMax-Forwards: 70\r\n\
         From: <sip:user{n:07}@example.com>;tag=a{n:x}\r\nTo: <sip:user{n:07}@example.com>\r\n\
         Call-ID: {n:08x}-3c26700c-1a2b3c4d@192.168.1.10\r\nCSeq: 1 REGISTER\r\n\
         Contact: <sip:user{n:07}@192.168.1.10:5060;ob>\r\nExpires: 3600\r\n\
         Content-Length: 0\r\n\r\n",
        n % 250
    );
    sip::parse(Bytes::from(text), &Limits::default()).expect("well-formed")
}

fn main() {
    let count = std::env::args().filter_map(|a| a.parse().ok()).next().unwrap_or(1_000_000usize);
    let policy = RegistrarPolicy {
        domains: vec!["example.com".into()],
        bindings_max: count,
        ..RegistrarPolicy::default()
    };
    let now = Instant::now();
    let (users, replays) = (Arc::new(Users::default()), Arc::new(Replays::new(2)));
    let mut registrar = Registrar::new(Arc::new(policy), users, replays, now, 0);
    let before = resident();
    let (mut spent, mut longest) = (Duration::ZERO, Duration::ZERO);
    for n in 0..count {
        let message = register(n);
        let ip = [10, u8(n >> 16), u8(n >> 8), u8(n)];
        let flow = Flow {
            interface: InterfaceId(0),
            transport: Transport::Udp,
            local: ([192, 0, 2, 1], 5060).into(),
            remote: (ip, 40_000).into(),
            conn: None,
        };
        let start = Instant::now();
        let answer = registrar.register(now, 0, 0, &flow, &message);
        let took = start.elapsed();
        (spent, longest) = (spent + took, longest.max(took));
        assert_eq!(answer.status, 200);
        while registrar.bindings().poll().is_some() {}
    }
    let per_binding = (resident() - before) / count;
    println!("{count} bindings: {per_binding} B of process memory each");
    println!(
        "REGISTER (first, without parsing): {} ns, the longest {} ms",
        spent.as_nanos() / count as u128,
        longest.as_millis()
    );
    let (mut looked_up, mut at) = (Duration::ZERO, 0);
    let rounds = count.max(LOOKUPS) / NAMES;
    for _ in 0..rounds {
        // As after parsing an INVITE, the AOR is in the CPU cache and the table is not.
        let names: [String; NAMES] = std::array::from_fn(|_| {
            at = (at + 7_919) % count;
            format!("user{at:07}@example.com")
        });
        let start = Instant::now();
        for name in &names {
            let found = registrar.locate_aor(now, name, &Method::Invite, &Device::Any);
            assert_eq!(black_box(found).len(), 1);
        }
        looked_up += start.elapsed();
    }
    let lookup = looked_up.as_nanos() / (rounds * NAMES) as u128;
    println!("lookup: {lookup} ns; one read of memory: {} ns", read());
}

/// Nanoseconds of one uncached memory read. The address of each read comes from the one before, so
/// that reads cannot overlap.
fn read() -> u128 {
    // A generator of full period visits every line once.
    let next = |n: u32| n.wrapping_mul(1_664_525).wrapping_add(1_013_904_223) % LINES;
    let lines: Vec<[u32; 16]> = (0..LINES).map(|n| [next(n); 16]).collect();
    let (mut at, start) = (0, Instant::now());
    for _ in 0..LINES {
        at = lines[at as usize][0];
    }
    black_box(at);
    start.elapsed().as_nanos() / u128::from(LINES)
}

fn u8(n: usize) -> u8 {
    u8::try_from(n & 0xff).unwrap_or(0)
}
