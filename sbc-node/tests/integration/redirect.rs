//! One node as the redirect server of another.

use sbc_kit::http;

use crate::process::{Node, Phone};

#[test]
fn a_node_follows_the_302_of_another_to_its_second_target() {
    let (switch, server) = (Node::start(), Node::start());
    let (full, gateway) = (Phone::on([127, 0, 0, 2]), Phone::on([127, 0, 0, 3]));
    let trunks = format!(
        "[[trunk]]\nname = \"full\"\ninterface = \"outside\"\npeers = \"{}\"\n\
         [[trunk]]\nname = \"gateway\"\ninterface = \"outside\"\npeers = \"{}\"\n\
         translate-out = [{{ match = '^49', replace = \"0\" }}]\n",
        full.address, gateway.address
    );
    switch.edit(|text| {
        text.replace(&format!("\"{}\"", switch.carrier), &format!("\"{}\"", server.inside))
            + &trunks
    });
    server.edit(|text| {
        let text = text.replace(&format!("\"{}\"", server.pbx), &format!("\"{}\"", switch.outside));
        let text = text.replace("target = \"carrier\"", "target = \"both\"\nredirect = true");
        format!("{text}{trunks}[[group]]\nname = \"both\"\ntrunks = [\"full\", \"gateway\"]\n")
    });
    for node in [&switch, &server] {
        let (code, out) = node.ctl_text("config reload");
        assert_eq!(code, 0, "{out}");
    }
    let caller = Phone::at(switch.pbx);
    caller.send(switch.inside, &caller.invite(switch.inside, "1"));
    full.answer(&full.receive("INVITE sip:4912345@"), 503, "Full", false);
    gateway.answer(&gateway.receive("INVITE sip:012345@"), 200, "OK", true);
    caller.receive("SIP/2.0 200");

    let cdr = server.wait_cdrs(1).remove(0);
    assert_eq!([&cdr["cause"], &cdr["hangup"]], ["redirected", "redirected to full, then gateway"]);
    let uri = format!("sip:012345@{}", gateway.address);
    assert_eq!(cdr["contacts"][1]["uri"], uri);
    let story = server.ctl_text(&format!("calls explain {}", cdr["call"].as_str().unwrap())).1;
    assert!(story.contains(&uri) && !story.contains("Cause:"), "{story}");
    let route = server.ctl_text("route explain 4912345 --from pbx").1;
    assert!(
        route.contains("redirected: 302") && route.contains("2. gateway gets 012345"),
        "{route}"
    );
    let metrics = http::get(server.metrics, "/metrics");
    assert!(
        metrics.contains("cause=\"redirected\"} 1")
            && !metrics.contains("sbc_trunk_attempts_total{"),
        "{metrics}"
    );
}
