//! Metrics of one shard's proxy. The outcomes of its INVITEs are in `metrics.rs`.

use sbc_base::metrics::{Sample, samples};
use sbc_contract::ProxyStats;

pub(super) fn of_shard(stats: &ProxyStats, shard: usize, out: &mut Vec<Sample>) {
    samples! { out;
        /// Requests forwarded statefully, per branch.
        counter "sbc_proxy_stateful_requests" {shard} = stats.stateful_requests;
        /// Requests forwarded statelessly, including every ACK for a 2xx.
        counter "sbc_proxy_stateless_requests" {shard} = stats.stateless_requests;
        /// Responses forwarded by Via alone: on stateless routes, after a takeover, and
        /// retransmitted 2xx.
        counter "sbc_proxy_stateless_responses" {shard} = stats.stateless_responses;
        /// Requests that the proxy rejected before trying a target.
        counter "sbc_proxy_refused" {shard} = stats.refused;
        /// Requests rejected for an invalid route token, or a Route header that leads away from the
        /// route's targets.
        counter "sbc_proxy_forged_routes" {shard} = stats.forged_routes;
        /// Requests rejected as loops (482).
        counter "sbc_proxy_loops" {shard} = stats.loops;
        /// Requests and branches rejected because a proxy table was full (503).
        counter "sbc_proxy_overloaded" {shard} = stats.overloaded;
        /// Responses dropped because their Via was not written by this proxy.
        counter "sbc_proxy_forged_responses" {shard} = stats.forged_responses;
        /// Times that a request went on to another address or target.
        counter "sbc_proxy_failovers" {shard} = stats.failovers;
        /// Requests for a phone whose flow is gone (430).
        counter "sbc_proxy_failed_flows" {shard} = stats.failed_flows;
        /// Requests that wait in the proxy for their final response.
        gauge "sbc_proxy_open_requests" {shard} = stats.open_requests;
        /// Client and server transactions of the proxy.
        gauge "sbc_proxy_transactions" {shard} = stats.transactions;
    }
}
