//! The policy for connections of an interface: its TLS, load balancers and web origins. A reload
//! replaces it as a whole; existing connections are not checked again.

use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use hashbrown::HashMap;
use sbc_base::cidr::Cidr;
use sbc_contract::net::InterfaceId;

use super::tls::Profile;
use super::ws::Rules;

/// The policy of one interface.
#[derive(Clone, Debug, Default)]
pub struct ConnectionPolicy {
    /// `None` if the interface has no TLS.
    pub tls: Option<Arc<Profile>>,
    /// Load balancers whose connections begin with a PROXY protocol v2 header.
    pub proxies: Vec<Cidr>,
    pub web: Arc<Rules>,
    /// Further addresses of its SCTP associations.
    pub sctp_addresses: Vec<IpAddr>,
}

impl ConnectionPolicy {
    pub(super) fn is_proxy(&self, source: IpAddr) -> bool {
        self.proxies.iter().any(|net| net.contains(source))
    }
}

/// The policies of all interfaces, shared by the shards.
#[derive(Debug, Default)]
pub struct ConnectionPolicies(ArcSwap<HashMap<InterfaceId, Arc<ConnectionPolicy>>>);

impl ConnectionPolicies {
    pub fn new(policies: HashMap<InterfaceId, Arc<ConnectionPolicy>>) -> ConnectionPolicies {
        ConnectionPolicies(ArcSwap::from_pointee(policies))
    }

    /// Sets new policies, for future connections.
    pub fn replace(&self, policies: HashMap<InterfaceId, Arc<ConnectionPolicy>>) {
        self.0.store(Arc::new(policies));
    }

    pub(super) fn of(&self, interface: InterfaceId) -> Option<Arc<ConnectionPolicy>> {
        self.0.load().get(&interface).cloned()
    }
}
