//! The settings of `[cluster.cloud]`, and the provider that they choose.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use sbc_base::secret::Secret;
use sbc_http::Endpoint;

#[cfg(feature = "full")]
use crate::aws::{self, Aws};
use crate::http::Http;
use crate::probe::Probe;
use crate::provider::{Failure, Group, Node, Provider};
use crate::steward::Steering;

/// `[cluster.cloud]`, with the floating addresses.
#[derive(Clone, Debug)]
pub struct CloudConfig {
    pub provider: ProviderConfig,
    /// In the order of their numbers.
    pub groups: Vec<Group>,
}

/// The provider and its settings.
#[derive(Clone, Debug)]
pub enum ProviderConfig {
    Aws(AwsConfig),
    /// The address at which a load balancer probes this node.
    Probe(SocketAddr),
    Http(Endpoint),
}

/// The settings of the provider `aws`. Each has a default that suits an instance of EC2.
#[derive(Clone, Debug, Default)]
pub struct AwsConfig {
    pub region: Option<String>,
    /// The URL of the API of EC2. It may hold credentials, like every URL.
    pub endpoint: Option<Secret>,
    /// The URL of the instance's metadata service.
    pub metadata: Option<Secret>,
    /// The authorities for the certificate of `endpoint`.
    pub ca: Option<PathBuf>,
}

impl CloudConfig {
    pub fn steering(&self) -> Steering {
        match self.provider {
            ProviderConfig::Aws(_) | ProviderConfig::Http(_) => Steering::Requests,
            ProviderConfig::Probe(_) => Steering::Probes,
        }
    }

    /// The address at which a load balancer probes this node, if one does.
    pub fn probe_address(&self) -> Option<SocketAddr> {
        match self.provider {
            ProviderConfig::Probe(address) => Some(address),
            ProviderConfig::Aws(_) | ProviderConfig::Http(_) => None,
        }
    }

    /// Makes the provider, without a request to the cloud. Must be called inside the runtime.
    ///
    /// # Errors
    /// If its authorities cannot be read, or its port is taken.
    pub fn open(&self, node: Node) -> Result<Arc<dyn Provider>, Failure> {
        Ok(match &self.provider {
            #[cfg(not(feature = "full"))]
            ProviderConfig::Aws(_) => return Err(Failure::new("this build has no client for AWS")),
            #[cfg(feature = "full")]
            ProviderConfig::Aws(config) => Arc::new(Aws::new(config, aws::from_environment())?),
            ProviderConfig::Probe(listen) => {
                Arc::new(Probe::open(*listen, &self.groups, node.is_wanted)?)
            }
            ProviderConfig::Http(endpoint) => Arc::new(Http::new(endpoint, node.name)?),
        })
    }
}
