//! Rate decks at the limit of a version.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use sbc_tests::can_make_namespaces;

use crate::one::Server;
use crate::versions::answer;

const TRUNK: &str = "[[trunk]]\nname = \"alpha\"\ninterface = \"outside\"\npeers = \"127.0.0.2\"\n";

#[test]
fn a_deck_that_no_version_holds_stays_on_the_nodes_unless_a_version_has_had_it() {
    if !can_make_namespaces("large rate decks") {
        return;
    }
    let server = Server::start(TRUNK);
    std::fs::write(server.node.dir.join("alpha.csv"), "49,0.01\n").expect("the node's deck");
    let priced = format!("{TRUNK}rates.file = \"alpha.csv\"\n");
    let apply = format!("config apply {}", server.file("document.toml", &priced));
    let mut noise = vec![0_u8; 15 << 20];
    StdRng::seed_from_u64(1).fill(&mut noise[..]);
    let enlarge = || std::fs::write(server.dir.path().join("alpha.csv"), &noise).expect("a deck");
    enlarge();
    let notes = server.done(&apply)["notes"].to_string();
    assert!(notes.contains("each node reads its own file"), "{notes}");
    server.file("alpha.csv", "49,0.02\n");
    server.done(&apply);
    enlarge();
    let (is_done, _, said) = answer(&server.node, &apply);
    assert!(!is_done && said.contains("has become too large for a version"), "{said}");
}
