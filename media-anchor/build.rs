//! Compiles the eBPF programs with clang: the TC programs of the kernel relay, and the program that
//! steers media ports to relay threads.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const SOURCES: [&str; 3] =
    ["src/kernel/ebpf/relay.bpf.c", "src/kernel/ebpf/intake.bpf.c", "src/steer/steer.bpf.c"];

fn main() -> ExitCode {
    println!("cargo::rerun-if-env-changed=CLANG");
    println!("cargo::rerun-if-changed=src/kernel/ebpf/common.bpf.h");
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("set by cargo"));
    for source in SOURCES.map(Path::new) {
        println!("cargo::rerun-if-changed={}", source.display());
        let object = out.join(source.with_extension("o").file_name().expect("a file"));
        if let Err(why) = compile(source, &object) {
            eprintln!("{} cannot be compiled: {why}", source.display());
            eprintln!("It needs clang, libbpf's headers and those of the kernel.");
            eprintln!("`make build-deps` installs them, and CLANG names another compiler.");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn compile(source: &Path, object: &Path) -> Result<(), String> {
    let clang = std::env::var_os("CLANG").unwrap_or_else(|| "clang".into());
    let arch = std::env::var("CARGO_CFG_TARGET_ARCH").unwrap_or_default();
    let output = Command::new(&clang)
        .args(["-O2", "-g", "-target", "bpf", "-Wall", "-Wextra", "-Werror"])
        // Debian keeps <asm/types.h> in a directory per architecture, which clang does not search
        // for BPF.
        .arg(format!("-I/usr/include/{arch}-linux-gnu"))
        .arg("-c")
        .arg(source)
        .arg("-o")
        .arg(object)
        .output()
        .map_err(|error| format!("{}: {error}", clang.display()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).into_owned())
}
