//! The guardian's process, `sbc-node guardian`. It has one thread, and none of the node's descriptors
//! except standard error.

use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use nix::sys::signal::{SigSet, Signal};
use sbc_cluster::{Cluster, NodeId};
use sbc_edge::floating::{Placed, remove_all};
use sbc_proto::cluster::v1::DeathNotice;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::mandate;
use super::orders::{Charge, Order, Report};
use super::vitals::Vitals;
use crate::process::privilege;

/// The interval at which the guardian looks at the node.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The seconds after which the kernel ends a guardian that has begun to act, or has lost its orders.
const ENDS_WITHIN_S: u32 = 3;

/// Watches the parent process, whose cluster node has the directory `data`, and acts when it dies.
///
/// # Errors
/// If the other nodes get no notice, and so have to wait for the hand-over delay.
pub fn watch(data: &Path) -> anyhow::Result<()> {
    detach().context("guardian")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(serve(data));
    // The look-up of a member's name may still block a thread.
    runtime.shutdown_background();
    result.context("guardian")
}

/// Escapes from what ends the node: signals to its group, its name or its service, and a lack of memory.
fn detach() -> io::Result<()> {
    nix::sys::prctl::set_name(c"sbc-guardian")?;
    let signals = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT];
    SigSet::from_iter(signals).thread_set_mask()?;
    nix::unistd::setsid()?;
    privilege::raise()?;
    sbc_cluster::raise_priority();
    // Without the privilege it keeps the node's adjustment, and is still the smaller process.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    Ok(())
}

async fn serve(data: &Path) -> anyhow::Result<()> {
    let socket = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.set_nonblocking(true)?;
    let mut orders = BufReader::new(UnixStream::from_std(socket)?).lines();
    let Ok(Some(first)) = orders.next_line().await else { return Ok(()) };
    let charge: Charge = serde_json::from_str(&first)?;
    let vitals = Vitals::open(charge.pid, &charge.thread);
    // This says that the guardian is ready. The node may be dead already.
    let _ = orders.get_mut().write_all(b"\n").await;
    let report = wait_for_death(orders, &vitals).await?;
    nix::unistd::alarm::set(ENDS_WITHIN_S);
    match report {
        Some(report) => act(data, charge, report).await,
        None => Ok(()),
    }
}

/// Returns the node's last report.
async fn wait_for_death(
    mut orders: Lines<BufReader<UnixStream>>,
    vitals: &Vitals,
) -> anyhow::Result<Option<Report>> {
    let mut report = None;
    loop {
        match timeout(LOOK_EVERY, orders.next_line()).await {
            Ok(Ok(Some(line))) => match serde_json::from_str(&line)? {
                Order::Report(next) => report = next,
                Order::Ended => return Ok(report),
            },
            Ok(Ok(None) | Err(_)) => break,
            Err(_) if vitals.is_dead() => return Ok(report),
            Err(_) => {}
        }
    }
    nix::unistd::alarm::set(ENDS_WITHIN_S);
    while !vitals.is_dead() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(report)
}

async fn act(data: &Path, charge: Charge, report: Report) -> anyhow::Result<()> {
    let addresses: Vec<Placed> =
        charge.addresses.into_iter().map(|(address, device)| Placed { address, device }).collect();
    let Some(mandate) = mandate::take(data, charge.token)? else { return Ok(()) };
    remove_all(&addresses).await?;
    drop(mandate);
    let Report { node, boot, term, led, members } = report;
    let removed = addresses.iter().map(|placed| placed.address.to_string()).collect();
    let notice = DeathNotice { node, boot, term, led, removed };
    let members: Vec<_> = members.into_iter().map(|(id, address)| (NodeId(id), address)).collect();
    Cluster::report_death(data, &notice, &members).await?;
    Ok(())
}
