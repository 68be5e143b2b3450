//! Changes that send an emergency call another way, without such a call in the history.

use super::*;

const PBX: &str = "name = \"pbx\"";
const ALPHA: &str = "name = \"alpha\"";
const DESK: &str = "name = \"desk\"";
const CARRIERS: &str = "trunks = [\"alpha\", \"beta\"]";
const SET: &str = "set = { X-Account = \"seven\" }";

fn with(line: &'static str, keys: &str) -> (&'static str, String) {
    (line, format!("{line}\n{keys}"))
}

/// A route before all others.
fn route(keys: &str) -> (&'static str, String) {
    (DESK, format!("{keys}\n[[route]]\n{DESK}"))
}

fn translation(key: &str, field: &str, from: &str, to: &str) -> String {
    format!("{key} = {{ fields = '{field}', match = '{from}', replace = '{to}' }}")
}

fn losses(node: &Running, (from, to): (&str, String)) -> String {
    node.replay(&[(from, &to)], &[]).losses.join("\n")
}

#[test]
fn each_other_way_is_a_loss() {
    let node = Running::new(&[]);
    assert_eq!(
        losses(&node, route("source = 'phones'\nruri-regex = '^1..$'\ntarget = 'pbx'")),
        "emergency calls to 112 would be routed differently from trunk phones: one would leave by pbx \
         instead of alpha (route route-1)"
    );
    for (edit, cause) in [
        (with("name = \"outbound\"", "prepend = '+'"), "called number, +112 instead of 112"),
        (with(PBX, &translation("translate-in", "ruri", "^1", "+491")), "+49112 instead of 112"),
        (with(ALPHA, &translation("translate-out", "from", ".+", "0")), "another calling number"),
        (with(ALPHA, &translation("translate-out", "to", ".+", "0")), "changes in To"),
        (with("name = \"beta\"", &translation("translate-out", "ruri", "^1", "")), "fail over to"),
        (("sip.alpha", "sip2.alpha".to_owned()), "go to sip2.alpha.example"),
        ((CARRIERS, "trunks = ['alpha']".to_owned()), "fail over from alpha to nothing"),
        (with("target = \"carriers\"", "redirect = true"), "be redirected"),
        (("[\"112\"]", "[]".to_owned()), "no longer be exempt"),
        (with(SET, "remove = 'Geolocation'"), "changes in Geolocation"),
        ((" end", " req:route('pbx') end".to_owned()), "leave by pbx"),
        ((" end", " if not sbc.get('open') then req:reject(403) end end".to_owned()), "refused"),
    ] {
        let losses = losses(&node, edit);
        assert!(
            losses.starts_with("emergency calls to 112") && losses.contains(cause),
            "{cause}: {losses}"
        );
    }
}

#[test]
fn a_loss_names_its_cause_and_not_a_harmless_difference_beside_it() {
    let keys = translation("translate-out", "to", ".+", "0") + "\ncodecs.allow = 'PCMA'";
    let losses = losses(&Running::new(&[]), with(ALPHA, &keys));
    assert!(losses.ends_with("one would be sent to alpha with changes in To"), "{losses}");
}

#[test]
fn other_headers_codecs_and_routes_of_other_numbers_are_no_loss() {
    let node = Running::new(&[]);
    for edit in [
        ("seven", "eight".to_owned()),
        with(ALPHA, "codecs.allow = 'PCMA'\nmax-calls = 0"),
        route("ruri = '+49'\nfrom = '+4930'\ntarget = 'pbx'"),
    ] {
        assert_eq!(losses(&node, edit), "");
    }
    let barred = route("ruri = '112'\nreject = 403");
    assert_eq!(Running::new(&[(barred.0, &barred.1)]).replay(&[], &[]).losses, [""; 0]);
}

#[test]
fn callers_that_a_route_singles_out_dial_too() {
    let node = Running::new(&[]);
    for (condition, trunk) in [
        ("from = ['+4930', '+4940']", "pbx"),
        ("from-regex = '^\\+4930\\d{4}$'", "pbx"),
        ("from-domain = 'branch.example'\ndomain = 'sbc.example'", "pbx"),
        ("from = '+4930'\nhours = '22:00-06:00'", "pbx"),
        ("user = 'bob'", "phones"),
        ("from = 'bo'", "phones"),
    ] {
        let losses =
            losses(&node, route(&format!("source = '{trunk}'\n{condition}\nreject = 403")));
        let expected = format!("emergency calls to 112 would be refused from trunk {trunk}");
        assert_eq!(losses, expected, "{condition}");
    }
    let other_number = losses(&node, with("name = \"bob\"", "caller-id = '+4930999'"));
    assert!(other_number.contains("+4930999 instead of bob"), "{other_number}");
}

#[test]
fn a_number_that_a_trunk_translates_to_an_emergency_number_is_one() {
    let outside_line = with(PBX, &translation("translate-in", "ruri", "^0+", ""));
    let node = Running::new(&[(outside_line.0, &outside_line.1)]);
    let report = node.replay(&[], &[outbound("00112")]);
    let numbers = report.losses.iter().filter_map(|loss| loss.split(' ').nth(3));
    assert_eq!(Vec::from_iter(numbers), ["00112", "0112"]);
}

#[test]
fn a_trunk_is_followed_to_its_new_name() {
    let renamed = [
        (PBX, "name = 'office'"),
        ("target = \"pbx\"", "target = 'office'"),
        ("[\"pbx\", \"phones\"]", "['phones']"),
    ];
    assert_eq!(
        changed(&renamed, &[]).losses[0],
        "emergency calls to 112 would be refused from trunk pbx"
    );
}

#[test]
fn every_combination_of_hours_is_played() {
    let hour = |n: u32| {
        let target = if n == 9 { "reject = 403" } else { "target = 'carriers'" };
        format!("source = 'pbx'\nhours = '{n:02}:00-{n:02}:30'\n{target}")
    };
    let routes = Vec::from_iter((0..24).map(hour)).join("\n[[route]]\n");
    let losses = losses(&Running::new(&[]), route(&routes));
    assert_eq!(losses, "emergency calls to 112 would be refused from trunk pbx");
}

#[test]
fn provisioning_plays_only_the_calls_that_it_can_change() {
    let customer = (
        "[registrar]",
        "[[trunk]]\nname = 'acme'\ninterface = 'inside'\npeers = '10.0.1.1'\n[registrar]",
    );
    let served = ("[\"pbx\", \"phones\"]", "['pbx', 'phones', 'acme']");
    let added = Running { is_provisioned: true, ..Running::new(&[]) };
    assert_eq!(added.replay(&[customer], &[]), pb::ReplayReport::default());

    let node = Running { is_provisioned: true, ..Running::new(&[customer, served]) };
    let edited = |line, keys: &str| {
        let report = node.replay(&[customer, served, (line, &with(line, keys).1)], &[]);
        (report.emergency_calls, report.losses.len())
    };
    let acme = "name = 'acme'";
    assert_eq!(edited(acme, &translation("translate-in", "ruri", "^1", "+1")), (1, 1));
    assert_eq!(edited(acme, &translation("translate-in", "from", ".+", "+4930")), (1, 0));
    assert_eq!(edited(acme, "enabled = false"), (0, 0));
    assert_eq!(edited(ALPHA, "enabled = false"), (4, 1));
}

#[test]
fn another_way_through_the_proxy_is_a_loss() {
    let proxy = "[[interface]]\nname = 'edge'\nlisten = 'udp://192.0.2.11'\nmode = 'proxy'\n\
                 [[trunk]]\nname = 'site'\ninterface = 'edge'\nsources = '203.0.113.1'\n\
                 [[trunk]]\nname = 'near'\ninterface = 'edge'\npeers = '203.0.113.2'\n\
                 [[trunk]]\nname = 'far'\ninterface = 'edge'\npeers = 'far.example'\n\
                 [[route]]\nsource = 'site'\ntarget = 'near'\n[admission]";
    let base = [("[admission]", proxy), (DESK, "name = 'desk'\nrealm = ['inside', 'outside']")];
    let node = Running::new(&base);
    assert_eq!(node.replay(&base, &[]).losses, Vec::<String>::new());
    let report = node.replay(&[base[0], base[1], ("target = 'near'", "target = 'far'")], &[]);
    assert!(report.losses.concat().contains("by far instead of near"), "{report:?}");
}
