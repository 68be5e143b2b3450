//! Peers that write untidily or in a dialect, and trunks that write in theirs.

use rand::SeedableRng;
use rand::rngs::StdRng;
use sbc_core::routing::{CallerHeader, DialledHeader, Field, OwnUser, Translation, TrunkConfig};

use crate::fault::{Checked, ensure};
use crate::message::Message;
use crate::script::{Feature, Party, RECORDER, Script, features};

const ACCOUNT: &str = "account";
const CONTACT: &str = "<sip:trunk;tgrp=north;trunk-context=sbc.example@customer.sbc.example:5060";

const FEATURES: &[&[(Feature, u32)]] = &[
    &[(Feature::UntidyName, 30)],
    &[(Feature::DamagesSdp, 30)],
    &[(Feature::TrunkOwnContact, 40)],
    &[(Feature::TrunkAccountInFrom, 30)],
    &[(Feature::TrunkDialledInTo, 30)],
    &[(Feature::TrunkNationalNumbers, 40)],
];

/// The script of a seed with such peers and trunks.
pub(crate) fn script(seed: u64) -> Script {
    let mut script = Script::generate(seed);
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(24));
    for party in script.parties[..RECORDER].iter_mut().filter(|p| !p.has(Feature::Registers)) {
        party.features.extend(features(rng, FEATURES));
    }
    script
}

pub(crate) fn configure(trunk: &mut TrunkConfig, party: &Party) {
    let dialect = &mut trunk.dialect;
    if party.has(Feature::TrunkOwnContact) {
        dialect.contact_user = Some(OwnUser::Text("trunk".into()));
        dialect.contact_host = Some("customer.sbc.example".into());
        dialect.trunk_group = Some(";tgrp=north;trunk-context=sbc.example".into());
        dialect.user_phone = Some(true);
    }
    if party.has(Feature::TrunkAccountInFrom) {
        dialect.from_user = Some(OwnUser::Text(ACCOUNT.into()));
        dialect.caller_in = CallerHeader::PPreferredIdentity;
    }
    if party.has(Feature::TrunkDialledInTo) {
        dialect.dialled_in = DialledHeader::To;
    }
    if party.has(Feature::TrunkNationalNumbers) {
        let rule = |pattern: &str, replace: &str| {
            let pattern = pattern.parse().expect("a regular expression");
            let fields = [Field::ALL, &[Field::Diversion, Field::ReferTo]].concat();
            vec![Translation { fields, when: vec![], pattern, replace: replace.into() }]
        };
        trunk.translate_in = rule("^0(70.)$", "$1");
        trunk.translate_out = rule("^(70.)$", "0$1");
    }
}

/// A message as its peer writes it.
pub(crate) fn written(party: &Party, message: &Message) -> Message {
    let mut text = message.to_string();
    if party.has(Feature::TrunkNationalNumbers) {
        for start in ["INVITE ", "From: <", "To: <", "Identity: <"] {
            text = text.replace(&format!("{start}sip:70"), &format!("{start}sip:070"));
        }
    }
    if party.has(Feature::TrunkDialledInTo) && message.begins_call() {
        let (_, rest) = text.split_once('@').expect("a user in the Request-URI");
        text = format!("INVITE sip:{ACCOUNT}@{rest}");
    }
    if party.has(Feature::UntidyName) {
        let names = ["Doe, J", "\"\"unknown\"\"", "\"The \"A\" Shop\"", "\"Open", "Büro"];
        let name = names[message.value("Call-ID").bytes().map(usize::from).sum::<usize>() % 5];
        let own = if message.status().is_some() { "\nTo: " } else { "\nFrom: " };
        for header in [own, "\nContact: ", "\nP-Asserted-Identity: "] {
            text = text.replace(&format!("{header}<"), &format!("{header}{name} <"));
        }
    }
    if party.has(Feature::DamagesSdp) {
        text = text
            .replace("\r\nt=", "\r\n:=17\r\nt=")
            .replace("\r\na=rtpmap", "\r\n:=64\r\na=rtpmap");
    }
    Message::read(&text).expect("a message")
}

/// Checks a message of the SBC to a peer.
pub(crate) fn check(party: &Party, message: &Message) -> Checked {
    ensure!(!message.body.contains("\n:="), "a damaged line of SDP crosses");
    let is_request = message.status().is_none();
    let parties: &[&str] = if is_request { &["From", "To"] } else { &[] };
    let further = ["P-Asserted-Identity", "P-Preferred-Identity", "Diversion", "Refer-To"];
    let foreign = if party.has(Feature::TrunkNationalNumbers) { "<sip:70" } else { "<sip:070" };
    for (name, value) in parties.iter().chain(&further).map(|name| (name, message.value(name))) {
        ensure!(!value.contains(foreign), "a number is not translated", "{name}: {value}");
        let display = value.split('<').next().unwrap_or_default().trim().replace("\\\"", "");
        let inner = display.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        let is_tidy = display.is_empty() || inner.is_some_and(|inner| !inner.contains('"'));
        ensure!(is_tidy, "an untidy name crosses", "{name}: {value}");
    }
    if party.has(Feature::TrunkOwnContact) {
        let contact = message.header("Contact").filter(|_| message.status() < Some(300));
        ensure!(contact.is_none_or(|it| it.starts_with(CONTACT)), "a Contact is not the trunk's");
        let is_marked = |uri: &str| !uri.contains("70") || uri.contains(";user=phone");
        let mut uris = ["From", "To"].into_iter().filter_map(|name| message.uri_of(name));
        let are_marked = is_marked(message.uri()) && uris.all(is_marked);
        ensure!(are_marked || !message.begins_call(), "a number lacks user=phone");
    }
    if party.has(Feature::TrunkAccountInFrom) && message.begins_call() {
        let has_account = message.value("From").contains(&format!("<sip:{ACCOUNT}@"));
        ensure!(has_account, "From lacks the account");
        ensure!(message.value("P-Preferred-Identity").contains("70"), "the caller is not named");
    }
    Ok(())
}
