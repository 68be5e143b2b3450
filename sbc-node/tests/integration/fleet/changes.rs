//! `sbcctl --fleet` changes all cells or none, and names each difference that an interruption leaves.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;

use sbc_kit::proc::Proc;
use sbc_kit::{PATIENCE, until};

use super::{COMMAND_WITHIN, Cell, Place, Site, peer};

const APPLY: &str = "config apply shared.toml --watch 0";
const NONE: [&str; 0] = [];
/// The file that ends [`Fault::Hold`].
const RESUMED: &str = "resumed";

fn two_cells() -> (Site, [Cell; 2]) {
    let site = Site::new();
    site.write_document("");
    let cells = site.start([(Place::new("east"), ""), (Place::new("west"), "")]);
    (site, cells)
}

fn trunk(name: &str, more: &str) -> String {
    format!(
        "[[trunk]]\nname = \"{name}\"\ninterface = \"outside\"\npeers = \"{}\"\n{more}\n",
        peer(3)
    )
}

fn have(cells: &[Cell; 2], trunk: &str) -> [bool; 2] {
    cells.each_ref().map(|cell| {
        cell.ctl("trunks list")["trunks"].as_array().unwrap().iter().any(|it| it["name"] == trunk)
    })
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Stall,
    /// The node is lost to the command.
    Close,
    /// The same, when the node has carried the request out.
    LoseReply,
    /// The request waits for [`resume`].
    Hold,
}

/// Passes the bytes of one connection on. The fault meets the first request after `log` has `line`.
fn relay(listener: UnixListener, node: PathBuf, log: PathBuf, line: &'static str, fault: Fault) {
    let (client, _) = listener.accept().unwrap();
    drop(listener);
    let node = UnixStream::connect(node).unwrap();
    let pass = |mut from: &UnixStream, mut to: &UnixStream, is_faulty: bool| {
        let mut bytes = [0; 4_096];
        while let Ok(count @ 1..) = from.read(&mut bytes) {
            if is_faulty && std::fs::read_to_string(&log).is_ok_and(|log| log.contains(line)) {
                match fault {
                    Fault::Stall => continue,
                    Fault::Close | Fault::LoseReply => break,
                    Fault::Hold => {
                        until("resume", COMMAND_WITHIN, || log.with_file_name(RESUMED).exists())
                    }
                }
            }
            if to.write_all(&bytes[..count]).is_err() {
                break;
            }
        }
        drop(to.shutdown(Shutdown::Both));
    };
    std::thread::scope(|scope| {
        scope.spawn(|| pass(&node, &client, fault == Fault::LoseReply));
        pass(&client, &node, fault != Fault::LoseReply);
    });
}

/// Lets a command go on, which must end with `code` and say all of `texts`.
#[track_caller]
fn resume(site: &Site, mut command: Proc, code: i32, texts: &[&str]) {
    std::fs::write(site.path(RESUMED), "").unwrap();
    let ended = command.wait(COMMAND_WITHIN).code();
    std::fs::remove_file(site.path(RESUMED)).unwrap();
    let output = command.output();
    assert!(
        ended == Some(code) && texts.iter().all(|it| output.contains(it)),
        "{ended:?}: {output}"
    );
}

/// Runs a command until it has printed `line`, and kills it before its next request.
fn kill_after(site: &Site, cells: &[Cell; 2], words: &str, line: &'static str) {
    let mut command = relayed(site, cells, words, line, Fault::Stall);
    assert!(command.running(), "{}", command.output());
    command.kill();
}

/// Starts a command, and returns when it has printed `line`. Each cell has a relay as its first node.
fn relayed(site: &Site, cells: &[Cell; 2], words: &str, line: &'static str, fault: Fault) -> Proc {
    let dir = tempfile::tempdir().unwrap();
    let mut file = String::new();
    for cell in cells {
        let (name, socket) = (cell.place.name, dir.path().join(cell.place.name));
        file +=
            &format!("[[cell]]\nname = \"{name}\"\nnodes = [{socket:?}, {:?}]\n", cell.socket());
        let listener = UnixListener::bind(socket).unwrap();
        let (node, log) = (cell.socket(), site.path("killed.log"));
        std::thread::spawn(move || relay(listener, node, log, line, fault));
    }
    std::fs::write(site.path("relayed.toml"), file).unwrap();
    let command = Proc::spawn(&mut site.sbcctl("relayed.toml", words), site.dir.path(), "killed");
    command.wait_output(line, COMMAND_WITHIN);
    command
}

#[test]
fn an_apply_that_is_killed_at_any_stage_leaves_no_difference_unnamed_and_can_be_repeated() {
    let (site, cells) = two_cells();
    let (east, west) = ("east unconfirmed document", "west unconfirmed document");
    // A repetition gives a new deadline to a cell that has only a minute left.
    let stages: [(_, _, _, &[&str]); 4] = [
        ("[west]", "", [false, false], &[]),
        ("east: version", "--confirm-within 1m", [true, false], &["west differs document", east]),
        ("west: version", "", [true, true], &[east, west]),
        (" stays", "", [true, true], &[west]),
    ];
    for (number, (line, options, changed, differences)) in stages.into_iter().enumerate() {
        let name = format!("stage-{number}");
        site.write_document(&trunk(&name, ""));
        kill_after(&site, &cells, &format!("{APPLY} {options}"), line);
        assert_eq!(have(&cells, &name), changed, "{line}");
        assert_eq!(site.differences(), differences, "{line}");
        site.expect(APPLY, 0, "west: version");
        assert_eq!((have(&cells, &name), site.differences()), ([true; 2], Vec::new()), "{line}");
    }

    site.write_document(&trunk("late", ""));
    kill_after(&site, &cells, &format!("{APPLY} --confirm-within 1s"), "east: version");
    until("east to go back", PATIENCE, || have(&cells, "stage-3") == [true; 2]);
    assert_eq!(site.differences(), NONE);

    // The cells have numbered their versions apart by now. An interrupted rollback is completed, and
    // takes back no second change.
    kill_after(&site, &cells, "config rollback", " is active");
    assert_eq!(have(&cells, "stage-2"), [true, false]);
    site.expect("status", 0, "west: its configuration differs from that of east in the document");
    site.expect("config rollback", 0, "nothing to do");
    assert_eq!(have(&cells, "stage-2"), [true; 2]);
    let listed = site.json("config versions");
    let earlier = &listed["cells"][0]["documents"].as_array().unwrap().iter().rev().nth(4).unwrap();
    site.expect(&format!("config rollback {}", earlier["version"]["version"]), 0, "[west]");
    assert_eq!((have(&cells, "stage-1"), site.differences()), ([true; 2], Vec::new()));
    site.expect("config versions", 0, " in force");
    let mut command = relayed(&site, &cells, APPLY, "east: version", Fault::Close);
    assert!(command.wait(COMMAND_WITHIN).success(), "{}", command.output());
    assert_eq!((have(&cells, "late"), site.differences()), ([true; 2], Vec::new()));
    site.expect(
        "config rollback 99",
        1,
        "east, whose numbers count for the fleet, keeps no version 99",
    );
}

#[test]
fn a_refusal_an_alarm_or_a_silent_cell_leaves_all_cells_as_they_were() {
    let (site, mut cells) = two_cells();
    let account = |password| {
        format!("credentials = {{ realm = \"x\", username = \"sbc\", password = \"{password}\" }}")
    };
    std::fs::write(cells[0].dir.join("secret"), "one").unwrap();
    site.write_document(&trunk("acme", &account("${file:secret}")));
    site.expect("config plan shared.toml", 1, "west: refused by n1");
    let states = site.json(APPLY)["cells"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["state"].clone())
        .collect::<Vec<_>>();
    assert_eq!(states, ["planned", "refused"]);
    assert_eq!(have(&cells, "acme"), [false; 2]);

    site.write_document(&trunk("acme", &account("one")));
    site.expect(APPLY, 0, "west: version 2 stays");
    let document = std::fs::read_to_string(site.path("shared.toml")).unwrap();
    site.write_document(&trunk(
        "unplugged",
        "probe = { interval = \"1s\", timeout = \"200ms\", down-after = 1 }",
    ));
    site.expect(
        "config apply shared.toml --watch 1m",
        1,
        "east: new alarm on n1: trunk unplugged: all peers are down",
    );
    assert_eq!((have(&cells, "unplugged"), site.differences()), ([false; 2], Vec::new()));
    assert_eq!(cells[1].ctl("status")["config_version"], 2);
    // The change that went back is not the last one, and neither is its way back.
    let undone = site.json("config rollback --dry-run");
    assert!(!undone.to_string().contains("unplugged"), "{undone}");

    // No export would show this difference.
    std::fs::write(site.path("first.toml"), &document).unwrap();
    std::fs::write(site.path("other.toml"), document.replace("\"one\"", "\"two\"")).unwrap();
    cells[1].order(&format!("config apply {}", site.path("other.toml").display()));
    assert_eq!(site.differences(), ["west differs document"]);
    site.expect("config apply first.toml --watch 0", 0, "no changes: version 4 stays active");
    site.expect(
        "config rollback",
        1,
        "east: it would not return to the same configuration as west",
    );

    site.expect("config apply shared.toml --watch 1s --accept-alarms", 0, " stays");
    site.expect(
        "config apply shared.toml --confirm-within 20s",
        1,
        "--watch takes 20 s for all cells",
    );

    cells[1].node.proc.kill();
    site.write_document("");
    site.expect(APPLY, 3, "nothing has changed");
    site.expect("status", 3, "no answer from west");
    site.expect("calls list", 3, "0 of 0 calls");
    assert!(cells[0].ctl_text("trunks list").1.contains("unplugged"));
}

#[test]
fn provisioning_reaches_all_cells_and_is_completed_by_a_repetition() {
    let (site, cells) = two_cells();
    let set = format!("trunks set acme interface=outside peers={}", peer(3));
    site.expect(&format!("{set} --dry-run"), 0, "1 added (dry run");
    kill_after(&site, &cells, &set, "1 added");
    assert_eq!(site.differences(), ["west lacks provisioned"]);
    site.expect("numbers set +4930111 --to acme", 1, "nothing has changed");
    site.expect(&set, 0, "1 unchanged");

    std::fs::write(site.path("numbers.csv"), "number,to\n+4930111,acme\n+4930222,acme\n").unwrap();
    site.expect("numbers import numbers.csv", 0, "2 added");
    kill_after(&site, &cells, "numbers remove +4930111", "1 removed");
    assert_eq!(site.differences(), ["west differs numbers"]);
    site.expect("numbers remove +4930111 +4930222", 1, "nothing has changed");
    site.expect("numbers remove +4930111", 0, "nothing to do");
    site.expect("numbers remove +4930111", 1, "+4930111");
    site.expect("callers block +4940666", 0, "1 added");
    assert_eq!(site.differences(), NONE);

    site.expect("config rollback", 0, "+4940666: removed");
    site.expect("config rollback", 0, "+4930111: back to acme");
    for cell in &cells {
        assert_eq!(
            [&cell.ctl("numbers list")["total"], &cell.ctl("callers list")["total"]],
            [2, 0]
        );
    }
    site.expect("numbers list", 1, "leave out --fleet");

    // A portal changes east while a rollout is under way. A rollback passes over that, in both kinds.
    site.write_document("# changed\n");
    for (number, words) in ["callers block +4940777", APPLY].into_iter().enumerate() {
        let line = if words == APPLY { " stays" } else { "1 added" };
        kill_after(&site, &cells, words, line);
        cells[0].order(&format!("numbers set +493055{number} --to acme"));
        if words == APPLY {
            cells[1].order("config rollback");
        }
        site.expect(words, 0, line);
        site.expect("config rollback", 0, "[east]");
        assert_eq!(site.differences(), ["west differs numbers"], "{words}");
    }

    // Without a front, the nodes of a drained cell refuse new calls.
    let call = site.call(cells[1].place.sip, "100");
    site.expect("calls list", 0, "1 of 1 calls");
    site.expect("cell drain west --timeout 1s", 1, "1 calls left");
    site.expect("cell drain east", 1, "no other cell takes calls");
    call.hang_up();
    site.expect("cell drain west --undo", 0, "west: running");
    site.call(cells[1].place.sip, "100").hang_up();
}

#[test]
fn a_change_that_meets_another_or_loses_a_node_says_what_each_cell_keeps() {
    let (site, mut cells) = two_cells();
    let apply_in = |cell: &Cell, file: &str| {
        cell.order(&format!("config apply {}", site.path(file).display()))
    };
    let write_mend = |name: &str| {
        let text = format!("{}{}", site.routing, trunk(name, ""));
        std::fs::write(site.path("mend.toml"), text).unwrap();
    };
    let overtaken = "west: somebody else has changed its shared configuration since the plan";

    // A second command cannot enter a rollout. A colleague's change of a later cell stops it, and stays.
    site.write_document(&trunk("new", ""));
    write_mend("first-mend");
    let command = relayed(&site, &cells, APPLY, "east: version", Fault::Hold);
    site.expect("config apply mend.toml --watch 0", 1, "nothing has changed");
    apply_in(&cells[1], "mend.toml");
    resume(&site, command, 1, &[overtaken, "east: rolled back", "no cell keeps the change"]);
    assert_eq!([have(&cells, "new"), have(&cells, "first-mend")], [[false; 2], [false, true]]);

    // An earlier run has left the document in east.
    apply_in(&cells[0], "shared.toml");
    write_mend("second-mend");
    let command = relayed(&site, &cells, APPLY, "[west]", Fault::Hold);
    apply_in(&cells[1], "mend.toml");
    resume(&site, command, 1, &[overtaken, "the new configuration stays active in east"]);

    // The deadline has five minutes, and half a minute for each cell.
    let began_ms = sbc_files::time::unix_ms();
    let deadline_ms = site.json(APPLY)["cells"][1]["reply"]["confirm_by_ms"].as_u64().unwrap();
    assert!(deadline_ms >= began_ms + 360_000, "{began_ms}, {deadline_ms}");

    // West has got the same number by another change, as a restored cell has.
    let totals =
        |cells: &[Cell; 2]| cells.each_ref().map(|it| it.ctl("numbers list")["total"].clone());
    std::fs::write(site.path("numbers.csv"), "number,to\n+4930111,new\n+4930222,new\n").unwrap();
    cells[1].order(&format!("numbers import {}", site.path("numbers.csv").display()));
    cells[0].order("numbers set +4930111 --to new");
    cells[0].order("numbers set +4930222 --to new");
    site.expect("config rollback", 1, "the cells now differ in the numbers");
    site.expect("numbers set +4930222 --to new", 0, "1 added");

    // A lost reply must not lead to a second rollback.
    site.expect("numbers set +4930333 --to new", 0, "[west]");
    let command = relayed(&site, &cells, "config rollback", "[east]", Fault::LoseReply);
    resume(&site, command, 0, &["[west]"]);
    assert_eq!(totals(&cells), [2, 2]);
    site.expect("numbers set +4930333 --to new", 0, "[west]");
    let command = relayed(&site, &cells, "config rollback", "[east]", Fault::Hold);
    cells[1].node.proc.kill();
    resume(&site, command, 1, &["the rollback has stopped there"]);
}
