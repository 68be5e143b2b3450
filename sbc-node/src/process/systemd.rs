//! Notifies systemd (sd_notify) that the node is ready, reloading or stopping, and that all shards
//! are running. Does nothing without `NOTIFY_SOCKET` in the environment.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use sbc_runtime::Context;

/// The connection to systemd.
#[derive(Clone)]
pub(super) struct Systemd {
    socket: Option<Arc<(UnixDatagram, SocketAddr)>>,
    /// The interval within which systemd expects a watchdog notification.
    watchdog: Option<Duration>,
}

impl Systemd {
    /// Reads the environment. A socket that cannot be used is logged and ignored.
    pub(super) fn of_environment() -> Systemd {
        let path = std::env::var("NOTIFY_SOCKET").ok();
        let usec = std::env::var("WATCHDOG_USEC").ok();
        // The watchdog may be meant for another process, such as our parent.
        let pid = std::env::var("WATCHDOG_PID").ok();
        let ours = pid.is_none_or(|pid| pid == std::process::id().to_string());
        Systemd::new(path.as_deref(), usec.as_deref().filter(|_| ours))
    }

    fn new(path: Option<&str>, watchdog_usec: Option<&str>) -> Systemd {
        let socket = path.and_then(|path| match open(path) {
            Ok(socket) => Some(Arc::new(socket)),
            Err(error) => {
                tracing::warn!(%error, path, "NOTIFY_SOCKET cannot be used");
                None
            }
        });
        let usec: Option<u64> = watchdog_usec.and_then(|usec| usec.parse().ok());
        let watchdog = usec.filter(|usec| *usec > 0).map(Duration::from_micros);
        Systemd { socket, watchdog }
    }

    fn notify(&self, what: &str) {
        let Some(socket) = &self.socket else { return };
        let (socket, address) = (&socket.0, &socket.1);
        if let Err(error) = socket.send_to_addr(what.as_bytes(), address) {
            tracing::debug!(%error, what, "cannot notify systemd");
        }
    }

    pub(super) fn ready(&self) {
        self.notify("READY=1\nSTATUS=taking calls");
    }

    /// Must be followed by [`Systemd::ready`] when the reload is done.
    pub(super) fn reloading(&self) {
        let now = clock_gettime(ClockId::CLOCK_MONOTONIC).map(Duration::from).unwrap_or_default();
        self.notify(&format!("RELOADING=1\nMONOTONIC_USEC={}", now.as_micros()));
    }

    /// `within` is the longest time that the stop may take.
    pub(super) fn stopping(&self, within: Duration) {
        let usec = within.as_micros();
        self.notify(&format!("STOPPING=1\nSTATUS=waiting for calls\nEXTEND_TIMEOUT_USEC={usec}"));
    }

    /// Notifies the watchdog twice per interval, as long as every shard is running.
    pub(super) async fn feed(self, context: Arc<Context>) {
        let Some(watchdog) = self.watchdog else { return };
        let mut ticks = tokio::time::interval(watchdog / 2);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            match context.shards.stuck().await {
                None => self.notify("WATCHDOG=1"),
                Some(shard) => tracing::error!(shard, "a shard is stuck"),
            }
        }
    }
}

fn open(path: &str) -> io::Result<(UnixDatagram, SocketAddr)> {
    let address = match path.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(path)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    Ok((socket, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(socket: &UnixDatagram) -> String {
        let mut bytes = [0; 512];
        let length = socket.recv(&mut bytes).expect("a datagram");
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    }

    #[test]
    fn notifications_reach_a_path_and_an_abstract_name() {
        let dir = tempfile::tempdir().expect("tempdir");
        let path = dir.path().join("notify");
        let by_path = UnixDatagram::bind(&path).expect("bind");
        let name = format!("sbc-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).expect("name");
        let by_name = UnixDatagram::bind_addr(&address).expect("bind");
        for (socket, place) in
            [(by_path, path.to_string_lossy().into_owned()), (by_name, format!("@{name}"))]
        {
            let systemd = Systemd::new(Some(&place), Some("10000000"));
            assert_eq!(systemd.watchdog, Some(Duration::from_secs(10)));
            systemd.ready();
            assert_eq!(received(&socket), "READY=1\nSTATUS=taking calls");
            systemd.reloading();
            assert!(received(&socket).starts_with("RELOADING=1\nMONOTONIC_USEC="));
            systemd.stopping(Duration::from_secs(35));
            let message = received(&socket);
            assert!(message.starts_with("STOPPING=1\n"), "{message}");
            assert!(message.ends_with("EXTEND_TIMEOUT_USEC=35000000"), "{message}");
        }
    }

    #[test]
    fn a_missing_socket_is_ignored() {
        let without = Systemd::new(None, None);
        assert!(without.socket.is_none() && without.watchdog.is_none());
        without.ready();
        let broken = Systemd::new(Some("/no/such/socket"), Some("x"));
        assert_eq!(broken.watchdog, None);
        broken.ready();
    }
}
