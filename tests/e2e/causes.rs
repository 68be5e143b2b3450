//! Twenty faults are played against three running nodes, and history has to name the cause of each.

mod faults;
pub(crate) mod party;
pub(crate) mod site;

use sbc_tests::can_make_namespaces;

pub(crate) use site::{Fault, Site};

/// The faults whose cause history names wrongly or not at all, with what it says.
fn misnamed(site: &Site, faults: &[Fault]) -> Vec<String> {
    let wrong = faults.iter().filter_map(|fault| {
        let (kind, text) = site.finding(fault);
        let is_right = kind == fault.kind && text.contains(fault.says);
        (!is_right).then(|| format!("{}: {kind}: {text}", fault.name))
    });
    wrong.collect()
}

#[test]
fn twenty_faults_have_their_cause_named_also_after_a_failover() {
    if !can_make_namespaces("causes of faults") {
        return;
    }
    let mut site = Site::start();
    let before = site.plant();
    assert_eq!(before.len(), 20);
    assert_eq!(misnamed(&site, &before), [""; 0]);

    // The node that has seen all this dies, and the faults happen again at the one that takes over.
    let holder = site.three.holder();
    site.three.node(holder).wait_copied();
    site.three.kill(holder);
    site.three.survivor(holder);
    assert_eq!(misnamed(&site, &before), [""; 0], "the calls of the dead node");
    let after = site.plant();
    assert_eq!(misnamed(&site, &after), [""; 0], "the calls of its heir");
}
