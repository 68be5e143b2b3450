//! Tests users and registrations of a running node through `sbcctl`: adding users without showing
//! their passwords, registering at once, watching, removing and moving.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use crate::process::register::{add_registrar, ctl_with_input, node, registering};
use sbc_kit::eventually;
use serde_json::Value;

#[test]
fn users_are_added_changed_and_removed_while_the_node_runs() {
    let node = node();
    let mut phone = registering(&node);
    let (code, out) = ctl_with_input(&node, "users add alice --alias +4930", "secret\n");
    assert_eq!(code, 0, "{out}");
    let path = node.path("users");
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(text.starts_with("# ours\nalice example.com md5="), "{text}");
    assert!(text.contains(" sha256=") && text.ends_with(" aliases=+4930\n"), "{text}");
    assert!(!text.contains("secret"));
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(phone.register("alice", "secret", 600), "200");
    assert_eq!(phone.register("alice", "other", 600), "401");

    assert_eq!(ctl_with_input(&node, "users passwd alice", "other\n").0, 0);
    assert_eq!(phone.register("alice", "secret", 600), "401");
    assert_eq!(phone.register("alice", "other", 600), "200");
    let list = node.ctl("users list");
    assert_eq!(list["realm"], "example.com");
    assert_eq!(list["users"][0]["name"], "alice");
    assert_eq!(list["users"][0]["aliases"][0], "+4930@example.com");
    assert_eq!(list["users"][0]["algorithms"], serde_json::json!(["MD5", "SHA-256"]));

    // Invalid commands change neither the file nor the users in force.
    for (words, input, why) in [
        ("users add alice", "x\n", "is there already"),
        ("users add bob --alias +4930", "x\n", "the alias \"+4930@example.com\" is taken"),
        ("users add bob --address x@elsewhere.org", "x\n", "not of a domain served"),
        ("users add bob", "\n", "an empty password"),
        ("users add b@b", "x\n", "is not a user name"),
        ("users passwd carol", "x\n", "there is no user \"carol\""),
        ("users remove carol", "", "there is no user \"carol\""),
    ] {
        let (code, out) = ctl_with_input(&node, words, input);
        assert!(code == 1 && out.contains(why), "{words}: {code} {out}");
    }
    assert_eq!(std::fs::read_to_string(&path).unwrap().lines().count(), 2);
    assert_eq!(ctl_with_input(&node, "users remove alice", "").0, 0);
    assert_eq!(node.ctl("users list")["total"], 0);
    assert_eq!(phone.register("alice", "other", 600), "401");
    // `--file` works without a running node.
    let file = node.path("other").display().to_string();
    let add = format!("users add zoe --file {file} --realm example.com --algorithms md5");
    assert_eq!(ctl_with_input(&node, &add, "pw\n").0, 0);
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.starts_with("zoe example.com md5=") && !text.contains("sha256"), "{text}");
    // A further user must not change the challenges of the others.
    let add = format!("users add yan --file {file} --realm example.com");
    for words in [&*add, "users add bob --algorithms md5", "users add carol", "users passwd bob"] {
        assert_eq!(ctl_with_input(&node, words, "pw\n").0, 0, "{words}");
    }
    assert!(!std::fs::read_to_string(&file).unwrap().contains("sha256"));
    assert_eq!(node.ctl("users list")["algorithms"], serde_json::json!(["MD5"]));
    node.stop();
}

#[test]
fn lists_find_a_user_in_any_letter_case_and_by_its_number() {
    let node = node();
    for words in ["users add alice --alias +4930", "users add bob"] {
        assert_eq!(ctl_with_input(&node, words, "secret\n").0, 0);
    }
    assert_eq!(registering(&node).register("alice", "secret", 600), "200");
    for filter in ["ALI", "Alicé", "%2B4930"] {
        let list = node.ctl(&format!("users list {filter}"));
        assert!(list["total"] == 1 && list["users"][0]["name"] == "alice", "{filter}: {list}");
    }
    let list = node.ctl("registrations list Alice");
    assert_eq!(list["registrations"][0]["aor"], "alice@example.com");
    node.stop();
}

#[test]
fn a_password_is_asked_for_without_echo() {
    let node = node();
    let pty = nix::pty::openpty(None, None).unwrap();
    let mut terminal = File::from(pty.master);
    let mut child = node
        .sbcctl("users add bob")
        .stdin(Stdio::from(pty.slave))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut errors = child.stderr.take().unwrap();
    let mut prompts = String::new();
    for prompt in ["Password of bob: ", "Once more: "] {
        while !prompts.ends_with(prompt) {
            let mut byte = [0];
            assert_eq!(errors.read(&mut byte).unwrap(), 1, "ended: {prompts}");
            prompts.push(char::from(byte[0]));
        }
        terminal.write_all(b"hush-hush\n").unwrap();
    }
    assert!(child.wait().unwrap().success());
    assert!(!prompts.contains("hush"));
    // The terminal must not show the password, only line ends.
    let mut shown = [0; 256];
    let count = terminal.read(&mut shown).unwrap_or(0);
    let shown = String::from_utf8_lossy(&shown[..count]).into_owned();
    assert!(shown.trim().is_empty(), "{shown:?}");
    assert_eq!(registering(&node).register("bob", "hush-hush", 600), "200");
    node.stop();
}

#[test]
fn registrations_are_watched_exported_removed_and_imported() {
    let node = node();
    assert_eq!(ctl_with_input(&node, "users add alice", "secret\n").0, 0);
    let mut phone = registering(&node);
    let mut watching = node
        .sbcctl_json("registrations watch alice --count 2")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // Nothing shows when the watcher is connected, so a phone registers and
    // unregisters until events arrive.
    let events = BufReader::new(watching.stdout.take().unwrap());
    let reader =
        std::thread::spawn(move || events.lines().map_while(Result::ok).collect::<Vec<_>>());
    eventually("two events", || {
        assert_eq!(phone.register("alice", "secret", 600), "200");
        assert_eq!(phone.register("alice", "secret", 0), "200");
        reader.is_finished().then_some(())
    });
    assert!(watching.wait().unwrap().success());
    let received: Vec<Value> =
        reader.join().unwrap().iter().map(|l| serde_json::from_str(l).unwrap()).collect();
    let kind = |event: &Value| (event["kind"].clone(), event["details"]["contacts"].clone());
    let mut kinds: Vec<_> = received.iter().map(kind).collect();
    kinds.sort_by_key(|k| k.0.to_string());
    let (came, went) = ("registration.registered".into(), "registration.removed".into());
    assert_eq!(kinds, [(came, "1".into()), (went, "0".into())]);
    assert_eq!(received[0]["subject"], "alice@example.com");

    assert_eq!(phone.register("alice", "secret", 600), "200");
    let (code, export) = node.ctl_text("registrations export");
    assert_eq!((code, export.lines().count()), (0, 1), "{export}");
    let user: Value = serde_json::from_str(&export).unwrap();
    assert_eq!(user["aor"], "alice@example.com");
    assert_eq!(node.ctl("registrations show alice")["aor"], "alice@example.com");
    assert_eq!(node.ctl("registrations show sip:alice@EXAMPLE.com")["aor"], "alice@example.com");
    assert_eq!(node.ctl_text("registrations remove alice@example.com").0, 0);
    assert_eq!(node.ctl_text("registrations export"), (0, String::new()));
    let (code, out) = ctl_with_input(&node, "registrations import - --dry-run", &export);
    assert!(code == 0 && out.contains("1 added, 0 refused (dry run"), "{out}");
    assert_eq!(node.ctl_text("registrations export"), (0, String::new()));
    let (code, out) = ctl_with_input(&node, "registrations import -", &export);
    assert!(code == 0 && out.contains("1 added, 0 refused"), "{out}");
    let again: Value = serde_json::from_str(&node.ctl_text("registrations export").1).unwrap();
    assert_eq!(again["contacts"][0]["uri"], user["contacts"][0]["uri"]);
    let (code, out) = ctl_with_input(&node, "registrations import -", "\n{\"aor\"\n");
    assert!(code == 1 && out.contains("-: line 2: "), "{out}");
    node.stop();
}

#[test]
fn users_are_imported_from_a_table_and_exported_into_one() {
    let node = node();
    let table = "Name;Password;Numbers;Forward busy\nalice;secret;+49 30 1;\nbob;other;;+4989777\n";
    let (code, out) = ctl_with_input(&node, "users import -", table);
    assert!(code == 0 && out.contains("2 added, 0 were there already"), "{out}");
    assert_eq!(registering(&node).register("alice", "secret", 600), "200");
    assert_eq!(node.ctl("users list alice")["users"][0]["aliases"][0], "+49301@example.com");
    assert_eq!(node.ctl("users list bob")["users"][0]["settings"]["forward_busy"], "+4989777");
    // A table with a wrong line adds nobody.
    let (code, out) = ctl_with_input(&node, "users import -", "name,password\ncarol,x\nd@d,x\n");
    assert!(code == 1 && out.contains("line 3: \"d@d\" is not a user name"), "{out}");
    // So does a table whose users contradict each other.
    let table = "name,password,aliases\ncarol,x,77\ndave,x,77\n";
    let (code, out) = ctl_with_input(&node, "users import -", table);
    assert!(code == 1 && out.contains("user \"dave\": the alias"), "{out}");
    assert_eq!(node.ctl("users list")["total"], 2);

    let (code, export) = node.ctl_text("users export");
    assert!(code == 0 && export.lines().count() == 3 && !export.contains("secret"), "{export}");
    let (code, out) = ctl_with_input(&node, "users import -", &export);
    assert!(code == 0 && out.contains("0 added, 2 were there already"), "{out}");
    assert_eq!(ctl_with_input(&node, "users remove alice", "").0, 0);
    assert!(ctl_with_input(&node, "users import -", &export).1.contains("1 added, 1 were there"));
    assert_eq!(registering(&node).register("alice", "secret", 600), "200");
    // The same without a node, into a file.
    let file = node.path("others").display().to_string();
    let import = format!("users import - --file {file} --realm example.com");
    assert!(ctl_with_input(&node, &import, &export).1.contains("2 added"));
    assert_eq!(node.ctl_text(&format!("users export --file {file}")).1.lines().count(), 3);
    node.stop();
}

#[test]
fn a_dry_run_counts_as_the_import_does_and_writes_nothing() {
    let node = node();
    let file = node.path("others");
    let to_file = format!("--file {} --realm example.com", file.display());
    let table = "name,password\nalice,x\nbob,x\n";
    for place in ["", to_file.as_str()] {
        let import = |options: &str, table: &str| {
            let words = format!("users import - {place} {options}");
            let (code, out) = ctl_with_input(&node, words.replace("  ", " ").trim(), table);
            assert_eq!(code, 0, "{out}");
            out
        };
        assert!(import("--dry-run", table).contains("2 added, 0 were there already (dry run"));
        assert!(!file.exists());
        assert!(import("", "name,password\nalice,y\n").contains("1 added"));
        let replaced = import("--replace --dry-run", table);
        assert!(replaced.contains("1 added, 1 replaced, 0 unchanged (dry run"), "{replaced}");
        assert_eq!(registering(&node).register("alice", "y", 600), "200");
        assert!(import("", table).contains("1 added, 1 were there already"));
    }

    let list = node.path("bans.txt");
    std::fs::write(&list, "192.0.2.0/24\n198.51.100.7\n").unwrap();
    let (code, out) = node.ctl_text(&format!("bans import {} --dry-run", list.display()));
    assert!(code == 0 && out.contains("2 bans (dry run"), "{out}");
    assert_eq!(node.ctl("bans list")["total"], 0);
    node.stop();
}

#[test]
fn a_user_is_changed_in_place_by_options_and_by_an_edited_export() {
    let node = node();
    let table = "name,password,aliases,forward busy\nalice,secret,71,4711\nbob,other,72,\n";
    assert_eq!(ctl_with_input(&node, "users import -", table).0, 0);
    let alice = || node.ctl("users list alice")["users"][0].clone();
    let (code, out) = ctl_with_input(&node, "users set alice --alias 72", "");
    assert!(code == 1 && out.contains("is taken"), "{out}");
    node.ctl("users set alice --alias 73 --caller-id +4930 --appearances 4");
    assert_eq!(alice()["aliases"], serde_json::json!(["73@example.com"]));
    assert_eq!(alice()["caller_id"], "+4930");

    let export = node.ctl_text("users export").1;
    let swapped = export.replace(",73,", ",_,").replace(",72,", ",73,").replace(",_,", ",72,");
    let (code, out) = ctl_with_input(&node, "users import - --replace", &swapped);
    assert!(code == 0 && out.contains("0 added, 2 replaced, 0 unchanged"), "{out}");
    assert_eq!(alice()["aliases"], serde_json::json!(["72@example.com"]));
    assert_eq!(alice()["settings"]["forward_busy"], "4711");
    assert_eq!(alice()["appearances"], 4);
    assert_eq!(registering(&node).register("alice", "secret", 600), "200");
    node.stop();
}

#[test]
fn commands_do_not_guess_the_tenant_and_a_removed_user_leaves_nothing() {
    let node = crate::process::Node::start();
    crate::process::register::add_registrar(&node, "tenants = true\n");
    node.edit(|text| text.replace("[\"example.com\"]", "[\"a.example\", \"example.com\"]"));
    // The first user creates the file.
    std::fs::remove_file(node.path("users")).unwrap();
    let run = |words: &str| ctl_with_input(&node, words, "secret\n");
    for words in [
        "config reload",
        "users add 100@a.example --alias +4930111100",
        "users add 100@example.com --alias 300",
        "users set 300 --forward +4915112345",
    ] {
        let (code, out) = run(words);
        assert_eq!(code, 0, "{words}: {out}");
    }
    let choices = "name one of 100@a.example, 100@example.com";
    for (words, why) in [
        ("users set 100 --forward 101", choices),
        ("users remove 100", choices),
        ("registrations remove 100", choices),
        ("calls start 100 101", choices),
        ("users add 101@example.com --alias +4930111100", "another tenant has the number"),
        ("users add 101@example.com --alias 004930111100", "another tenant has the number"),
        ("users add 101@example.com --alias 100", "is taken"),
    ] {
        let (code, out) = run(words);
        assert!(code != 0 && out.contains(why), "{words}: {code} {out}");
    }
    assert!(run("users set 100@example.com").1.contains("+4915112345"));
    assert_eq!(registering(&node).register("100", "mistyped", 600), "401");
    let reason = "wrong password for the user 100@example.com";
    sbc_kit::eventually(reason, || run("refusals").1.contains(reason).then_some(()));
    assert_eq!(registering(&node).register("100", "secret", 600), "200");
    assert_eq!(run("users remove 100@example.com").0, 0);
    assert_eq!(node.ctl("registrations list")["total"], 0);
    assert_eq!(run("users add 100@example.com").0, 0);
    assert!(!run("users set 100@example.com").1.contains("+4915112345"));
    // A lost file does not remove its users.
    std::fs::remove_file(node.path("users")).unwrap();
    assert!(run("config reload").1.contains("the users file does not exist"));
    node.stop();
}

/// Each table has more rows than a node puts into a reply, or more than gRPC's usual 4 MB.
#[test]
fn lists_have_the_size_of_their_tables() {
    const ROWS: usize = 10_050;
    // The nodes of all tests have one name, and so one table in the kernel.
    let node = crate::process::Node::start_with("[guard]\nkernel = false");
    add_registrar(&node, "");
    // Nobody reads the log, and the warnings about bans could fill its pipe.
    node.edit(|text| text.replace("level = \"warn\"", "level = \"error\""));
    assert_eq!(node.ctl_text("config reload").0, 0);
    assert_eq!(ctl_with_input(&node, "users add alice", "secret\n").0, 0);
    assert_eq!(registering(&node).register("alice", "secret", 600), "200");
    let alice = node.ctl_text("registrations export").1;
    let md5 = "a".repeat(32);
    let users: Vec<String> = (0..ROWS).map(|n| format!("u{n} example.com md5={md5}\n")).collect();
    std::fs::write(node.path("users"), users.concat()).unwrap();
    assert_eq!(node.ctl_text("config reload").0, 0);
    let phones: String = (0..ROWS).map(|n| alice.replace("alice", &format!("u{n}"))).collect();
    let (code, out) = ctl_with_input(&node, "registrations import -", &phones);
    assert_eq!(code, 0, "{out}");
    // Each ban names its file.
    let file = node.path(&"b".repeat(250));
    let bans: Vec<String> = (0..2 * ROWS).map(|n| format!("2001:db8:{n:x}::/48\n")).collect();
    std::fs::write(&file, bans.concat()).unwrap();
    assert_eq!(node.ctl_text(&format!("bans import {}", file.display())).0, 0);

    for (command, table, rows) in [
        ("users list --limit 0", "users", ROWS),
        ("registrations list u --limit 0", "registrations", ROWS),
        ("bans list --limit 0", "bans", 2 * ROWS),
    ] {
        assert_eq!(node.ctl(command)[table].as_array().unwrap().len(), rows, "{command}");
    }
    node.stop();
}
