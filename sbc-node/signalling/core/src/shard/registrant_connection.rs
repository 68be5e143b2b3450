//! The flow of a registration, by which the registrar sends calls (RFC 5626 §4.3). If a connection breaks,
//! the registration is made again over a new one. Over UDP, keepalives hold the binding of a NAT.

use std::time::Duration;

use sbc_base::backoff::Backoff;

use super::{Entry, Phase, Registrant, SPREAD};
use crate::contract::Destination;
use crate::net::{Flow, Target};
use crate::routing::RegistrationState;
use crate::servers::Server;
use crate::shard::own_requests::OwnCx;

/// The longest pause after the first loss of the connection. Each further loss doubles it.
const PAUSE: Duration = Duration::from_secs(1);
/// If a connection lasted this long, its loss is not a repeated failure: the back-off starts again
/// at [`PAUSE`].
const LASTING: Duration = Duration::from_secs(120);

impl Entry {
    /// The registrar that gets keepalives, and the time between two. The edge sends those of a connection.
    pub(super) fn keepalive(&self) -> Option<(Target, Duration)> {
        let held = self.held.as_ref().filter(|held| !held.target.transport.is_reliable())?;
        Some((held.target, self.config.keepalive?))
    }
}

impl Registrant {
    pub(super) fn keep_alive(&self, cx: &mut OwnCx<'_>, index: usize) {
        let Some(entry) = self.entries.get(index) else { return };
        let Some((target, _)) = entry.keepalive() else { return };
        let dest = Destination::Target { interface: entry.trunk.config.interface, target };
        cx.txn.ping(dest);
    }

    /// Handles a closed connection.
    pub(crate) fn conn_closed(&mut self, cx: &mut OwnCx<'_>, flow: &Flow) {
        let server = Server::at(&Destination::Flow(*flow));
        let mut cut = Vec::new();
        for index in self.configured() {
            let Some(entry) = self.entries.get_mut(index) else { continue };
            let interface = entry.trunk.config.interface;
            let Some(held) = &mut entry.held else { continue };
            if held.cut || Server::new(interface, &held.target) != server {
                continue;
            }
            held.cut = true;
            let lasted = cx.now.saturating_duration_since(held.since);
            entry.breaks = if lasted >= LASTING { 0 } else { entry.breaks.saturating_add(1) };
            cut.push(index);
        }
        let spread = SPREAD.saturating_mul(u32::try_from(cut.len()).unwrap_or(u32::MAX));
        for index in cut {
            let Some(entry) = self.entries.get(index) else { continue };
            // A request that is under way fails or succeeds by itself.
            let waits = matches!(entry.phase, Phase::Waiting { .. });
            let pause = Backoff::new(PAUSE, entry.config.retry_max.max(PAUSE)).nth(entry.breaks);
            self.report(index, RegistrationState::Trying, None);
            if waits {
                // Wait between half and all of the pause, as in the back-off between rounds.
                let jitter = cx.random_below(pause / 2) + cx.random_below(spread);
                self.wait(cx, index, pause / 2 + jitter);
            }
        }
    }
}
