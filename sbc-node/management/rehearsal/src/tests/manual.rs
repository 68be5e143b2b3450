//! The examples in the manual's pages about phones work as printed.

use std::path::PathBuf;

use sbc_config as config;

use crate::run;

/// The parts that the examples take for granted.
const NETWORK: &str = r#"
[[interface]]
name = "outside"
listen = "udp://192.0.2.10:5060"
media = { ports = "20000-29999" }
[[interface]]
name = "inside"
listen = "udp://10.0.0.10:5060"
media = { ports = "30000-39999" }
[[trunk]]
name = "carrier"
interface = "inside"
peers = "10.0.0.20"
"#;
const PHONES: &str = "[[trunk]]\nname = \"phones\"\ninterface = \"outside\"\n";

fn repository() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

/// The first block of code below a heading of a reference page, with a hash in place of each `…`.
fn example(page: &str, heading: &str) -> String {
    let text = std::fs::read_to_string(repository().join("docs/reference").join(page)).unwrap();
    let (_, section) = text.split_once(&format!("# {heading}\n")).expect(heading);
    let block = section.split("```").nth(1).and_then(|block| block.split_once('\n'));
    let block = block.expect(heading).1;
    block.replace("sha256=…", &format!("sha256={}", "1".repeat(64))).replace('…', &"1".repeat(32))
}

/// Plays calls, each given as `FROM CALLER CALLED STATUS [TARGET]`. `registered` is a list in TOML.
fn play(config: &str, users: Option<&str>, registered: &str, calls: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    write("sbc.toml", &format!("{NETWORK}{}", config.replace("/var/lib/sbc/", "")));
    if let Some(users) = users {
        write("users", users);
    }
    let mut file = "config = \"sbc.toml\"\n".to_owned();
    for call in calls {
        let words: Vec<&str> = call.split(' ').collect();
        let [from, caller, called, status, targets @ ..] = &*words else { panic!("{call}") };
        let targets =
            if targets.is_empty() { String::new() } else { format!(", targets = {targets:?}") };
        file.push_str(&format!(
            "[[call]]\nname = {call:?}\nfrom = {from:?}\ncaller = {caller:?}\ncalled = {called:?}\n\
             registered = {registered}\nexpect = {{ status = {status}{targets} }}\n"
        ));
    }
    write("calls.toml", &file);
    let report = run(&dir.path().join("calls.toml")).unwrap();
    assert_eq!(report.failed, 0, "{}", report.text);
}

#[test]
fn the_registrar_starts_without_its_users_file_and_reads_the_printed_one() {
    let config = example("phones.md", "Registrar");
    play(&config, None, "[]", &["carrier +4989100 alice 404"]);
    let users = example("users.md", "Users in a file");
    play(&config, Some(&users), "[\"alice\"]", &["phones alice +4930123 200 phones"]);
}

#[test]
fn the_printed_route_bars_only_its_users() {
    let config = example("users.md", "Call barring") + &example("phones.md", "Registrar");
    let line = |name| format!("{name} example.com md5={}\n", "1".repeat(32));
    let users = ["carla", "lobby", "bob"].map(line).concat();
    let calls =
        ["phones carla +1900555 403", "phones lobby +1900555 403", "phones bob +1900555 480"];
    play(&config, Some(&users), "[]", &calls);
}

#[test]
fn the_routes_of_the_tenants_leave_outside_calls_to_the_carrier() {
    let config = PHONES.to_owned() + &example("tenants.md", "Tenants");
    let calls = [
        "phones 100@b.example +4989100 200 carrier",
        "phones 100@b.example +49900123 403",
        "phones 100@b.example 100 200 phones",
        "carrier +4989100 +4940222100 200 phones",
    ];
    play(&config, None, "[\"100@b.example\"]", &calls);
}

#[test]
fn the_printed_users_and_services_of_an_office_fit_together() {
    let registrar = "[registrar]\ntrunk = \"phones\"\ndomains = \"example.com\"\n";
    let mut config = format!("{PHONES}{registrar}[[route]]\ntarget = \"phones\"\n");
    for heading in ["Extensions and DID numbers", "BLF (busy lamp field)"] {
        config.push_str(&example("office.md", heading));
    }
    config.push_str(&example("phones.md", "Push notifications"));
    config.push_str(&example("phones.md", "PBXs that register"));
    let calls =
        ["carrier +4989100 +493055510 200 phones", "carrier +4989100 +493055577 200 phones"];
    play(&config, None, "[\"10\", \"company\"]", &calls);
}

#[test]
fn the_office_example_stores_the_settings_of_its_users() {
    let office = config::load(&repository().join("deploy/examples/office/office.toml"));
    assert!(office.is_ok_and(|office| office.cluster.is_some()));
}
