//! Changes that must show, and changes that must not.

mod emergency;
mod fleet;

use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::subsequence;
use sbc_config::{self as config, Keys};
use sbc_contract::routing::Table;
use sbc_policy::script::Shared;

use super::*;

/// Monday, 2026-12-21, at noon.
const NOW_MS: u64 = 1_797_854_400_000;
const HOUR_MS: u64 = 3_600_000;

const CONFIG: &str = r#"
[[interface]]
name = "inside"
listen = ["udp://10.0.0.10:5060", "tcp://10.0.0.10:5060"]
media = { ports = "20000-29999" }

[[interface]]
name = "outside"
listen = "udp://192.0.2.10"
media = { ports = "30000-39999" }

[admission]
emergency = ["112"]

[[trunk]]
name = "pbx"
interface = "inside"
peers = "10.0.0.20"
sources = "10.0.0.0/24"

[[trunk]]
name = "alpha"
interface = "outside"
peers = "sip.alpha.example"

[[trunk]]
name = "beta"
interface = "outside"
peers = "198.51.100.7"

[[trunk]]
name = "phones"
interface = "outside"

[registrar]
trunk = "phones"
domains = "example.com"

[[user]]
name = "alice"
ha1-md5 = "b1726872c344b6dc8365b774f8fd6412"

[[user]]
name = "bob"
ha1-md5 = "2664cba6663a734ef3a6fefc0c0d0821"

[[group]]
name = "carriers"
trunks = ["alpha", "beta"]

[[route]]
name = "desk"
ruri = "bob"
target = "phones"

[[route]]
name = "outbound"
source = ["pbx", "phones"]
target = "carriers"

[[route]]
name = "inbound"
source = ["alpha", "beta"]
target = "pbx"

[[rule]]
trunk = "alpha"
direction = "out"
set = { X-Account = "seven" }

[script]
file = "policy.lua"
time-limit = "100ms"
"#;

const SCRIPT: &str = "function on_request(req) end";

/// Replacements in the configuration and the script.
type Edits<'a> = &'a [(&'a str, &'a str)];

fn load(edits: Edits<'_>) -> Config {
    let folder = tempfile::tempdir().unwrap();
    let mut files =
        [("sbc.toml", CONFIG), ("policy.lua", SCRIPT)].map(|(name, text)| (name, text.to_owned()));
    for (from, to) in edits {
        let (_, text) = files.iter_mut().find(|(_, text)| text.contains(from)).expect(from);
        *text = text.replacen(from, to, 1);
    }
    for (name, text) in files {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    config::load(&folder.path().join("sbc.toml")).unwrap()
}

/// A node that runs a configuration.
struct Running {
    config: Config,
    keys: Keys,
    table: Arc<Table>,
    /// Changes come by provisioning.
    is_provisioned: bool,
}

impl Running {
    fn new(edits: Edits<'_>) -> Running {
        let (config, keys) = (load(edits), Keys::drawn());
        let table = config.core(None, &keys, Instant::now()).unwrap().routing;
        Running { config, keys, table, is_provisioned: false }
    }

    fn replay_for(
        &self,
        time: Duration,
        new: Edits<'_>,
        calls: &[pb::SampledCall],
    ) -> Result<pb::ReplayReport, String> {
        let new = load(new);
        let edited = self.is_provisioned.then(|| config::changed_entries(&self.config, &new));
        let replay = Replay {
            old: &self.config,
            new: &new,
            edited: edited.as_ref(),
            running: &self.table,
            keys: &self.keys,
            scripts: &Shared::default(),
            now_ms: NOW_MS,
            deadline: Instant::now() + time,
        };
        super::run(&replay, &pb::SampleCallsReply { even: calls.to_vec(), ..Default::default() })
    }

    fn replay(&self, new: Edits<'_>, calls: &[pb::SampledCall]) -> pb::ReplayReport {
        self.replay_for(Duration::from_secs(3_600), new, calls).unwrap()
    }
}

fn changed(new: Edits<'_>, calls: &[pb::SampledCall]) -> pb::ReplayReport {
    Running::new(&[]).replay(new, calls)
}

/// The differences of past calls, as `sbcctl` prints them.
fn lines(report: &pb::ReplayReport) -> Vec<String> {
    let past = report.differences.iter().filter(|difference| !difference.emergency);
    past.map(|difference| format!("{} {}", difference.calls, difference.text)).collect()
}

/// An answered call of a minute, an hour ago.
fn call(trunk: &str, source: &str, called: &str) -> pb::SampledCall {
    pb::SampledCall {
        id: format!("{trunk}-{called}"),
        started_ms: NOW_MS - HOUR_MS,
        ended_ms: NOW_MS - HOUR_MS + 60_000,
        answered: true,
        trunk: trunk.to_owned(),
        source: format!("{source}:5060"),
        transport: "udp".to_owned(),
        dialled: format!("sip:{called}@example.com"),
        from: "sip:+4930111@peer.example".to_owned(),
        to: format!("sip:{called}@example.com"),
        codec: "PCMA".to_owned(),
        encryption: "none".to_owned(),
        ..pb::SampledCall::default()
    }
}

fn outbound(called: &str) -> pb::SampledCall {
    call("pbx", "10.0.0.21", called)
}

fn many(count: u32) -> Vec<pb::SampledCall> {
    (0..count).map(|n| outbound(&format!("+49{n:03}"))).collect()
}

fn of_alice(called: &str) -> pb::SampledCall {
    let (from, user) = ("sip:alice@example.com".to_owned(), "alice@example.com".to_owned());
    pb::SampledCall { from, user, ..call("phones", "203.0.113.5", called) }
}

/// A call of each kind.
fn day() -> Vec<pb::SampledCall> {
    vec![
        outbound("040222"),
        pb::SampledCall { transport: "tcp".to_owned(), ..outbound("+4989333") },
        call("alpha", "198.51.100.99", "+4930111"),
        call("beta", "198.51.100.7", "+4930112"),
        call("beta", "198.51.100.7", "bob"),
        of_alice("+4940444"),
    ]
}

#[test]
fn every_kind_of_caller_is_connected_and_nothing_differs_without_a_change() {
    let report = changed(&[], &day());
    let expected =
        pb::ReplayReport { calls: 6, answered: 6, emergency_calls: 4, ..Default::default() };
    assert_eq!(report, expected);
}

#[test]
fn a_source_that_is_gone_loses_all_calls_of_its_trunk() {
    let report = changed(&[("198.51.100.7", "198.51.100.8")], &day());
    let refused = &report.differences[0];
    assert_eq!(
        refused.text,
        "answered calls would be refused: 198.51.100.7 is no source of trunk beta any more"
    );
    assert_eq!((refused.calls, &*refused.example_call), (2, "beta-+4930112"));
    let losses = [
        "emergency calls to 112 would be routed differently from trunks pbx, phones: one would fail over \
         from alpha to 198.51.100.8:5060 instead of 198.51.100.7:5060 (route outbound)",
        "all answered calls from trunk beta would be refused",
        "all answered calls to trunk phones would be refused",
        "33 % of the answered calls would be refused (2 of 6)",
    ];
    assert_eq!(report.losses, losses);
}

#[test]
fn each_change_shows_with_its_cause() {
    let pbx = "name = \"pbx\"";
    let alpha = "name = \"alpha\"";
    let with = |trunk: &str, keys: &str| format!("{trunk}\n{keys}");
    let cases = [
        (
            "trunks = [\"alpha\", \"beta\"]",
            "trunks = [\"beta\", \"alpha\"]".to_owned(),
            "3 calls would leave by beta instead of alpha (route outbound)",
        ),
        (
            "trunks = [\"alpha\", \"beta\"]",
            "trunks = [\"alpha\"]".to_owned(),
            "3 calls would fail over from alpha to nothing instead of beta (route outbound)",
        ),
        (
            "sip.alpha",
            "sip2.alpha".to_owned(),
            "3 calls would go to sip2.alpha.example instead of sip.alpha.example on trunk alpha",
        ),
        (
            "name = \"outbound\"",
            with("name = \"outbound\"", "prepend = \"9\""),
            "3 calls would be sent to alpha with another called number",
        ),
        ("seven", "eight".to_owned(), "3 calls would be sent to alpha with changes in X-Account"),
        (
            alpha,
            with(alpha, "media-security = \"sdes\""),
            "3 calls would be sent to alpha with another offer",
        ),
        (
            ", \"tcp://10.0.0.10:5060\"",
            String::new(),
            "1 answered call would be refused: interface inside does not listen for tcp on IPv4",
        ),
        (
            pbx,
            with(pbx, "enabled = false"),
            "2 answered calls would be refused: the caller's trunk is disabled",
        ),
        (
            pbx,
            with(pbx, "max-calls = 1"),
            "3 answered calls would be refused: max-calls = 1 of pbx is reached",
        ),
        (
            pbx,
            with(pbx, "max-cps = 1"),
            "3 answered calls would be refused: max-cps = 1 of pbx is reached",
        ),
        (
            "domains =",
            "realm = \"other\"\ndomains =".to_owned(),
            "1 answered call would be refused: the user is unknown, or its password does not fit",
        ),
        (
            "\"alice\"",
            "\"carol\"".to_owned(),
            "1 answered call would be refused: the user is unknown, or its password does not fit",
        ),
        (
            "name = \"bob\"",
            "name = \"carol\"".to_owned(),
            "1 answered call would be refused: trunk phones: the user has no registered contact",
        ),
        (
            " end",
            " req:reject(603) end".to_owned(),
            "6 answered calls would be refused: the script or an application refuses it",
        ),
    ];
    let node = Running::new(&[]);
    for (from, to, expected) in cases {
        let lines = lines(&node.replay(&[(from, &to)], &day()));
        assert!(lines.iter().any(|line| line == expected), "{expected}: {lines:#?}");
    }
}

#[test]
fn a_user_that_withholds_its_number_keeps_its_routes() {
    let from = "sip:anonymous@anonymous.invalid".to_owned();
    let calls = [pb::SampledCall { from, ..of_alice("+491") }];
    let barred = "name = \"barred\"\nuser = \"alice\"\nreject = 403\n[[route]]\nname = \"desk\"";
    let report = changed(&[("name = \"desk\"", barred)], &calls);
    assert_eq!(
        lines(&report),
        ["1 answered call would be refused: a route blocks it (route barred)"]
    );
}

#[test]
fn users_of_a_core_registrar_and_of_the_directory_are_let_in_without_a_query() {
    let of_zoe = pb::SampledCall {
        from: "sip:zoe@example.com".to_owned(),
        user: "zoe@example.com".to_owned(),
        ..of_alice("+491")
    };
    let core = "[[registrar.upstream]]\ntrunk = \"pbx\"\n[[user]]";
    let directory = "[registrar.sql]\ndatabase = \"postgres://sbc@127.0.0.1:1/users\"\nquery = \"SELECT $1\"\n[[user]]";
    for (section, consulting) in [(core, 0), (directory, 1)] {
        let report =
            Running::new(&[("[[user]]", section)]).replay(&[], std::slice::from_ref(&of_zoe));
        assert_eq!((report.answered, report.consulting), (1, consulting));
        let refused =
            "1 answered call would be refused: the user is unknown, or its password does not fit";
        assert_eq!(lines(&report), [refused]);
    }
}

#[test]
fn an_access_list_that_blocks_a_trunk_loses_its_emergency_calls() {
    let list = "[[guard.access]]\ninterface = \"inside\"\nsources = \"10.0.0.21\"\naccess = \"drop\"\n[script]";
    let report = changed(&[("[script]", list)], &[outbound("+491")]);
    assert_eq!(
        lines(&report),
        ["1 answered call would be refused: an access list or a ban blocks 10.0.0.21"]
    );
    assert_eq!(report.losses[0], "emergency calls to 112 would be refused from trunk pbx");
}

#[test]
fn names_and_passwords_make_no_difference() {
    let edits = [("name = \"outbound\"", "name = \"out\""), ("b1726872", "00000000")];
    let report = changed(&edits, &day());
    assert_eq!((report.differences, report.losses), (vec![], vec![]));
}

#[test]
fn five_percent_of_the_answered_calls_are_a_loss() {
    let barred = "name = \"barred\"\nruri = \"+49000\"\nreject = 403\n[[route]]\nname = \"desk\"";
    let edits = [("name = \"desk\"", barred)];
    assert_eq!(
        changed(&edits, &many(20)).losses,
        ["5 % of the answered calls would be refused (1 of 20)"]
    );
    let report = changed(&edits, &many(21));
    assert_eq!(
        lines(&report),
        ["1 answered call would be refused: a route blocks it (route barred)"]
    );
    assert!(report.losses.is_empty());
}

#[test]
fn emergency_numbers_are_played_without_history_and_at_all_hours() {
    let closed =
        "name = \"closed\"\nhours = \"22:00-06:00\"\nreject = 480\n[[route]]\nname = \"outbound\"";
    let edits = [("name = \"outbound\"", closed)];
    let report = changed(&edits, &[]);
    assert_eq!(
        report.losses,
        ["emergency calls to 112 would be refused from trunks alpha, beta, pbx, phones"]
    );
    assert_eq!(report.differences[0].example, "112 from trunk pbx at 2026-12-21T22:00:00.000Z");
    let at_night = pb::SampledCall { started_ms: NOW_MS - 10 * HOUR_MS, ..outbound("+491") };
    let report = changed(&edits, &[outbound("+492"), at_night]);
    assert_eq!(
        lines(&report),
        ["1 answered call would be refused: a route blocks it (route closed)"]
    );
}

#[test]
fn emergency_numbers_are_played_at_the_hours_of_a_prefix_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("night.csv");
    std::fs::write(&file, "prefix,target,if-hours\nany,reject,22:00-06:00\n").unwrap();
    let closed = format!("prefixes = '{}'\n[[route]]\nname = \"outbound\"", file.display());
    let report = changed(&[("name = \"outbound\"", closed.as_str())], &[]);
    assert_eq!(
        report.losses,
        ["emergency calls to 112 would be refused from trunks alpha, beta, pbx, phones"]
    );
}

#[test]
fn a_trunk_that_moves_keeps_its_emergency_calls() {
    let report = changed(&[("10.0.0.0/24", "10.0.1.0/24")], &[]);
    assert_eq!((report.emergency_calls, report.differences), (4, vec![]));
}

#[test]
fn one_call_that_differs_does_not_shift_the_turns_of_a_group() {
    let turns = ("name = \"carriers\"", "name = \"carriers\"\norder = \"round-robin\"");
    let first = "name = \"first\"\nruri = \"+49000\"\ntarget = \"pbx\"\n[[route]]\nname = \"desk\"";
    let report = Running::new(&[turns]).replay(&[turns, ("name = \"desk\"", first)], &many(20));
    assert_eq!(report.differences.iter().map(|difference| difference.calls).sum::<u32>(), 1);
}

#[test]
fn a_trunk_that_is_disabled_now_hides_nothing_but_is_no_way_out() {
    let node = Running::new(&[]);
    node.table.trunk_by_name("beta").unwrap().set_enabled(false);
    let calls = [outbound("+491")];
    assert_eq!(node.replay(&[], &calls).differences, []);
    let report = node.replay(&[("trunks = [\"alpha\", \"beta\"]", "trunks = [\"beta\"]")], &calls);
    assert_eq!(
        lines(&report),
        ["1 answered call would be refused: trunk beta is down or disabled at present"]
    );
}

#[test]
fn a_trunk_that_an_operator_has_enabled_carries_calls() {
    let off = ("name = \"beta\"", "name = \"beta\"\nenabled = false");
    let node = Running::new(&[off]);
    node.table.trunk_by_name("beta").unwrap().set_enabled(true);
    let only = ("trunks = [\"alpha\", \"beta\"]", "trunks = [\"beta\"]");
    let report = node.replay(&[off, only], &[outbound("+491")]);
    assert_eq!(lines(&report), ["1 call would leave by beta instead of alpha (route outbound)"]);
    let moved = "emergency calls to 112 would be routed differently from trunks pbx, phones: one would \
                 leave by beta instead of alpha (route outbound)";
    assert_eq!(report.losses, [moved]);
}

#[test]
fn new_rate_limits_that_the_calls_have_kept_make_no_difference() {
    let script = " if req:header('From'):find('alice') then return end \
        if sbc.get('busy') then req:reject(503) else sbc.set('busy', '1', 5) end end";
    let limit = "[[admission.limit]]\nname = \"slow\"\nby = \"all\"\nmax-cps = 0.001\n[[trunk]]";
    let earlier = pb::SampledCall { started_ms: NOW_MS - 2 * HOUR_MS, ..outbound("+492") };
    let report = changed(&[(" end", script), ("[[trunk]]", limit)], &[earlier, outbound("+491")]);
    assert_eq!((report.answered, report.differences, report.losses), (2, vec![], vec![]));
}

#[test]
fn a_call_without_its_source_comes_from_its_trunk() {
    let by_contact =
        pb::SampledCall { transport: String::new(), ..call("beta", "172.16.0.1", "+491") };
    assert_eq!(changed(&[], &[by_contact]).answered, 1);
}

#[test]
fn a_refusal_for_want_of_a_look_up_is_counted_and_is_no_loss() {
    let script = " if not sbc.lookup('paid', 'x') and not req:header('To'):find('112') then req:reject(402) end end";
    let lookup = "[[lookup]]\nname = \"paid\"\ntxt = \"{1}.paid.example\"\n[script]";
    let report = changed(&[(" end", script), ("[script]", lookup)], &[outbound("+491")]);
    assert_eq!((report.consulting, report.losses.len()), (1, 0));
    assert!(lines(&report)[0].ends_with(", if its look-up finds nothing"), "{report:?}");
}

#[test]
fn a_redirection_is_neither_a_refusal_nor_a_connected_call() {
    let redirects = ("target = \"carriers\"", "target = \"carriers\"\nredirect = true");
    let calls = [outbound("+491")];
    let report = Running::new(&[]).replay(&[redirects], &calls);
    let wanted =
        "1 call would be redirected to alpha, beta instead of being connected (route outbound)";
    assert_eq!(lines(&report), [wanted]);
    let node = Running::new(&[redirects]);
    assert!(lines(&node.replay(&[redirects], &calls)).is_empty());
    let report = node.replay(&[redirects, ("198.51.100.7", "198.51.100.8")], &calls);
    assert_eq!(lines(&report), ["1 call would be redirected to alpha, beta with other Contacts"]);
}

#[test]
fn a_replay_leaves_the_state_of_the_node_alone() {
    let node = Running::new(&[]);
    let settings = &node.config.registrar.as_ref().unwrap().settings;
    let codes = ("[[user]]", "[registrar.feature-codes]\ndo-not-disturb = \"26\"\n[[user]]");
    let report = node.replay(&[codes], &[outbound("+491"), of_alice("*26%23")]);
    assert_eq!(lines(&report), ["1 call would be a feature code instead of leaving by alpha"]);
    assert_eq!(settings.get("alice@example.com"), None);
    for trunk in node.table.trunks() {
        assert_eq!((trunk.calls(), trunk.quality().0), (0, 1.0), "{}", trunk.name());
    }
}

#[test]
fn calls_that_were_not_played_and_a_script_that_does_not_start_are_reported() {
    let node = Running::new(&[]);
    let report = node.replay_for(Duration::ZERO, &[], &day()).unwrap();
    assert_eq!(report.gaps, ["the time was over before the last 10 of 10 calls"]);
    assert_eq!(report.losses, [UNFINISHED]);
    let broken = [(" end", " end function on_startup() error('no tariff') end")];
    assert!(node.replay_for(Duration::ZERO, &broken, &[]).unwrap_err().contains("no tariff"));
}

/// Features whose results depend on chance, on the clock or on earlier calls.
const MOODS: [(&str, &str); 6] = [
    ("name = \"carriers\"", "name = \"carriers\"\norder = \"quality\""),
    ("name = \"alpha\"", "name = \"alpha\"\nmax-calls = 2\nmax-cps = 1"),
    ("name = \"beta\"", "name = \"beta\"\nmedia-security = \"sdes\""),
    ("name = \"inbound\"", "name = \"inbound\"\nhours = \"08:00-18:00\""),
    (" end", " for key in pairs({a = 1, b = 2, c = 3, d = 4}) do req:set('X-Key', key) end end"),
    (
        "function on_request(req)",
        "function on_request(req) req:set('X-Luck', math.random(9) .. sbc.time() .. sbc.add('n', 1, 60))",
    ),
];

prop_compose! {
    fn any_call()(
        mut call in prop::sample::select(day()),
        id in "[0-9a-f]{16}",
        ago_ms in prop_oneof![0..2_000_u64, 0..24 * HOUR_MS],
        called in prop::option::of("(sip:|sips:|tel:)?[+*0-9a-z%;=@<\\n]{0,12}"),
        source in prop::option::of("(10|198)\\.51\\.100\\.[0-9]:5060|\\[::1\\]:1|"),
        transport in "udp|udp|tcp|tls|",
        encryption in "none|sdes X|dtls|",
        codec in "PCMU|G729|opus|t38|",
    ) -> pb::SampledCall {
        call.started_ms = NOW_MS - ago_ms;
        call.dialled = called.unwrap_or(call.dialled);
        call.source = source.unwrap_or(call.source);
        pb::SampledCall { id, ended_ms: call.started_ms + 5_000, transport, encryption, codec, ..call }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn the_same_configuration_never_differs(
        moods in subsequence(MOODS.to_vec(), 0..=MOODS.len()),
        calls in prop::collection::vec(any_call(), 0..20),
    ) {
        let report = Running::new(&moods).replay(&moods, &calls);
        prop_assert_eq!((report.differences, report.losses, report.gaps), (vec![], vec![], vec![]));
    }

    #[test]
    fn a_barred_number_shows_among_any_calls(
        moods in subsequence(MOODS.to_vec(), 0..=MOODS.len()),
        mut calls in prop::collection::vec(any_call(), 0..20),
    ) {
        // Before all others, so that no limit refuses it.
        calls.push(pb::SampledCall { started_ms: NOW_MS - 25 * HOUR_MS, ended_ms: 0, ..outbound("7-7") });
        let mut new = moods.clone();
        new.push(("name = \"desk\"", "name = \"barred\"\nruri = \"7-7\"\nreject = 403\n[[route]]\nname = \"desk\""));
        let report = Running::new(&moods).replay(&new, &calls);
        prop_assert_eq!(lines(&report), ["1 answered call would be refused: a route blocks it (route barred)"]);
    }
}

#[test]
fn a_queue_that_loses_the_routes_to_its_agents_loses_its_calls() {
    let queue = "[[sound]]\nname = 'music'\ntones = '440/1000'\n\
                 [[queue]]\nname = '600'\nagents = ['bob', '+4915112345']\nmusic = 'music'\n[[group]]";
    let queue = ("[[group]]", queue);
    let running = Running::new(&[queue, ("ruri = \"bob\"", "ruri = ['bob', '600']")]);
    let without_bob = ("ruri = \"bob\"", "ruri = '600'");
    let report = running.replay(&[queue, without_bob], &[outbound("600")]);
    let one = "1 call would wait in queue 600@example.com, from which no route leads to agent bob@example.com";
    assert_eq!(lines(&report), [one]);
    let only_bob = (", '+4915112345'", "");
    let script = "[script]\nfile = \"policy.lua\"\ntime-limit = \"100ms\"\n";
    let report = running.replay(&[queue, without_bob, only_bob, (script, "")], &[outbound("600")]);
    assert_eq!(lines(&report), [one], "a carrier might serve it");
    let barred =
        ("name = \"outbound\"", "ruri = 'bob'\nreject = 403\n[[route]]\nname = 'outbound'");
    let edits = [queue, without_bob, only_bob, (script, ""), barred];
    let report = running.replay(&edits, &[outbound("600")]);
    let all =
        "1 answered call would be refused: no route leads to the agents of queue 600@example.com";
    assert_eq!(lines(&report), [all]);
}

#[test]
fn queues_and_bots_are_named_as_what_they_are() {
    let peers = "[[sound]]\nname = 'music'\ntones = '440/1000'\n\
                 [[queue]]\nname = '600'\nagents = 'bob'\nmusic = 'music'\n\
                 [[trunk]]\nname = 'bot'\nbot = { url = 'wss://old.example/?key=1' }\n\
                 [[route]]\nname = 'survey'\nruri = '2'\ntarget = 'bot'\n[[group]]";
    let peers = ("[[group]]", peers);
    let to_queue = ("ruri = \"bob\"", "ruri = ['bob', '600']");
    let calls = [outbound("600"), outbound("200")];
    let report = Running::new(&[peers]).replay(&[peers, to_queue, ("old.", "new.")], &calls);
    let removed = Running::new(&[peers, to_queue]).replay(&[peers], &calls);
    let is_named = |line: &String| line.contains("instead of waiting in queue 600@example.com");
    assert!(lines(&removed).iter().any(is_named), "{removed:?}");
    let lines = lines(&report).join("\n");
    assert!(lines.contains("wait in queue 600@example.com instead of leaving by alpha"), "{lines}");
    assert!(
        lines.contains("go to wss://new.example/?key=<secret> instead of wss://old."),
        "{lines}"
    );
}
