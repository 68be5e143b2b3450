//! Measures `sbc-node import` on `RULES` routing rules in a MariaDB, in several shapes.
//!
//! The import's time and memory include the check of its result. `read` is the time in which the
//! database's own client prints the same rows. `load` is `sbc-node check`, which reads the result as
//! a node does.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use sbc_kit::mariadb::MariaDb;
use sbc_kit::node::sbc_node;
use sbc_tests::load::number;

const GATEWAYS: u32 = 50;
const TABLES: [&str; 3] = ["dr_rules", "lcr_rule", "lcr_rule_target"];
/// Prefixes of up to eight digits that differ for each `seq`, and are not sorted.
const PREFIX: &str = "seq * 7919 % 99999989";

/// A list of gateways that `seed` chooses.
fn list(seed: &str) -> String {
    let gateways =
        (0..5).map(|at| format!("1 + crc32(concat({seed}, md5({at} + {seed}))) % {GATEWAYS}"));
    format!("concat_ws(',', {})", gateways.collect::<Vec<_>>().join(", "))
}

fn shapes(rules: u64) -> [(&'static str, String); 6] {
    let drouting = |groups: &str, prefix: &str, time: &str, list: String| {
        format!(
            "insert into dr_rules (groupid, prefix, timerec, priority, routeid, gwlist) \
             select {groups}, {prefix}, {time}, seq % 2, '', {list} from seq_1_to_{rules};"
        )
    };
    let all_groups = (1..=50).map(|group| group.to_string()).collect::<Vec<_>>().join(",");
    let exceptions = format!("if(seq % 100 = 0, 1 + seq div 100 % 50, '{all_groups}')");
    let peak = "if(seq % 2, '20040101T080000|PT10H|weekly|||MO,TU,WE,TH,FR', '')";
    let lcr = format!(
        "insert into lcr_rule (id, lcr_id, prefix) select seq, 1, {PREFIX} from seq_1_to_{rules};
         insert into lcr_rule_target (lcr_id, rule_id, gw_id, priority)
         select 1, seq div 3, 1 + seq % 3 * 16 + crc32(seq) % 16, seq % 3 from seq_3_to_{};",
        rules * 3 + 2
    );
    [
        ("drouting, 100 lists", drouting("1", PREFIX, "''", list("seq % 100"))),
        ("drouting, a list for each rule", drouting("1", PREFIX, "''", list("seq"))),
        ("drouting, peak and off-peak", drouting("1", "seq div 2", peak, list("seq"))),
        ("drouting, 50 groups with one plan", drouting(&exceptions, PREFIX, "''", list("seq"))),
        ("drouting, 1,000 separate groups", drouting("seq % 1000", PREFIX, "''", list("seq"))),
        ("lcr, three targets for each rule", lcr),
    ]
}

/// Runs a program that must succeed. Returns its seconds, and its peak memory in MiB.
fn measure(command: &mut Command) -> (f64, u64) {
    let start = Instant::now();
    let mut child = command.stdout(Stdio::null()).spawn().expect("a program");
    let mut peak_kib = 0;
    let status = loop {
        if let Some(status) = child.try_wait().expect("its state") {
            break status;
        }
        let text = std::fs::read_to_string(format!("/proc/{}/status", child.id()));
        let text = text.unwrap_or_default();
        let peak = text.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        peak_kib = peak.and_then(|kib| kib.trim().parse().ok()).unwrap_or(peak_kib);
        std::thread::sleep(Duration::from_millis(10));
    };
    assert!(status.success(), "{command:?}");
    (start.elapsed().as_secs_f64(), peak_kib / 1_024)
}

fn main() {
    let rules = number("RULES", "1000000");
    let database =
        MariaDb::start_with(&["--innodb-buffer-pool-size=512M", "--innodb-log-file-size=256M"]);
    database.load_kamailio(&["drouting", "lcr"]);
    database.sql(&format!(
        "insert into dr_gateways (gwid, address, strip, pri_prefix)
         select seq, concat('192.0.2.', seq), seq % 3, seq from seq_1_to_{GATEWAYS};
         insert into lcr_gw (id, lcr_id, ip_addr)
         select seq, 1, concat('198.51.100.', seq) from seq_1_to_{GATEWAYS};"
    ));
    let each_table = |statement: &str| TABLES.map(|table| format!("{statement} {table};")).concat();
    println!("{rules} rules, {GATEWAYS} gateways\n");
    println!("| shape | read, s | import, s | import, MiB | load, s | load, MiB |");
    println!("|---|---|---|---|---|---|");
    for (shape, rows) in shapes(rules) {
        database.sql(&format!("{}{rows}", each_table("truncate")));
        let select = each_table("select * from");
        let (read_s, _) = measure(database.client().args(["--quick", "--execute", &select]));
        let dir = tempfile::tempdir().expect("temporary directory");
        let output = dir.path().join("result");
        let mut import = sbc_node(&["import", "--database", &database.url(), "--output"]);
        let (import_s, import_mib) = measure(import.arg(&output));
        let (load_s, load_mib) = measure(sbc_node(&["check"]).arg(output.join("sbc.toml")));
        println!(
            "| {shape} | {read_s:.1} | {import_s:.1} | {import_mib} | {load_s:.1} | {load_mib} |"
        );
    }
}
