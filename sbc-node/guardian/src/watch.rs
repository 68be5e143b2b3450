//! The guardian's process, `sbc-node guardian`. It has one thread, and none of the node's descriptors
//! except standard error.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal};
use sbc_cluster::{Cluster, NodeId};
use sbc_edge::floating::{Placed, remove_all};
use sbc_proto::cluster::v1::DeathNotice;

use crate::commands::{Charge, GuardianCommand, Report};
use crate::mandate;
use crate::vitals::Vitals;

/// The interval at which the guardian looks at the node.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The seconds after which the kernel ends a guardian that has begun to act, or has lost its commands.
const ENDS_WITHIN_S: u32 = 3;
/// The longest wait for the kernel to close the sockets of a dead node. A core dump may take longer.
const CLOSED_WITHIN: Duration = Duration::from_millis(500);

/// Watches the parent process, whose cluster node has the directory `data`, and acts when it dies.
///
/// # Errors
/// If the other nodes get no notice, and so have to wait for the hand-over delay.
pub fn watch(data: &Path) -> anyhow::Result<()> {
    detach()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut commands = BufReader::new(UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?));
    let mut first = String::new();
    if commands.read_line(&mut first)? == 0 {
        return Ok(());
    }
    let charge: Charge = serde_json::from_str(&first)?;
    let vitals = Vitals::open(charge.pid, &charge.thread);
    // This says that the guardian is ready. The node may be dead already.
    let _ = commands.get_mut().write_all(b"\n");
    let Some(report) = wait_for_death(commands, &vitals)? else { return Ok(()) };
    nix::unistd::alarm::set(ENDS_WITHIN_S);
    let result = runtime.block_on(act(data, charge, report, &vitals));
    // The look-up of a member's name may still block a thread.
    runtime.shutdown_background();
    result
}

/// Escapes from what ends the node: signals to its group, its name or its service, and a lack of memory.
fn detach() -> io::Result<()> {
    nix::sys::prctl::set_name(c"sbc-guardian")?;
    let signals = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT];
    SigSet::from_iter(signals).thread_set_mask()?;
    nix::unistd::setsid()?;
    sbc_files::privilege::raise()?;
    sbc_cluster::raise_priority();
    // Without the privilege it keeps the node's adjustment, and is still the smaller process.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    Ok(())
}

/// Returns the node's last report. This loop runs all the time, so it does without a runtime.
fn wait_for_death(
    mut commands: BufReader<UnixStream>,
    vitals: &Vitals,
) -> anyhow::Result<Option<Report>> {
    commands.get_ref().set_read_timeout(Some(LOOK_EVERY))?;
    let mut report = None;
    // A timeout leaves the beginning of a line in here.
    let mut line = Vec::new();
    loop {
        match commands.read_until(b'\n', &mut line) {
            Ok(_) if line.ends_with(b"\n") => {
                match serde_json::from_slice::<GuardianCommand>(&line)? {
                    GuardianCommand::Report(next) => report = next,
                    GuardianCommand::Ended => return Ok(report),
                }
                line.clear();
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if vitals.is_dead() {
                    return Ok(report);
                }
            }
            Ok(_) | Err(_) => break,
        }
    }
    nix::unistd::alarm::set(ENDS_WITHIN_S);
    while !vitals.is_dead() {
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(report)
}

async fn act(data: &Path, charge: Charge, report: Report, vitals: &Vitals) -> anyhow::Result<()> {
    let addresses: Vec<Placed> =
        charge.addresses.into_iter().map(|(address, device)| Placed { address, device }).collect();
    let Some(mandate) = mandate::take(data, charge.token)? else { return Ok(()) };
    // A FIN leaves only while its address is there, and the kernel frees the memory first.
    if charge.is_behind_balancer && vitals.is_dead() {
        let until = Instant::now() + CLOSED_WITHIN;
        while !vitals.has_closed_sockets() && Instant::now() < until {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
    remove_all(&addresses)?;
    drop(mandate);
    let Report { node, boot, term, led, members } = report;
    let removed = addresses.iter().map(|placed| placed.address.to_string()).collect();
    let notice = DeathNotice { node, boot, term, led, removed };
    let members: Vec<_> = members.into_iter().map(|(id, address)| (NodeId(id), address)).collect();
    Cluster::report_death(data, &notice, &members).await?;
    Ok(())
}
