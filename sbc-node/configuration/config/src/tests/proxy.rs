//! Proxy mode: what a proxy cannot do is refused with its cause, by every way into the configuration.

use sbc_contract::routing::ProxyOptions;
use sbc_contract::rules::RuleDirection;

use super::*;
use crate::succession::{Made, core_config};

const PROXY: &str = r#"
[[interface]]
name = "edge"
listen = "udp://192.0.2.10:5070"
mode = "proxy"

[[trunk]]
name = "phones"
interface = "edge"
sources = "0.0.0.0/0"

[[trunk]]
name = "one"
interface = "edge"
peers = "192.0.2.21"
#trunk

[[trunk]]
name = "two"
interface = "edge"
peers = "192.0.2.22"

[[group]]
name = "farm"
trunks = ["one", "two"]
#group

[[route]]
source = "phones"
target = "farm"
#route
"#;

/// The proxy, with further keys for its trunk, group and route, and further sections.
fn proxy([trunk, group, route, rest]: [&str; 4]) -> String {
    PROXY.replace("#trunk", trunk).replace("#group", group).replace("#route", route) + rest
}

fn assert_refused(text: &str, cause: &str) {
    let problems = problems_in(text);
    assert!(problems.iter().any(|problem| problem.contains(cause)), "{cause}: {problems:#?}");
}

#[test]
fn a_proxy_needs_no_media_and_routes_register_and_unknown_methods() {
    let route = "methods = [\"register\", \"PING\"]\nproxy = { path = true, stateless = true }";
    let text = proxy(["probe = true", "order = \"user\"", route, ""]);
    for text in [text.clone(), text + MINIMAL] {
        let config = good(&text);
        assert_eq!(config.mistakes, []);
        let options = ProxyOptions { stateless: true, path: true, ..ProxyOptions::default() };
        assert_eq!(config.routing.routes[0].proxy, options);
        assert_eq!(config.proxy_key_file(), Some("/var/lib/sbc/proxy.key".into()));
    }
    assert_eq!(good(&proxy([""; 4])).mistakes, []);
    assert_eq!(good(MINIMAL).proxy_key_file(), None);
}

#[test]
fn a_proxy_takes_aliases_cdrs_a_relay_and_the_rules_that_name_its_trunks() {
    let rest = "[[route]]\nsource = \"one\"\nproxy = { relay = \"edge\" }\n\
                [[rule]]\ntrunk = \"one\"\ndirection = \"in\"\nremove = \"X-A\"\n";
    let route = "proxy = { rewrite-contact = true, nat-ping = \"25s\" }";
    let keys = "mode = \"proxy\"\naliases = \"sip.example.com\"\nproxy-cdrs = true";
    let text = proxy(["", "", route, rest]).replace("mode = \"proxy\"", keys);
    let config = good(&text);
    assert_eq!(config.mistakes, []);
    let edge = &config.interfaces[0];
    assert!(edge.proxy_cdrs && edge.aliases.len() == 1);
    assert_eq!(config.routing.routes[0].proxy.nat_ping_s, 25);
    assert_eq!(config.routing.routes[1].proxy.relay, Some(edge.id));
    let for_all = "[[rule]]\ndirection = \"in\"\nremove = \"X-B\"\n";
    let rules = good(&format!("{text}{MINIMAL}{for_all}")).rules;
    assert_eq!(["one", "two"].map(|it| rules.of(it, RuleDirection::In).len()), [1, 0]);
    assert_refused(&text.replace("mode = \"proxy\"", ""), "need mode = \"proxy\"");
}

#[test]
fn keys_that_a_proxy_cannot_obey_are_refused_with_their_cause() {
    let class = "[[class]]\nname = \"c\"\nmax-duration = \"1h\"\n";
    let relay = |keys: &str| format!("[[route]]\n{keys}\nproxy = {{ relay = \"edge\" }}\n");
    let [for_all, for_phones, with_target] =
        ["", "source = \"phones\"", "source = \"one\"\ntarget = \"two\""].map(relay);
    let by_nothing = relay("source = \"one\"").replace("edge", "none");
    let from = "translate-out = { fields = \"from\", match = \"1\", replace = \"2\" }";
    let stateless = "proxy = { stateless = true }";
    for (parts, cause) in [
        (["max-calls = 5", "", "", ""], "max-calls: a proxy keeps no dialogs"),
        (["session-timer = { mode = \"require\" }", "", "", ""], "keeps no dialogs"),
        (["codecs = { allow = \"PCMA\" }", "", "", ""], "codecs: media goes around"),
        (["platform = \"twilio\"", "", "", ""], "cannot have platform"),
        (["register = { aor = \"a@b\" }", "", "", ""], "no requests of its own"),
        (["class = \"c\"", "", "", class], "a class with max-duration"),
        ([from, "", "", ""], "can translate only"),
        (["", "max-calls = 5", "", ""], "group \"farm\" cannot have max-calls"),
        (["", "order = \"least-calls\"", "", ""], "keeps no dialogs"),
        (["", "", "for-users = true", ""], "no users of its own"),
        (["", "", "redirect = true", ""], "cannot have redirect"),
        (["", "", "methods = \"CANCEL\"", ""], "no route takes CANCEL"),
        (["", "", "methods = \"INVITE\"\nproxy = { path = true }", ""], "path is for REGISTER"),
        (["", "", stateless, ""], "has no hashing order"),
        (["", "weights = [1, 2]", stateless, ""], "has no hashing order"),
        (
            ["", "", "", "[[route]]\nrealm = \"edge\"\ntarget = \"one\"\n"],
            "would relay for anybody",
        ),
        (["", "", "", "[[route]]\nnumbers = true\nrecord = \"always\"\n"], "cannot have record"),
        (["", "", "proxy = { stateless = true, parallel = true }", ""], "cannot fork"),
        (["", "", "", &for_all], "so it needs source"),
        (["", "", "", &for_phones], "would relay for anybody"),
        (["", "", "", &with_target], "a route with relay has no target"),
        (["", "", "", &by_nothing], "there is no interface \"none\""),
        (["", "", "proxy = { path = true, rewrite-contact = true }", ""], "leave out path or"),
        (["", "", "proxy = { nat-ping = \"1s\" }", ""], "nat-ping must be between"),
    ] {
        assert_refused(&proxy(parts), cause);
        assert_refused(&(proxy(parts) + MINIMAL), cause);
    }
    let media = "mode = \"proxy\"\nmedia = { ports = \"40000-40999\" }";
    assert_refused(&PROXY.replace("mode = \"proxy\"", media), "cannot have media");
}

#[test]
fn sections_for_calls_need_a_b2bua_beside_the_proxy() {
    for (section, cause) in [
        (
            "[[lookup]]\nname = \"l\"\nuse = \"caller-name\"\ntxt = \"{1}.example\"\n",
            "asks no script, lookup",
        ),
        ("[[rule]]\ndirection = \"in\"\nremove = \"X-A\"\n", "only by rules that name its trunks"),
        ("[admission]\nmax-calls = 5\n", "keeps no dialogs"),
        ("[[admission.limit]]\nname = \"l\"\nby = \"user\"\nmax-cps = 1\n", "no users of its own"),
        ("[[guard.fraud]]\nname = \"f\"\ncalls-per-minute = [5, 10]\n", "guard.fraud needs"),
    ] {
        assert_refused(&format!("{PROXY}{section}"), cause);
        let doubts = good(&format!("{PROXY}{MINIMAL}{section}")).mentioned.doubts;
        assert!(doubts.iter().any(|it| it.message.contains("only to the B2BUA")), "{section}");
    }
}

#[test]
fn nothing_joins_a_proxy_and_a_b2bua() {
    let both = |more: &str| format!("{more}\n{PROXY}{MINIMAL}");
    for (more, cause) in [
        (
            "[[route]]\nsource = \"pbx\"\nruri = \"9\"\ntarget = \"farm\"",
            "joins a proxy and a B2BUA",
        ),
        (
            "[[route]]\nrealm = \"edge\"\nruri = \"9\"\ntarget = \"pbx\"",
            "joins a proxy and a B2BUA",
        ),
        ("[[route]]\nruri = \"9\"\ntarget = \"pbx\"", "takes the requests of both"),
        ("[[group]]\nname = \"g\"\ntrunks = [\"one\", \"pbx\"]", "group \"g\" joins"),
        (
            "[[route]]\nsource = \"pbx\"\nruri = \"9\"\ntarget = \"carrier\"\nproxy = {}",
            "mode = \"proxy\"",
        ),
        (
            "[[route]]\nsource = \"pbx\"\nmethods = \"REGISTER\"\ntarget = \"carrier\"",
            "REGISTER is not one of",
        ),
    ] {
        assert_refused(&both(more), cause);
    }
    good(&both("[[route]]\nruri = \"900\"\nreject = 403"));
    assert_refused(&format!("{MINIMAL}proxy = {{ parallel = true }}"), "mode = \"proxy\"");
}

#[test]
fn a_provisioned_trunk_passes_the_same_checks() {
    let (machine, document) = PROXY.split_at(PROXY.find("[[trunk]]").unwrap());
    let machine =
        format!("[node]\nconfiguration = \"cluster\"\n[cluster]\ndata = \"raft\"\n{machine}");
    let provisioned =
        "[[trunk]]\nname = \"new\"\ninterface = \"edge\"\npeers = \"192.0.2.23\"\nmax-calls = 5\n";
    let version = documents::Version { document, provisioned, files: &Default::default() };
    let problems = documents::load(&machine, Path::new("/"), &version, &[]).unwrap_err();
    assert!(problems.iter().any(|it| it.message.contains("keeps no dialogs")), "{problems:?}");
}

#[test]
fn a_reload_gives_no_interface_and_no_socket_another_mode() {
    let keys = Keys::drawn();
    let running = core_config(&good(PROXY), None, &keys, Made::default()).unwrap();
    let reload = |text: &str| {
        let names = ["edge".into()];
        let config = check_known(text, Path::new("/"), &names).unwrap();
        core_config(&config, Some(&running), &keys, Made::default()).err()
    };
    let b2bua = PROXY.replace("mode = \"proxy\"", "");
    for text in [b2bua.clone(), b2bua.replace("\"edge\"", "\"renamed\"")] {
        assert!(reload(&text).unwrap()[0].contains("only by a restart"));
    }
    assert_eq!(reload(&format!("{PROXY}{MINIMAL}")), None);
}
