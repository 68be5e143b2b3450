//! Priorities of threads. Leases and floating addresses must not wait for a processor while
//! thousands of phones register, so the threads that keep them run before the others.

use nix::libc;

/// The nice value of threads that nothing may delay.
const FIRST: libc::c_int = -15;
/// The nice value of background threads. They still get a quarter of a processor when they compete
/// with a busy thread.
const LAST: libc::c_int = 5;

/// Lets the present thread run before the other threads of the process. Without the privilege
/// (`CAP_SYS_NICE` or a limit such as systemd's `LimitNICE=`) it keeps its priority. Returns
/// whether it has a higher one now.
pub fn raise_priority() -> bool {
    set_nice(FIRST)
}

/// Lets the other threads of the process run before the present one. This needs no privilege.
pub fn lower_priority() {
    set_nice(LAST);
}

/// Gives the present thread the priority of the process again, for work that may wait. Threads
/// inherit the priority of the thread that starts them.
pub(crate) fn usual_priority() {
    let process = std::process::id();
    // SAFETY: the call takes and returns numbers.
    let nice = unsafe { libc::getpriority(libc::PRIO_PROCESS, process) };
    set_nice(nice);
}

fn set_nice(nice: libc::c_int) -> bool {
    // On Linux the nice value is per thread, and 0 means the calling thread.
    // SAFETY: the call takes and returns numbers.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) == 0 }
}
