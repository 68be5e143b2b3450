//! The `[console]` section, as the node has read it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use crate::oidc;
use crate::role::Role;

#[derive(Clone, Debug)]
pub struct Settings {
    pub listen: SocketAddr,
    /// `None` for plain HTTP.
    pub tls: Option<Arc<rustls::ServerConfig>>,
    /// The file of accounts. Changes apply at once.
    pub accounts: Option<PathBuf>,
    /// The URL of the console behind a proxy, such as `https://example.net/sbc`.
    pub url: Option<String>,
    pub oidc: Option<SingleSignOn>,
}

#[derive(Clone, Debug)]
pub struct SingleSignOn {
    pub provider: oidc::Settings,
    /// Completes the button "Sign in with …".
    pub label: String,
    /// The role of each group. A person gets the highest one, and is refused without any.
    pub roles: Vec<(String, Role)>,
}

impl SingleSignOn {
    pub(crate) fn role_of(&self, groups: &[String]) -> Option<Role> {
        self.roles.iter().filter(|(group, _)| groups.contains(group)).map(|(_, role)| *role).max()
    }
}
