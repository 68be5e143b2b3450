//! Whatever the rows hold, the result passes `check`, and lets nobody call out.

use proptest::prelude::*;
use sbc_contract::routing::RouteTarget;

use crate::source::{Cells, Memory};
use crate::testing::run;

const NUMBER: &str = "[012]|[012]|8|12|32|128|5070|-1|99999999999";
const NAME: &str =
    "alice|Alice|bob|user|100|\\+4930123|\\+4930123|[0-9*#]{1,3}|[a-z.;#=,/ü%-]{1,3}";
const DOMAIN: &str = "a\\.example|a\\.example|B\\.example|c\\.example|127\\.0\\.0\\.1|";
const ADDRESS: &str =
    "192\\.0\\.2\\.[12]|2001:db8::1|::ffff:192\\.0\\.2\\.1|gw\\.example|0\\.0\\.0\\.0";
const URI: &str = "sips?:((100|bob|#1)@)?(192\\.0\\.2\\.[12]|127\\.0\\.0\\.1|\\[2001:db8::1\\]|[ab]\\.example|gw\\.example)(:50[67]0)?(;transport=(tcp|tls))?";
const SECRET: &str = "secret|(0x)?[0-9a-f]{32}|[0-9a-f]{64}|";
const TEXT: &str =
    "|||phones|via-dispatcher-1|dispatcher-1|(weight|maxload|pstn|vm)=[0-3](;pstn=9)?";
const HOSTILE: &str = "(\\$\\{HOME\\}|\\$\\{file:x\\}|4\\.9E\\+11|u\u{308}|[\0\n\r\t\u{1b}\u{a0}\u{200b}\u{feff} \"'\\\\,;:=#@$%|/*a1ü]){1,4}";

/// Each table with its columns, and the usual values of each.
const TABLES: [(&str, &[(&str, &str)]); 8] = [
    (
        "subscriber",
        &[
            ("username", NAME),
            ("domain", DOMAIN),
            ("password", SECRET),
            ("ha1", SECRET),
            ("rpid", URI),
        ],
    ),
    (
        "dbaliases",
        &[
            ("alias_username", NAME),
            ("alias_domain", DOMAIN),
            ("username", NAME),
            ("domain", DOMAIN),
        ],
    ),
    (
        "speed_dial",
        &[("username", NAME), ("domain", DOMAIN), ("sd_username", NUMBER), ("new_uri", URI)],
    ),
    (
        "address",
        &[
            ("grp", NUMBER),
            ("ip_addr", ADDRESS),
            ("mask", NUMBER),
            ("port", NUMBER),
            ("proto", "any|udp|tls"),
            ("tag", TEXT),
        ],
    ),
    (
        "dispatcher",
        &[
            ("setid", NUMBER),
            ("destination", URI),
            ("flags", NUMBER),
            ("priority", NUMBER),
            ("attrs", TEXT),
            ("description", TEXT),
        ],
    ),
    (
        "load_balancer",
        &[("group_id", NUMBER), ("dst_uri", URI), ("resources", TEXT), ("probe_mode", NUMBER)],
    ),
    (
        "uacreg",
        &[
            ("id", NUMBER),
            ("l_username", NAME),
            ("r_username", NAME),
            ("r_domain", ADDRESS),
            ("realm", DOMAIN),
            ("auth_username", NAME),
            ("auth_password", SECRET),
            ("auth_proxy", URI),
            ("expires", NUMBER),
        ],
    ),
    ("registrant", &[("registrar", URI), ("aor", URI), ("password", SECRET), ("binding_uri", URI)]),
];

fn rows(columns: &[(&str, &'static str)]) -> impl Strategy<Value = Vec<Cells>> + use<> {
    let text = |pattern| prop::string::string_regex(pattern).unwrap();
    let cell = |usual| {
        prop_oneof![
            16 => text(usual).prop_map(|text| Some(text.into_bytes())),
            2 => text(HOSTILE).prop_map(|text| Some(text.into_bytes())),
            1 => prop::option::of(prop::collection::vec(any::<u8>(), 0..4)),
        ]
    };
    prop::collection::vec(columns.iter().map(|(_, usual)| cell(usual)).collect::<Vec<_>>(), 0..10)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn any_rows_give_a_valid_and_closed_configuration(
        all in TABLES.iter().map(|(_, columns)| rows(columns)).collect::<Vec<_>>(),
        arguments in prop::sample::select(vec![&[][..], &["--realm", "r"], &["--domain", "a.example"]]),
    ) {
        let mut tables = Memory::default();
        for ((name, columns), rows) in TABLES.iter().zip(all) {
            let names: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
            tables = tables.cells(name, &names.join("|"), rows);
        }
        let imported = run(tables, arguments);
        let routing = &imported.config.routing;
        prop_assert!(routing.trunks.iter().all(|trunk| trunk.class.is_none()));
        for route in routing.routes.iter().filter(|route| route.matches.trunks.is_empty()) {
            let is_one_name = route.matches.ruri.is_some() && !route.prefix.is_empty();
            let is_for_phones = matches!(&route.target, RouteTarget::To(to) if &**to == "phones");
            prop_assert!(is_one_name || is_for_phones, "{}", route.name);
        }
        let is_control = |c: char| c.is_control() && c != '\n';
        prop_assert!(!imported.report.contains(is_control) && !imported.summary.contains(is_control));
    }
}
