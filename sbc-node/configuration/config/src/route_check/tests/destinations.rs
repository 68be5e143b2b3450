//! Users, queues, DIDs and emergency numbers.

use std::time::Instant;

use sbc_contract::routing::{Assignment, Rows, Table};

use super::super::{check_new_numbers, check_new_users};
use super::*;

const OUT: &str = "source = ['pbx', 'phones']; target = 'carrier'";
const USERS: &str = "for-users = true; target = 'phones'";
const TENS: &str = "source = ['pbx', 'phones']; ruri-regex = '^10\\d$'; target = 'phones'";

fn table(config: &Config) -> Table {
    Table::build(config.routing.clone(), None, Instant::now()).unwrap()
}

#[test]
fn a_user_whose_calls_go_elsewhere_is_found() {
    let users = user("101", "") + &user("201", "");
    assert_warnings(
        "",
        &users,
        &[
            (&format!("{USERS} / {OUT}"), ""),
            (
                &format!("{TENS} / {OUT}"),
                "calls from trunk \"pbx\" to user 201 go to \"carrier\" by route \"route-2\". Add a route with for-users = true",
            ),
            (
                &format!("{TENS} / source = 'phones'; {USERS} / {OUT}"),
                "from trunk \"pbx\" to user 201 go",
            ),
            (&format!("{TENS} / source = 'phones'; target = 'pbx' / source = 'pbx'; {USERS}"), ""),
            (TENS, "user 201 match no route"),
            (&format!("ruri = '2'; reject = 403 / {USERS}"), "user 201 are refused with 403"),
            ("target = 'phones'; prepend = '9'", "after their number is rewritten"),
            ("ruri = '8'; strip = 1; target = 'phones'", ""),
            (&format!("{USERS}; hours = '08:00-18:00' / {OUT}"), ""),
            (&format!("{USERS}; from = '+4930' / {OUT}"), ""),
        ],
    );
}

#[test]
fn aliases_blocks_queues_and_slots_need_routes_but_a_login_name_does_not() {
    let rest = user("desk", "aliases = ['101', '+4930555*']")
        + "[[sound]]\nname = 'm'\ntones = '440/1000'\n\
           [[queue]]\nname = '600'\nagents = ['101']\nmusic = 'm'\n\
           [[park]]\nslots = ['701-709']\nmusic = 'm'\n";
    let to_phones =
        |pattern: &str| format!("ruri-regex = '^({pattern})$'; target = 'phones' / {OUT}");
    assert_warnings(
        "",
        &rest,
        &[
            (&to_phones(r"[167]0\d|\+4930555\d\d"), ""),
            (&to_phones(r"[17]0\d|\+4930555\d\d"), "to queue 600 go to \"carrier\""),
            (&to_phones(r"[16]0\d|\+4930555\d\d"), "to slot 701, slot 702, slot 703 and 6 more go"),
            (
                &format!("source = 'phones'; {USERS}"),
                "from trunk \"carrier\" to alias +4930555* of user desk match no",
            ),
        ],
    );
}

#[test]
fn a_tenant_learns_of_its_new_user_but_not_of_the_routes() {
    let with = |users: &[&str]| {
        let users = users.iter().map(|name| user(name, "domain = 'b.example'"));
        let rest = format!(
            "domains = ['a.example', 'b.example']\ntenants = true\n{}",
            String::from_iter(users)
        );
        office("", &format!("{TENS} / {OUT} / source = 'carrier'; target = 'phones'"), &rest)
    };
    let (running, new) = (with(&["101", "300"]), with(&["102", "300", "310"]));
    let findings = check_new_users(&running, &table(&running), &new.registrar.unwrap().users);
    assert!(findings.messages()[0].contains("to user 310@b.example go to \"carrier\""));
    assert_eq!(
        findings.messages_for_tenant(),
        [
            "the routes do not deliver all calls to user 310@b.example. Ask the operator for a route, or choose another number"
        ]
    );
}

#[test]
fn a_number_is_judged_alike_before_and_after_its_row_is_written() {
    let inbound = "source = 'carrier'; target = 'pbx'";
    for (routes, words) in [
        (format!("numbers = true / {inbound}"), None),
        ("source = 'carrier'; target = 'boss'".to_owned(), None),
        (
            inbound.to_owned(),
            Some("go to \"pbx\" by route \"route-1\". Add a route with numbers = true above"),
        ),
        (
            format!("{inbound} / numbers = true"),
            Some("calls from trunk \"carrier\" to the number +4930"),
        ),
        ("ruri = '+49'; reject = 403 / numbers = true".to_owned(), Some("are refused with 403")),
    ] {
        for number in ["+4930100", "+4930*"] {
            let config = office("", &routes, "");
            let before =
                check_new_numbers(&config, &table(&config), [(number, "boss")].into_iter());
            let rows = Rows::default();
            let row = Assignment { to: "boss".into(), fallback: None };
            rows.numbers.set(number.parse().unwrap(), row).unwrap();
            let after = check(&config, Some(&rows), Scope::Everything).messages();
            assert_eq!(before.messages(), after, "{routes}");
            assert_eq!(after.len(), usize::from(words.is_some()), "{routes}: {after:?}");
            assert!(words.is_none_or(|words| after[0].contains(words)), "{routes}: {after:?}");
        }
    }
}

#[test]
fn emergency_numbers_must_leave_unchanged_from_every_outside_line() {
    let rest = "[admission]\nemergency = ['112', '911']\n";
    let sos = "ruri-regex = '^(112|911)$'; target = 'carrier'";
    assert_warnings(
        NORMALISED,
        rest,
        &[
            (&format!("{OUT} / source = 'carrier'; ruri = '+49'; target = 'pbx'"), ""),
            ("source = 'phones'; target = 'phones'", ""),
            (
                &format!("{OUT}; ruri = '+'"),
                "emergency calls to 112 from trunk \"pbx\", to 112 from trunk \"phones\", to 911 from trunk \"pbx\" and 1 more match no route",
            ),
            (
                &format!("ruri = '11'; reject = 403 / {OUT}"),
                "are refused with 403 by route \"route-1\"",
            ),
            (
                &format!("user = 'lobby'; reject = 403 / {OUT}"),
                "to 112 from trunk \"phones\" (user lobby)",
            ),
            (&format!("{sos} / user = 'lobby'; reject = 403 / {OUT}"), ""),
            (&format!("{OUT}; hours = '08:00-18:00'"), "match no route at some times of the week"),
            (
                &format!("ruri-regex = '^\\d{{3}}$'; target = 'phones' / {OUT}"),
                "where no user has that number",
            ),
            (&format!("ruri = '9'; strip = 1; target = 'carrier' / {OUT}"), "rewritten to 11."),
            (&format!("{sos}; prepend = '+4930' / {OUT}"), ""),
            (&format!("{OUT}; prepend = '7788'"), ""),
        ],
    );
    let careless = r#"translate-in = { match = '^0?([1-9]\d+)$', replace = "+49$1" }"#;
    assert_warnings(careless, rest, &[(OUT, "rewritten to +49112")]);
}

#[test]
fn a_did_behind_the_general_inbound_route_is_found() {
    let inbound = "source = 'carrier'; target = 'pbx'";
    let did = "ruri = '+4930555200'; target = 'boss'";
    let range = "source = 'carrier'; ruri-regex = '^\\+4930555\\d{3}$'; target = 'pbx'";
    let lost = "route \"route-2\" gets no calls to +4930555200: those from trunk \"carrier\" go to \"pbx\"";
    assert_warnings(
        NORMALISED,
        "",
        &[
            (&format!("{inbound} / {did}"), lost),
            (&format!("{range} / {did}"), lost),
            (&format!("{did} / {inbound}"), ""),
            (&format!("{inbound}; hours = '08:00-18:00' / {did}"), ""),
            (&format!("{inbound}; ruri = '+4930555200' / {did}"), ""),
        ],
    );
    let users = "for-users = true; target = 'phones'";
    assert_warns_of_alias(&format!("{inbound} / {users}"), "alias +4930555101 of user 101 go to");
    assert_warns_of_alias(&format!("{users} / {inbound}"), "");
    assert_warns_of_alias(&format!("{inbound} / source = 'pbx'; {users}"), "");
}

#[track_caller]
fn assert_warns_of_alias(routes: &str, words: &str) {
    assert_warnings(NORMALISED, &user("101", "aliases = '+4930555101'"), &[(routes, words)]);
}

#[test]
fn a_route_for_extensions_must_not_keep_emergency_calls_inside() {
    let out = "source = ['pbx', 'boss', 'phones']; target = 'carrier'";
    let extensions = "ruri-regex = '^1\\d\\d$'; target = 'pbx'";
    assert_warnings(
        NORMALISED,
        "[admission]\nemergency = ['112']\n",
        &[
            (&format!("{extensions} / {out}"), "which has no route for them to a carrier"),
            (&format!("source = 'phones'; {extensions} / {out}"), ""),
            (&format!("ruri-regex = '^112$'; target = 'pbx' / {out}"), ""),
        ],
    );
}

#[test]
fn a_did_that_only_one_of_two_carriers_reaches_is_found() {
    let second = "[[trunk]]\nname = 'second'\ninterface = 'i'\npeers = '198.51.100.2'\n";
    let rest = user("101", "aliases = '+4930555101'") + second;
    let users = "for-users = true; target = 'phones'";
    let did = "ruri = '+4930555200'; target = 'boss'";
    let inbound = "source = 'second'; target = 'pbx'";
    assert_warnings(
        NORMALISED,
        &rest,
        &[
            (&format!("{inbound} / {users}"), "from trunk \"second\" to alias +4930555101"),
            (&format!("{users} / {inbound} / {did}"), "those from trunk \"second\" go to"),
            (&format!("source = 'second'; reject = 403 / {users} / {did}"), ""),
            (&format!("source = 'second'; target = 'carrier' / {users} / {did}"), ""),
        ],
    );
}

#[test]
fn a_general_route_must_not_take_the_calls_of_an_emergency_route() {
    let sos = "ruri-regex = '^(110|112)$'; target = 'carrier'";
    let extensions = "source = 'phones'; ruri-regex = '^1\\d\\d$'; target = 'pbx'";
    let rest = "source = 'phones'; target = 'pbx' / source = 'pbx'; target = 'carrier'";
    let listed = |numbers: &str| format!("[admission]\nemergency = [{numbers}]\n");
    assert_warnings(
        NORMALISED,
        &listed("'110', '112'"),
        &[
            (&format!("{extensions} / {sos} / {rest}"), "which is meant for other numbers"),
            (&format!("{sos} / {extensions} / {rest}"), ""),
            (rest, ""),
        ],
    );
    let routes = format!("{sos} / {rest}");
    assert_warnings(NORMALISED, &listed("'112', '19222'"), &[(&routes, "to 19222 from")]);
}

#[test]
fn a_condition_in_the_form_that_translate_in_rewrites_is_found() {
    let from_pbx = |keys: &str| format!("source = 'pbx'; {keys} / {OUT}");
    assert_warnings(
        NORMALISED,
        "",
        &[
            (
                &from_pbx("ruri = '0171'; target = 'boss'"),
                "route \"route-1\" gets no calls to 0171, because translate-in rewrites these numbers first. Write +49171",
            ),
            (&from_pbx("ruri-regex = '^030555300$'; target = 'boss'"), "Write +4930555300 instead"),
            (&from_pbx("ruri = '00'; target = 'boss'"), "gets no calls to 00,"),
            (&from_pbx("from = '040222'; reject = 403"), "gets no calls from 040222"),
            (&from_pbx("ruri = ['0171', '+49171']; target = 'boss'"), ""),
            (&from_pbx("ruri = ['0', '+']; target = 'boss'"), ""),
            (&format!("source = ['pbx', 'carrier']; ruri = '0171'; target = 'boss' / {OUT}"), ""),
        ],
    );
    let ten_digits = r#"translate-in = { match = '^(\d{10})$', replace = "+1$1" }"#;
    assert_warnings(
        ten_digits,
        "",
        &[
            (&from_pbx("ruri = '212555'; target = 'boss'"), "Write +1212555 instead"),
            (&from_pbx("ruri = '990011'; strip = 6; target = 'boss'"), ""),
            (&from_pbx("ruri = '2000'; target = 'boss'"), ""),
        ],
    );
    let limit = |prefix: &str| {
        format!(
            "[[admission.limit]]\nname = 'l'\nby = 'prefix'\nprefixes = '{prefix}'\nmax-calls = 1\n"
        )
    };
    assert_warnings(NORMALISED, &limit("0900"), &[(OUT, "limit \"l\" counts no calls to 0900")]);
    assert_warnings(NORMALISED, &limit("+49900"), &[(OUT, "")]);
    let national = format!("{OUT}; ruri = '+49'; strip = 3; prepend = '0'");
    assert_warnings(NORMALISED, &limit("0900"), &[(&national, "")]);
}

#[test]
fn a_did_without_its_plus_is_found_if_the_carriers_route_needs_it() {
    let routes = |keys: &str| {
        format!("source = 'pbx'; {USERS} / source = 'carrier'; {keys}{USERS} / target = 'pbx'")
    };
    assert_warnings(
        NORMALISED,
        &user("106", "aliases = '4930555106'"),
        &[(&routes("ruri = '+'; "), "do not reach alias 4930555106"), (&routes(""), "")],
    );
}
