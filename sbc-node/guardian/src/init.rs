//! The first process of a container. When it ends, the kernel kills all others, so a node in its place
//! would take its guardian with it. It therefore runs the node as a child, passes signals and the exit
//! code on, and waits for the guardian.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// The time that the guardian has after the node's end.
const GUARDIAN_TIME: Duration = Duration::from_millis(1_200);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Runs the node as a child, if this is the first process and the node belongs to a cluster. `None` if
/// the caller must run it. Must be called before any thread is started.
pub fn run_as_child(has_cluster: impl FnOnce() -> bool) -> Option<ExitCode> {
    if std::process::id() != 1 || !has_cluster() {
        return None;
    }
    // The first process gets only signals that it handles or blocks.
    let signals =
        SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGCHLD]);
    signals.thread_block().ok()?;
    let Ok(node) = spawn(signals) else {
        // The node's status then says that it has no guardian.
        let _ = signals.thread_unblock();
        return None;
    };
    // The name only helps to tell the processes apart.
    let _ = nix::sys::prctl::set_name(c"sbc-init");
    let code = supervise(node, &signals);
    wait_for_orphans();
    Some(ExitCode::from(code))
}

fn spawn(blocked: SigSet) -> io::Result<Pid> {
    let mut command = Command::new(std::env::current_exe()?);
    // In this process's group the node would get a terminal's Ctrl-C twice, and stop without a drain.
    command.args(std::env::args_os().skip(1)).process_group(0);
    // SAFETY: changing the signal mask is safe between fork and exec.
    unsafe { command.pre_exec(move || Ok(blocked.thread_unblock()?)) };
    Ok(Pid::from_raw(command.spawn()?.id().cast_signed()))
}

/// Returns the node's exit code, or 128 plus the signal that killed it, as a shell does.
fn supervise(node: Pid, signals: &SigSet) -> u8 {
    loop {
        let code = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, code)) if pid == node => code,
            Ok(WaitStatus::Signaled(pid, signal, _)) if pid == node => 128 + signal as i32,
            Ok(WaitStatus::StillAlive) => {
                forward_next(node, signals);
                continue;
            }
            // An orphan has ended.
            Ok(_) => continue,
            Err(_) => 1,
        };
        return u8::try_from(code).unwrap_or(u8::MAX);
    }
}

fn forward_next(node: Pid, signals: &SigSet) {
    if let Ok(signal) = signals.wait()
        && signal != Signal::SIGCHLD
    {
        // The node may just have ended.
        let _ = kill(node, signal);
    }
}

fn wait_for_orphans() {
    let until = Instant::now() + GUARDIAN_TIME;
    while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok() && Instant::now() < until {
        std::thread::sleep(LOOK_EVERY);
    }
}
