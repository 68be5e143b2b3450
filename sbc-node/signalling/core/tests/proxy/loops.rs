//! Loops, spirals and fork bombs: RFC 5393.

use std::collections::VecDeque;

use sbc_core::contract::ShardCore;
use sbc_core::routing::RouteTarget;
use sbc_core::sip::{HeaderName, Method};

use crate::text::{Dialog, Text};
use crate::world::{APP1, CARRIER, Sent, World, invite};

/// A request as a stateless proxy at its target sends it back.
fn bounced(sent: &Sent) -> Text {
    let via = format!("\r\nVia: SIP/2.0/UDP {};branch={}x\r\n", sent.flow.remote, sent.branch());
    Text(sent.text().0.replacen("\r\n", &via, 1))
}

/// A response as that proxy passes it on.
fn unwound(sent: &Sent) -> Text {
    let via = sent.header(HeaderName::Via).expect("Via");
    Text(sent.text().0.replacen(&format!("Via: {via}\r\n"), "", 1))
}

/// The requests of the farm's servers go to the farm again.
fn circular(change: impl FnOnce(&mut sbc_core::routing::ProxyOptions)) -> World {
    World::with(|setup| {
        change(setup.options());
        setup.routing.routes[1].proxy = *setup.options();
        setup.routing.routes[1].target = RouteTarget::To("farm".into());
    })
}

#[test]
fn rfc5393_4_a_request_that_comes_back_unchanged_gets_482() {
    for is_stateless in [false, true] {
        let mut w = circular(|options| options.stateless = is_stateless);
        let first = w.send(CARRIER, &invite()).one("INVITE>app1");
        // Its source is another one, which the routes may treat differently.
        let second = w.send(APP1, &bounced(&first)).one("INVITE>app1");
        w.send(APP1, &bounced(&second)).is("482>app1");
        w.send(APP1, &bounced(&second).to("sip:carol@example.com")).is("INVITE>app1");
        assert_eq!(w.core.stats().proxy.loops, 1);
    }
}

#[test]
fn a_spiral_is_answered_and_its_dialog_passes_the_proxy_once() {
    let mut w =
        World::with(|setup| setup.routing.routes[1].target = RouteTarget::To("other".into()));
    let first = w.send(CARRIER, &invite()).one("INVITE>app1");
    let second = w.send(APP1, &bounced(&first)).one("INVITE>other");
    let ok = w.reply(&second, 200).one("200>app1");
    let ok = w.send(APP1, &unwound(&ok)).one("200>carrier");
    let ack = w.in_dialog(&Dialog::of_caller(&ok, CARRIER), "ACK", 1).one("ACK>other");
    assert!(!ack.has(HeaderName::Route));
    w.in_dialog(&Dialog::of_callee(&second, second.flow), "BYE", 1).is("BYE>carrier");
}

#[test]
fn no_party_can_leave_out_a_server_that_has_recorded_itself() {
    let mut w =
        World::with(|setup| setup.routing.routes[1].target = RouteTarget::To("other".into()));
    let first = w.send(CARRIER, &invite()).one("INVITE>app1");
    let back = bounced(&first).0.replacen("\r\n", "\r\nRecord-Route: <sip:10.0.0.1;lr>\r\n", 1);
    let second = w.send(APP1, &Text(back)).one("INVITE>other");
    let ok = w.reply(&second, 200).one("200>app1");
    let ok = w.send(APP1, &unwound(&ok)).one("200>carrier");
    for mut dialog in [Dialog::of_caller(&ok, CARRIER), Dialog::of_callee(&second, second.flow)] {
        dialog.routes.retain(|route| route != "<sip:10.0.0.1;lr>");
        w.in_dialog(&dialog, "BYE", 2).is("BYE>app1");
    }
}

#[test]
fn rfc5393_5_forks_divide_max_breadth() {
    let mut w = World::with(|setup| setup.options().parallel = true);
    let cases = [(None, ["20"; 3]), (Some("4"), ["2", "1", "1"]), (Some("99999999999"), ["20"; 3])];
    for (n, (given, parts)) in cases.into_iter().enumerate() {
        let text = invite().numbered(n);
        let text = given.map_or(text.clone(), |value| text.with(&format!("max-breadth: {value}")));
        let forks = w.send(CARRIER, &text).0;
        let values: Vec<_> = forks.iter().filter_map(|fork| fork.other("Max-Breadth")).collect();
        assert_eq!(values, parts);
    }
    w.send(CARRIER, &invite().with("Max-Breadth: 2")).is("440>carrier");
    w.send(CARRIER, &invite().with("Max-Breadth: -1")).is("400>carrier");
}

/// Every server sends each request back for a new user, so no loop is ever seen.
#[test]
fn rfc5393_a_fork_bomb_ends() {
    for method in ["INVITE", "CANCEL", "ACK"] {
        let mut w = circular(|options| options.parallel = true);
        let text = Text::request(method, CARRIER).with("Max-Forwards: 6");
        let mut queue: VecDeque<Sent> = w.send(CARRIER, &text).0.into();
        let (mut requests, mut finals) = (0, Vec::new());
        while let Some(sent) = queue.pop_front() {
            let text = match sent.method() {
                None if sent.flow == CARRIER => {
                    finals.extend(sent.status());
                    continue;
                }
                None if method == "INVITE" => unwound(&sent),
                None => continue,
                Some(Method::Ack) if method == "INVITE" => continue,
                Some(_) => {
                    requests += 1;
                    bounced(&sent).to(&format!("sip:{requests}@example.com"))
                }
            };
            assert!(requests <= 60 * 6, "Max-Breadth times Max-Forwards");
            queue.extend(w.send(sent.flow, &text).0);
        }
        assert!(requests >= 3 + 9 + 27, "{requests}");
        assert!(method != "INVITE" || finals == [440], "{finals:?}");
    }
}
