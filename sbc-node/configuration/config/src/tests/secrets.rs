//! Every secret of the schema is marked, and searched in all that a configuration shows.

use toml::Value;

use super::*;
use crate::schema::{ANY_NAME, TextKey, text_keys};
use crate::secret::Secrecy;

/// Stands in each secret. It has hexadecimal digits, as an HA1 needs.
const MARK: &str = "5ec2e7";
const OTHER_MARK: &str = "0dd5ec";

/// Sets each secret key, with `§` for the mark. It follows the route at the end of [`MINIMAL`].
const SECRETS: &str = r#"
[[trunk]]
name = "phones"
interface = "inside"

[[trunk]]
name = "cloud"
interface = "outside"
peers = "192.0.2.77"
credentials = [
    { realm = "r", username = "u", password = "§" },
    { realm = "h", username = "u", ha1-md5 = "§00000000000000000000000000" },
]
rates = { sql = "SELECT 1", database = "host=db.example password=§" }
headers = { set = { X-Api-Key = "§", X-Tenant = "blue" } }

[[trunk]]
name = "assistant"
bot = { url = "wss://bot.example/ws?key=§", secret = "§", token = "§", headers = { X-Api-Key = "§" }, parameters = { token = "§" } }

[[trunk]]
name = "scripted"
bot = { webhook = "https://bot.example/?key=§", status-callback = "https://u:§@bot.example/" }

[[class]]
name = "scripts"
bot = { webhook = "https://bot.example/?key=§", status-callback = "https://u:§@bot.example/" }

[[trunk]]
name = "texts"
smpp = { server = "smsc.example:2775", system-id = "sbc", password = "§" }

[[class]]
name = "centres"
smpp = { server = "smsc.example:2775", system-id = "sbc", password = "§" }

[[trunk]]
name = "chat"
xmpp = { server = "chat.example:5347", component = "sip.example", secret = "§", domains = "chat.example" }

[[class]]
name = "chats"
xmpp = { server = "chat.example:5347", component = "sip.example", secret = "§", domains = "chat.example" }

[[class]]
name = "bots"
bot = { url = "wss://bot.example/ws?key=§", secret = "§", token = "§", headers = { X-Api-Key = "§" }, parameters = { token = "§" } }

[[class]]
name = "clouds"
credentials = [
    { realm = "r", username = "u", password = "§" },
    { realm = "h", username = "u", ha1-md5 = "§00000000000000000000000000" },
]
rates = { sql = "SELECT 1", database = "host=db.example password=§" }
headers = { set = { X-Api-Key = "§" } }

[[rule]]
direction = "out"
set = { X-Auth-Token = "§" }
add = { X-Password = "a §" }
when = { X-Api-Key = "^§$", method = "INVITE" }
replace = [
    { header = "X-Token", match = "old-§", with = "next-§" },
    { header = "Subject", match = "red", with = "green" },
]

[registrar]
trunk = "phones"
domains = "example.com"
ephemeral-secrets = ["old-§", "new-§"]
turn = { urls = "turn:turn.example", secret = "turn-§" }
push = { url = "https://u:§@push.example/", providers = "apns", secret = "§", token = "§" }

[[user]]
name = "alice"
ha1-md5 = "§00000000000000000000000000"
ha1-sha256 = "§0000000000000000000000000000000000000000000000000000000000"

[[lookup]]
name = "web"
url = "https://crm.example/who?number={1}&key=§"
secret = "§"
token = "§"

[[lookup]]
name = "sql"
sql = "SELECT 1"
database = "host=db.example password=§"

[[lookup]]
name = "redis"
redis = "GET {1}"
server = "redis://:§@redis.example"

[[lookup]]
name = "directory"
ldap = "(cn={1})"
server = "ldaps://dc.example"
base = "dc=example"
bind-dn = "sbc@example"
password = "§"

[[application]]
name = "ivr"
url = "https://§@ivr.example/"
secret = "§"
token = "§"

[stir]
certificate = "https://cr.example/sbc.pem?§"

[cdr]
file = "/cdr"
sink = [
    { name = "web", url = "https://bill.example/#§", secret = "§", token = "§" },
    { name = "sql", database = "postgresql://u:§@db.example/bill", table = "cdr" },
    { name = "broker", amqp = "amqp://u:§@broker.example" },
]

[recording]
directory = "/recordings"
s3 = { url = "https://u:§@s3.example", bucket = "calls", access-key = "§", secret-key = "§" }

[acme]
directory = "https://ca.example/directory?§"
accept-terms = true
account-id = "customer"
account-secret = "§AA"
dns = { url = "https://u:§@dns.example/", secret = "§", token = "§" }

[speech]
url = "https://u:§@speech.example/"
secret = "§"
token = "§"

[[notify]]
name = "chat"
url = "https://chat.example/hooks/§"
secret = "§"
token = "§"

[trace]
endpoint = "http://u:§@otel.example:4317"

[control]
listen = "127.0.0.1:8088"
token = "§-0123456789"
provision-token = "§-provision-0"
config-token = "§-configure-0"
tenant-tokens = { "b.example" = "§-of-a-tenant" }

[console]
listen = "127.0.0.1:8080"
url = "https://u:§@sbc.example"
oidc = { issuer = "https://u:§@id.example", client-id = "sbc", client-secret = "§", view = "noc" }

[cluster]
data = "/var/lib/sbc"
listen = "10.0.0.10:7000"
failover = "address"
address = [{ address = "192.0.2.99", device = "eth0" }]
join = { token = "§", etcd = { endpoints = "http://u:§@10.0.0.5:2379", prefix = "/sbc/" } }
register = { endpoints = ["http://u:§@10.0.0.5:2379"], prefix = "/sbc/" }
"#;

/// Sections that exclude each other.
const USER_SOURCES: [&str; 2] = [
    "[registrar.sql]\ndatabase = \"host=db.example password=§\"\nquery = \"SELECT $1\"\n",
    "[registrar.radius]\nservers = [{ address = \"192.0.2.8:1812\", secret = \"§\" }]\n",
];

const CLOUDS: [&str; 2] = [
    "provider = \"http\"\nurl = \"https://u:§@move.example\"\nsecret = \"§\"\ntoken = \"§\"\n",
    "provider = \"aws\"\nendpoint = \"https://§@ec2.example\"\nmetadata = \"http://§@imds.example\"\n",
];

fn marked_files() -> [String; 3] {
    let [first, second] = [0, 1].map(|index| {
        let (users, cloud) = (USER_SOURCES[index], CLOUDS[index]);
        format!("{MINIMAL}{SECRETS}{users}[cluster.cloud]\n{cloud}").replace('§', MARK)
    });
    let shared = super::fleet::SHARED.replace("the key of", &format!("{MARK} is the key of"));
    [first, second, super::fleet::front(&shared)]
}

fn secret_keys() -> Vec<TextKey> {
    text_keys().into_iter().filter(|key| key.secrecy.is_some()).collect()
}

/// Gives the marked values at `path` the other mark; returns their number.
fn change(value: &mut Value, path: &[&str]) -> usize {
    match (value, path) {
        (Value::Array(items), _) => items.iter_mut().map(|item| change(item, path)).sum(),
        (Value::Table(table), [key, below @ ..]) => {
            let named = table.iter_mut().filter(|(own, _)| *key == ANY_NAME || own == key);
            named.map(|(_, value)| change(value, below)).sum()
        }
        (Value::String(text), []) if text.contains(MARK) => {
            *text = text.replace(MARK, OTHER_MARK);
            1
        }
        (_, _) => 0,
    }
}

#[track_caller]
fn assert_no_secret(shown: &str) {
    assert!(!shown.contains(MARK) && !shown.contains(OTHER_MARK), "{shown}");
}

#[test]
fn a_key_that_is_named_like_a_secret_or_a_url_has_such_a_type() {
    let words =
        "secret secrets password passphrase token ha1 database url endpoint endpoints issuer";
    for key in text_keys().iter().filter(|key| key.secrecy.is_none()) {
        let name = key.path.last().unwrap();
        let is_suspect = name.split('-').any(|word| words.split(' ').any(|own| own == word));
        assert!(!is_suspect || name.ends_with("-file"), "{:?} is a plain text", key.path);
    }
}

#[test]
fn no_secret_of_the_schema_is_shown_and_each_change_of_one_is_noticed() {
    let files = marked_files();
    let configs = files.each_ref().map(|text| good(text));
    for key in secret_keys() {
        let mut changed = 0;
        for (text, old) in files.iter().zip(&configs) {
            let mut document = Value::Table(text.parse().unwrap());
            if change(&mut document, &key.path) == 0 {
                continue;
            }
            changed += 1;
            let new = good(&toml::to_string(&document).unwrap());
            assert_no_secret(&format!("{} {:?}", new.document, new.mistakes));
            let changes = diff(old, &new);
            assert!(changes.iter().any(|change| change.what == "changed"), "{:?}", key.path);
            assert_no_secret(&format!("{changes:?}"));
            if key.secrecy == Some(Secrecy::Whole) {
                assert!(!format!("{new:?}").contains(OTHER_MARK), "Debug of {:?}", key.path);
            }
        }
        assert!(changed > 0, "SECRETS has no mark in {:?}", key.path);
    }
    let plain = good(MINIMAL);
    for config in &configs {
        assert_no_secret(&format!("{:?} {:?}", diff(&plain, config), diff(config, &plain)));
    }
}

#[test]
fn all_but_the_secrets_is_shown() {
    let shown = good(&marked_files()[0]).document.to_string();
    for text in [
        "https://crm.example/who?number={1}&key=<secret>",
        "X-Tenant = \"blue\"",
        "method = \"INVITE\"",
        "match = \"red\"",
        "with = \"green\"",
    ] {
        assert!(shown.contains(text), "{shown}");
    }
}

#[test]
fn a_reload_takes_a_new_secret_unless_only_a_restart_applies_it() {
    let text = &marked_files()[0];
    for (line, expected) in [
        ("\"new-§\"", "registrar ephemeral-secrets: changed"),
        ("join = { token = \"§\"", "cluster join token: changed"),
        ("§-0123456789", "control token: changed"),
        ("§-provision-0", "control provision-token: changed"),
        ("§-configure-0", "control config-token: changed"),
        ("§-of-a-tenant", "control tenant-tokens b.example: changed"),
        ("client-secret = \"§", "console oidc client-secret: changed (needs a restart)"),
    ] {
        let new = text.replace(&line.replace('§', MARK), &line.replace('§', OTHER_MARK));
        let changes = diff(&good(text), &good(&new));
        assert_eq!(changes.iter().map(ToString::to_string).collect::<Vec<_>>(), [expected]);
    }
}

#[test]
fn the_http_api_needs_a_token_and_no_two_of_its_tokens_are_equal() {
    let with = |tokens: &str| format!("{MINIMAL}[control]\nlisten = \"127.0.0.1:8088\"\n{tokens}");
    let one = "provision-token = \"0123456789abcdef\"\n";
    assert_eq!(good(&with(one)).control.unwrap().token, None);
    assert!(problems_in(&with("")).concat().contains("needs a token"));
    let twice = format!("{one}token = \"0123456789abcdef\"\n");
    assert!(problems_in(&with(&twice)).concat().contains("have to differ"));
}

#[test]
fn no_message_quotes_a_secret_of_the_wrong_form() {
    for key in secret_keys() {
        let path = key.path.join(".").replace(ANY_NAME, "X-Token");
        let table = key.path[..key.path.len() - 1].join(".");
        let mut lines = vec![
            format!("{path} = [[\"u:{MARK}@h\"]]"),
            format!("{path} = {{ a = \"{MARK}\" }}"),
            format!("{path} = {MARK}"),
            format!("{path} = \"{MARK}"),
            format!("{table} = \"u:{MARK}\""),
            format!("{table} = [[\"u\", \"{MARK}\"]]"),
        ];
        if key.secrecy != Some(Secrecy::Url) {
            lines.push(format!("{path} = 0x{MARK}"));
        }
        for line in lines {
            let problems = problems_in(&line).join("\n");
            assert!(!problems.is_empty(), "{line}");
            assert_no_secret(&problems);
            assert!(!problems.contains("6210279"), "the mark as a number: {problems}");
        }
    }
}

#[test]
fn no_message_quotes_a_secret_that_cannot_be_used() {
    let text = &marked_files()[0];
    for (right, wrong) in [
        ("https://crm", "ftp://crm"),
        ("https://§@ivr.example/", "https://u:§/§@ivr example"),
        ("password=§", "password=a §=b"),
        ("redis://", "radis://"),
        ("^§$", "(§"),
        ("match = \"old-§", "match = \"(§"),
        ("X-Auth-Token = \"§", "X-Auth-Token = \"{§ §}"),
        ("\"192.0.2.77\"", "\"tls://u:§@192.0.2.77\""),
    ] {
        let wrong = text.replace(&right.replace('§', MARK), &wrong.replace('§', MARK));
        let problems = problems_in(&wrong).join("\n");
        assert!(!problems.is_empty(), "{right}");
        assert_no_secret(&problems);
    }
}

#[test]
fn the_content_of_a_file_is_secret_anywhere_in_a_url_or_header() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("key"), format!("acme-{MARK}")).unwrap();
    // This content is filled in first, and is a part of the key.
    std::fs::write(dir.path().join("name"), "acme").unwrap();
    let text = format!(
        "{MINIMAL}[[application]]\nname = \"${{file:name}}\"\nurl = \"https://h.example/${{file:key}}/call\"\n\
         [[rule]]\ndirection = \"out\"\nset = {{ X-Account = \"7-${{file:key}}\" }}\n"
    );
    let shown = check_with(&text, dir.path()).unwrap().document.to_string();
    assert!(
        shown.contains("https://h.example/<secret>/call") && shown.contains("7-<secret>"),
        "{shown}"
    );
}
