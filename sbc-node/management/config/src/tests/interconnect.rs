//! The sinks for RabbitMQ, and the TURN servers of browsers.

use sbc_cdrs::sinks::TargetConfig;

use super::*;

const BROKER: &str = "amqp = \"amqp://sbc:hush@broker.example\"";
const TURN: &str = "turn = { urls = \"turn:turn.example\", secret = \"hush\" }";

fn with_sink(keys: &str) -> String {
    format!("{MINIMAL}[cdr]\nfile = \"/cdr\"\n[[cdr.sink]]\nname = \"broker\"\n{keys}\n")
}

fn with_registrar(keys: &str) -> String {
    format!(
        "{MINIMAL}[[trunk]]\nname = \"phones\"\ninterface = \"inside\"\n\
         [registrar]\ntrunk = \"phones\"\ndomains = \"example.com\"\nauth = false\n{keys}\n"
    )
}

#[test]
fn a_broker_gets_the_named_events_at_the_topic_exchange_of_every_rabbitmq() {
    let config = good(&with_sink(&format!("{BROKER}\nevents = [\"call\", \"peer.down\"]")));
    let TargetConfig::Amqp { broker, events } = &config.cdr.as_ref().unwrap().sinks[0].target
    else {
        panic!("{:?}", config.cdr);
    };
    assert_eq!(
        (broker.exchange.as_str(), events.join(" ").as_str()),
        ("amq.topic", "call peer.down")
    );
}

#[test]
fn what_cannot_work_is_named_without_a_password() {
    let secrets = "ephemeral-secrets = \"other\"";
    for (text, expected) in [
        (with_sink("amqp = \"amqp://broker.example\""), "write amqp://USER:PASSWORD@"),
        (with_sink("amqp = \"https://sbc:hush@broker.example\""), "write amqp://USER:PASSWORD@"),
        (
            with_sink(&format!("{BROKER}\nevents = \"calls\"")),
            "no event for a broker begins with \"calls\"",
        ),
        (with_sink(&format!("{BROKER}\nevents = \"call.digit\"")), "no event for a broker"),
        (with_sink(&format!("{BROKER}\nurl = \"https://a.example\"")), "exactly one of"),
        (with_sink("url = \"https://a.example\"\nevents = \"call\""), "for a sink with amqp"),
        (with_registrar(TURN), "turn needs ephemeral-secrets"),
        (
            with_registrar(&format!("{secrets}\n{}", TURN.replace("turn:", "turn://"))),
            "write turn:HOST",
        ),
    ] {
        let problems = problems_in(&text);
        assert!(problems.len() == 1 && problems[0].contains(expected), "{expected}: {problems:?}");
        assert!(!problems[0].contains("hush"), "{problems:?}");
    }
}
