//! Stands in for the client in a build without the feature `full`.

use crate::{AccountingRecord, Application, OnRequest, PeerConfig};

pub enum Client {}

impl Client {
    /// # Errors
    /// Always.
    pub fn new(_: &PeerConfig, _: &str, _: Application) -> anyhow::Result<Client> {
        anyhow::bail!("this build has no Diameter: build it with `make build`")
    }

    pub async fn run(&self, _: OnRequest<'_>) {
        match *self {}
    }

    /// # Errors
    /// None, because there is no client.
    pub async fn account(&self, _: &AccountingRecord) -> Result<u32, String> {
        match *self {}
    }

    pub fn faults(&self) -> Vec<String> {
        match *self {}
    }
}
