//! Carries out the machine's commands on the network devices.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::Future;
use std::net::IpAddr;
use std::time::Instant;

use sbc_cluster::Handle;
use sbc_edge::cluster::config::ClusterConfig;
use sbc_edge::floating::{
    Claims, Floating, FloatingError, Gateway, GatewayProbe, Mac, Permit, Placed, Probe,
};

use super::addresses::lifetime;
use super::carriers::Carriers;
use super::contract::{DeviceCommand, DeviceReport, Link};

/// The unanswered requests after which the probe of a gateway is opened again, because its device may
/// have been replaced or have got another address.
const REOPEN_AFTER_MISSES: u32 = 3;

/// The devices of the floating addresses.
pub trait Devices {
    fn execute(&mut self, command: DeviceCommand) -> impl Future<Output = DeviceReport>;
    fn link(&self, device: &str) -> Link;
    /// Asks for an address on its device. Returns the machine that has answered since the last call.
    fn probe(&mut self, placed: &Placed) -> Option<Mac>;
    fn end_probe(&mut self, address: IpAddr);
    /// Listens on the device of an address. Returns a machine that has claimed it since the last call.
    fn read_claims(&mut self, placed: &Placed) -> Option<Mac>;
    fn end_claims(&mut self, address: IpAddr);
    /// Sends a request to a gateway. Returns whether it has answered the previous one.
    fn ask_gateway(&mut self, gateway: &Gateway) -> bool;
}

/// The devices of this machine's kernel.
#[derive(Default)]
pub struct KernelDevices {
    /// `None` on a node without floating addresses, which needs no privileges and gets no commands.
    floating: Option<Floating>,
    probes: BTreeMap<IpAddr, Probe>,
    /// `None` for a device without neighbours.
    claims: BTreeMap<IpAddr, Option<Claims>>,
    carriers: Carriers,
    /// Each with the number of its latest requests that were not answered.
    gateways: BTreeMap<Gateway, (GatewayProbe, u32)>,
    floating_addresses: Vec<IpAddr>,
}

impl KernelDevices {
    /// # Errors
    /// If netlink cannot be opened although addresses are to float.
    pub fn open(
        config: &ClusterConfig,
        cluster: Handle,
        permit: Option<Permit>,
    ) -> Result<KernelDevices, FloatingError> {
        if config.addresses.is_empty() {
            return Ok(KernelDevices::default());
        }
        let mut floating =
            Floating::new(lifetime(config.timing.handover).seconds, move || cluster.lease_valid())?;
        if let Some(permit) = permit {
            floating.fence(permit);
        }
        let floating_addresses = config.addresses.iter().map(|it| it.address).collect();
        Ok(KernelDevices {
            floating: Some(floating),
            floating_addresses,
            ..KernelDevices::default()
        })
    }
}

impl Devices for KernelDevices {
    async fn execute(&mut self, command: DeviceCommand) -> DeviceReport {
        let mut report = DeviceReport::default();
        let Some(floating) = &mut self.floating else { return report };
        let address = |placed: &Placed| placed.address;
        match command {
            DeviceCommand::Permit(until) => floating.permit(until),
            DeviceCommand::Take(placed) => {
                if let Err(error) = floating.take(&placed) {
                    tracing::error!(address = %placed.address, %error, "could not take a floating address: trying again");
                    report.failing.push(placed.address);
                }
            }
            DeviceCommand::Refresh => {
                let refreshed = floating.refresh();
                for error in refreshed.failed {
                    tracing::error!(%error, "a floating address could not be refreshed: trying again");
                }
                report.back = refreshed.back.iter().map(address).collect();
                report.failing = floating.failing().map(address).collect();
            }
            DeviceCommand::Release(placed) => {
                if let Err(error) = floating.release(&placed) {
                    tracing::error!(address = %placed.address, %error, "could not release a floating address");
                    report.failing.push(placed.address);
                }
            }
            DeviceCommand::Announce => {
                for error in floating.announce_held() {
                    tracing::warn!(%error, "a floating address could not be announced");
                }
            }
        }
        report
    }

    /// A device that cannot be probed counts as silent. The command to take the address then fails, and
    /// reports the cause.
    fn probe(&mut self, placed: &Placed) -> Option<Mac> {
        let probe = match self.probes.entry(placed.address) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Probe::open(placed).ok()??),
        };
        probe.ask()
    }

    fn end_probe(&mut self, address: IpAddr) {
        if let Some(probe) = self.probes.remove(&address) {
            // Closing blocks, and this thread has to refresh the other addresses in time.
            tokio::task::spawn_blocking(move || drop(probe));
        }
    }

    fn read_claims(&mut self, placed: &Placed) -> Option<Mac> {
        let claims = match self.claims.entry(placed.address) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Claims::open(placed).ok()?),
        };
        claims.as_ref()?.read()
    }

    fn end_claims(&mut self, address: IpAddr) {
        if let Some(claims) = self.claims.remove(&address).flatten() {
            tokio::task::spawn_blocking(move || drop(claims));
        }
    }

    fn ask_gateway(&mut self, gateway: &Gateway) -> bool {
        if let Some((probe, misses)) = self.gateways.get_mut(gateway) {
            *misses = if probe.ask() { 0 } else { *misses + 1 };
            if *misses < REOPEN_AFTER_MISSES {
                return *misses == 0;
            }
        }
        if let Some(former) = self.gateways.remove(gateway) {
            tokio::task::spawn_blocking(move || drop(former));
        }
        match GatewayProbe::open(gateway, &self.floating_addresses) {
            Ok(probe) => {
                self.gateways.insert(gateway.clone(), (probe, 0));
            }
            Err(error) => tracing::debug!(?gateway, %error, "cannot ask a gateway"),
        }
        false
    }

    fn link(&self, device: &str) -> Link {
        self.carriers.link(Instant::now(), device)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_has_a_carrier_and_an_unknown_device_is_missing() {
        let devices = KernelDevices::default();
        assert_eq!(devices.link("lo"), Link::Up);
        assert_eq!(devices.link("no-such-device"), Link::Missing);
    }
}
