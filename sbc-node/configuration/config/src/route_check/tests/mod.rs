//! Whole configurations and their warnings.

mod barring;
mod destinations;
mod generated;

use std::path::{Path, PathBuf};

use super::{Scope, check};
use crate::template::TEMPLATES;
use crate::{Config, Surroundings, check_in};

const NORMALISED: &str = r#"translate-in = [{ match = '^00(\d+)$', replace = "+$1" }, { match = '^0(\d+)$', replace = "+49$1" }]"#;

fn load(text: &str, base: &Path) -> Config {
    let around = Surroundings { base, env: &|_| None, hostname: "n", cores: 1, interfaces: &[] };
    check_in(text, &around).unwrap_or_else(|problems| panic!("{problems:?}\n{text}"))
}

/// An office with two PBXs, phones and a carrier. Its inside trunks have the keys `inside`. In `routes`,
/// ` / ` separates the routes and `; ` their keys. Route N has the name `route-N`.
fn office_text(inside: &str, routes: &str, rest: &str) -> String {
    let mut text = format!(
        "[[interface]]\nname = 'i'\nlisten = 'udp://10.0.0.1'\nmedia.ports = '20000-29999'\n\
         [[trunk]]\nname = 'pbx'\ninterface = 'i'\npeers = '10.0.0.2'\n{inside}\n\
         [[trunk]]\nname = 'boss'\ninterface = 'i'\npeers = '10.0.0.3'\n{inside}\n\
         [[trunk]]\nname = 'phones'\ninterface = 'i'\n{inside}\n\
         [[trunk]]\nname = 'carrier'\ninterface = 'i'\npeers = '198.51.100.1'\n\
         [registrar]\ntrunk = 'phones'\n"
    );
    if !rest.contains("domains") {
        text += "domains = 'a.example'\n";
    }
    text += rest;
    for route in routes.split(" / ") {
        text += &format!("\n[[route]]\n{}", route.replace("; ", "\n"));
    }
    text
}

fn office(inside: &str, routes: &str, rest: &str) -> Config {
    load(&office_text(inside, routes, rest), Path::new("/"))
}

fn user(name: &str, more: &str) -> String {
    format!("[[user]]\nname = '{name}'\nha1-md5 = '{}'\n{more}\n", "1".repeat(32))
}

fn warnings(config: &Config) -> Vec<String> {
    check(config, None, Scope::Everything).messages()
}

/// Checks rows of routes and the words of their first warning, which are empty if there must be none.
#[track_caller]
fn assert_warnings(inside: &str, rest: &str, rows: &[(&str, &str)]) {
    let mut wrong = Vec::new();
    for (routes, words) in rows {
        let found = warnings(&office(inside, routes, rest));
        let is_right = match found.first() {
            Some(first) => !words.is_empty() && first.contains(words),
            None => words.is_empty(),
        };
        if !is_right {
            wrong.push(format!("{routes}\n  expected: {words}\n  found: {found:#?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn toml_files(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let files = paths.flat_map(|path| if path.is_dir() { toml_files(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|extension| extension == "toml")).collect()
}

#[test]
fn examples_and_templates_get_no_warning() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../deploy/examples");
    // Some of them load only with certificates or secrets.
    let examples = toml_files(&examples).into_iter().map(|path| crate::load(&path));
    let templates = TEMPLATES
        .iter()
        .map(|template| crate::check(&template.fill(&[("", ""); 0]), Path::new("/")));
    let configs: Vec<Config> = examples.chain(templates).flatten().collect();
    assert!(configs.len() >= 15, "{}", configs.len());
    for config in configs {
        assert_eq!(warnings(&config), [""; 0], "{}", config.document);
    }
}

#[test]
fn a_script_may_choose_targets_so_only_barring_is_judged() {
    let folder = tempfile::tempdir().unwrap();
    let routes = "source = 'pbx'; target = 'carrier' / ruri = '+53'; reject = 403";
    let text = office_text(NORMALISED, routes, &(user("10", "") + "[script]\nfile = 's.lua'\n"));
    let with_hook = |hook: &str| {
        std::fs::write(folder.path().join("s.lua"), format!("function {hook}(req) end")).unwrap();
        warnings(&load(&text, folder.path()))
    };
    let found = with_hook("on_request");
    assert!(found.len() == 1 && found[0].contains("unless the script decides"), "{found:?}");
    assert_eq!(with_hook("on_branch").len(), 2);
}

#[test]
fn a_change_is_told_only_its_own_findings_although_routes_are_renumbered() {
    let routes = "source = 'pbx'; target = 'carrier' / ruri = '+53'; reject = 403";
    let old = office(NORMALISED, routes, "");
    let new =
        office(NORMALISED, &format!("ruri = '+44'; reject = 403 / {routes}"), &user("10", ""));
    let found = super::introduced(&old, &new, &Default::default(), Scope::Everything).messages();
    assert!(found.len() == 1 && found[0].contains("to user 10 go to"), "{found:?}");
}

#[test]
fn thousands_of_routes_and_users_get_a_bounded_number_of_warnings() {
    let users: String = (0..3_000).map(|n| user(&format!("{}", 10_000 + n), "")).collect();
    let barring = (0..2_000).map(|n| format!(" / ruri = '+53{n:04}'; reject = 403"));
    let routes = format!("source = 'pbx'; target = 'carrier'{}", String::from_iter(barring));
    let found = warnings(&office(NORMALISED, &routes, &users));
    assert_eq!(found[20..], ["the routing check has 1981 more warnings"]);
}
