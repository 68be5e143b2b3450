//! `[console]` and `[history]`.

use super::*;

const CONSOLE: &str = "\n[console]\nlisten = \"127.0.0.1:8080\"\naccounts = \"accounts\"\n";
const OIDC: &str = "[console.oidc]\nissuer = \"https://id.example/realm\"\nclient-id = \"sbc\"\n\
                    client-secret = \"hunter2\"\nview = \"staff\"\n";

#[test]
fn a_console_turns_history_on_which_has_records_of_its_own_if_need_be() {
    assert_eq!(good(MINIMAL).history, None);
    let alone = good(&format!("{MINIMAL}{CONSOLE}"));
    let own = Path::new("/var/lib/sbc/history/records/cdr.jsonl");
    assert_eq!(alone.cdr_settings().path.as_deref(), Some(own));
    assert_eq!(alone.console.unwrap().accounts.unwrap(), Path::new("/etc/sbc/accounts"));

    let beside = good(&format!("{MINIMAL}[history]\nmessages = false\n[cdr]\nfile = \"/d/cdr\"\n"));
    assert_eq!(beside.cdr_settings().path.as_deref(), Some(Path::new("/d/cdr")));
    let history = beside.history.unwrap();
    assert_eq!((history.directory.as_path(), history.ladders), (Path::new("/d/history"), None));
}

#[test]
fn a_console_that_is_bare_or_lets_nobody_in_is_refused() {
    let whole = format!("{CONSOLE}{OIDC}");
    for (text, problem) in [
        (CONSOLE.replace("127.0.0.1", "0.0.0.0"), "needs certificate and key"),
        (CONSOLE.replace("accounts = \"accounts\"", ""), "nobody can log in"),
        (format!("{CONSOLE}url = \"https://a.example/sbc?x\"\n"), "only letters, digits"),
        (whole.replace("https://id", "http://localhost.id"), "the issuer is an https://"),
        (whole.replace("view = \"staff\"", ""), "no group has a role"),
        ("[history]\ncopies = 0\n".to_owned(), "0 is not in 1 to 5"),
    ] {
        let problems = problems_in(&format!("{MINIMAL}{text}"));
        assert!(matches!(&problems[..], [only] if only.contains(problem)), "{problems:?}");
    }
    good(&format!("{MINIMAL}{}", whole.replace("https://id.example", "http://127.0.0.1:81")));
}

#[test]
fn the_client_secret_is_never_shown_and_its_change_needs_a_restart() {
    let text = format!("{MINIMAL}{CONSOLE}{OIDC}");
    let config = good(&text);
    assert!(!format!("{} {:?}", config.document, config.console).contains("hunter2"));
    for changed in
        [text.replace("hunter2", "other"), text.replace("8080", "8081"), text + "[history]\n"]
    {
        let changes = diff(&config, &good(&changed));
        assert!(matches!(&changes[..], [only] if only.restart), "{changes:?}");
    }
}
