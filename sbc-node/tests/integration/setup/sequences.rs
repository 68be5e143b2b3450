//! Generated sequences of `init --add`: each addition changes only the calls to its own numbers, and the order
//! of the additions changes none.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use proptest::prelude::*;
use sbc_config::template::TEMPLATES;
use tempfile::TempDir;

use super::init_with;
use crate::process::sbc_node;

const ADDITIONS: [&str; 6] = ["phones", "tenant", "queue", "bot", "teams", "twilio"];
/// Among them are the block +4930555 of an office, and countries whose emergency numbers are 101 and 102.
const CALLED: [&str; 14] = [
    "20",
    "101",
    "102",
    "201",
    "301",
    "600",
    "700",
    "112",
    "911",
    "030123456",
    "005371234567",
    "+4940123456",
    "+4930555123",
    "4930555100",
];
const COUNTRIES: [&str; 4] = ["", " --country DE", " --country US", " --country IN"];

/// A source trunk, a caller, and a called number.
type Call = (String, String, String);

/// A configuration that `init` has written and extended.
struct Site {
    file: PathBuf,
    _dir: TempDir,
    /// All that `init` has printed.
    said: String,
}

impl Site {
    fn new(template: &str, country: &str) -> Site {
        let dir = tempfile::tempdir().unwrap();
        let mut file = dir.path().join("sbc.toml");
        let said = init_with(&format!("--template {template}{country}"), &file);
        // The calls of a fleet are routed by its cells.
        if template == "fleet" {
            file.set_file_name("cell-a.toml");
        }
        Site { file, _dir: dir, said }
    }

    fn entries(&self, kind: &str) -> Vec<toml::Value> {
        let table: toml::Table = std::fs::read_to_string(&self.file).unwrap().parse().unwrap();
        table.get(kind).and_then(|all| all.as_array().cloned()).unwrap_or_default()
    }

    fn names(&self, kind: &str) -> Vec<String> {
        self.entries(kind).iter().map(|it| it["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Adds something, unless the configuration has it already or cannot take it.
    fn add(&mut self, addition: &str) {
        let trunks = self.names("trunk");
        let has = |name: &str| trunks.iter().any(|trunk| trunk == name);
        let fits = match addition {
            "bot" => !has("assistant"),
            "teams" | "twilio" => {
                let is_fleet = self.file.ends_with("cell-a.toml");
                !has(addition) && (has("pbx") || has("asterisk")) && !is_fleet
            }
            _ => !has(addition),
        };
        if fits {
            self.said += &init_with(&format!("--add {addition}"), &self.file);
        }
    }

    /// The example prefix of the public numbers of an addition.
    fn prefix(&self, addition: &str) -> Option<&str> {
        let mut lines = self.said.lines().filter(|line| line.starts_with("  replace +"));
        let line = lines.find(|line| line.ends_with(addition))?;
        line.split([' ', ':']).find(|word| word.starts_with('+'))
    }

    /// The users as `name@domain`.
    fn users(&self) -> Vec<String> {
        let config = sbc_config::load(&self.file).unwrap();
        let Some(registrar) = &config.registrar else { return Vec::new() };
        let address = |user: &toml::Value| {
            let domain = user.get("domain").and_then(toml::Value::as_str);
            let name = user["name"].as_str().unwrap();
            format!("{name}@{}", domain.unwrap_or(&registrar.policy.domains[0]))
        };
        self.entries("user").iter().map(address).collect()
    }

    /// The calls of each trunk, and of one user of each domain, to these numbers.
    fn calls(&self, called: &[String]) -> Vec<Call> {
        let mut callers = Vec::new();
        for trunk in self.names("trunk") {
            match trunk.as_str() {
                "phones" => {
                    let users = self.users().into_iter().filter(|user| user.contains("02@"));
                    callers.extend(users.map(|user| (trunk.clone(), user)));
                }
                // `sbc-node test` plays no calls that a bot starts.
                "assistant" => {}
                _ => callers.push((trunk, "+4989777111".to_owned())),
            }
        }
        let of_caller = |(trunk, caller): &(String, String)| {
            Vec::from_iter(called.iter().map(|it| (trunk.clone(), caller.clone(), it.clone())))
        };
        callers.iter().flat_map(of_caller).collect()
    }

    /// The targets and the status of each call.
    fn play(&self, calls: &[Call]) -> BTreeMap<Call, String> {
        let registered = toml::Value::from(self.users());
        let mut text = format!("config = {:?}\n", self.file);
        for (from, caller, called) in calls {
            let _ = writeln!(
                text,
                "[[call]]\nname = \"it\"\nfrom = \"{from}\"\ncaller = \"{caller}\"\n\
                 called = \"{called}\"\nregistered = {registered}"
            );
        }
        let played = self.file.with_file_name("sbc.calls");
        std::fs::write(&played, text).unwrap();
        let (code, out, errors) = sbc_node(&["test", played.to_str().unwrap()]);
        assert_eq!(code, 0, "{out}{errors}");
        // The reason of a refusal may name a route.
        let ways = out.lines().filter_map(|line| line.strip_prefix("      ")?.split(':').next());
        let ways: Vec<String> = ways.map(str::to_owned).collect();
        assert_eq!(ways.len(), calls.len(), "{out}");
        calls.iter().cloned().zip(ways).collect()
    }

    /// Adds something, and asserts that only the calls to its own numbers have changed.
    fn add_and_compare(&mut self, addition: &str) {
        let blocks = (555..=558).flat_map(|block| {
            ["123", "201", "600", "700"].map(|extension| format!("+4930{block}{extension}"))
        });
        let called: Vec<String> = CALLED.map(str::to_owned).into_iter().chain(blocks).collect();
        let calls = self.calls(&called);
        let (before, old_users) = (self.play(&calls), self.users());
        self.add(addition);

        let prefix = self.prefix(addition).unwrap_or("none");
        let mut own = Vec::new();
        for user in self.users().iter().filter(|user| !old_users.contains(user)) {
            let (name, domain) = user.split_once('@').unwrap();
            // Others reach a tenant only by its public numbers.
            let is_tenant = domain.starts_with("customer-");
            own.push(if is_tenant { format!("{prefix}{name}") } else { name.to_owned() });
        }
        match addition {
            "queue" => own.extend(["600".to_owned(), format!("{prefix}600")]),
            "bot" => own.extend(["700".to_owned(), format!("{prefix}700")]),
            "teams" | "twilio" => {
                own.extend(called.into_iter().filter(|it| it.starts_with(prefix)))
            }
            _ => {}
        }
        for (call, after) in self.play(&calls).iter().filter(|(call, _)| !own.contains(&call.2)) {
            assert_eq!(*after, before[call], "--add {addition} has changed {call:?}");
        }
        let mistakes = sbc_config::load(&self.file).unwrap().mistakes;
        assert!(mistakes.is_empty(), "after --add {addition}: {mistakes:?}");
    }

    /// The ways of calls, with the names of the additions in place of their example prefixes.
    fn ways(&self) -> BTreeMap<Call, String> {
        let prefixes = ADDITIONS.map(|addition| Some((self.prefix(addition)?, addition)));
        let prefixes: Vec<(&str, &str)> = prefixes.into_iter().flatten().collect();
        let mut called: Vec<String> = CALLED.map(str::to_owned).into();
        called.retain(|number| !number.starts_with("+4930555"));
        for (prefix, _) in &prefixes {
            called.extend(["123", "201", "600", "700"].map(|it| format!("{prefix}{it}")));
        }
        let named = |text: String| prefixes.iter().fold(text, |text, it| text.replace(it.0, it.1));
        let ways = self.play(&self.calls(&called)).into_iter();
        ways.map(|((from, caller, called), way)| ((from, caller, named(called)), named(way)))
            .collect()
    }
}

/// A case plays hundreds of calls, so a run has few. `PROPTEST_CASES` sets another number.
fn config() -> ProptestConfig {
    let cases = std::env::var("PROPTEST_CASES").map_or(3, |cases| cases.parse().unwrap());
    ProptestConfig { cases, max_shrink_iters: 0, failure_persistence: None, ..Default::default() }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn additions_change_only_their_own_calls_in_any_order(
        template in prop::sample::select(Vec::from_iter(TEMPLATES.iter().map(|it| it.name))),
        country in prop::sample::select(COUNTRIES.to_vec()),
        additions in prop::sample::subsequence(ADDITIONS.to_vec(), 2..=4).prop_shuffle(),
    ) {
        let mut site = Site::new(template, country);
        for addition in &additions {
            site.add_and_compare(addition);
        }
        let mut reversed = Site::new(template, country);
        for addition in additions.iter().rev() {
            reversed.add(addition);
        }
        let (ways, others) = (site.ways(), reversed.ways());
        prop_assert_eq!(ways.len(), others.len());
        for (call, way) in &ways {
            prop_assert_eq!(way, &others[call], "the order matters for {:?}", call);
        }
    }
}

#[test]
fn a_queue_or_a_tenant_leaves_the_numbers_of_the_pbx_alone() {
    for addition in ["queue", "tenant"] {
        let mut site = Site::new("office", "");
        site.add(addition);
        let call = ("provider".to_owned(), "+4989777111".to_owned(), "+4930555123".to_owned());
        let ways = Vec::from_iter(site.play(&[call]).into_values());
        assert_eq!(ways, ["to pbx as +4930555123, 200 OK"], "{addition}");
    }
}

#[test]
fn the_pbx_of_a_fleet_still_reaches_the_phones_after_a_tenant_is_added() {
    let mut site = Site::new("fleet", " --country US");
    site.add("phones");
    site.add("tenant");
    let call = ("pbx".to_owned(), "+4989777111".to_owned(), "101".to_owned());
    assert_eq!(Vec::from_iter(site.play(&[call]).into_values()), ["to phones as 101, 200 OK"]);
}

#[test]
fn phones_without_a_pbx_get_a_carrier_with_an_emergency_route_in_any_order() {
    let orders = [["twilio", "tenant", "queue", "bot"], ["bot", "queue", "tenant", "twilio"]];
    let [first, last] = orders.map(|additions| {
        let mut site = Site::new("phones", " --country US");
        for addition in additions {
            site.said += &init_with(&format!("--add {addition}"), &site.file);
        }
        let mut calls = site.calls(&["911".to_owned(), "9911".to_owned()]);
        calls.retain(|(from, ..)| from == "phones");
        assert_eq!(
            Vec::from_iter(site.play(&calls).into_values()),
            ["to twilio as 911, 200 OK"; 4]
        );
        assert_eq!(site.names("route")[0], "emergency");
        site.ways()
    });
    assert_eq!(first, last);
}

#[test]
fn a_later_user_is_reached_by_its_name_and_its_did_whatever_they_are() {
    for (template, carrier) in [("office", "provider"), ("carriers", "carrier-2")] {
        let mut site = Site::new(template, " --country DE");
        site.add("phones");
        let text = std::fs::read_to_string(&site.file).unwrap();
        let ha1 = "0".repeat(32);
        let user =
            format!("[[user]]\nname = \"4711\"\naliases = \"+4989123456\"\nha1-md5 = \"{ha1}\"\n");
        std::fs::write(&site.file, text + &user).unwrap();
        let calls = [("pbx", "4711"), ("pbx", "089123456"), (carrier, "004989123456")]
            .map(|(from, called)| (from.to_owned(), "20".to_owned(), called.to_owned()));
        for (call, way) in site.play(&calls) {
            assert!(way.starts_with("to phones") && way.ends_with("200 OK"), "{call:?}: {way}");
        }
    }
}

#[test]
fn every_caller_inside_reaches_the_emergency_numbers_of_the_country() {
    for (template, country, number, target) in [
        ("office", "", "911", "provider"),
        ("carriers", " --country IN", "101", "carrier-1"),
        ("teams", " --country AU", "000", "pbx"),
        ("fleet", " --country GB", "999", "carrier"),
    ] {
        let mut site = Site::new(template, country);
        site.add("tenant");
        let mut calls = site.calls(&[number.to_owned()]);
        calls.retain(|(from, ..)| from != target && ["pbx", "phones", "teams"].contains(&&**from));
        assert_eq!(calls.len(), 3, "{calls:?}");
        for (call, way) in site.play(&calls) {
            assert_eq!(way, format!("to {target} as {number}, 200 OK"), "{template}: {call:?}");
        }
    }
}
