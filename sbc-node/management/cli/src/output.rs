//! Prints replies: tables for people, JSON for scripts.

use sbc_files::names;
use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;
use sbc_record::peers::INTERNAL_HOST;
use serde::Serialize;

use super::Failure;
use super::terminal::{self, Table};

/// Prints a reply as one JSON document.
pub(super) fn json(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).map_err(|e| Failure::Refused(e.to_string()))?;
    terminal::json(&text);
    Ok(())
}

/// Prints one item of a stream as one line of JSON.
pub(super) fn json_line(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(value).map_err(|e| Failure::Refused(e.to_string()))?;
    terminal::json(&text);
    Ok(())
}

pub(super) fn table(head: &[&str]) -> Table {
    Table::new(head)
}

/// `1d 02:03:04`.
pub(super) fn duration(ms: u64) -> String {
    let seconds = ms / 1_000;
    let (days, h, m, s) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60);
    if days > 0 { format!("{days}d {h:02}:{m:02}:{s:02}") } else { format!("{h:02}:{m:02}:{s:02}") }
}

/// A number or URI with its display name, if that says more.
pub(super) fn party(address: &str, name: &str) -> String {
    if address.contains(name) { address.to_owned() } else { format!("{address} ({name})") }
}

pub(super) fn or_dash(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

pub(super) fn status(status: &pb::StatusReply) {
    println!("{} (sbc-node {}): {}", status.node, status.version, status.state);
    println!("  up            {}", duration(status.uptime_ms));
    println!("  calls         {}", status.calls);
    if let Some(load) = &status.load {
        print_load(load);
    }
    println!("  transactions  {}", status.transactions);
    println!("  media         {} sessions", status.media_sessions);
    println!(
        "  kernel        {}: {} ({} flows, {} of them standing by)",
        status.kernel_way, status.kernel_reason, status.kernel_flows, status.kernel_standby_flows
    );
    if !status.kernel_devices.is_empty() {
        println!("  devices       {}", status.kernel_devices.join(", "));
    }
    if !status.own_media_sockets.is_empty() {
        println!("  media ports   a socket each: {}", status.own_media_sockets);
    }
    if !status.userspace_way.is_empty() {
        println!("  userspace     {}: {}", status.userspace_way, status.userspace_reason);
    }
    println!("  connections   {}", status.connections);
    println!("  shards        {}", status.shards);
    println!("  configuration {} of {}", status.config_path, Utc(status.config_loaded_ms));
    if status.config_version > 0 {
        println!("  version       {} of the cluster's configuration", status.config_version);
    }
    for pb::NodeHandover { node, handover_ms, reason } in &status.handovers {
        println!("  handover      {node} after {handover_ms} ms: {reason}");
    }
    if !status.guardian.is_empty() {
        println!("  guardian      {}", status.guardian);
    }
    for alarm in &status.alarms {
        println!("  ALARM         {alarm}");
    }
    for warning in &status.routing_warnings {
        println!("  routing       warning: {warning}");
    }
    println!();
    let mut rows = table(&["interface", "realm", "transport", "listen", "advertise", ""]);
    for l in &status.listeners {
        let retired = if l.retired { "retired" } else { "" };
        rows.add_row([&l.interface, &l.realm, &l.transport, &l.local, &l.advertise, retired]);
    }
    rows.print();
}

/// Prints the warnings of the routing check for a change.
pub(crate) fn warnings(warnings: &[String]) {
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
}

fn print_load(load: &pb::NodeLoad) {
    println!("  new calls     {:.1} per second", load.calls_per_second);
    println!("  cpu           {:.2} of {} cores", load.cpu, load.cores);
    println!(
        "  memory        {} of {} MiB",
        load.memory_bytes >> 20,
        load.memory_limit_bytes >> 20
    );
    for disk in &load.disks {
        let (free, all) = (disk.free_bytes >> 20, disk.bytes >> 20);
        println!("  disk          {free} of {all} MiB free for {}", disk.contents.join(", "));
    }
    for pb::MediaPortUse { interface, address, pairs, used_pairs } in &load.media_ports {
        let location = match address.as_str() {
            INTERNAL_HOST => "for bots and queues".to_owned(),
            address => format!("on {interface} ({address})"),
        };
        println!("  port pairs    {used_pairs} of {pairs} in use {location}");
    }
}

/// A table of calls, with other columns before theirs.
pub(super) fn call_table(before: &[&str]) -> Table {
    table(&[before, &["id", "state", "from", "to", "trunks", "duration"]].concat())
}

/// `carrier > phones`.
pub(super) fn ends([from, to]: &[String; 2]) -> String {
    format!("{} > {}", or_dash(from), or_dash(to))
}

/// The state of a call, with the agent whose phone rings for a waiting caller.
fn state(call: &pb::CallSummary) -> String {
    match call.wait().filter(|wait| !wait.agent.is_empty()) {
        Some(wait) => format!("{}, rings at {}", call.shown_state(), wait.agent),
        None => call.shown_state().to_owned(),
    }
}

pub(super) fn call_row(call: &pb::CallSummary) -> [String; 6] {
    let trunks = ends(&call.ends());
    let duration = match call.answered_ms {
        0 => "-".to_owned(),
        _ => duration(call.duration_ms),
    };
    let from = party(&names::readable(&call.from), &call.from_name);
    [call.id.clone(), state(call), from, names::readable(&call.to), trunks, duration]
}

pub(super) fn calls(reply: &pb::ListCallsReply) {
    let mut rows = call_table(&[]);
    // The row of a waiting caller names the agent whose phone rings.
    for call in reply.calls.iter().filter(|call| call.queue.is_none() || call.answered_ms > 0) {
        rows.add_row(call_row(call));
    }
    rows.print();
    let shown = u64::try_from(reply.calls.len()).unwrap_or(u64::MAX);
    if shown < reply.total {
        println!("{shown} of {} calls", reply.total);
    }
}

pub(super) fn call(reply: &pb::ShowCallReply) {
    if let Some(call) = &reply.summary {
        println!("call {}  {}", call.id, state(call));
        println!("  from      {}", party(&names::readable(&call.from), &call.from_name));
        println!("  to        {}", names::readable(&call.to));
        println!("  dialled   {}", names::readable(&call.dialled));
        println!("  started   {}", Utc(call.started_ms));
        match &call.third_party {
            Some(it) if it.call == call.id => println!("  third     {}, {}", it.party, it.mode),
            Some(it) => println!("  watches   call {}, {}", it.call, it.mode),
            None => {}
        }
        if let Some(wait) = call.wait() {
            println!("  waits     {} in {}", duration(call.duration_ms), wait.title());
        } else if call.answered_ms > 0 {
            let (at, lasting) = (Utc(call.answered_ms), duration(call.duration_ms));
            println!("  answered  {at}  ({lasting})");
        }
        println!("  protected {}", if reply.protected { "yes" } else { "no" });
        println!("  shard     {}", call.shard);
    }
    println!();
    let mut legs = table(&["leg", "trunk", "peer", "call-id", "local tag", "remote tag", "codecs"]);
    for leg in &reply.legs {
        let codecs = leg.codecs.join(" ");
        legs.add_row([
            leg.side.as_str(),
            or_dash(&leg.trunk),
            &leg.peer,
            &leg.call_id,
            &leg.local_tag,
            &leg.remote_tag,
            &codecs,
        ]);
    }
    legs.print();
    println!();
    let mut media = stream_table();
    for stream in &reply.streams {
        stream_rows(&mut media, "", stream);
    }
    media.print();
}

fn stream_table() -> Table {
    table(&[
        "call",
        "stream",
        "from",
        "way",
        "encryption",
        "converted",
        "mos",
        "latched",
        "packets",
        "bytes",
        "lost",
        "dropped",
        "jitter ms",
        "ssrc",
    ])
}

fn stream_rows(rows: &mut Table, call: &str, stream: &pb::StreamInfo) {
    for (name, side) in [("A", &stream.a), ("B", &stream.b)] {
        let Some(side) = side else { continue };
        let jitter = std::time::Duration::from_micros(side.jitter_us.into());
        rows.add_row([
            call.to_owned(),
            stream.index.to_string(),
            name.to_owned(),
            or_dash(&side.way).to_owned(),
            or_dash(&side.encryption).to_owned(),
            or_dash(&side.converted).to_owned(),
            if side.mos > 0.0 { format!("{:.2}", side.mos) } else { "-".to_owned() },
            or_dash(&side.latched).to_owned(),
            side.packets.to_string(),
            side.bytes.to_string(),
            side.lost.to_string(),
            side.dropped.to_string(),
            format!("{:.1}", jitter.as_secs_f64() * 1_000.0),
            format!("{:08x}", side.ssrc),
        ]);
    }
}

pub(super) fn route(reply: &pb::ExplainRouteReply) {
    for step in &reply.steps {
        println!("{step}");
    }
    if reply.status == 302 {
        println!("redirected: {} {}", reply.status, reply.reason);
    } else if reply.targets.is_empty() && reply.status != 0 {
        println!("refused: {} {}", reply.status, reply.reason);
    }
    for (position, target) in (1..).zip(&reply.targets) {
        println!("{position}. {} gets {}", target.trunk, target.called);
        if !target.caller.is_empty() {
            println!("   caller: {}", target.caller);
        }
        target.notes.iter().for_each(|note| println!("   {note}"));
    }
}

pub(super) fn refusals(reply: &pb::RefusalsReply) {
    let mut rows = table(&["at", "request", "from", "source", "answer", "times", "why"]);
    for r in &reply.refusals {
        let status = if r.status == 0 { "none".to_owned() } else { r.status.to_string() };
        rows.add_row([
            &Utc(r.at_ms).to_string(),
            &r.method,
            &r.from,
            &r.source,
            &status,
            // A node of an earlier release does not count.
            &if r.times == 0 { String::new() } else { r.times.to_string() },
            &r.reason,
        ]);
    }
    rows.print();
}

pub(super) fn trunks(trunks: &[pb::TrunkStatus]) {
    let mut rows = table(&["trunk", "interface", "state", "enabled", "calls", "peers"]);
    for trunk in trunks {
        let calls = match trunk.max_calls {
            0 => trunk.calls.to_string(),
            max => format!("{}/{max}", trunk.calls),
        };
        let peer = |p: &pb::TrunkPeer| match p.problem.as_str() {
            "" => format!("{} ({})", p.address, p.state),
            problem => format!("{} ({}: {problem})", p.address, p.state),
        };
        let peers: Vec<String> = trunk.peers.iter().map(peer).collect();
        rows.add_row([
            trunk.name.clone(),
            if trunk.kind.is_empty() {
                trunk.interface.clone()
            } else {
                format!("({})", trunk.kind)
            },
            trunk.state.clone(),
            if trunk.enabled { "yes" } else { "no" }.to_owned(),
            calls,
            peers.join(" "),
        ]);
    }
    rows.print();
    registrations_with(trunks);
}

/// Our registrations with trunks, where there are any.
fn registrations_with(trunks: &[pb::TrunkStatus]) {
    let mut rows = table(&["trunk", "registers", "state", "registrar", "expires", "failure"]);
    for (trunk, r) in trunks.iter().flat_map(|t| t.registrations.iter().map(move |r| (t, r))) {
        let failure = match (r.failure, r.problem.as_str()) {
            (0, _) => String::new(),
            (status, "") => status.to_string(),
            (status, problem) => format!("{status}: {problem}"),
        };
        let expires = if r.expires_s == 0 { String::new() } else { format!("{} s", r.expires_s) };
        rows.add_row([
            trunk.name.as_str(),
            &r.aor,
            &r.state,
            or_dash(&r.registrar),
            or_dash(&expires),
            or_dash(&failure),
        ]);
    }
    if !rows.is_empty() {
        rows.print();
    }
}

pub(super) fn media(reply: &pb::ListMediaReply) {
    let mut sessions = stream_table();
    for session in &reply.sessions {
        for stream in &session.streams {
            stream_rows(&mut sessions, &session.call, stream);
        }
    }
    sessions.print();
    println!();
    let mut ports = table(&["interface", "address", "pairs used", "of", "held by others"]);
    for p in &reply.ports {
        let (used, total, occupied) =
            (p.used.to_string(), p.total.to_string(), p.occupied.to_string());
        let interface = if p.address == INTERNAL_HOST { "(bots, queues)" } else { &p.interface };
        ports.add_row([interface, &p.address, &used, &total, &occupied]);
    }
    ports.print();
}

pub(super) fn stats(reply: &pb::StatsReply) {
    let mut rows = table(&["name", "labels", "value"]);
    for stat in &reply.stats {
        rows.add_row([stat.name.clone(), stat.labels.clone(), stat.value.to_string()]);
    }
    rows.print();
}

pub(super) fn top(sample: &pb::TopSample, first: bool) {
    if first {
        println!(
            "{:>8} {:>8} {:>9} {:>9} {:>8} {:>6} {:>8} {:>7}",
            "CALLS", "CALLS/S", "IN/S", "OUT/S", "DROP/S", "CPU%", "MEM MiB", "MEDIA"
        );
    }
    println!(
        "{:>8} {:>8.1} {:>9.0} {:>9.0} {:>8.1} {:>6.1} {:>8} {:>7}",
        sample.calls,
        sample.calls_per_second,
        sample.messages_in_per_second,
        sample.messages_out_per_second,
        sample.dropped_per_second,
        sample.cpu * 100.0,
        sample.memory_bytes >> 20,
        sample.media_sessions
    );
}

/// Prints the problems of a configuration in `file`.
pub(super) fn problems(file: &str, problems: &[pb::ConfigProblem]) {
    for problem in problems {
        match problem.line {
            0 => eprintln!("{file}: {}", problem.message),
            line => eprintln!("{file}:{line}: {}", problem.message),
        }
    }
}

pub(super) fn changes(changes: &[String]) {
    if changes.is_empty() {
        println!("no changes");
    }
    for change in changes {
        println!("{change}");
    }
}

pub(super) fn event(event: &pb::NodeEvent) {
    let clock = sbc_files::time::Utc(event.at_ms);
    if event.missed > 0 {
        println!("{clock}  {} events missed", event.missed);
        return;
    }
    let mut details: Vec<_> = event.details.iter().map(|(k, v)| format!("{k}={v}")).collect();
    details.sort();
    println!("{clock}  {:24} {} {}", event.kind, event.subject, details.join(" "));
}
