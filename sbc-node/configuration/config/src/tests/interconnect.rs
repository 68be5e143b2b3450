//! RabbitMQ, TURN servers, Diameter peers, message centres and MSRP.

use std::any::Any;

use sbc_cdrs::sinks::{AmqpConfig, RfConfig};

use super::*;

const BROKER: &str = "amqp = \"amqp://sbc:hush@broker.example\"";
const TURN: &str = "turn = { urls = \"turn:turn.example\", secret = \"hush\" }";
const DIAMETER: &str =
    "diameter = { peers = [\"ocs.example:3868\"], origin-realm = \"example.net\" }";
const SMPP: &str =
    "smpp = { server = \"smsc.example:2775\", system-id = \"sbc\", password = \"hush\" }";

fn with_sink(keys: &str) -> String {
    format!("{MINIMAL}[cdr]\nfile = \"/cdr\"\n[[cdr.sink]]\nname = \"broker\"\n{keys}\n")
}

fn with_registrar(keys: &str) -> String {
    format!(
        "{MINIMAL}[[trunk]]\nname = \"phones\"\ninterface = \"inside\"\n\
         [registrar]\ntrunk = \"phones\"\ndomains = \"example.com\"\nauth = false\n{keys}\n"
    )
}

fn target<T: Any>(config: &crate::Config) -> &T {
    let target: &dyn Any = &*config.cdr.as_ref().unwrap().sinks[0].target;
    target.downcast_ref().unwrap()
}

#[test]
fn sinks_are_equal_only_with_the_same_kind_of_system_and_the_same_settings() {
    let keys = [BROKER, DIAMETER, "url = \"https://a.example\"", "url = \"https://b.example\""];
    let sinks = |keys| good(&with_sink(keys)).cdr.unwrap().sinks;
    for (one, other) in keys.into_iter().flat_map(|one| keys.map(|other| (one, other))) {
        assert_eq!(sinks(one) == sinks(other), one == other, "{one} and {other}");
    }
}

#[test]
fn a_broker_gets_the_named_events_at_the_topic_exchange_of_every_rabbitmq() {
    let config = good(&with_sink(&format!("{BROKER}\nevents = [\"call\", \"peer.down\"]")));
    let AmqpConfig { broker, events } = target(&config);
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

#[test]
fn each_client_of_diameter_has_its_own_name() {
    let config = good(&format!("{}[prepaid]\n{DIAMETER}\n", with_sink(DIAMETER)));
    let rf: &RfConfig = target(&config);
    let ro = &config.interconnect.prepaid.as_ref().unwrap().peers;
    assert_eq!(
        [&rf.peers.origin_host, &ro.origin_host, &ro.destination_realm],
        ["{node}-rf.example.net", "{node}-ro.example.net", "example.net"]
    );
}

#[test]
fn a_mistake_in_a_link_to_a_carrier_is_named_without_a_password() {
    let with_smsc = |keys: &str| format!("{MINIMAL}[[trunk]]\nname = \"sms\"\n{keys}\n");
    let twins = ["customer-2818", "customer-3146"]
        .map(|it| format!("[[trunk]]\nname = \"{it}\"\n{SMPP}\n"));
    for (text, expected) in [
        (format!("{MINIMAL}{}", twins.concat()), "lead to the same internal address: rename one"),
        (with_sink(&DIAMETER.replace(":3868", "")), "a server is \"HOST:PORT\""),
        (with_sink(&DIAMETER.replace("\"ocs.example:3868\"", "")), "peers has 1 to 8 entries"),
        (with_sink(&DIAMETER.replace("example.net", "a realm")), "is a domain name"),
        (with_sink(&DIAMETER.replace(" }", ", ca = \"a\" }")), "for peers with tls = true"),
        (with_sink(&DIAMETER.replace(" }", ", tls = true, key = \"a\" }")), "need each other"),
        (with_smsc(&format!("{SMPP}\nprepaid = true")), "needs the section [prepaid]"),
        (with_smsc(&SMPP.replace("hush", &"hush".repeat(17))), "password has at most 64"),
        (with_smsc(&SMPP.replace(" }", ", window = 0 }")), "0 is not in 1 to 100"),
        (with_smsc(&SMPP.replace(" }", ", rate = 0 }")), "0 is not in 0.01 to 10000"),
        (with_smsc(&SMPP.replace(" }", ", source-ton = 7 }")), "7 is not in 0 to 6"),
        (with_smsc(&SMPP.replace(" }", ", validity = \"73h\" }")), "is more than 72h"),
        (with_smsc(&format!("{SMPP}\npeers = \"10.0.0.1\"")), "a trunk with smpp takes no peers"),
        (format!("{MINIMAL}[msrp]\nmax-size = 10\n"), "1024"),
    ] {
        let problems = problems_in(&text);
        assert!(problems.len() == 1 && problems[0].contains(expected), "{expected}: {problems:?}");
        assert!(!problems[0].contains("hush"), "{problems:?}");
    }
}

#[test]
fn a_mistake_in_a_gateway_to_xmpp_is_named_without_its_secret() {
    let trunk = "[[trunk]]\nname = \"chat\"\nxmpp = { server = \"chat.example:5347\", \
        component = \"sip.example\", secret = \"hush\", domains = \"chat.example\" }\n";
    let with = |old: &str, new: &str| with_registrar(&trunk.replace(old, new));
    let tenants =
        with("", "").replace("\"example.com\"", "[\"a.test\", \"b.test\"]\ntenants = true");
    for (text, expected) in [
        (with("hush", ""), "the secret is empty"),
        (with("sip.example", "sip@example"), "a domain name in ASCII"),
        (with("sip.example", "Chat.example"), "not the component"),
        (with(" }", ", ca = \"a\" }"), "ca is for a server with tls = true"),
        (with(" }", ", sip-domain = \"other.test\" }"), "not among the domains of [registrar]"),
        (with(" }", " }\npeers = \"10.0.0.1\""), "a trunk with xmpp takes no peers"),
        (with("\"chat\"", "\"first\"") + trunk, "trunk \"first\" has this component already"),
        (tenants, "with several tenants, xmpp needs sip-domain"),
    ] {
        let problems = problems_in(&text);
        assert!(problems.iter().any(|it| it.contains(expected)), "{expected}: {problems:?}");
        assert!(!problems.concat().contains("hush"), "{problems:?}");
    }
}
