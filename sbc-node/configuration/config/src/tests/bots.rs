//! Trunks that lead to voice bots.

use std::path::Path;

use crate::{Config, Surroundings, check_in};

fn checked(node: &str, trunks: &str) -> Result<Config, Vec<String>> {
    let text = format!("[[interface]]\nname = \"out\"\nlisten = \"udp://192.0.2.1\"\n{trunks}");
    let base = Path::new("/");
    let around = Surroundings { base, env: &|_| None, hostname: node, cores: 1, interfaces: &[] };
    let config = check_in(&text, &around);
    config.map_err(|problems| problems.into_iter().map(|problem| problem.message).collect())
}

fn bot(name: &str, more: &str) -> String {
    format!("[[trunk]]\nname = \"{name}\"\nbot = {{ url = \"wss://bot.example/ws\" }}\n{more}\n")
}

#[test]
fn a_bot_has_the_same_peer_on_each_node_and_each_node_its_own_media_addresses() {
    let one = checked("n1", &(bot("a", "") + &bot("b", ""))).expect("valid");
    let other = checked("n2", &bot("b", "")).expect("valid");
    assert_ne!(one.bots[0].peer, one.bots[1].peer);
    assert_eq!(one.bots[1].peer, other.bots[0].peer);
    assert_ne!(one.media.policy.internal, other.media.policy.internal);
    assert!(one.mistakes.is_empty(), "{:?}", one.mistakes);
}

#[test]
fn of_two_names_with_one_peer_the_later_one_is_to_be_renamed() {
    let problems = checked("n1", &(bot("customer-2818", "") + &bot("customer-3146", "")));
    let [problem] = &problems.expect_err("refused")[..] else { panic!("one problem") };
    assert!(problem.contains("rename") && !problem.contains("127."), "{problem}");
}

#[test]
fn a_node_without_bots_has_no_internal_interface() {
    let config = checked("n1", "").expect("valid");
    assert_eq!((config.interfaces.len(), config.media.policy.internal), (1, None));
}

#[test]
fn a_bot_reconnects_if_it_asks_for_that_or_has_on_loss() {
    for (keys, reconnects) in [
        ("", false),
        (", reconnect = true", true),
        (", on-loss = \"1\"", true),
        (", on-loss = \"1\", reconnect = false", false),
    ] {
        let trunk = bot("a", "").replace(" }", &format!("{keys} }}"));
        assert_eq!(checked("n1", &trunk).expect("valid").bots[0].reconnects, reconnects, "{keys}");
    }
}

#[test]
fn keys_that_a_bot_cannot_have_are_named() {
    let with_url = |url: &str| bot("a", "").replace("wss://bot.example/ws", url);
    let with_keys = |keys: &str| bot("a", "").replace(" }", &format!(", {keys} }}"));
    const ACCOUNT: &str = "account-sid = \"AC0123456789abcdef0123456789abcdef\"";
    let credentials = format!("{ACCOUNT}, secret = \"0123456789abcdef\"");
    for (trunk, problem) in [
        (with_keys("sample-rate = 24000"), "only protocol \"vonage\""),
        (with_keys("protocol = \"vonage\", sample-rate = 44100"), "8000, 16000 or 24000"),
        (with_keys("account-sid = \"AC12\""), "32 hexadecimal digits"),
        (with_keys("headers = { Host = \"x\" }"), "is the SBC's own"),
        (with_keys("headers = { \"X A\" = \"x\" }"), "has no valid name"),
        (with_keys("headers = { X-A = \"1\\nX-B: 2\" }"), "not printable ASCII"),
        (with_keys("token = \"t\", headers = { Authorization = \"Basic x\" }"), "set by token"),
        (with_keys("webhook = \"https://bot.example/\""), "either a url or a webhook"),
        ("[[trunk]]\nname = \"a\"\nbot = {}".to_owned(), "either a url or a webhook"),
        (bot("a", "").replace("url", "webhook"), "neither https:// nor http://"),
        (with_keys("hosts = [\"https://cdn.example\"]"), "a host is a name"),
        (with_keys(&format!("{ACCOUNT}, secret = \"short\"")), "at least 16 characters"),
        (with_keys(&format!("{credentials}, protocol = \"vonage\"")), "need protocol"),
        (
            (bot("a", "") + &bot("b", "")).replace(" }", &format!(", {credentials} }}")),
            "another trunk has this account-sid",
        ),
        ("[speech]".to_owned(), "either a command or a url"),
        ("[speech]\ncommand = [\"espeak-ng --stdout\"]".to_owned(), "each argument by itself"),
        (with_url("wss://{to}.example/"), "takes no placeholder"),
        (bot("a", "interface = \"out\""), "a trunk with a bot takes no interface"),
        (bot("a", "codecs = { allow = \"G722\" }"), "a trunk with a bot takes no codecs"),
        (bot("a", "[calls]\nanchor-media = false"), "anchor-media is off"),
        (bot("a", "refer = false").replace(" }", ", on-loss = \"1\" }"), "this trunk refuses"),
        (
            bot("a", "[[recording.recorder]]\nname = \"text\"\ntrunks = \"a\"")
                .replace(" }", ", protocol = \"vonage\" }"),
            "a listener gets two tracks",
        ),
        (with_url("https://bot.example/ws"), "begins with wss://"),
        (with_url("wss://u:p@bot.example/"), "use token or secret"),
        (with_url("wss://bot.example/a b"), "write it with %"),
    ] {
        let problems = checked("n1", &trunk).err().unwrap_or_default();
        assert!(problems.len() == 1 && problems[0].contains(problem), "{trunk}: {problems:?}");
    }
}

#[test]
fn the_bot_of_a_class_is_checked_before_a_trunk_uses_it() {
    for (url, fault) in
        [("http://bot.example/", "begins with wss://"), ("ws://u:p@b/", "use token")]
    {
        let class = format!("[[class]]\nname = \"bots\"\nbot = {{ url = \"{url}\" }}\n");
        let mistakes = checked("n1", &class).expect("a node can run with it").mistakes;
        assert!(mistakes.len() == 1 && mistakes[0].message.contains(fault), "{mistakes:?}");
        let problems = checked("n1", &format!("{class}[[trunk]]\nname = \"a\"\nclass = \"bots\""));
        assert_eq!(problems.err().unwrap_or_default(), [mistakes[0].message.clone()]);
    }
}

/// A hoster whose tenant `b.example` has the number +4940222100, and a bot with further `keys`.
fn with_tenants(keys: &str) -> Result<Config, Vec<String>> {
    let hoster = "[[trunk]]\nname = \"phones\"\ninterface = \"out\"\n\
        [registrar]\ntrunk = \"phones\"\ndomains = [\"a.example\", \"b.example\"]\ntenants = true\n\
        [[user]]\nname = \"100\"\ndomain = \"b.example\"\naliases = \"+4940222100\"\n\
        ha1-md5 = \"00112233445566778899aabbccddeeff\"\n";
    checked("n1", &(bot("a", "").replace(" }", &format!("{keys} }}")) + hoster))
}

fn warnings_about_bots(config: &Config) -> Vec<&str> {
    let messages = config.mentioned.doubts.iter().map(|warning| warning.message.as_str());
    messages.filter(|message| message.contains(" bot ")).collect()
}

#[test]
fn a_bot_of_a_tenant_presents_only_the_numbers_that_it_is_given() {
    let config = with_tenants(", tenant = \"A.example\", numbers = [\"500\"]").expect("valid");
    let trunk = config.routing.trunks.iter().find(|trunk| trunk.is_bot()).expect("a bot");
    assert_eq!(trunk.bot_tenant.as_deref(), Some("a.example"));
    assert_eq!(config.bots[0].numbers, Some(vec!["500".into()]));
    assert_eq!(warnings_about_bots(&config), [""; 0]);
    let config = with_tenants(", tenant = \"a.example\"").expect("valid");
    assert_eq!(config.bots[0].numbers, Some(Vec::new()));

    assert!(with_tenants(", tenant = \"c.example\"").is_err());
    assert!(with_tenants(", numbers = [\"*\"]").is_err());
    let without_tenants = bot("a", "").replace(" }", ", tenant = \"a.example\" }");
    assert!(checked("n1", &without_tenants).is_err());
}

#[test]
fn a_bot_that_could_pose_as_somebody_else_works_with_a_warning() {
    let account = format!(", account-sid = \"AC{0}\", secret = \"{0}\" }}", "0".repeat(32));
    for (config, wanted) in [
        (with_tenants(""), "belongs to no tenant"),
        (with_tenants(", tenant = \"a.example\", numbers = [\"+4940222*\"]"), "b.example has"),
        (checked("n1", &bot("a", "").replace(" }", &account)), "any caller ID"),
    ] {
        let config = config.expect("valid");
        let [warning] = warnings_about_bots(&config)[..] else {
            panic!("{:?}", config.mentioned.doubts)
        };
        assert!(warning.contains(wanted), "{warning}");
    }
    assert_eq!(with_tenants("").expect("valid").bots[0].numbers, None);
    assert_eq!(warnings_about_bots(&with_tenants(", numbers = []").expect("valid")), [""; 0]);
}
