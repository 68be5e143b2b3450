//! The trunk of a call is removed, and then its node dies.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::*;
use crate::contract::ShardCore;
use crate::routing::{RoutingConfig, Table, Transfers, TrunkConfig};

/// A node that had the trunk `one`, which refuses transfers, and has run each of `later` since, a
/// `pause` apart.
fn survivor_after(later: &[&[TrunkConfig]], pause: Duration) -> World {
    let mut settings = Settings::new();
    settings.seed = 2;
    settings.one.transfers = Transfers::Refuse;
    let pbx = settings.pbx.clone();
    let mut config = settings.config(Instant::now());
    let mut w = settings.begin();
    for (n, trunks) in (0..).zip(later) {
        let trunks = trunks.iter().chain([&pbx]).cloned().collect();
        let routing = RoutingConfig { trunks, ..RoutingConfig::default() };
        let table = Table::build(routing, Some(&config.routing), w.now + pause * n).unwrap();
        config.routing = Arc::new(table);
    }
    w.input(Input::Configure(Arc::new(config)));
    w
}

/// The settings of the trunk `one` under another name, and with these peers.
fn other_trunk(peers: &[&str]) -> TrunkConfig {
    let peers = peers.iter().map(|address| peer(address)).collect();
    TrunkConfig { name: "other".into(), peers, ..Settings::new().one }
}

fn adopt(w: &mut World) -> UpCall {
    let (record, call) = lost_call();
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    w.nothing(Who::A);
    w.nothing(Who::B);
    call
}

#[test]
fn the_call_keeps_the_settings_of_its_trunk_and_is_billed_to_it() {
    let shares_the_peer = [other_trunk(&["192.0.2.1", "192.0.2.99"])];
    for later in [&[][..], &shares_the_peer] {
        let mut w = survivor_after(&[later, later, later], Duration::from_secs(3_600));
        let call = adopt(&mut w);
        let rest = "Refer-To: <sip:carol@192.0.2.3>\n";
        w.b_sends(&call.invite, "bobtag", "REFER", 1, rest);
        w.expect(Who::B, "403");
        w.b_sends(&call.invite, "bobtag", "BYE", 2, "");
        w.expect(Who::B, "200");
        let bye = w.expect(Who::A, "BYE");
        w.answer(Who::A, &bye, 200, "", "");
        w.assert_clean();
        assert_eq!(&*w.cdrs[0].b.as_ref().unwrap().trunk, "one");
    }
}

#[test]
fn a_trunk_that_was_only_renamed_gets_the_call() {
    let renamed = TrunkConfig { name: "other".into(), ..Settings::new().one };
    let mut w = survivor_after(&[&[renamed]], Duration::ZERO);
    let call = adopt(&mut w);
    assert_eq!(trunk_after_bye(&mut w, &call), "other");
}

#[test]
fn a_removed_trunk_is_forgotten_after_a_day() {
    let mut w = survivor_after(&[&[], &[]], Duration::from_secs(24 * 3_600));
    assert!(w.core.routing().table().trunk_of_call("one").is_none());
    let call = adopt(&mut w);
    assert_eq!(trunk_after_bye(&mut w, &call), "one");
}
