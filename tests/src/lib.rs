//! The harness of the end-to-end tests: network namespaces, real nodes, real peers and captures.
//!
//! Traffic stays inside a test's namespaces, which are removed with the test. The harness uses the
//! SBC only from outside: through its configuration file, its sockets, its gRPC API and `sbcctl`.

pub mod agent;
pub mod authority;
pub mod baresip;
pub mod bed;
pub mod bots;
pub mod capture;
pub mod fake_cloud;
pub mod fleet;
pub mod groups;
pub mod load;
pub mod machine;
pub mod mmdb;
pub mod net;
pub mod probe;
pub mod ringing;
pub mod rtp;
pub mod rtpengine;
pub mod signing;
pub mod sipp;
pub mod slow;
pub mod stripped;
pub mod three;
pub mod usage;
pub mod witness;

pub use sbc_kit::command::binary;
pub use sbc_kit::{node, proc, wait_for};
pub use sbc_skip::skip;

/// Whether network namespaces can be made. If not, records the test as skipped.
pub fn can_make_namespaces(test: &str) -> bool {
    if nix::unistd::geteuid().is_root() {
        return true;
    }
    skip(test, "no network namespaces here (not root, or user namespaces are off)");
    false
}

/// The root of the source tree.
pub fn root() -> std::path::PathBuf {
    std::path::Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("workspace").to_path_buf()
}
