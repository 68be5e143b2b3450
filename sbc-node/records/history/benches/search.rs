//! Fills a history with invented calls of 30 days, and measures searches and totals.
//!
//! The writer fills one day, and the other days are copies of that file: a search does the same
//! work in them as in days with calls of their own, and the run takes a thirtieth of the time.
//!
//! `SBC_HISTORY_CALLS` sets the number of all calls (100,000). The files are temporary, unless
//! `SBC_HISTORY_DIRECTORY` names a place for them; a second run then only measures.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sbc_files::time::Utc;
use sbc_history::{Reader, Settings, Writer, merge};
use sbc_proto::admin::v1 as pb;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const DAYS: u64 = 30;
const NOW_MS: u64 = 20_808 * DAY_MS;
const BATCH: usize = 5_000;

/// SplitMix64, so that each run has the same calls.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ z >> 31) % bound
    }

    fn id(&mut self) -> String {
        format!("{:016x}", self.below(u64::MAX))
    }

    fn leg(&mut self, trunk: &str, peer: &str) -> String {
        let [call_id, local, remote] = [self.id(), self.id(), self.id()];
        format!(
            r#"{{"trunk":"{trunk}","call_id":"{call_id}@{peer}","local_tag":"{local}","remote_tag":"{remote}","peer":"{peer}:5060","media_address":"{peer}","our_media_address":"192.0.2.1"}}"#
        )
    }

    fn media(&mut self) -> String {
        let mos = if self.below(20) == 0 { 200 + self.below(200) } else { 400 + self.below(42) };
        let [packets, jitter, ssrc] = [9_000, 5_000, 1 << 32].map(|bound| 1 + self.below(bound));
        format!(
            r#"{{"packets":{packets},"bytes":{},"dropped":0,"lost":0,"jitter_us":{jitter},"ssrc":{ssrc},"latched":null,"encryption":"none","mos":{}}}"#,
            packets * 172,
            mos as f64 / 100.0
        )
    }
}

/// A call from one of 10 PBXs to one of 10 carriers. Those of `pbx0`, a fifth of all, have the same
/// caller; those of `pbx1` come from 5,000 users. 70 % are answered.
fn record(random: &mut Random, started_ms: u64) -> String {
    let (source, target) = (random.below(11).saturating_sub(1), random.below(10));
    let (pbx, carrier) = (format!("pbx{source}"), format!("carrier{target}"));
    let peer = format!("198.51.100.{}", 2 * target + random.below(2));
    let (a, b) = (random.leg(&pbx, &format!("10.0.0.{source}")), random.leg(&carrier, &peer));
    let caller = if source == 0 { 5_550_000 } else { 1_000_000 + random.below(4_000_000) };
    let called = 10_000_000 + random.below(90_000_000);
    let user = match source {
        1 => format!(r#""user{}@example.net""#, random.below(5_000)),
        _ => "null".to_owned(),
    };
    let status = match random.below(100) {
        0..70 => 200,
        70..80 => 486,
        80..90 => 487,
        90..94 => 404,
        94..97 => 480,
        _ => 503,
    };
    let time = |after_ms| format!(r#""{}""#, Utc(started_ms + after_ms));
    let duration_ms = if status == 200 { random.below(300_000) } else { 0 };
    let (answered, failure, media) = if status == 200 {
        let media = format!(r#"{{"a":{},"b":{},"kernel":true}}"#, random.media(), random.media());
        (time(6_000), "null".to_owned(), media)
    } else {
        ("null".to_owned(), format!(r#""answered {status}""#), String::new())
    };
    let (call, started, ended) = (random.id(), time(0), time(6_000 + duration_ms));
    let ringing = time(random.below(3_000));
    format!(
        r#"{{"call":"{call}","node":"sbc1","started":{started},"ringing":{ringing},"answered":{answered},"ended":{ended},"setup_ms":6000,"duration_ms":{duration_ms},"dialled":"sip:040{called}@sbc.example.net","from":"sip:+4930{caller}@pbx.example","to":"sip:040{called}@sbc.example.net","a":{a},"b":{b},"attempts":[{{"trunk":"{carrier}","peer":"{peer}:5060","status":{status},"cause":null,"failure":{failure},"said":null}}],"status":{status},"reason":"OK","ended_by":"callee","cause":null,"end_reason":null,"codecs":["PCMA"],"media":[{media}],"protected":true,"dialled_number":"040{called}","called_number":"+4940{called}","route":"out","trunk":"{carrier}","user":{user},"called_user":null,"billable_s":0,"hangup":"the callee hung up","refusal":null,"transfer_of":null,"nas":null,"fields":{{}}}}"#
    )
}

fn fill(writer: &mut Writer, calls: u64) {
    let mut random = Random(1);
    let mut spent = Duration::ZERO;
    let mut lines = Vec::new();
    for call in 0..calls {
        let started_ms = NOW_MS - DAY_MS + call * DAY_MS / calls;
        lines.push(record(&mut random, started_ms));
        if lines.len() == BATCH || call + 1 == calls {
            let before = cpu_time();
            writer
                .add_records(started_ms, &sbc_history::Record::parse_all(&lines), b"")
                .expect("room for the calls");
            spent += cpu_time() - before;
            lines.clear();
        }
    }
    let micros = spent.as_secs_f64() * 1e6 / calls as f64;
    println!("{calls} calls a day, each stored in {micros:.0} µs of CPU");
}

/// Copies the file of the last day to the days before it. Only totals name their day.
fn repeat_last_day(directory: &Path) {
    let file = |days_ago: u64| {
        let time = Utc(NOW_MS - days_ago * DAY_MS).to_string();
        directory.join(format!("{}.sqlite", &time[..10]))
    };
    let mut bytes = 0;
    for days_ago in 2..=DAYS {
        bytes = std::fs::copy(file(1), file(days_ago)).expect("room for the calls");
        let copy = rusqlite::Connection::open(file(days_ago)).expect("a database");
        copy.execute("UPDATE sums SET at = at - ?", [(days_ago - 1) * DAY_MS]).expect("sums");
    }
    println!("{DAYS} days of {} MB", bytes / 1_000_000);
}

/// The time that this thread has run, which other programs do not lengthen.
fn cpu_time() -> Duration {
    // The kernel brings the figure up to date when the thread gives way.
    std::thread::yield_now();
    let figures = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux");
    Duration::from_nanos(
        figures.split(' ').next().and_then(|ns| ns.parse().ok()).expect("a number"),
    )
}

/// Prints the medians of five runs.
fn measure(name: &str, mut search: impl FnMut(Instant) -> usize) {
    let mut rows = 0;
    let mut elapsed = Vec::new();
    let mut cpu = Vec::new();
    for _ in 0..5 {
        let cpu_before = cpu_time();
        let began = Instant::now();
        rows = search(began + Duration::from_secs(600));
        elapsed.push(began.elapsed());
        cpu.push(cpu_time() - cpu_before);
    }
    let [elapsed, cpu] = [elapsed, cpu].map(|mut times| {
        times.sort();
        times[2].as_secs_f64() * 1e3
    });
    println!("{name:<52}{rows:>6} rows {elapsed:>8.1} ms {cpu:>8.1} ms of CPU");
}

fn searches(reader: &Reader) {
    let search = |name: &str, fill: fn(&mut pb::SearchCallsRequest)| {
        let mut request = pb::SearchCallsRequest::default();
        fill(&mut request);
        measure(name, |deadline| reader.search(&request, deadline).expect("a reply").calls.len());
    };
    search("the last calls", |_| {});
    search("a trunk, three weeks ago", |r| {
        (r.trunk, r.to_ms) = ("carrier3".into(), NOW_MS - 21 * DAY_MS);
    });
    search("a whole number", |r| r.number = "+49301234567".into());
    search("the last 4 digits", |r| r.number = "4567".into());
    search("the last digit", |r| r.number = "0".into());
    search("a user", |r| r.user = "user77".into());
    search("an address", |r| r.address = "10.0.0.3".into());
    search("failed calls", |r| r.outcome = "failed".into());
    search("a trunk and a cause", |r| (r.trunk, r.cause) = ("pbx4".into(), "number".into()));
    search("a trunk's calls with a bad MOS", |r| (r.trunk, r.score_below) = ("pbx4".into(), 2.1));
    search("failed calls of 4 digits", |r| (r.number, r.status) = ("4567".into(), 5));
    search("the busiest caller and its address", |r| {
        (r.caller, r.address) = ("5550000".into(), "10.0.0.0".into());
    });
    search("none: a cause", |r| r.cause = "certificate".into());
    search("none: a trunk, failed and a MOS", |r| {
        (r.trunk, r.outcome, r.score_below) = ("pbx0".into(), "failed".into(), 4.0);
    });
    search("none: the busiest caller and another trunk", |r| {
        (r.number, r.trunk) = ("5550000".into(), "pbx5".into());
    });
    search("none: the busiest address and another trunk", |r| {
        (r.address, r.trunk) = ("10.0.0.0".into(), "pbx5".into());
    });
    search("none: the busiest caller and another address", |r| {
        (r.caller, r.address) = ("5550000".into(), "10.0.0.5".into());
    });
    let request = pb::PastCallRequest { id: "unknown".into(), local: true };
    measure("none: an id", |deadline| {
        reader.call(&request, deadline).expect("a reply").linked.len()
    });
}

fn sums(reader: &Reader) {
    for (name, step_ms, days) in [("a day by minute", 60_000, 1), ("30 days by hour", HOUR_MS, 30)]
    {
        let request =
            pb::CurvesRequest { step_ms, from_ms: NOW_MS - days * DAY_MS, ..Default::default() };
        measure(&format!("chart of {name}"), |deadline| {
            let reply = reader.curves(&request, deadline).expect("a reply");
            merge::curves(&request, vec![reply]).points.len()
        });
    }
    let request = pb::TrunkSumsRequest::default();
    measure("totals of all trunks for 30 days", |deadline| {
        let reply = reader.trunks(&request, deadline).expect("a reply");
        merge::trunks(&request, vec![reply]).trunks.len()
    });
}

fn main() {
    let calls = std::env::var("SBC_HISTORY_CALLS");
    let calls = calls.map_or(100_000, |calls| calls.parse().expect("a number of calls"));
    let temporary = tempfile::tempdir().expect("a directory");
    let directory = std::env::var_os("SBC_HISTORY_DIRECTORY");
    let settings = Settings {
        directory: directory.map_or(temporary.path().to_owned(), PathBuf::from),
        node: "sbc1".to_owned(),
        days: 30,
        max_bytes: u64::MAX,
        rate: 0,
        copies: false,
    };
    let mut writer = Writer::open(settings.clone(), NOW_MS).expect("a history");
    let reader = writer.reader();
    if writer.position().is_none() {
        fill(&mut writer, calls / DAYS);
        drop(writer);
        repeat_last_day(&settings.directory);
    }
    searches(&reader);
    sums(&reader);
}
