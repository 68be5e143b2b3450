//! Sets `SBC_COMMIT`, which `--version` of `sbc-node` and `sbcctl` prints. A build from a source archive
//! takes it from the environment.

use std::path::Path;
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn checked_out_commit() -> Option<String> {
    // An archive may be unpacked inside another repository, whose commit says nothing about these files.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    // One of these changes whenever HEAD moves to another commit, depending on how git stores references.
    let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    for name in ["HEAD", "logs/HEAD", "reftable", &branch] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=9", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=SBC_COMMIT");
    let commit = std::env::var("SBC_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = commit.or_else(checked_out_commit);
    println!("cargo::rustc-env=SBC_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}
