//! A real Prometheus scrapes a node with the shipped alerts: it reads the metrics, and the alerts
//! see a lost registration and a certificate that expires.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use sbc_kit::certificates::{Certified, for_names};
use sbc_kit::command::with_input;
use sbc_kit::http;
use sbc_kit::node::{Node, write_config};
use sbc_kit::ports::free_local;
use sbc_kit::proc::Proc;
use sbc_tests::{root, skip, wait_for};
use serde_json::Value;

use super::have;

const LIMIT: Duration = Duration::from_secs(60);

/// Head and body of the answer to a GET; `None` while nobody answers.
fn fetch(port: u16, path: &str, accept: &str) -> Option<(String, String)> {
    let stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    let request = format!("GET {path} HTTP/1.0");
    let answer = http::ask(stream, &request, &[&format!("Accept: {accept}")], "").ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    Some((head.to_owned(), body.to_owned()))
}

/// A node that cannot register and whose certificate has expired.
fn node(dir: &Path, metrics: u16) -> Node {
    let mut params = for_names(&["sip.example"]);
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    Certified::self_signed(&params).write(dir, "cert");
    // Nobody answers there.
    let registrar = free_local();
    let config = format!(
        "[admin]\nsocket = \"@DIR@/sbc.sock\"\n[metrics]\nlisten = \"127.0.0.1:{metrics}\"\n\
         [sip]\nt1 = \"50ms\"\n\
         [[interface]]\nname = \"outside\"\nlisten = [\"udp://127.0.0.1:{}\", \"tls://127.0.0.1:{}\"]\n\
         tls.certificates = {{ chain = \"cert.pem\", key = \"cert.key\" }}\n\
         [[trunk]]\nname = \"carrier\"\ninterface = \"outside\"\npeers = \"{registrar}\"\n\
         register = {{ aor = \"1@carrier.example\" }}\n",
        free_local().port(),
        free_local().port(),
    );
    write_config(dir, &config);
    Node::spawn(dir)
}

#[test]
fn prometheus_reads_the_metrics_and_its_alerts_see_what_is_lost() {
    if !have("prometheus") || !have("promtool") {
        return skip("scrape", "no Prometheus here: make deps installs it");
    }
    let dir = tempfile::tempdir().expect("tempdir");
    let (metrics, web) = (free_local().port(), free_local().port());
    let _node = node(dir.path(), metrics);
    let classic = "text/plain;version=0.0.4";
    let (head, text) = wait_for("the lost registration in the metrics", LIMIT, || {
        let answer = fetch(metrics, "/metrics", classic)?;
        answer.1.contains("sbc_trunk_registrations_lost{trunk=\"carrier\"} 1").then_some(answer)
    });
    assert!(head.contains("content-type: text/plain; version=0.0.4"), "{head}");
    let (code, _) = with_input(Command::new("promtool").args(["check", "metrics"]), &text);
    assert!(matches!(code, 0 | 3), "not readable (3 is about style): {code}\n{text}");

    let rules = root().join("helm/sbc/files/alerts.yaml");
    let config = format!(
        "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: ['{}']\n\
         scrape_configs:\n  - job_name: voice-sbc\n    static_configs: [{{targets: ['127.0.0.1:{metrics}']}}]\n",
        rules.display()
    );
    let place = dir.path().join("prometheus");
    std::fs::create_dir(&place).expect("folder");
    std::fs::write(place.join("prometheus.yml"), config).expect("write");
    let listen = format!("--web.listen-address=127.0.0.1:{web}");
    let words = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", &listen];
    let mut prometheus = Command::new("prometheus");
    let _prometheus = Proc::spawn(prometheus.args(words).current_dir(&place), &place, "prometheus");
    let ask = |path: &str| {
        let (_, body) = fetch(web, path, "application/json")?;
        serde_json::from_str::<Value>(&body).ok()
    };
    // By default it asks for OpenMetrics, and refuses a page that breaks the rules of that format.
    let target = wait_for("a scrape", LIMIT, || {
        let target = ask("/api/v1/targets")?["data"]["activeTargets"][0].clone();
        (target["health"].as_str()? != "unknown").then_some(target)
    });
    assert_eq!(target["health"], "up", "{target}");
    for alert in ["SbcRegistrationLost", "SbcCertificateExpires"] {
        wait_for(alert, LIMIT, || {
            let active = ask("/api/v1/alerts")?;
            let alerts = active["data"]["alerts"].as_array()?;
            alerts.iter().any(|one| one["labels"]["alertname"] == alert).then_some(())
        });
    }
}
