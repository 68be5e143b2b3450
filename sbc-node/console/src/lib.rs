//! The web console: pages about the whole cluster, served by each node.

pub mod oidc;
