//! A cell joins a fleet and is drained, while calls pass the front.

use sbc_kit::proc::Proc;
use sbc_kit::{PATIENCE, eventually, until};

use super::{COMMAND_WITHIN, Call, Cell, FRONT, Place, Site, fleet_section};

const APPLY: &str = "config apply shared.toml --watch 0";
const RESIDENT: &str = "[[class]]\nname = \"near\"\ncell = \"east\"\n\
    [[trunk]]\nname = \"acme\"\nclass = \"near\"\ninterface = \"outside\"\npeers = \"127.0.1.3\"\n";

/// Makes calls until `is_done`. Each must be answered.
fn load(site: &Site, front: &Cell, mut is_done: impl FnMut() -> bool) {
    until("the command to end", COMMAND_WITHIN, || {
        site.call(front.place.sip, "100").hang_up();
        is_done()
    });
}

fn call_through<'a>(site: &'a Site, front: &Cell, cell: &Cell) -> Call<'a> {
    eventually("a call through the cell", || {
        let call = site.call(front.place.sip, "100");
        if site.has_passed(cell) {
            return Some(call);
        }
        call.hang_up();
        None
    })
}

#[test]
fn a_cell_is_added_and_drained_under_load_without_a_failed_call() {
    let site = Site::new();
    let spawn =
        |words| Proc::spawn(&mut site.sbcctl("fleet.toml", words), site.dir.path(), "sbcctl");
    let [front, east, west] = [FRONT, "east", "west"].map(Place::new);
    site.write_document(&fleet_section(front, &[(east, "")]));
    let [front, east] = site.start([(front, ""), (east, "")]);
    let numbers = ["numbers set +4930111 --to pbx", "numbers set +4930222 --to pbx"];
    numbers.iter().for_each(|set| site.expect(set, 0, "[front]"));

    let both = fleet_section(front.place, &[(east.place, ""), (west, "")]);
    site.write_document(&both);
    let [west] = site.start([(west, "")]);
    for set in numbers {
        site.expect(APPLY, 1, "the new cell west does not have the numbers of front");
        site.expect(set, 0, "1 added");
    }
    let mut apply = spawn(APPLY);
    load(&site, &front, || !apply.running());
    assert!(apply.wait(PATIENCE).success(), "{}", apply.output());
    let last = call_through(&site, &front, &west);

    let mut drain = spawn("cell drain west");
    load(&site, &front, || drain.output().contains("calls left"));
    // A change of the configuration does not end the drain. Only a new cell must have all numbers.
    front.order("numbers set +4930333 --to pbx");
    site.write_document(&format!("{RESIDENT}{both}"));
    site.expect(APPLY, 0, "front: version");
    for _ in 0..12 {
        site.call(front.place.sip, "100").hang_up();
        assert!(site.has_passed(&east));
    }
    site.expect("cell drain east", 1, "no other cell takes calls");
    assert!(drain.running(), "{}", drain.output());
    last.hang_up();
    load(&site, &front, || !drain.running());
    assert!(drain.wait(PATIENCE).success(), "{}", drain.output());
    assert_eq!(site.json("status")["drained"], serde_json::json!(["west"]));
    site.expect("status", 0, " calls in 2 cells");

    site.expect("cell drain north", 1, "the cells are east, west");
    site.expect("cell drain west --undo", 0, "west: running");
    call_through(&site, &front, &west).hang_up();
    site.expect("cell drain east", 1, "because that cell hosts: trunk acme");
}
