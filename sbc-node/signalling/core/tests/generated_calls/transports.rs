//! Trunks with TCP or TLS, whose peers name no transport or UDP in their Contact.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sbc_core::contract::{Destination, Input};
use sbc_core::net::{ConnId, Flow, Transport};

use crate::fault::{Checked, ensure};
use crate::message::Message;
use crate::node;
use crate::script::{Feature, Party, Script};

/// The script of a seed with such trunks. Their connections lose nothing.
pub(crate) fn script(seed: u64) -> Script {
    let mut script = Script::generate(seed);
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(8));
    for party in script.parties.iter_mut().filter(|party| !party.has(Feature::Registers)) {
        party.features.push(if rng.random() { Feature::TrunkTls } else { Feature::TrunkTcp });
        party.features.extend(rng.random::<bool>().then_some(Feature::NamesUdp));
    }
    script.steps.iter_mut().for_each(|step| step.lost = None);
    script
}

pub(crate) fn of(party: &Party) -> Transport {
    if party.has(Feature::TrunkTls) {
        Transport::Tls
    } else if party.has(Feature::TrunkTcp) {
        Transport::Tcp
    } else {
        Transport::Udp
    }
}

/// A message of a peer as it comes by the transport of its trunk.
pub(crate) fn arrival(index: usize, party: &Party, message: &Message) -> Input {
    let transport = of(party);
    let mut flow = node::flow(index);
    let mut text = message.to_string();
    if transport != Transport::Udp {
        flow = Flow { transport, conn: Some(ConnId(index as u64 + 1)), ..flow };
        text = text.replace("SIP/2.0/UDP", &format!("SIP/2.0/{}", transport.via_token()));
    }
    if party.has(Feature::NamesUdp) {
        let contact = format!("Contact: <sip:{}@{}", node::number(index), flow.remote);
        text = text.replace(&contact, &format!("{contact};transport=udp"));
    }
    Input::Message { flow, data: Bytes::from(text) }
}

pub(crate) fn check(party: &Party, dest: &Destination) -> Checked {
    let transport = match dest {
        Destination::Flow(flow) => flow.transport,
        Destination::Target { target, .. } => target.transport,
    };
    ensure!(transport == of(party), "a message leaves its trunk's transport", "{transport}");
    Ok(())
}
