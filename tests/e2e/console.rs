//! An operator uses the console in Chromium, against three nodes with calls and twenty faults.
//!
//! With `SBC_SCREENSHOTS=DIRECTORY` the test also writes a picture of each view there.

mod balancer;
mod chromium;
mod first_day;
mod peers;
mod provisioning;

use std::path::Path;
use std::time::Instant;

use sbc_kit::command::is_installed;
use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Load};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::json;

use crate::causes::site::{Fault, PASSWORD, PROXY, SUB_PATH, Site};
use balancer::Balancer;
use chromium::Chromium;

const AXE: &str = "target/axe/node_modules/axe-core/axe.min.js";
const WIDE: (u32, u32) = (1280, 860);
const NARROW: (u32, u32) = (390, 860);

/// The menu, with words that each view has once the faults are planted and two calls are up.
const VIEWS: [(&str, &str); 17] = [
    ("Overview", "3 of 3"),
    ("Search", "No route leads from trunk"),
    ("Live calls", "2 calls in progress"),
    ("Queues", "2 of 2"),
    ("Trunks", "100 %"),
    ("Routes", "mobile"),
    ("Numbers", "0 numbers"),
    ("Users", "3 users on"),
    ("Registrations", "bob@"),
    ("Bans", " on n"),
    ("Blocked callers", "0 blocked callers"),
    ("Charts", "NER"),
    ("Quality", "mobile"),
    ("Alarms", "Trunk misspelt"),
    ("Nodes", "10.1.0.100"),
    ("Configuration", "[console]"),
    ("Versions", "To turn them on"),
];

/// The source of axe-core; `None` if the test has to be skipped.
fn axe_if_all_tools_are_here() -> Option<String> {
    if !can_make_namespaces("console") {
        return None;
    }
    if !is_installed("chromium") {
        sbc_tests::skip("console", "no chromium here");
        return None;
    }
    let axe = std::fs::read_to_string(sbc_tests::root().join(AXE)).ok();
    if axe.is_none() {
        sbc_tests::skip("console", "no axe-core: tests/scripts/deps.sh installs it");
    }
    axe
}

#[test]
fn an_operator_explains_faults_and_outlives_a_node_in_a_browser() {
    let Some(axe) = axe_if_all_tools_are_here() else { return };
    let mut site = Site::start();
    let (bans, faults): (Vec<_>, Vec<_>) =
        site.plant().into_iter().partition(|fault| fault.kind == "banned");
    let _calls = Load::start(&site.three, 2, 10);
    let holder = site.three.holder();
    let balancer = Balancer::start(&site.three.net.ns("swc"), PROXY, site.three.ns(holder));
    let browser = Chromium::start(&site.three.net.ns("swc"), site.three.dir.path());
    let mut operator = Operator { browser, url: balancer.url.clone() + SUB_PATH, axe };

    operator.signs_in();
    // A ban ends by itself after five minutes, so it comes first.
    operator.finds_and_lifts_a_ban(&bans[0]);
    operator.finds_the_causes(&faults);
    operator.reads_a_ladder(&faults);
    operator.visits_all_views_by_mouse();
    operator.uses_the_menu_by_keyboard_on_a_phone();
    operator.tests_routes(&faults);
    operator.pauses_an_agent_and_sees_it_come_back(site.three.node(holder % 3 + 1));
    operator.changes_a_trunk_and_checks_the_configuration();
    operator.drains_a_node(holder % 3 + 1);
    site.three.wait_up(3);
    operator.searches_without_script(&faults);
    assert_eq!(operator.browser.errors, [""; 0]);

    // The node that serves the console and carries the calls dies.
    operator.opens("/", "Calls now");
    site.three.node(holder).wait_copied();
    site.three.kill(holder);
    operator.sees("#stale:not([hidden])", "This node no longer answers.");
    let successor = site.three.survivor(holder);
    site.three.wait_carried(&[successor], 2);
    balancer.switch_to(site.three.ns(successor));
    operator.sees("#troubles", &format!("Node n{holder} is down."));
    operator.browser.errors.clear();
    operator.inspects("overview-after-failover");
    operator.finds_the_causes(&faults[..3]);
    operator.hangs_up_a_call_that_was_taken_over();
    operator.provisions_a_customer_and_rolls_back(&site.three);

    // A tunnel leads past the proxy, to the node itself.
    let tunnel =
        Balancer::start(&site.three.net.ns("swc"), "127.0.0.1:0", site.three.ns(successor));
    operator.signs_in_directly(tunnel.url, "view", "alice");
    assert_eq!(operator.browser.errors, [""; 0]);
}

struct Operator {
    browser: Chromium,
    url: String,
    /// The source of axe-core.
    axe: String,
}

impl Operator {
    /// Waits until the page has these words, without loading it again.
    fn sees(&mut self, selector: &str, words: &str) {
        self.waits(selector, words, |_| {});
    }

    /// Loads the page again until it has these words: on a busy machine a node may miss its 2 s.
    fn reads(&mut self, selector: &str, words: &str) {
        self.waits(selector, words, Chromium::reload);
    }

    fn waits(&mut self, selector: &str, words: &str, meanwhile: fn(&mut Chromium)) {
        let until = Instant::now() + LONG;
        wait_for(words, LONG * 2, || {
            if self.browser.text(selector).to_lowercase().contains(&words.to_lowercase()) {
                return Some(());
            }
            let page = self.browser.text("body");
            assert!(Instant::now() < until, "{selector} lacks {words:?}:\n{page}");
            meanwhile(&mut self.browser);
            None
        });
    }

    fn opens(&mut self, path: &str, words: &str) {
        self.browser.open(&format!("{}{path}", self.url));
        self.reads("main", words);
    }

    /// Checks the page on both screens and in both schemes.
    fn inspects(&mut self, name: &str) {
        let screens = [(NARROW, "dark", "-narrow"), (WIDE, "light", "")];
        self.browser.eval(&self.axe);
        for (size, scheme, suffix) in screens {
            self.browser.screen(size, scheme);
            let flaws = self.browser.eval(include_str!("console/flaws.js"));
            assert_eq!(flaws, json!([]), "{name}{suffix}");
            if let Some(directory) = std::env::var_os("SBC_SCREENSHOTS") {
                std::fs::create_dir_all(&directory).expect("a directory for pictures");
                self.browser.screenshot(&Path::new(&directory).join(format!("{name}{suffix}.png")));
            }
        }
    }

    fn signs_in(&mut self) {
        self.browser.screen(WIDE, "light");
        self.opens("/trunks?period=15m", "Sign in");
        self.browser.click("[name=name]", "");
        self.browser.write("administer");
        self.browser.press("Tab");
        self.browser.write("a wrong guess");
        self.browser.enter();
        self.sees("[role=alert]", "The name or the password is wrong.");
        self.inspects("login");
        self.browser.click("[name=password]", "");
        self.browser.write(PASSWORD);
        self.browser.follow("button", "Sign in");
        assert_eq!(self.browser.address(), format!("{SUB_PATH}/trunks?period=15m"));
        self.browser.errors.retain(|error| !error.contains("status of 403"));
    }

    /// Signs in with an account, and sees one of the users.
    fn signs_in_directly(&mut self, url: String, account: &str, user: &str) {
        self.url = url;
        self.browser.call("Network.clearBrowserCookies", json!({}));
        self.opens("/users", "Sign in");
        self.browser.click("[name=name]", "");
        self.browser.write(account);
        self.browser.press("Tab");
        self.browser.write(PASSWORD);
        self.browser.enter();
        self.reads("#list", user);
    }

    fn tests_routes(&mut self, faults: &[Fault]) {
        for (name, source, verdict, picture) in [
            ("far end forbids", "outside", "sends the call to", "route-test"),
            ("no route", "branch", "Rejected with 404", "route-test-refused"),
        ] {
            let fault = faults.iter().find(|fault| fault.name == name).expect("a fault");
            self.opens(&format!("/routes?source={source}"), "Test a route");
            self.browser.click("[name=number]", "");
            self.browser.write(&fault.search);
            self.browser.enter();
            self.reads("#tester", verdict);
            self.inspects(picture);
        }
    }

    fn searches(&mut self, text: &str) {
        self.browser.press("/");
        self.browser.write(text);
        self.browser.enter();
    }

    /// Opens the call to a number, by keyboard alone.
    fn opens_the_call_to(&mut self, number: &str) {
        self.searches(number);
        self.reads("#past", number);
        self.browser.press("ArrowDown");
        self.browser.enter();
        self.reads("h1", number);
    }

    fn finds_the_causes(&mut self, faults: &[Fault]) {
        for fault in faults {
            self.opens_the_call_to(&fault.search);
            // The page shows commands and configuration keys in another type instead of backticks.
            self.reads("#finding", &fault.says.replace('`', ""));
            if fault.kind == "loss" {
                self.inspects("call-with-loss");
            }
        }
    }

    fn reads_a_ladder(&mut self, faults: &[Fault]) {
        let fault = faults.iter().find(|fault| fault.name == "far end forbids").expect("a fault");
        self.searches(&fault.search);
        self.reads("#past", &fault.search);
        self.browser.follow("#past td.wide", "");
        self.reads("#ladder", "403");
        self.inspects("call");
        assert_eq!(self.browser.eval("document.querySelectorAll('.lanes div').length"), 3);
        assert!(!self.browser.text("#ladder").contains("Call-ID:"));
        self.browser.press("ArrowDown");
        self.browser.press("Enter");
        self.sees("#ladder details[open]", &format!("INVITE sip:{}@", fault.search));
        self.browser.click("#ladder summary", "403");
        self.sees("#ladder", "SIP/2.0 403");
        self.browser.click("#record summary", "");
        self.inspects("call-opened");
    }

    fn pauses_an_agent_and_sees_it_come_back(&mut self, other: &Node) {
        self.opens("/queues", "2 of 2");
        self.browser.follow("#agents button", "Pause");
        self.sees("#outcome", "is paused");
        self.opens("/queues", "1 of 2");
        other.order("queues resume alice");
        self.sees("#queues", "2 of 2");
    }

    fn visits_all_views_by_mouse(&mut self) {
        for (view, words) in VIEWS {
            self.browser.follow(".views a", view);
            self.reads("#content", words);
            self.inspects(&view.to_lowercase().replace(' ', "-"));
        }
        for (path, row, words, name) in [
            ("/trunks", "mobile", "To the trunk", "trunk"),
            ("/nodes", "10.1.0.100", "2 calls", "node"),
            ("/calls", "1234", "200 OK", "live-call"),
        ] {
            self.opens(path, row);
            self.browser.follow("tbody tr:has(a.row)", row);
            self.reads("#content", words);
            self.inspects(name);
        }
        // A column of a chart leads to its calls. The form shows its times in the browser's zone.
        self.browser.call("Emulation.setTimezoneOverride", json!({ "timezoneId": "Asia/Tokyo" }));
        self.opens("/curves", "NER");
        self.browser.follow(".chart a rect", "");
        self.reads("#past", "4930555");
        let shared = self.browser.address();
        let shown = self.browser.eval("document.querySelector('[name=from]').value");
        assert!(!shared.contains(shown.as_str().expect("a time")), "{shared}: {shown}");
        self.browser.follow(".filters button", "Search");
        assert_eq!(self.browser.address().replace("%3A", ":"), shared);
        self.browser.call("Emulation.setTimezoneOverride", json!({ "timezoneId": "" }));
    }

    /// Opens the first view, one in the middle and the last one. Tab passes all others on the way.
    fn uses_the_menu_by_keyboard_on_a_phone(&mut self) {
        self.browser.screen(NARROW, "light");
        for (view, words) in [VIEWS[0], VIEWS[VIEWS.len() / 2], VIEWS[VIEWS.len() - 1]] {
            self.tabs_to("Menu");
            self.browser.press("Enter");
            self.tabs_to(view);
            self.browser.enter();
            self.reads("#content", words);
        }
        self.browser.screen(WIDE, "light");
    }

    fn tabs_to(&mut self, label: &str) {
        let is_there = format!("document.activeElement.textContent === {label:?}");
        let reached = (0..20).any(|_| {
            self.browser.press("Tab");
            self.browser.eval(&is_there) == true
        });
        assert!(reached, "Tab does not reach {label}");
    }

    fn changes_a_trunk_and_checks_the_configuration(&mut self) {
        self.opens("/trunks/alpha", "Disable");
        self.browser.questions.clear();
        self.browser.agrees = false;
        self.browser.click("button", "Disable");
        self.browser.reload();
        assert_eq!(self.browser.text("#outcome"), "");
        self.browser.agrees = true;
        self.browser.follow("button", "Disable");
        assert_eq!(self.browser.questions.len(), 2, "{:?}", self.browser.questions);
        self.sees("#outcome", "Trunk alpha is disabled on 3 nodes.");
        self.opens("/", "Trunk alpha is disabled.");
        self.browser.follow("#troubles a", "alpha");
        self.browser.follow("button", "Enable");
        self.sees("#outcome", "Trunk alpha is enabled on 3 nodes.");
        self.opens("/alarms", "administer");

        self.opens("/erase", "Count first");
        self.browser.click("#erase [name=number]", "");
        self.browser.write("+49897654321");
        self.browser.follow("button", "Count first");
        self.sees("#finding", "Nothing is erased yet");
        self.inspects("erase");

        self.opens("/configuration", "[console]");
        self.browser.follow("button", "Check and compare");
        self.sees("#check", "The file is valid, and would make 0 changes.");
        self.browser.click("#reload summary", "");
        self.browser.click("textarea", "");
        self.browser.write("[node]\nnmae = 1");
        self.browser.follow("button", "Check and compare");
        self.sees("#check", "nmae");
        self.inspects("configuration-check");
        self.browser.follow("button", "Reload n");
        self.sees("#outcome", "has reloaded its file, with 0 changes.");
    }

    fn finds_and_lifts_a_ban(&mut self, fault: &Fault) {
        self.searches(&fault.search);
        self.reads("#finding", fault.says);
        self.reads("#finding", "Lift the ban");
        self.inspects("ban");
        self.opens(&format!("/bans?filter={}", fault.search), "1 ban found");
        self.inspects("bans-filtered");
        self.browser.follow("button", "Lift the ban");
        self.sees("#outcome", "is lifted.");
    }

    fn drains_a_node(&mut self, idle: usize) {
        self.opens(&format!("/nodes/n{idle}"), "If you drain it now");
        self.browser.follow("button", "Drain");
        self.reads("#drain", "The node is drained");
        self.browser.follow("button", "End the drain");
        self.sees("#outcome", "takes calls again.");
    }

    fn searches_without_script(&mut self, faults: &[Fault]) {
        let fault = faults.iter().find(|fault| fault.kind == "no-route").expect("a fault");
        self.browser.call("Emulation.setScriptExecutionDisabled", json!({ "value": true }));
        self.opens("/search", "Ended calls");
        self.browser.click(".filters [name=q]", "");
        self.browser.write(&fault.search);
        self.browser.enter();
        self.reads("#past", &fault.search);
        self.browser.follow("#past a.row", "");
        self.reads("#finding", "No route leads");
        self.browser.call("Emulation.setScriptExecutionDisabled", json!({ "value": false }));
    }

    fn hangs_up_a_call_that_was_taken_over(&mut self) {
        self.opens("/calls", "2 calls in progress");
        self.browser.follow("#live a.row", "");
        self.reads("#call", "Hang up");
        let call = self.browser.address().replace(SUB_PATH, "");
        self.browser.follow("button", "Hang up");
        self.reads("#ladder", "BYE");
        self.opens(&call, "What happened");
        self.reads("#ladder", "took the call over");
        // Only the dead node saw the INVITE.
        self.reads("#ladder", "INVITE");
        self.inspects("call-taken-over");
        // Between the end of the call and its CDR, its page does not exist.
        self.browser.errors.retain(|error| !error.contains("status of 404"));
    }
}
