//! `[supervision]` and `[chat]`.

use sbc_contract::SupervisionMode;

use super::{good, problems_in};

const OFFICE: &str = r#"
interface = [{ name = "in", listen = "udp://192.0.2.1", media = { ports = "20000-20999" } }]
trunk = [{ name = "phones", interface = "in" }]
route = [{ target = "phones" }]
registrar = { trunk = "phones", domains = "example.com", feature-codes = { directed-pickup = "*7" } }
user = [
  { name = "10", ha1-md5 = "b1726872c344b6dc8365b774f8fd6412", aliases = ["+493010"] },
  { name = "20", ha1-md5 = "b1726872c344b6dc8365b774f8fd6412" },
]
"#;

#[test]
fn a_supervisor_and_its_users_are_known_by_their_main_addresses() {
    let supervisor = r#"{ user = "20", supervises = ["+493010"] }"#;
    let config = good(&format!("{OFFICE}supervision = {{ supervisor = [{supervisor}] }}"));
    let rights = &config.calls.supervision.as_ref().unwrap().supervisors["20@example.com"];
    assert_eq!(rights.supervises, [Box::<str>::from("10@example.com")]);
    assert_eq!(rights.highest_mode, SupervisionMode::Listen);
    assert!(config.routing.trunks.iter().any(|trunk| trunk.is_waiting_room()));
    assert!(good(OFFICE).calls.supervision.is_none());
}

#[test]
fn mistakes_are_named() {
    let supervisor = |keys: &str| format!("[[supervision.supervisor]]\nuser = \"20\"\n{keys}\n");
    for (section, wanted) in [
        ("[supervision]\ncode = \"55\"".to_owned(), "begins with * or #"),
        ("[supervision]\ncode = \"*77\"".to_owned(), "like another feature code"),
        ("[supervision]\nring-time = \"1h\"".to_owned(), "1 s to 5 minutes"),
        (supervisor("supervises = [\"10@other.example\"]"), "without a domain"),
        (supervisor("supervises = []").repeat(2), "a supervisor already"),
        ("[chat]".to_owned(), "needs [presence]"),
        ("[presence]\nmessages = 0\n[chat]".to_owned(), "needs [presence]"),
        ("[presence]\n[chat]\nprefix = \"9\"".to_owned(), "begins with a letter"),
    ] {
        let problems = problems_in(&format!("{OFFICE}{section}"));
        assert!(problems.iter().any(|it| it.contains(wanted)), "{section}: {problems:?}");
    }
}
