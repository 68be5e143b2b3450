//! An operator starts from `sbc-node init`, and brings calls into service with nothing but the console.
//!
//! After each step, every call of the test is made again. Only those that the step is meant to change may
//! have another outcome.

use std::collections::BTreeMap;

use sbc_kit::command::with_input;
use sbc_kit::node::sbc_node;
use sbc_tests::net::Net;
use sbc_tests::node::Node;
use sbc_tests::three::LONG;
use sbc_tests::wait_for;

use super::chromium::Chromium;
use super::peers::{ALPHA, BETA, CARRIER_PASSWORD, DOMAIN, Peers, SBC};
use super::{Operator, WIDE, axe_if_all_tools_are_here};
use crate::causes::site::PASSWORD;

/// Each call as its caller and the dialled number.
type Call = (&'static str, &'static str);
const INTERNAL: Call = ("101", "102");
const NATIONAL: Call = ("101", "040123456");
/// The carrier alpha fails on numbers that end with 500.
const FAILING: Call = ("101", "040123500");
const NEW_PHONE: Call = ("101", "103");
const DID: Call = ("alpha", "+4930555103");
const CUBA: Call = ("101", "+53712345");
const CUBA_WITH_00: Call = ("101", "0053712345");

struct Office {
    operator: Operator,
    peers: Peers,
    /// For each call, the parties that it rings and its final status.
    outcomes: BTreeMap<Call, String>,
}

#[test]
fn an_operator_brings_calls_into_service_in_a_browser() {
    let Some(axe) = axe_if_all_tools_are_here() else { return };
    let net = Net::new(&["out", "sbc"]);
    net.link("out", &format!("10.1.0.10/24 {ALPHA}/24 {BETA}/24"), "sbc", &format!("{SBC}/24"));
    let dir = tempfile::tempdir().expect("temporary directory");
    let file = dir.path().join("first.toml");
    let mut init = sbc_node(&["init", "--country", "DE"]);
    let (code, said) = with_input(init.arg(&file), &format!("phones\n{SBC}\n{SBC}\n{DOMAIN}\n"));
    assert_eq!(code, 0, "{said}");
    let config = std::fs::read_to_string(file).expect("the configuration");
    let config = config.replace("/var/lib/sbc", "@DIR@") + "[admin]\nsocket = \"@DIR@/sbc.sock\"\n";
    let node = Node::start(&net.ns("sbc"), dir.path(), "sbc", &config);
    wait_for("an account", LONG, || {
        let mut add = node.sbcctl("accounts add ada --role administer");
        (with_input(&mut add, PASSWORD).0 == 0).then_some(())
    });

    let mut peers = Peers::start(&net.ns("out"), password_of("101", &said));
    peers.register("102", &password_of("102", &said));
    let browser = Chromium::start(&net.ns("sbc"), dir.path());
    let mut operator = Operator { browser, url: String::new(), axe };
    operator.browser.screen(WIDE, "light");
    operator.signs_in_directly("http://127.0.0.1:8080".to_owned(), "ada", "102");
    let mut office = Office { operator, peers, outcomes: BTreeMap::new() };
    let unrouted = [NATIONAL, FAILING, NEW_PHONE, CUBA, CUBA_WITH_00].map(|call| (call, "404"));
    office.expect(&[&unrouted[..], &[(INTERNAL, "102 200")]].concat());

    office.add_a_registering_carrier();
    office.add_a_backup_carrier();
    office.add_a_phone_with_a_did();
    office.bar_a_country_and_roll_back();
    office.edit_the_document();
    assert_eq!(office.operator.browser.errors, [""; 0]);
}

/// The password that `init` has printed for a user.
fn password_of(user: &str, said: &str) -> String {
    let line = said.lines().find(|line| line.contains(&format!("phone {user}:")));
    line.and_then(|line| line.split_whitespace().last()).expect(said).to_owned()
}

impl Office {
    /// Makes all calls. These have new outcomes, and all others keep theirs.
    #[track_caller]
    fn expect(&mut self, changed: &[(Call, &str)]) {
        self.outcomes.extend(changed.iter().map(|(call, outcome)| (*call, (*outcome).to_owned())));
        let made = self.outcomes.keys().map(|&(from, to)| ((from, to), self.peers.call(from, to)));
        assert_eq!(made.collect::<BTreeMap<_, _>>(), self.outcomes);
    }

    fn add_a_registering_carrier(&mut self) {
        let operator = &mut self.operator;
        operator.opens_form("/trunks", "Add a trunk");
        operator.fills(&[
            ("name", "alpha"),
            ("interface", "phones"),
            ("peers", ALPHA),
            ("transport", "udp"),
            ("username", "acme"),
            ("password", CARRIER_PASSWORD),
            ("realm", "alpha.example"),
            ("aor", "acme@alpha.example"),
            ("codecs", "PCMA, telephone-event"),
        ]);
        operator.saves("Trunk alpha is saved.");
        self.peers.wait_for_registration_of("acme@alpha.example");

        // The form of the trunk does not show the password, and keeps it.
        operator.opens_form("/trunks/alpha", "Change");
        assert_eq!(operator.browser.eval("document.getElementById('field-password').value"), "");
        operator.fills(&[("max-calls", "30")]);
        operator.saves("Trunk alpha is saved.");

        operator.opens_form("/routes", "Add a route");
        operator.fills(&[
            ("name", "out"),
            ("source", "phones"),
            ("ruri", "+"),
            ("target", "alpha"),
        ]);
        operator.saves("Route out is saved.");
        let by_alpha = [NATIONAL, CUBA, CUBA_WITH_00].map(|call| (call, "alpha 200"));
        self.expect(&[&by_alpha[..], &[(FAILING, "alpha 500"), (DID, "404")]].concat());
    }

    fn add_a_backup_carrier(&mut self) {
        let operator = &mut self.operator;
        operator.opens_form("/trunks", "Add a trunk");
        operator.fills(&[("name", "beta"), ("interface", "phones"), ("peers", BETA)]);
        operator.saves("Trunk beta is saved.");
        operator.opens_form("/routes", "Add a failover group");
        operator.fills(&[
            ("name", "carriers"),
            ("trunks", "alpha"),
            ("trunks", "beta"),
            ("routes", "out"),
        ]);
        operator.inspects("edit-group");
        operator.saves("Failover group carriers is saved.");
        self.expect(&[(FAILING, "alpha beta 200")]);
    }

    fn add_a_phone_with_a_did(&mut self) {
        self.operator.opens_form("/users", "Add a user");
        self.operator.fills(&[("name", "103"), ("password", PASSWORD)]);
        self.operator.saves("User 103 is saved.");
        self.peers.register("103", PASSWORD);
        self.expect(&[(NEW_PHONE, "103 200")]);

        let operator = &mut self.operator;
        operator.opens("/edit/user?name=103", "Change user 103");
        operator.fills(&[("alias", DID.1)]);
        operator.inspects("edit-user");
        operator.saves("User 103 is saved.");
        operator.opens_form("/routes", "Add a route");
        operator.fills(&[
            ("name", "in"),
            ("source", "alpha"),
            ("source", "beta"),
            ("target", "phones"),
        ]);
        operator.browser.click("#field-for-users", "");
        operator.saves("Route in is saved.");
        self.expect(&[(DID, "103 200")]);
    }

    fn bar_a_country_and_roll_back(&mut self) {
        let operator = &mut self.operator;
        operator.opens_form("/routes", "Add a barring rule");
        operator.fills(&[("name", "bar-cuba"), ("ruri", "+53")]);
        operator.browser.follow("button", "Save");
        operator.sees("#plan", "will not reach the later routes");
        operator.sees("#plan", "of the answered calls would be refused");
        operator.inspects("edit-barring-plan");
        operator.browser.follow("#plan button", "Apply despite the effect on calls");
        operator.sees("#outcome", "Barring rule bar-cuba is saved.");
        operator.inspects("routes-with-forms");
        self.expect(&[(CUBA, "403"), (CUBA_WITH_00, "403")]);

        let operator = &mut self.operator;
        operator.opens("/versions", "add route bar-cuba");
        operator.browser.follow("#versions tr", "add route in");
        operator.browser.follow("button", "Roll back");
        operator.sees("#outcome", "is active, with the configuration of version");
        self.expect(&[(CUBA, "alpha 200"), (CUBA_WITH_00, "alpha 200")]);
    }

    /// Makes the backup carrier the first one.
    fn edit_the_document(&mut self) {
        let operator = &mut self.operator;
        operator.opens_form("/configuration", "Open the editor");
        let text = "document.getElementById('field-document').value";
        assert_eq!(operator.browser.eval(&format!("{text}.includes({CARRIER_PASSWORD:?})")), false);
        operator.browser.eval(&format!(
            r#"{text} = {text}.replace('trunks = ["alpha", "beta"]', 'trunks = ["beta", "alpha"]')"#
        ));
        operator.browser.follow("button", "Plan");
        operator.sees("#plan", "carriers");
        operator.inspects("edit-document");
        operator.browser.follow("#plan button", "Apply");
        operator.sees("#outcome", "is active.");
        self.expect(&[NATIONAL, FAILING, CUBA, CUBA_WITH_00].map(|call| (call, "beta 200")));
    }
}

impl Operator {
    fn opens_form(&mut self, list: &str, link: &str) {
        self.opens(list, link);
        self.browser.follow("main a", link);
    }

    /// Saves a form, and confirms its plan if it shows one without losses.
    fn saves(&mut self, outcome: &str) {
        self.browser.follow("button", "Save");
        if self.browser.text("#plan button") == "Apply" {
            self.browser.follow("#plan button", "Apply");
        }
        self.sees("#outcome", outcome);
    }
}
