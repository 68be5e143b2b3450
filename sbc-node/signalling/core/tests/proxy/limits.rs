//! Rates, overload and full tables.

use std::sync::Arc;
use std::time::Duration;

use sbc_core::contract::{Input, Output, ShardCore};
use sbc_core::guard::{Overload, OverloadConfig};
use sbc_core::routing::Number;
use sbc_core::sip::HeaderName;

use crate::text::Text;
use crate::world::{CARRIER, PHONE, World, invite};

#[test]
fn max_cps_diverts_at_a_target_and_refuses_at_the_source() {
    let mut w = World::with(|setup| {
        setup.trunk("carrier").limits.max_cps = Some(2.0);
        setup.trunk("app1").limits.max_cps = Some(1.0);
        setup.routing.admission.emergency = vec!["112".into()];
    });
    w.send(CARRIER, &invite()).is("INVITE>app1");
    w.send(CARRIER, &invite()).is("");
    w.send(CARRIER, &invite().numbered(1)).is("INVITE>app2");
    w.send(CARRIER, &invite().numbered(2)).is("503>carrier");
    w.send(CARRIER, &invite().numbered(3).to("sip:112@example.com")).is("INVITE>app1");
    assert_eq!(w.config.routing.calls(), 0);
}

#[test]
fn a_call_that_gets_no_share_of_a_clusters_rate_goes_to_the_next_target() {
    let mut w = World::with(|setup| setup.trunk("app1").limits.max_cps = Some(10.0));
    w.config.routing.share_limits();
    w.send(CARRIER, &invite()).is("");
    let Some(Output::RequestCapacity { id, .. }) = w.outputs.pop() else { panic!("no request") };
    w.input(Input::CapacityAnswered { id }).is("INVITE>app2");
    w.send(CARRIER, &invite().numbered(1)).is("");
    w.send(CARRIER, &invite().numbered(1).cancel()).is("200>carrier 487>carrier");
}

#[test]
fn the_senders_of_an_open_trunk_make_emergency_calls_only_while_it_is_enabled() {
    let mut w = World::with(|setup| {
        setup.trunk("phones").limits.max_cps = Some(1.0);
        setup.routing.admission.emergency = vec!["112".into()];
    });
    let call = |n| Text::request("INVITE", PHONE).numbered(n);
    w.send(PHONE, &call(1)).is("INVITE>app1");
    w.send(PHONE, &call(2).with("Resource-Priority: esnet.0")).is("503>phone");
    w.send(PHONE, &call(3).to("sip:112@example.com")).is("INVITE>app1");
    w.config.routing.trunk_by_name("phones").expect("a trunk").set_enabled(false);
    w.send(PHONE, &call(4).to("sip:112@example.com")).is("503>phone");
}

#[test]
fn a_blocked_caller_is_refused() {
    let mut w = World::new();
    let number: Number = "+49301".parse().expect("a number");
    w.config.routing.rows().blocked.insert(number).expect("room");
    w.send(CARRIER, &invite().with("P-Asserted-Identity: <tel:+49-301>")).is("403>carrier");
}

#[test]
fn overload_sheds_new_calls_and_lets_dialogs_end() {
    let mut w = World::new();
    let (caller, _) = w.call(CARRIER, &invite());
    let overload = Arc::new(Overload::new(OverloadConfig::default()));
    overload.observe_commits(Duration::from_secs(60), Duration::from_secs(1));
    w.configure(|config| config.overload = Some(overload));
    let text = invite().numbered(1);
    let refusal = w.send(CARRIER, &text).one("503>carrier");
    w.send(CARRIER, &text.ack(&refusal)).is("");
    w.send(CARRIER, &invite()).is("");
    w.in_dialog(&caller, "BYE", 2).is("BYE>app1");
}

#[test]
fn full_tables_refuse_at_once_and_keep_room_for_dialogs() {
    for is_parallel in [false, true] {
        let mut w = World::with(|setup| setup.options().parallel = is_parallel);
        w.configure(|config| {
            config.transactions.max_servers = 40;
            config.transactions.max_clients = 40;
        });
        let (caller, _) = w.call(CARRIER, &invite());
        for n in 0..100 {
            w.send(CARRIER, &invite().numbered(n));
        }
        let refusal = w.send(CARRIER, &invite().numbered(100)).one("503>carrier");
        assert!(refusal.has(HeaderName::RetryAfter));
        let stats = w.core.stats().proxy;
        assert!(stats.transactions <= 80 && stats.open_requests <= 40 && stats.overloaded >= 60);
        w.in_dialog(&caller, "BYE", 2).is("BYE>app1");
    }
}
