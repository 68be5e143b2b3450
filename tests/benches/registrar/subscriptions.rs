//! The phase `subscriptions`: `PHONES` (300,000) register, and each subscribes to the BLF and the
//! presence of a colleague and to its own mailbox. It runs on a node with a log on disk (a cluster of
//! one), then on one without; `LOG=yes` or `LOG=no` selects one.
//!
//! - Subscriptions are offered at up to `PACE` (12,000) a second, and more slowly while the node refuses some.
//! - Memory is the resident size once the transactions are over, with the registrations. T1 is
//!   100 ms, so that the transactions of the initial rush last 6.4 s and leave little memory behind.
//! - A refresh is a SUBSCRIBE, its 200, the NOTIFY and its 200. `REFRESHES` (40,000) of them come at
//!   5,000 a second, first as phones send them, then with another Expires, which has to be written.
//! - The quorum is read five times a second while the node writes.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::net::UdpSocket;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use sbc_tests::load::{Pinned, cpu, env, resident_kib};

use crate::{
    PATIENCE, Pace, Phones, Tally, metric, number, on_core_1, on_disk, settled, start, user,
    write_users,
};

const EVENTS: [&str; 3] = ["dialog", "presence", "message-summary"];
const REFRESHES_PER_S: u64 = 5_000;

pub(crate) fn run() {
    for log in env("LOG", "yes,no").split(',') {
        measure(log == "yes");
    }
}

fn measure(has_log: bool) {
    let count = number("PHONES", "300000");
    let all = count * EVENTS.len();
    let dir = tempfile::tempdir().expect("temporary directory");
    write_users(dir.path(), 0);
    let log = if has_log { on_disk(dir.path()) } else { String::new() };
    let more =
        format!("[sip]\nt1 = \"100ms\"\n[presence]\nsubscriptions-per-second = 100000\n{log}");
    let mut nodes = [start("sbc", dir.path(), "auth = false", &more).expect("the node")];
    let mut phones = Phones::new(count);
    on_core_1(|| phones.fill(3_600));
    let registered_kib = resident_kib(nodes[0].id());

    let mut watchers = Watchers::new(phones.socket, all);
    let begin = Instant::now();
    let cpu_before = cpu(&nodes);
    let pace = number("PACE", "12000") as u64;
    let (tally, mut lapses) = count_lapses(|| watchers.subscribe(0..all, 3_600, pace));
    let took = begin.elapsed();
    settled();
    println!(
        "new subscriptions: {:.0} a second, {:.0} for each second of CPU",
        all as f64 / took.as_secs_f64(),
        all as f64 / (cpu(&nodes) - cpu_before)
    );
    let kib = resident_kib(nodes[0].id());
    println!(
        "{count} phones with {:.0} subscriptions, {} a log, in {:.0} s ({} asked again): {} MiB resident, \
         {:.0} B for each subscription",
        metric("sbc_presence_subscriptions{"),
        if has_log { "with" } else { "without" },
        took.as_secs_f64(),
        tally.again,
        kib / 1024,
        kib.saturating_sub(registered_kib) as f64 * 1024.0 / all as f64
    );

    let some = 0..number("REFRESHES", "40000").min(all);
    refresh("a refresh", &nodes, &mut watchers, some.clone(), 3_600);
    if has_log {
        let changed = || refresh("a refresh with a change", &nodes, &mut watchers, some, 3_000);
        lapses += count_lapses(changed).1;
        let failed = metric("sbc_cluster_items_failed_total");
        println!("no quorum at {lapses} readings, {failed:.0} writes failed");
    }
    nodes[0].end();
}

fn refresh(
    what: &str,
    nodes: &[Pinned],
    watchers: &mut Watchers,
    which: Range<usize>,
    expires: u32,
) {
    // A node without a log lacks the metric.
    let written = || metric("sbc_cluster_items_written_total").max(0.0);
    let count = which.len() as f64;
    let (written_before, cpu_before) = (written(), cpu(nodes));
    on_core_1(|| watchers.subscribe(which, expires, REFRESHES_PER_S));
    let micros = (cpu(nodes) - cpu_before) * 1e6 / count;
    println!("{what}: {micros:.1} µs of CPU, {:.2} writes", (written() - written_before) / count);
}

/// Runs `load`, and counts the readings at which the node has no quorum.
fn count_lapses<T: Send>(load: impl FnOnce() -> T + Send) -> (T, usize) {
    let lapses = AtomicUsize::new(0);
    let read_quorum = || {
        lapses.fetch_add(usize::from(metric("sbc_cluster_quorum") == 0.0), Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(200));
    };
    let result = sbc_kit::while_repeating(1, read_quorum, || on_core_1(load));
    (result, lapses.into_inner())
}

/// The subscriptions of all phones, on one socket.
struct Watchers {
    socket: UdpSocket,
    dialogs: Vec<Dialog>,
}

#[derive(Clone, Default)]
struct Dialog {
    cseq: u32,
    /// The SBC's tag as a parameter of To; empty before the first answer.
    tag: Box<str>,
    is_answered: bool,
    was_refused: bool,
}

impl Watchers {
    fn new(socket: UdpSocket, count: usize) -> Watchers {
        socket.set_nonblocking(true).expect("socket");
        Watchers { socket, dialogs: vec![Dialog::default(); count] }
    }

    /// Makes or refreshes subscriptions, at most `per_s` a second, and answers their NOTIFYs.
    fn subscribe(&mut self, which: Range<usize>, expires: u32, per_s: u64) -> Tally {
        let mut pace = Pace::new(per_s);
        let mut tally = Tally::default();
        let mut waiting: VecDeque<(usize, Instant)> = VecDeque::new();
        let mut buffer = vec![0; 65_536];
        let total = which.len() as u64;
        let mut unsent = which;
        let mut heard = Instant::now();
        while tally.answered < total || heard.elapsed() < Duration::from_millis(100) {
            assert!(heard.elapsed() < Duration::from_secs(60), "the node is silent: {tally:?}");
            let due = pace.due(&tally).saturating_sub(tally.sent).min(64);
            for n in unsent.by_ref().take(usize::try_from(due).unwrap_or(0)) {
                self.dialogs[n].cseq += 1;
                self.dialogs[n].is_answered = false;
                self.send(n, expires);
                waiting.push_back((n, Instant::now()));
                tally.sent += 1;
            }
            while let Ok(length) = self.socket.recv(&mut buffer) {
                heard = Instant::now();
                self.receive(&String::from_utf8_lossy(&buffer[..length]), &mut tally);
            }
            while let Some((n, _)) = waiting.pop_front_if(|(_, at)| at.elapsed() > PATIENCE) {
                let dialog = &mut self.dialogs[n];
                if !dialog.is_answered {
                    // Without an answer this is a retransmission, so that no subscription is made twice.
                    dialog.cseq += u32::from(std::mem::take(&mut dialog.was_refused));
                    self.send(n, expires);
                    waiting.push_back((n, Instant::now()));
                    tally.again += 1;
                }
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        tally
    }

    fn send(&self, n: usize, expires: u32) {
        let (phone, event) = (n / EVENTS.len(), EVENTS[n % EVENTS.len()]);
        let name = user(phone);
        let watched = if event == "message-summary" { user(phone) } else { user(phone ^ 1) };
        let Dialog { cseq, tag, .. } = &self.dialogs[n];
        let local = self.socket.local_addr().expect("address");
        let text = format!(
            "SUBSCRIBE sip:{watched}@example.com SIP/2.0\r\n\
             Via: SIP/2.0/UDP {local};branch=z9hG4bKs{n:x}-{cseq:x};rport\r\nMax-Forwards: 70\r\n\
             From: <sip:{name}@example.com>;tag=b{n:08x}\r\nTo: <sip:{watched}@example.com>{tag}\r\n\
             Call-ID: {n:08x}-5e48811d-1a2b3c4d@127.0.0.1\r\nCSeq: {cseq} SUBSCRIBE\r\n\
             Contact: <sip:{name}@{local}>\r\nEvent: {event}\r\nExpires: {expires}\r\n\
             User-Agent: bench\r\nContent-Length: 0\r\n\r\n"
        );
        // A lost request is repeated later.
        let _ = self.socket.send(text.as_bytes());
    }

    fn receive(&mut self, text: &str, tally: &mut Tally) {
        let header =
            |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("");
        if text.starts_with("NOTIFY ") {
            let mut ok = "SIP/2.0 200 OK\r\n".to_owned();
            for name in ["Via: ", "From: ", "To: ", "Call-ID: ", "CSeq: "] {
                write!(ok, "{name}{}\r\n", header(name)).expect("text");
            }
            // A lost answer is requested again.
            let _ = self.socket.send(format!("{ok}Content-Length: 0\r\n\r\n").as_bytes());
            return;
        }
        let n = header("Call-ID: ").get(..8).and_then(|n| usize::from_str_radix(n, 16).ok());
        let Some(dialog) = n.and_then(|n| self.dialogs.get_mut(n)) else { return };
        if dialog.is_answered || header("CSeq: ") != format!("{} SUBSCRIBE", dialog.cseq) {
            return;
        }
        match text.split(' ').nth(1) {
            Some("200") => {
                dialog.tag = header("To: ").rsplit('>').next().unwrap_or("").into();
                dialog.is_answered = true;
                tally.answered += 1;
            }
            Some("503") => {
                dialog.was_refused = true;
                tally.shed += 1;
            }
            Some("100") => {}
            _ => panic!("{text}"),
        }
    }
}
