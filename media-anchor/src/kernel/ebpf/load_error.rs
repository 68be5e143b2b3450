//! Explains why an eBPF program cannot be loaded.

use std::error::Error;

use aya::programs::ProgramError;
use nix::errno::Errno;

/// The number of lines that are logged from the end of the verifier's output.
const LOGGED_LINES: usize = 20;
/// Maximum number of characters of a reason in the status.
const REASON_MAX: usize = 300;

const CAP_SYS_ADMIN: u32 = 21;
const CAP_PERFMON: u32 = 38;

/// The reason why a program cannot be used, as shown in the status.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("its object lacks a program or a map")]
    Incomplete,
    #[error("not permitted (it needs CAP_BPF, CAP_PERFMON and CAP_NET_ADMIN)")]
    Permission,
    #[error("the kernel's verifier rejects it without CAP_PERFMON")]
    NoPerfmon,
    #[error("the kernel's verifier rejects {program}: {reason}")]
    Rejected { program: &'static str, reason: String },
    #[error("{0}")]
    Refused(String),
}

/// Converts the error of loading `program` into the kernel, and logs the end of the verifier's output.
pub(crate) fn rejected(program: &'static str, error: &ProgramError) -> LoadError {
    let ProgramError::LoadError { verifier_log, .. } = error else { return refused(error) };
    let output = verifier_log.to_string();
    let Some(reason) = reason_in(&output) else { return refused(error) };
    // Without this capability the verifier applies stricter rules, which the programs do not meet.
    if lacks_perfmon() {
        return LoadError::NoPerfmon;
    }
    let lines: Vec<&str> = output.lines().collect();
    let verifier = lines[lines.len().saturating_sub(LOGGED_LINES)..].join(" | ");
    tracing::warn!(program, verifier, "the kernel's verifier rejects an eBPF program");
    LoadError::Rejected { program, reason: reason.chars().take(REASON_MAX).collect() }
}

/// The verifier lists the instructions that it has checked, then its complaint, then statistics.
fn reason_in(output: &str) -> Option<&str> {
    let statistics = ["processed ", "verification time ", "stack depth "];
    let is_statistics = |line: &str| statistics.iter().any(|start| line.starts_with(start));
    output.lines().take_while(|line| !is_statistics(line)).filter(|line| !line.is_empty()).last()
}

/// Whether the calling thread has neither CAP_PERFMON nor CAP_SYS_ADMIN, which includes it.
fn lacks_perfmon() -> bool {
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    effective.is_some_and(|bits| bits & (1 << CAP_PERFMON | 1 << CAP_SYS_ADMIN) == 0)
}

/// Converts any other error of the loader or the kernel.
pub(crate) fn refused(error: &(dyn Error + 'static)) -> LoadError {
    if errno_of(error) == Some(Errno::EPERM) {
        return LoadError::Permission;
    }
    let texts: Vec<String> = causes(error).map(ToString::to_string).collect();
    LoadError::Refused(texts.join(": ").chars().take(REASON_MAX).collect())
}

/// The errno of the kernel error that caused `error`, if any.
pub(super) fn errno_of(error: &(dyn Error + 'static)) -> Option<Errno> {
    let raw =
        causes(error).find_map(|cause| cause.downcast_ref::<std::io::Error>()?.raw_os_error());
    raw.map(Errno::from_raw)
}

fn causes<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

#[cfg(test)]
mod tests {
    use aya::programs::SchedClassifier;

    use super::super::backend::{Ebpf, OBJECT, PROGRAM};
    use super::*;

    #[test]
    fn a_rejection_is_reported_with_the_complaint_at_the_end_of_the_verifiers_output() {
        if let Err(error) = Ebpf::open(16) {
            return sbc_skip::skip("rejection of an eBPF program", &error.to_string());
        }
        // Reserve 64 bytes instead of 192 for the smallest record, so that the copy overruns it.
        let mut object = OBJECT.to_vec();
        for instruction in object.as_chunks_mut::<8>().0 {
            const SET_R2_TO_192: [u8; 8] = [0xb7, 2, 0, 0, 192, 0, 0, 0];
            if *instruction == SET_R2_TO_192 {
                instruction[4] = 64;
            }
        }
        let mut ebpf = aya::Ebpf::load(&object).unwrap();
        let program: &mut SchedClassifier = ebpf.program_mut(PROGRAM).unwrap().try_into().unwrap();
        let error = rejected(PROGRAM, &program.load().unwrap_err()).to_string();
        assert!(error.starts_with("the kernel's verifier rejects sbc_relay: "), "{error}");
        assert!(error.contains("R3 ") && error.contains(" memory"), "{error}");
    }
}
