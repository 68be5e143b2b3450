//! Boots the appliance in QEMU, with calls up: `make test-appliance`. It judges behaviour, not speed.
//!
//! `RELEASE` names a folder of `make release`. Without it, the test makes a release of this build, with a
//! key of its own. `ONLY="NAME …"` chooses among the parts. `FORMER` and `FORMER_BIN` select the last
//! release, as in `tests/systemd`.

mod call;
mod cluster;
mod first_call;
mod guest;
mod lab;
mod paths;
mod release;

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use lab::Lab;

/// The time limit for an emulated machine to answer, on a busy host.
const LONG: Duration = Duration::from_secs(300);
/// The time limit for a boot or a shutdown.
const BOOT: Duration = Duration::from_secs(3_600);
const PARTS: [&str; 4] = ["release", "how_to", "console", "paths"];

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

fn selection() -> Vec<String> {
    std::env::var("ONLY").unwrap_or_default().split_whitespace().map(str::to_owned).collect()
}

fn is_selected(part: &str) -> bool {
    let selection = selection();
    selection.is_empty() || selection.iter().any(|name| name == part)
}

/// Shows the progress of the long run.
fn passed(check: &str) {
    println!("{:5} s  ok  {check}", START.elapsed().as_secs());
}

#[test]
fn the_appliance_of_a_release_carries_calls() {
    LazyLock::force(&START);
    let parts = [PARTS, cluster::PARTS].concat();
    for name in selection() {
        assert!(parts.contains(&name.as_str()), "ONLY has {name}, which is none of {parts:?}");
    }
    let given = std::env::var_os("RELEASE").filter(|folder| !folder.is_empty());
    let folder = given.map_or_else(release::build, PathBuf::from);

    // Each part has a network of its own.
    if is_selected("release") {
        release::check(&Lab::new(&folder));
    }
    if is_selected("how_to") {
        first_call::by_cloud_init(&Lab::new(&folder));
    }
    if is_selected("console") {
        first_call::by_console(&Lab::new(&folder));
    }
    if cluster::PARTS.into_iter().any(is_selected) {
        cluster::run(&Lab::new(&folder));
    }
    if is_selected("paths") {
        paths::run(&Lab::new(&folder));
    }
}
