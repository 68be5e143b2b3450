//! The role of a trunk whose peers are the registrar of phones.

use std::sync::Arc;

/// The core registrar behind a trunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreRegistrar {
    /// The domains of its phones, in lower case.
    pub domains: Vec<Box<str>>,
    /// Set if it is an IMS core, for which the SBC takes the place of the P-CSCF.
    pub ims: Option<ImsPolicy>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImsPolicy {
    /// The value of P-Visited-Network-ID; `None` for the domain of the phone.
    pub visited_network: Option<Arc<str>>,
}

impl CoreRegistrar {
    pub fn has_domain(&self, host: &str) -> bool {
        self.domains.iter().any(|domain| domain.eq_ignore_ascii_case(host))
    }
}
