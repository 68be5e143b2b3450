//! Stands in for the publisher in a build without the feature `full`.

use crate::{BrokerConfig, Confirmation, Message};

const MISSING: &str = "this build has no AMQP: build it with `make build`";

/// # Errors
/// Always.
pub fn is_secure(_url: &str) -> Result<bool, String> {
    Err(MISSING.to_owned())
}

pub enum Publisher {}

impl Publisher {
    /// # Errors
    /// Always.
    pub fn new(_config: &BrokerConfig) -> anyhow::Result<Publisher> {
        anyhow::bail!(MISSING)
    }

    /// # Errors
    /// None, because there is no publisher.
    pub async fn publish(&self, _messages: &[Message<'_>]) -> anyhow::Result<Vec<Confirmation>> {
        match *self {}
    }
}
