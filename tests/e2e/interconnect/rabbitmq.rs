//! CDRs and events reach RabbitMQ, whichever side is killed or stopped meanwhile. pika reads them.

use std::collections::BTreeSet;
use std::path::Path;

use sbc_kit::certificates::{Authority, for_names};
use sbc_kit::command::{in_namespace, stdout};
use sbc_tests::node::Node;
use sbc_tests::proc::Proc;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::wait_for;
use serde_json::{Value, json};

use crate::codecs::lines::Call;

pub(super) const RABBITMQ: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";
const URL: &str = "amqp://sbc:a%2Fpassword@10.2.0.10/phone";

/// The CDRs go by TLS. The first broker for events does not exist, and two sinks cannot work.
fn with_sinks(_: &Path, config: String) -> String {
    let secure = URL.replace("amqp:", "amqps:");
    let absent = URL.replace("/phone", ":1/phone");
    let wrong = URL.replace("password", "guess");
    format!(
        "{config}[[cdr.sink]]\nname = \"cdrs\"\namqp = \"{secure}\"\nca = \"../ca.pem\"\n\
         [[cdr.sink]]\nname = \"events\"\namqp = [\"{absent}\", \"{URL}\"]\nevents = \"call\"\n\
         [[cdr.sink]]\nname = \"password\"\namqp = \"{wrong}\"\n\
         [[cdr.sink]]\nname = \"unbound\"\namqp = \"{URL}\"\nexchange = \"amq.direct\"\n"
    )
}

fn prepare(dir: &Path) {
    let authority = Authority::named("RabbitMQ");
    authority.issue(&for_names(&["10.2.0.10"])).write(dir, "broker");
    authority.write(&dir.join("ca.pem"));
    let queue = |name| json!({ "vhost": "phone", "name": name, "durable": true, "auto_delete": false, "arguments": {} });
    let binding = |queue, key| {
        json!({ "vhost": "phone", "source": "amq.topic", "destination": queue, "destination_type": "queue",
            "routing_key": key, "arguments": {} })
    };
    let definitions = json!({
        "vhosts": [{ "name": "phone" }],
        "users": [{ "name": "sbc", "password": "a/password", "tags": [] }],
        "permissions": [{ "vhost": "phone", "user": "sbc", "configure": "", "write": ".*", "read": ".*" }],
        "queues": [queue("cdrs"), queue("events")],
        "bindings": [binding("cdrs", "cdr"), binding("events", "event.call.#")],
    });
    let at = dir.display();
    let config = format!(
        "load_definitions = {at}/definitions.json\nlog.console = true\nlisteners.ssl.default = 5671\n\
         ssl_options.cacertfile = {at}/ca.pem\nssl_options.certfile = {at}/broker.pem\n\
         ssl_options.keyfile = {at}/broker.key\n"
    );
    for (name, text) in [("definitions.json", definitions.to_string()), ("rabbitmq.conf", config)] {
        std::fs::write(dir.join(name), text).expect(name);
    }
}

/// `dir` has its `rabbitmq.conf`.
pub(super) fn start_broker(ns: &str, dir: &Path) -> Proc {
    let at = dir.display();
    // Otherwise the script would stay as the parent of the broker.
    let command = format!(
        "RUNNING_UNDER_SYSTEMD=true HOME={at} RABBITMQ_NODENAME=test@localhost RABBITMQ_CONFIG_FILE={at}/rabbitmq.conf \
         RABBITMQ_MNESIA_BASE={at}/mnesia RABBITMQ_LOG_BASE={at}/log RABBITMQ_ENABLED_PLUGINS_FILE={at}/plugins {RABBITMQ}"
    );
    let args: Vec<String> = command.split(' ').map(str::to_owned).collect();
    let broker = Proc::start(ns, dir, "rabbitmq", Path::new("/usr/bin/env"), &args);
    broker.wait_output("Server startup complete", LONG * 2);
    broker
}

fn connect(three: &Three, port: u16) -> Call {
    let call = super::phones(three, port).connect();
    call.wait_both_hear();
    call
}

#[track_caller]
fn wait_alarm(node: &Node, sink: &str, cause: &str) {
    wait_for(&format!("{cause:?} for the sink {sink}"), LONG, || {
        let (_, status) = node.ctl_text("status");
        assert!(!status.contains("guess") && !status.contains("%2F"), "{status}");
        status
            .lines()
            .any(|line| line.contains(&format!("cdr sink {sink}")) && line.contains(cause))
            .then_some(())
    });
}

/// Takes messages until there are so many different ones. Returns their routing keys, sorted.
fn take_messages(ns: &str, count: usize) -> Vec<String> {
    let mut seen = BTreeSet::new();
    wait_for(&format!("{count} messages"), LONG, || {
        let mut pika = in_namespace(ns, Path::new("/usr/bin/python3"));
        pika.arg(sbc_tests::root().join("tests/peers/rabbitmq.py")).args([URL, "cdrs", "events"]);
        for line in stdout(&mut pika).lines() {
            let message: Value = serde_json::from_str(line).expect("JSON");
            let key = message["key"].as_str().expect("a routing key");
            assert_eq!(message["id"], message["body"][if key == "cdr" { "call" } else { "id" }]);
            assert!(message["body"]["node"].is_string(), "{message}");
            seen.insert((key.to_owned(), message["id"].to_string()));
        }
        (seen.len() >= count).then_some(())
    });
    seen.into_iter().map(|(key, _)| key).collect()
}

#[test]
fn no_cdr_or_event_is_lost_when_the_broker_and_the_nodes_restart() {
    if !super::can_run(RABBITMQ) {
        return;
    }
    let three = Three::without_nodes(Plan { edit: with_sinks, ..Plan::default() });
    let (ns, dir) = (three.net.ns("in"), three.dir.path().to_owned());
    prepare(&dir);
    // The broker would start one that outlives it.
    let _epmd = Proc::start(&ns, &dir, "epmd", Path::new("epmd"), &[]);
    let mut broker = start_broker(&ns, &dir);
    let mut three = three.with_nodes();
    let killed = three.holder();
    connect(&three, 5100).end();
    wait_alarm(three.node(killed), "password", "ACCESS_REFUSED");
    wait_alarm(three.node(killed), "unbound", "no queue is bound for cdr");
    wait_for("all to be confirmed", LONG, || {
        (three.node(killed).metric("sbc_cdr_sink_records", "delivered") == 3).then_some(())
    });

    broker.kill();
    connect(&three, 5104).end();
    wait_alarm(three.node(killed), "cdrs", "CDRs wait: 10.2.0.10:5671: Connection refused");
    wait_alarm(three.node(killed), "events", "events wait");
    let mut call = connect(&three, 5108);
    three.kill(killed);
    let stopped = three.survivor(killed);
    three.wait_carried(&[stopped], 1);
    three.restart(killed);
    call.end();
    three.nodes[stopped - 1].take().expect("it runs").stop();
    three.restart(stopped);

    let _broker = start_broker(&ns, &dir);
    let counts =
        [("cdr", 3), ("event.call.answered", 3), ("event.call.ended", 3), ("event.call.taken", 1)];
    let wanted: Vec<&str> = counts.into_iter().flat_map(|(key, count)| vec![key; count]).collect();
    assert_eq!(take_messages(&ns, wanted.len()), wanted);
}
