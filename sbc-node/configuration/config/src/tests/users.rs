//! `[[user]]`, tenants, feature codes, and phones on several interfaces.

use sbc_contract::registrar::Unreached;
use sbc_contract::routing::CallsBy;
use sbc_policy::users::lookup::LookupConfig;

use super::*;

const CODES: &str = "\n[registrar.feature-codes]\n";

fn user(more: &str) -> String {
    format!("\n[[user]]\nname = \"100\"\nha1-md5 = \"{}\"\n{more}", "1".repeat(32))
}

#[test]
fn tenants_have_users_of_one_name() {
    let tenants =
        PHONES.replace("[\"Example.com\"]", "[\"A.example\", \"b.example\"]\ntenants = true");
    let users =
        [user("aliases = \"+491\"\n"), user("domain = \"B.example\"\ncaller-id = \"+492\"\n")];
    let registrar = good(&format!("{MINIMAL}{tenants}{}", users.concat())).registrar.unwrap();
    assert_eq!(registrar.policy.auth.as_ref().map(|a| a.realm.as_str()), Some("a.example"));
    assert_eq!(registrar.users.resolve("+491@a.example"), "100@a.example");
    let other = registrar.users.owner("100@b.example").unwrap();
    assert_eq!(other.caller_id.as_deref(), Some("+492"));
    let problems = |text: &str| problems_in(&format!("{MINIMAL}{tenants}{text}")).join("\n");
    assert!(problems("realm = \"x\"\n").contains("the realm of each domain is the domain itself"));
    assert!(problems(&user("domain = \"c.example\"\n")).contains("\"c.example\" is not served"));
    let twice = user("domain = \"b.example\"\n").repeat(2);
    assert!(problems(&twice).contains("is there twice"));
}

#[test]
fn the_default_times_of_radius_outlast_the_reject_delay_of_freeradius() {
    let servers =
        "[registrar.radius]\nservers = [{ address = \"192.0.2.8:1812\", secret = \"s\" }]\n";
    let lookup = good(&format!("{MINIMAL}{PHONES}{servers}")).lookup;
    let Some(LookupConfig::Radius(radius)) = lookup else { panic!("no RADIUS") };
    let patience = (radius.timeout * radius.attempts).min(radius.wait);
    assert!(patience >= Duration::from_secs(2), "FreeRADIUS delays a reject by 1 s");
}

#[test]
fn settings_of_a_user_are_checked() {
    let text = user("forward-busy = \"101\"\nring-time = \"15s\"\ndo-not-disturb = true\n");
    let registrar = good(&format!("{MINIMAL}{PHONES}{text}")).registrar.unwrap();
    let settings = registrar.settings_of("100@example.com").unwrap();
    assert_eq!(settings.target(Unreached::Busy), Some("101"));
    assert!(settings.do_not_disturb && settings.ring() == Some(Duration::from_secs(15)));
    for (wrong, said) in [
        ("forward = \"sip:1\"", "\"sip:1\" is neither a number nor a user"),
        ("caller-id = \"\"", "\"\" is neither a number nor a user"),
        ("ring-time = \"2s\"", "ring-time is 5s to 10m"),
        ("appearances = 25", "appearances is 0 to 24"),
        ("appearances = 4", "a shared line needs [presence]"),
    ] {
        let problems = problems_in(&format!("{MINIMAL}{PHONES}{}", user(wrong)));
        assert!(problems.len() == 1 && problems[0].ends_with(said), "{problems:?}");
    }
}

#[test]
fn each_feature_code_has_its_own_digits() {
    let of = |text: &str| format!("{MINIMAL}{PHONES}{CODES}{text}");
    let codes =
        good(&of("always = \"21\"\nbusy = \"67\"\n")).registrar.unwrap().policy.codes.clone();
    assert_eq!((codes.always.as_deref(), codes.offline), (Some("21"), None));
    assert!(problems_in(&of("always = \"21\"\nbusy = \"21\"\n"))[0].contains("there twice"));
    assert!(problems_in(&of("always = \"*21\"\n"))[0].contains("1 to 4 digits"));
}

#[test]
fn pickup_codes_take_neither_numbers_nor_other_codes() {
    let of = |text: &str| format!("{MINIMAL}{PHONES}{CODES}always = \"21\"\n{text}");
    let config = good(&of("pickup = \"*8\"\ndirected-pickup = \"**\"\n"));
    assert!(config.registrar.unwrap().policy.codes.read_pickup("**10").is_some());
    assert!(!good(&of("")).registrar.unwrap().policy.codes.has_pickup());
    for (text, said) in [
        ("pickup = \"8\"", "a pickup code is *"),
        ("directed-pickup = \"*\"", "a pickup code is *"),
        ("pickup = \"*21\"", "hides the code \"21\""),
        ("directed-pickup = \"*2\"", "hides the code \"21\""),
    ] {
        assert!(problems_in(&of(text)).join("\n").contains(said), "{text}");
    }
}

#[test]
fn phones_have_one_trunk_on_each_interface() {
    let outside = "\n[[trunk]]\nname = \"home\"\ninterface = \"outside\"\n";
    let both = PHONES.replace("trunk = \"phones\"", "trunk = [\"phones\", \"home\"]");
    let config = good(&format!("{MINIMAL}{outside}{both}"));
    assert!(config.routing.trunks.iter().filter(|trunk| trunk.users).count() == 2);
    let same = outside.replace("outside", "inside");
    let problems = problems_in(&format!("{MINIMAL}{same}{both}")).join("\n");
    assert!(problems.contains("the phones of \"inside\" have the trunk \"phones\""), "{problems}");
    let none = PHONES.replace("trunk = \"phones\"", "trunk = []");
    let problems = problems_in(&format!("{MINIMAL}{none}")).join("\n");
    assert!(problems.contains("the registrar has no trunk"), "{problems}");
}

/// A configuration with two tenants.
fn hoster(more: &str) -> String {
    let tenants = "[\"a.example\", \"b.example\"]\ntenants = true";
    format!("{MINIMAL}{}{more}", PHONES.replace("[\"Example.com\"]", tenants))
}

fn mistakes_about_tenants(config: &Config) -> Vec<&str> {
    let all = config.mistakes.iter().map(|mistake| &*mistake.message);
    all.filter(|message| message.contains("a.example")).collect()
}

#[test]
fn a_public_number_of_two_tenants_is_a_mistake() {
    let aliases = "aliases = [\"+4930555100\", \"300\"]\n";
    let users = ["a", "b"].map(|tenant| user(&format!("domain = \"{tenant}.example\"\n{aliases}")));
    let config = good(&hoster(&users.concat()));
    assert_eq!(
        mistakes_about_tenants(&config),
        ["a.example and b.example have the number +4930555100: calls to it reach none of them"]
    );
}

#[test]
fn a_number_of_another_tenant_in_another_spelling_or_as_caller_id_still_starts() {
    let theirs = user("domain = \"b.example\"\naliases = \"+4940222100\"\n");
    for key in ["aliases = \"004940222100\"", "caller-id = \"4940222100\""] {
        let config = good(&hoster(&(user(&format!("domain = \"a.example\"\n{key}\n")) + &theirs)));
        assert!(mistakes_about_tenants(&config).is_empty(), "{key}");
        let mut doubts = config.mentioned.doubts.iter();
        assert!(doubts.any(|doubt| doubt.message.contains("4940222100")), "{key}");
    }
}

#[test]
fn a_user_without_its_tenant_starts_as_before_and_is_warned_of() {
    let warned = |more: &str| {
        let config = good(&hoster(&user(more)));
        assert!(config.registrar.as_ref().unwrap().users.has("100@a.example"));
        config
            .mentioned
            .doubts
            .iter()
            .any(|warning| warning.message.contains("100@a.example, 100@b.example"))
    };
    assert!(warned(""));
    assert!(!warned("domain = \"a.example\"\n"));
}

#[test]
fn a_trunk_that_challenges_phones_knows_the_realm_of_every_tenant() {
    let realms = |text: String| {
        let text = text.replace("name = \"pbx\"\n", "name = \"pbx\"\npass-challenges = true\n");
        let mut trunks = good(&text).routing.trunks.into_iter();
        trunks.find_map(|trunk| trunk.pass_challenges).unwrap().join(" ")
    };
    assert_eq!(realms(hoster("")), "a.example b.example");
    assert_eq!(realms(format!("{MINIMAL}{PHONES}")), "Example.com");
}

#[test]
fn a_list_stays_in_its_tenant() {
    let list = |name: &str| {
        format!("[[presence.list]]\nname = \"{name}\"\nmembers = [\"100\", \"101@a.example\"]\n")
    };
    let config = good(&hoster(&list("team@b.example")));
    assert_eq!(
        config.presence.as_ref().unwrap().lists["team@b.example"],
        [Box::<str>::from("100@b.example")]
    );
    assert_eq!(
        mistakes_about_tenants(&config),
        ["101@a.example is left out of the list team@b.example: it is of another tenant"]
    );
    assert_eq!(
        mistakes_about_tenants(&good(&hoster(&list("team")))),
        ["\"team\" does not tell its tenant: name one of team@a.example, team@b.example"]
    );
}

#[test]
fn users_and_tenants_of_a_route_are_checked() {
    let route = |condition: &str| hoster(&format!("[[route]]\n{condition}\nreject = 403\n"));
    let config = good(&route("user = \"100@b.example\"\ntenant = \"b.example\""));
    let matches = &config.routing.routes.last().unwrap().matches;
    assert_eq!((&*matches.users[0], &*matches.tenants[0]), ("100@b.example", "b.example"));
    let by_alias =
        route("user = \"300@a.example\"") + &user("domain = \"a.example\"\naliases = \"300\"\n");
    assert_eq!(
        mistakes_about_tenants(&good(&by_alias)),
        ["routes know this user by its first address, 100@a.example"]
    );
    for (condition, said) in [
        ("user = \"100\"", "name one of 100@a.example, 100@b.example"),
        ("user = \"100@c.example\"", "is not of a domain served"),
        ("tenant = \"c.example\"", "is not served"),
    ] {
        let problems = problems_in(&route(condition));
        assert!(problems.len() == 1 && problems[0].ends_with(said), "{problems:?}");
    }
}

#[test]
fn a_users_file_may_be_created_later_but_its_directory_must_exist() {
    let with = |path: &str| format!("{MINIMAL}{PHONES}users-file = \"{path}\"\n");
    let config = good(&with(concat!(env!("CARGO_MANIFEST_DIR"), "/no-users-yet")));
    assert!(config.users.unwrap().is_file_new);
    assert!(config.registrar.unwrap().users.is_empty());
    let problems = problems_in(&with("/no/such/directory/users"));
    assert!(problems.len() == 1 && problems[0].contains("users-file"), "{problems:?}");
}

#[test]
fn an_alias_is_a_host_that_stands_for_a_served_domain() {
    let of = |pairs: &str| format!("{MINIMAL}{PHONES}domain-aliases = {{ {pairs} }}\n");
    let registrar =
        good(&of(r#""SIP.example" = "example.COM", "[::1]" = "example.com""#)).registrar;
    let aliases = &registrar.unwrap().policy.domain_aliases;
    assert_eq!(["sip.EXAMPLE", "[::1]"].map(|host| aliases.domain(host)), ["example.com"; 2]);
    for (pairs, said) in [
        (r#""a.example:5060" = "example.com""#, "is not a host name or an address"),
        (r#""example.com" = "a.example""#, "cannot be an alias"),
        (r#""a.example" = "b.example""#, "is not served"),
        (r#""a.example" = "example.com", "A.example" = "example.com""#, "is there twice"),
    ] {
        let problems = problems_in(&of(pairs));
        assert!(problems.len() == 1 && problems[0].ends_with(said), "{problems:?}");
    }
}

#[test]
fn for_users_is_a_mistake_if_only_a_database_has_users() {
    let text = format!(
        "{MINIMAL}{PHONES}sql = {{ database = \"postgresql://sbc@127.0.0.1/k\" }}\n\
         [[route]]\nsource = \"phones\"\nfor-users = true\ntarget = \"phones\"\n"
    );
    let mistakes = |text: &str| {
        let all = crate::check(text, Path::new(".")).unwrap().mistakes;
        all.iter().filter(|mistake| mistake.message.starts_with("for-users")).count()
    };
    assert_eq!(mistakes(&text), 1);
    assert_eq!(mistakes(&(text + &user(""))), 0);
}

#[test]
fn only_a_user_who_is_locked_or_forwards_all_calls_needs_no_password() {
    let of = |more: &str| format!("{MINIMAL}{PHONES}\n[[user]]\nname = \"100\"\n{more}");
    assert!(good(&of("forward = \"101\"")).registrar.unwrap().users.has("100@example.com"));
    assert!(problems_in(&of("forward-busy = \"101\""))[0].contains("neither ha1-md5"));
    for hash in [String::new(), format!("ha1-md5 = \"{:032}\"\n", 0)] {
        let users = good(&of(&format!("{hash}locked = true"))).registrar.unwrap().users;
        assert!(users.has("100@example.com") && users.get("100").unwrap().md5.is_none());
    }
}

#[test]
fn a_limit_that_names_an_alias_counts_the_calls_of_its_user() {
    let limit = "[[admission.limit]]\nname = \"l\"\nby = \"user\"\nmax-calls = 1\n\
                 users = \"+491@example.com\"\n";
    let config = good(&format!("{MINIMAL}{PHONES}{}{limit}", user("aliases = \"+491\"\n")));
    let CallsBy::User(names) = &config.routing.admission.callers[0].by else {
        panic!("a limit by user");
    };
    assert!(names.iter().any(|name| &**name == "100@example.com"), "{names:?}");
}

#[test]
fn problems_of_the_registrar_have_their_line() {
    let lines = |text: &str| format!("{MINIMAL}{text}").lines().count();
    let text = "\n[[user]]\nname = \"a\"\n";
    let at = lines(text) - 1;
    assert_eq!(
        problems_in(&format!("{MINIMAL}{text}")),
        [format!("line {at}: there are users and no [registrar]")]
    );
    let text = format!(
        "{PHONES}algorithms = [\"MD4\"]\nservice-route = [\"sip:x\"]\n\
         [[user]]\nname = \"alice\"\nha1-md5 = \"zz\"\naliases = [\"x@elsewhere\"]\n"
    );
    let end = lines(&text);
    let problems = problems_in(&format!("{MINIMAL}{text}"));
    let expected = [
        format!("line {}: algorithms are \"SHA-256\" and \"MD5\"", end - 5),
        format!("line {}: a route looks like \"<sip:host;lr>\"", end - 4),
        format!("line {}: an HA1 of this kind has 32 hexadecimal digits", end - 1),
        format!("line {end}: \"x@elsewhere\" is not of a domain served for this user"),
    ];
    assert_eq!(problems, expected);
}
