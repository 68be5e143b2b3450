//! Finds programs, and runs them to their end.

use std::ffi::OsStr;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// A binary of the workspace, built for the same profile as the running test.
pub fn binary(name: &str) -> PathBuf {
    if let Some(dir) = std::env::var_os("SBC_BIN") {
        return Path::new(&dir).join(name);
    }
    // Cargo puts a test into `PROFILE/build/PACKAGE/HASH/out`, and a binary into `PROFILE`.
    let test = std::env::current_exe().expect("current exe");
    let build = test.ancestors().find(|dir| dir.ends_with("build")).expect("build directory");
    let path = build.with_file_name(name);
    assert!(path.exists(), "{} is not built: cargo build --workspace", path.display());
    path
}

/// A command for a program in a network namespace. `ip` execs it, so the process is the program's.
pub fn in_namespace(ns: &str, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", ns]).arg(program);
    command
}

pub fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok()
}

/// Runs a command, whatever its exit code.
#[track_caller]
pub fn try_run(command: &mut Command) -> Output {
    command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Runs a command, whatever its exit code; returns its standard output.
#[track_caller]
pub fn stdout(command: &mut Command) -> String {
    String::from_utf8_lossy(&try_run(command).stdout).into_owned()
}

/// Runs a command that must succeed; returns its standard output.
#[track_caller]
pub fn run(command: &mut Command) -> String {
    let out = try_run(command);
    assert!(out.status.success(), "{command:?}: {}\n{}", out.status, text(&out));
    String::from_utf8_lossy(&out.stdout).into_owned()
}

/// Runs a command with `input` on its standard input; returns its exit code and [`text`].
#[track_caller]
pub fn with_input(command: &mut Command, input: &str) -> (i32, String) {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    // The command may have failed without reading its input.
    drop(child.stdin.take().expect("its input").write_all(input.as_bytes()));
    let out = child.wait_with_output().expect("its end");
    (out.status.code().expect("an exit code"), text(&out))
}

/// The exit code, standard output and standard error of a command.
#[track_caller]
pub fn outcome(command: &mut Command) -> (i32, String, String) {
    let out = try_run(command);
    let [stdout, stderr] =
        [out.stdout, out.stderr].map(|bytes| String::from_utf8(bytes).expect("UTF-8"));
    (out.status.code().expect("an exit code"), stdout, stderr)
}

/// Standard output, and then standard error.
pub fn text(out: &Output) -> String {
    String::from_utf8_lossy(&[&out.stdout[..], &out.stderr].concat()).into_owned()
}
