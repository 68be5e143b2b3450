//! Barring that does not work, and exceptions that are meant.

use sbc_contract::routing::UserMatch;

use super::super::shapes::{Shape, VARIANTS};
use super::*;

const BAR: &str = "ruri = '+53'; reject = 403";
const OUT: &str = "source = ['pbx', 'boss', 'phones']; target = 'carrier'";
const IN: &str = "source = 'carrier'; target = 'pbx'";

#[test]
fn barring_behind_the_routes_for_its_calls_is_found() {
    let pbx = "source = 'pbx'; target = 'carrier'";
    let halves = "ruri-regex = '^\\+53[0-4]'; target = 'carrier' / ruri = ['+535', '+536', '+537', '+538', '+539']; target = 'carrier'";
    assert_warnings(
        NORMALISED,
        "",
        &[
            (
                &format!("{pbx} / {IN} / {BAR}"),
                "route \"route-3\" does not bar calls to +53 from trunk \"pbx\": route \"route-1\" takes them first. Move",
            ),
            (
                &format!("{pbx} / {BAR} / source = 'boss'; target = 'carrier' / {IN}"),
                "from trunk \"pbx\":",
            ),
            (&format!("{pbx} / source = ['pbx', 'boss']; {BAR} / {OUT}"), "from trunk \"pbx\":"),
            (
                &format!(
                    "ruri = '+5'; target = 'carrier' / ruri = ['+44', '+53']; reject = 403 / {OUT}"
                ),
                "to +53 from",
            ),
            (&format!("{halves} / {BAR} / {OUT}"), "to +53 from"),
            (
                &format!("ruri-regex = '^\\+\\d{{12}}$'; target = 'carrier' / {BAR} / {OUT}"),
                "to +53 from",
            ),
            (&format!("{OUT} / ruri-regex = '^\\+(53|881)\\d+$'; reject = 403"), "to +53 from"),
            (&format!("{OUT}; hours = '08:00-18:00'; days = 'tue' / {BAR} / {OUT}"), "to +53 from"),
            (&format!("{OUT} / {BAR}; hours = '22:00-06:00'"), "to +53 from"),
            (
                &format!("{OUT}; ruri = '+' / user = 'carla'; reject = 403"),
                "from trunk \"phones\" (user carla)",
            ),
            (
                &format!("{OUT}; ruri = '+' / user = 'carla'; ruri = '+'; reject = 403"),
                "(user carla)",
            ),
            (
                &format!("{IN} / from = '+49666'; reject = 403 / {OUT}"),
                "from trunk \"carrier\" (caller +49666",
            ),
        ],
    );
}

#[test]
fn exceptions_above_a_barring_rule_are_no_mistake() {
    let above = |exception: &str| format!("{exception} / {BAR} / {OUT} / {IN}");
    assert_warnings(
        NORMALISED,
        "",
        &[
            (&format!("{BAR} / {OUT} / {IN} / reject = 404"), ""),
            (&above(IN), ""),
            (&above("ruri = '+5371234567'; target = 'carrier'"), ""),
            (&above("ruri-regex = '^\\+532\\d+$'; target = 'carrier'"), ""),
            (&above("source = 'boss'; target = 'carrier'"), ""),
            (&above("source = 'boss'; ruri = '+53'; target = 'carrier'"), ""),
            (&above("user = 'ceo'; target = 'carrier'"), ""),
            (&above("ruri = '+53'; hours = '08:00-18:00'; target = 'carrier'"), ""),
            (&above("for-users = true; target = 'phones'"), ""),
            (&above("ruri = '+5'; reject = 603"), ""),
            (
                &format!("ruri = '+49'; target = 'carrier' / user = 'lobby'; reject = 403 / {OUT}"),
                "",
            ),
            (&format!("{OUT} / from = '+49666'; reject = 403 / {IN}"), ""),
            (&format!("{OUT}; ruri = '+' / tenant = 'a.example'; reject = 404"), ""),
        ],
    );
}

#[test]
fn another_spelling_of_a_barred_number_is_found() {
    assert_warnings(
        "",
        "",
        &[
            (&format!("{BAR} / {OUT}"), "(dialled as 0053"),
            (&format!("ruri = '0053'; reject = 403 / {OUT}"), "(dialled as +53"),
            (&format!("ruri = ['+53', '0053']; reject = 403 / {OUT} / {IN}"), ""),
            (&format!("{BAR} / {OUT}; ruri = '+' / {IN}"), ""),
            (&format!("{BAR} / {OUT}; ruri = '9'; strip = 1"), "(dialled as 9+53"),
            (
                &format!(
                    "ruri = '+49900'; reject = 403 / {OUT}; ruri-regex = '^0[1-9]'; strip = 1; prepend = '+49'"
                ),
                "(dialled as 0900",
            ),
        ],
    );
    assert_warnings(
        NORMALISED,
        "",
        &[
            (&format!("ruri = '0900'; reject = 403 / {OUT} / {IN}"), ", translated to +49900"),
            (&format!("ruri = ['0900', '+49900']; reject = 403 / {OUT} / {IN}"), ""),
        ],
    );
    let american = r#"translate-in = { match = '^011(\d+)$', replace = "+$1" }"#;
    assert_warnings(american, "", &[(&format!("{BAR} / {OUT}"), "")]);
}

#[test]
fn the_route_of_one_tenant_can_shadow_the_barring_for_all() {
    let tenants = "domains = ['a.example', 'b.example']\ntenants = true\n";
    let of = |tenant: &str| format!("tenant = '{tenant}.example'; target = 'carrier'");
    assert_warnings(
        NORMALISED,
        tenants,
        &[
            (&format!("{} / {BAR} / {}", of("b"), of("a")), "trunk \"phones\" (b.example)"),
            (&format!("{BAR} / {} / {}", of("b"), of("a")), ""),
        ],
    );
}

#[test]
fn barred_rows_of_a_prefix_file_are_checked_too() {
    let folder = tempfile::tempdir().unwrap();
    let rows = "prefix,target\n+53,reject\n+532,carrier\n+8816123456,reject\n+4,carrier\n";
    std::fs::write(folder.path().join("p.csv"), rows).unwrap();
    let found =
        |routes: String| warnings(&load(&office_text(NORMALISED, &routes, ""), folder.path()));
    assert_eq!(found(format!("prefixes = 'p.csv' / {OUT}")), [""; 0]);
    let late = found("source = 'pbx'; target = 'carrier' / prefixes = 'p.csv'".to_owned());
    let both = "to +53 from trunk \"pbx\", to +8816123456 from trunk \"pbx\":";
    assert!(late.len() == 1 && late[0].contains(both), "{late:?}");
}

#[test]
fn the_numbers_of_a_pattern_match_it() {
    for (pattern, stems) in [
        (r"^\+53", &["+53"][..]),
        (r"^(\+|00)53\d{8}$", &["+53", "0053"]),
        (r"^\+?1(900|976)\d+$", &["1900", "1976", "+1900", "+1976"]),
        (r"^11[02]$", &["112", "110"]),
        (r"^[^0+].*", &[""]),
        (r"^\d{500}$", &[]),
    ] {
        let condition = UserMatch::Regex(regex::Regex::new(pattern).unwrap());
        let shapes = Shape::all_of(&condition);
        assert_eq!(Vec::from_iter(shapes.iter().map(|shape| &*shape.stem)), stems, "{pattern}");
        for number in shapes.iter().flat_map(|shape| (0..VARIANTS).map(|at| shape.number(at))) {
            assert!(condition.holds(&number), "{pattern}: {number}");
        }
    }
}

#[test]
fn a_carriers_prefix_file_is_no_exception_to_barring() {
    let folder = tempfile::tempdir().unwrap();
    let is_reported = |source: &str, rows: &str| {
        std::fs::write(folder.path().join("p.csv"), format!("prefix,target\n{rows}")).unwrap();
        let routes = format!("{source}prefixes = 'p.csv' / {BAR} / {OUT} / {IN}");
        let second = "[[group]]\nname = 'cheap'\ntrunks = ['carrier']\n";
        !warnings(&load(&office_text(NORMALISED, &routes, second), folder.path())).is_empty()
    };
    assert!(is_reported("source = 'pbx'; ", "+5,cheap\n"));
    assert!(is_reported("", "+535,cheap\n+44,cheap\n"));
    assert!(!is_reported("", "+535,cheap\n"));
    assert!(!is_reported("", "+5323456789,cheap\n+44,cheap\n"));
}

#[test]
fn barring_may_apply_behind_the_pbx_and_list_spellings_of_other_countries() {
    let to_pbx = "source = 'phones'; target = 'pbx'";
    assert_warnings(
        NORMALISED,
        "",
        &[
            (&format!("{to_pbx} / {BAR} / source = 'pbx'; target = 'carrier' / {IN}"), ""),
            (&format!("{to_pbx} / {BAR} / source = 'boss'; target = 'carrier'"), "\"phones\""),
            (&format!("ruri = ['+53', '0053', '01153']; reject = 403 / {OUT} / {IN}"), ""),
        ],
    );
}

#[test]
fn a_rule_that_bars_nothing_is_not_also_reported_for_inbound_calls() {
    let found = warnings(&office(NORMALISED, &format!("{OUT} / {IN} / {BAR}"), ""));
    assert!(found.len() == 1 && !found[0].contains("\"carrier\""), "{found:?}");
}
