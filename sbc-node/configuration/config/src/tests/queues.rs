//! Ring groups, pickup groups, queues and park slots.

use std::time::Duration;

use super::{good, problems_in};

const OFFICE: &str = r#"
interface = [{ name = "in", listen = "udp://192.0.2.1", media = { ports = "20000-20999" } }]
trunk = [{ name = "phones", interface = "in" }, { name = "pbx", interface = "in", peers = "192.0.2.9" }]
route = [{ ruri = "9", target = "pbx" }, { target = "phones" }]
sound = [{ name = "music", tones = "440/1000" }]
registrar = { trunk = "phones", domains = ["example.com", "192.0.2.1"] }
user = [
  { name = "10", ha1-md5 = "b1726872c344b6dc8365b774f8fd6412", aliases = ["+493010"] },
  { name = "11", forward = "500" },
]
"#;

fn group(name: &str, more: &str) -> String {
    format!("[[ring-group]]\nname = \"{name}\"\nmembers = [\"10\"]\n{more}\n")
}

fn queue(name: &str, more: &str) -> String {
    format!("[[queue]]\nname = \"{name}\"\nagents = [\"10\"]\nmusic = \"music\"\n{more}\n")
}

fn park(slots: &str) -> String {
    format!("[[park]]\nslots = [\"{slots}\"]\nmusic = \"music\"\n")
}

#[test]
fn members_are_users_by_any_name_outside_numbers_or_routed_numbers() {
    let members = r#"["+493010", "11", "+4915112345", "900"]"#;
    let text = OFFICE.to_owned()
        + &group("500", "fallback = \"600\"").replace("[\"10\"]", members)
        + &queue("600", "wrap-up = \"5s\"\naliases = [\"+4930600\"]")
        + &park("07-09");
    let config = good(&text);
    assert!(config.mistakes.is_empty(), "{:?}", config.mistakes);
    let registrar = config.registrar.expect("a registrar");
    let plan = &registrar.queues;
    let group = plan.group("500@example.com").expect("a group");
    let names: Vec<_> = group.members.iter().map(|it| it.replace("@example.com", "")).collect();
    assert_eq!(names, ["10", "11", "+4915112345", "900"]);
    let queue = plan.queue(registrar.users.resolve("+4930600@example.com")).expect("a queue");
    assert_eq!(queue.wrap_up, Duration::from_secs(5));
    assert_eq!(registrar.users.resolve("600@192.0.2.1"), "600@example.com");
    let are_slots = ["07", "09", "7", "600"].map(|it| plan.is_slot(&format!("{it}@example.com")));
    assert_eq!(are_slots, [true, true, false, false]);
}

#[test]
fn numbers_may_have_blanks_as_in_the_table_of_numbers() {
    let queue =
        queue("600", "aliases = [\"+49 (0)30 600\"]").replace("\"10\"", "\"0049 151 12345\"");
    let registrar = good(&(OFFICE.to_owned() + &queue)).registrar.expect("a registrar");
    let queue = registrar.queues.queue(registrar.users.resolve("+4930600@example.com"));
    assert_eq!(&*queue.expect("a queue").agents[0], "+4915112345@example.com");
}

#[test]
fn in_a_cluster_a_member_is_missing_only_until_the_node_adds_its_users() {
    let cluster = "[cluster]\ndata = \"raft\"\nlisten = \"192.0.2.1:7000\"\n";
    let mut config = good(&(OFFICE.to_owned() + &queue("600", "fallback = \"12\"") + cluster));
    assert_eq!(config.mentioned.doubts, []);
    let [missing] = &config.missing_members()[..] else { panic!("one is missing") };
    assert!(missing.message.contains("there is no user \"12@example.com\""), "{missing:?}");
    let users = good(&OFFICE.replace("\"11\"", "\"12\"")).registrar.unwrap().users;
    config.registrar.as_mut().unwrap().users = users;
    assert_eq!(config.missing_members(), []);
}

#[test]
fn mistakes_are_named() {
    let with_member = |name: &str| group("500", "").replace("\"10\"", name);
    for (entries, problem) in [
        (with_member("\"12\""), "there is no user \"12@example.com\""),
        (with_member("\"10\", \"+493010\""), "\"+493010\" is there twice"),
        (with_member("\"10@other.example\""), "without its domain"),
        (with_member("\"600\"") + &queue("600", ""), "so it cannot be a member"),
        (with_member(""), "1 to 50 members"),
        (queue("600", "").replace("\"10\"", "\"13\""), "there is no user \"13@example.com\""),
        ("[[pickup-group]]\nmembers = [\"10\", \"14\"]".to_owned(), "no user \"14@example.com\""),
        (queue("600", "fallback = \"600\""), "a loop: 600@example.com, 600@example.com"),
        (
            group("500", "fallback = \"600\"") + &queue("600", "fallback = \"500\""),
            "a loop: 500@example.com, 600@example.com, 500@example.com",
        ),
        (group("500", "fallback = \"11\""), "a loop: 500@example.com, 11@example.com, 500"),
        (group("500", "fallback = \"701\"") + &park("701"), "a park slot cannot be a fallback"),
        (group("10", ""), "is called \"10\" already"),
        (group("705", "") + &park("701-709"), "is called \"705\" already"),
        (queue("600", "aliases = [\"+493010\"]"), "is taken"),
        (queue("600", "greeting = \"hello\""), "there is no [[sound]] \"hello\""),
        (queue("600", "ring-time = \"1h\""), "ring-time is 1s to 10m"),
        (queue("600", "domain = \"other.example\""), "is not served"),
        (queue("600", "[calls]\nanchor-media = false"), "anchor-media is off"),
        (park("709-701"), "a range rises"),
        (queue("600", "label = \"\""), "a label has 1 to 32"),
        (queue("600", "accept-key = \"1\""), "need an accept-sound"),
        (queue("600", "accept-sound = \"music\"\naccept-key = \"12\""), "a DTMF digit is one of"),
        (queue("600", "accept-sound = \"music\"\naccept-time = \"2m\""), "accept-time is 1s to 1m"),
    ] {
        let problems = problems_in(&format!("{OFFICE}{entries}"));
        assert!(problems.iter().any(|it| it.contains(problem)), "{entries}: {problems:?}");
    }
}

#[test]
fn a_queue_needs_a_registrar() {
    let problems = problems_in(&format!("{}{}", super::MINIMAL, group("500", "")));
    assert!(problems.iter().any(|it| it.contains("need a [registrar]")), "{problems:?}");
}

#[test]
fn the_ways_out_of_a_queue_are_read_and_checked() {
    let keys = "max-wait = 'off'\nholidays = ['12-25', '2027-08-02..2027-08-13']\ntime-zone = '+01:00'\n\
                fallback = '10'\nleave.key = '0'\ncallback = { key = '#', accepted = 'music' }";
    let config = good(&(OFFICE.to_owned() + &queue("600", keys)));
    let plan = config.registrar.expect("a registrar").queues;
    let read = plan.queue("600@example.com").expect("a queue");
    assert_eq!((read.wait_max, read.holidays.len()), (Duration::MAX, 2));
    assert_eq!(read.leave.as_ref().map(|leave| &*leave.to), Some("10@example.com"));
    for (keys, fault) in [
        ("max-wait = '0s'", "the duration is 0"),
        ("holidays = '25.12.'", "write a day as"),
        ("holidays = '25-12'", "no such day"),
        ("holidays = '2027-02-29'", "no such day"),
        ("holidays = '2027-02-02..2027-02-01'", "the earlier comes first"),
        ("holidays = '2027-02-02..03-01'", "both ends have a year"),
        ("time-zone = 'Europe/Nowhere'", "time-zone"),
        ("leave.key = '0'", "has no destination"),
        ("leave = { key = '00', to = '10' }", "one of 0 to 9"),
        ("leave = { key = '0', to = '600' }", "the same queue"),
        (
            "leave = { key = '1', to = '10' }\ncallback = { key = '1', accepted = 'music' }",
            "already",
        ),
        ("callback = { key = '1', accepted = 'music', attempts = 0 }", "1 to 10"),
    ] {
        let problems = format!("{:?}", problems_in(&(OFFICE.to_owned() + &queue("600", keys))));
        assert!(problems.contains(fault), "{keys}: {problems}");
    }
}

#[test]
fn a_missing_route_from_a_service_to_its_parties_is_a_warning() {
    let services = group("500", "aliases = [\"+4930500\"]")
        + &queue("600", "fallback = \"+4915112345\"")
        + &park("701-709");
    let warnings = |routes: &str| {
        let routes =
            format!("{routes}, {{ source = \"phones\", ruri = \"+491\", target = \"pbx\" }}");
        let office = OFFICE.replace("{ target = \"phones\" }", &routes);
        let doubts = good(&(office + &services)).mentioned.doubts.into_iter();
        doubts.map(|it| it.message).filter(|it| it.contains("no route leads")).collect::<Vec<_>>()
    };
    let to_phones = |condition: &str| format!("{{ {condition}, target = \"phones\" }}");
    let all = to_phones("for-users = true");
    for (routes, expected) in [
        (all.clone(), &[][..]),
        (
            to_phones("ruri = [\"5\", \"6\", \"7\", \"+4930\"]"),
            &["from 500@example.com to \"10\": none takes", "from 600@example.com to \"10\""],
        ),
        (
            format!("{{ name = \"bar\", user = \"600\", ruri = \"+\", reject = 403 }}, {all}"),
            &["to \"+4915112345\": the route \"bar\" refuses its calls"],
        ),
        (
            format!("{{ user = \"500\", target = \"pbx\" }}, {all}"),
            &["sends its calls to \"pbx\", and not to its phones"],
        ),
        (format!("{{ from = \"+33\", reject = 403 }}, {all}"), &[]),
    ] {
        let found = warnings(&routes);
        assert_eq!(found.len(), expected.len(), "{routes}: {found:#?}");
        for words in expected {
            assert!(found.iter().any(|it| it.contains(words)), "{routes}: {found:#?}");
        }
    }
}

#[test]
fn tiers_follow_the_agents_and_wait_no_less_than_the_tier_before() {
    let tiers = "tiers = [{ agents = ['11', '900'], after = '30s' }, { agents = ['901'] }]";
    let plan =
        good(&(OFFICE.to_owned() + &queue("600", tiers))).registrar.expect("a registrar").queues;
    let read = plan.queue("600@example.com").expect("a queue");
    let tiers: Vec<_> =
        read.tiers.iter().map(|it| (&*read.agents[it.first], it.after.as_secs())).collect();
    assert_eq!(tiers, [("11@example.com", 30), ("901@example.com", 30)]);
    for (tiers, fault) in [
        ("{ agents = [] }", "at least one agent"),
        ("{ agents = ['+493010'] }", "there twice"),
        ("{ agents = ['11'], after = '9s' }, { agents = ['900'], after = '8s' }", "shorter"),
    ] {
        let problems =
            problems_in(&(OFFICE.to_owned() + &queue("600", &format!("tiers = [{tiers}]"))));
        assert!(problems.iter().any(|it| it.contains(fault)), "{tiers}: {problems:?}");
    }
}
