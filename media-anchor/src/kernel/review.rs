//! Checks flows against the host's routes and firewall: when they enter the kernel, and then in turn.
//!
//! The kernel sends no notice when it learns a path MTU or a redirect, or when it begins to skip the
//! routes of a link without carrier. So each flow is planned again regularly, with a fresh lookup.

use std::time::{Duration, Instant};

use super::backend::Device;
use super::element::Element;
use super::firewall::{FlowCheck, RoutedFlow};
use super::network::Route;
use super::plan::Reason;
use super::relay::{FirewallState, Relay, Round, VerdictInputs};
use crate::offload::Flow;

/// Maximum number of flows that one poll reviews, and its maximum time. Beyond ten times that many
/// flows, a round takes longer than a second.
const FLOWS_PER_POLL: usize = 2_000;
const TIME_PER_POLL: Duration = Duration::from_millis(20);
/// The number of rounds in which connection tracking is asked about a new flow. The peer's first packet,
/// which shows a destination NAT, may come after the flow has entered the kernel.
const NAT_ROUNDS: u8 = 5;

impl Relay {
    /// Checks whether the host's firewall lets a new flow into the kernel.
    pub(super) fn admit(&mut self, flow: &Flow, element: &Element) -> Result<(), Reason> {
        let [ingress, egress] = self.devices_of(flow, element);
        let Some(firewall) = &mut self.firewall else { return Ok(()) };
        firewall.keep_fresh(Instant::now());
        if firewall.is_busy() {
            return Err(Reason::Refused);
        }
        firewall.check_new(&RoutedFlow { flow, ingress: ingress.as_ref(), egress: egress.as_ref() })
    }

    /// The state of a flow that [`Relay::admit`] has just let into the kernel.
    pub(super) fn new_firewall_state(&mut self, flow: &Flow, element: &Element) -> FirewallState {
        let devices = self.devices_of(flow, element);
        FirewallState {
            inputs: self.firewall.as_ref().map(|it| verdict_inputs(it, &devices)),
            nat_rounds: 0,
        }
    }

    /// Reviews the next part of the flows.
    pub(super) fn review(&mut self, now: Instant) {
        if let Some(firewall) = &mut self.firewall {
            firewall.poll();
            if !self.flows.is_empty() {
                firewall.keep_fresh(now);
            }
        }
        if self.round.flows.is_empty() && now >= self.round.began + self.settings.review_every {
            self.network.forget_routes();
            self.round = Round { began: now, flows: self.flows.keys().copied().collect() };
        }
        let mut desired = Vec::new();
        let began = Instant::now();
        while desired.len() < FLOWS_PER_POLL
            && (desired.is_empty() || began.elapsed() < TIME_PER_POLL)
            && let Some(id) = self.round.flows.pop()
        {
            let Some(flow) = self.flows.get(&id).map(|installed| installed.flow) else { continue };
            let element = self.plan(&flow).and_then(|it| self.check_again(&flow, &it).map(|()| it));
            desired.push((id, element));
        }
        self.move_flows(desired);
    }

    fn check_again(&mut self, flow: &Flow, element: &Element) -> Result<(), Reason> {
        let devices = self.devices_of(flow, element);
        let (Some(firewall), Some(installed)) = (&mut self.firewall, self.flows.get_mut(&flow.id))
        else {
            return Ok(());
        };
        let state = &mut installed.firewall_state;
        let [ingress, egress] = devices.each_ref().map(Option::as_ref);
        let routed = RoutedFlow { flow, ingress, egress };
        let inputs = verdict_inputs(firewall, &devices);
        match state.inputs.replace(inputs) {
            // It was a standby flow until now.
            None => return firewall.check_new(&routed),
            Some(former) if former != inputs => return firewall.check_running(&routed),
            Some(_) => {}
        }
        if state.nat_rounds < NAT_ROUNDS && !flow.id.is_standby() {
            state.nat_rounds += 1;
            firewall.check_connections(flow)?;
        }
        Ok(())
    }

    /// The devices by which the packets of a flow arrive and leave. They may arrive at the device that has
    /// our address, or at the one that leads to their sender. If those differ, it is not known which.
    fn devices_of(&mut self, flow: &Flow, element: &Element) -> [Option<Device>; 2] {
        let to_sender = self.device_to_sender(flow).map(|(device, _)| device);
        let ingress = match self.network.device_of(flow.arrives.dst.ip().to_canonical()) {
            Some((own, _)) if own.ethernet && Some(&own) != to_sender.as_ref() => None,
            Some(_) | None => to_sender,
        };
        [ingress, self.network.device(element.action.oif).map(|(device, _)| device)]
    }

    /// Whether the stack would drop the packets of a flow if they arrived at `ingress` (RFC 3704 §2.2).
    pub(super) fn may_fail_reverse_path(&mut self, flow: &Flow, ingress: &Device) -> bool {
        flow.arrives.src.ip().to_canonical().is_ipv4()
            && self.network.has_strict_reverse_path(ingress)
            && self.device_to_sender(flow).is_none_or(|(device, _)| device.index != ingress.index)
    }

    /// The device that leads back to the sender of a flow, with its MTU.
    pub(super) fn device_to_sender(&mut self, flow: &Flow) -> Option<(Device, u32)> {
        let hop = self.network.next_hop(Route::new(flow.arrives.dst, flow.arrives.src, flow.dscp));
        self.network.device(hop.ok()?.oif)
    }
}

fn verdict_inputs(firewall: &FlowCheck, devices: &[Option<Device>; 2]) -> VerdictInputs {
    (firewall.generation(), devices.each_ref().map(|device| device.as_ref().map(|it| it.index)))
}
