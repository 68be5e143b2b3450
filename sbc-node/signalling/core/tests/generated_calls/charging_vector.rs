//! P-Charging-Vector (RFC 7315 §4.6). The ICID of a peer is the Call-ID of its INVITE.

use crate::fault::{Checked, ensure};
use crate::message::{Message, parameter};
use crate::script::{Feature, Party};

const NAME: &str = "P-Charging-Vector";

pub(crate) fn write(party: &Party, message: &mut Message) {
    if !party.has(Feature::SendsVector) || message.method() != "INVITE" {
        return;
    }
    let own = if message.status().is_none() { "orig-ioi=caller" } else { "term-ioi=callee" };
    let icid = message.value("Call-ID").to_owned();
    message.add(NAME, format_args!("icid-value={icid};icid-generated-at=peer.example;{own}"));
}

pub(crate) fn check(party: &Party, message: &Message) -> Checked {
    let vector = message.value(NAME);
    if !party.has(Feature::TrunkWritesVector) {
        ensure!(vector.is_empty(), "a vector reaches a trunk that has none");
        return Ok(());
    }
    ensure!(!vector.contains("peer.example"), "a vector names a host of the other side");
    let [orig, term] = ["orig-ioi", "term-ioi"].map(|name| parameter(vector, name));
    if message.begins_call() {
        let is_whole = vector.starts_with("icid-value=") && orig.is_some() && term.is_none();
        ensure!(is_whole, "an INVITE lacks its vector", "{vector}");
    } else if matches!(message.status(), Some(180 | 183)) {
        ensure!(term.is_some(), "a response lacks its vector", "{vector}");
        let own = format!("icid-value={};orig-ioi=caller;", message.value("Call-ID"));
        let is_echoed = vector.starts_with(&own) || !party.has(Feature::SendsVector);
        ensure!(is_echoed, "a response has the vector of another call", "{vector}");
    }
    Ok(())
}
