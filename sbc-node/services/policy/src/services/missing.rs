//! Takes the place of a client that the build leaves out.

use anyhow::bail;

/// Takes any URL: the configuration is refused for the missing client already.
pub fn check(_: &str) -> bool {
    true
}

/// It has no value. The compiler would report the callers' code as unreachable if it saw that.
pub(super) struct Missing(std::convert::Infallible);

impl Missing {
    pub(super) fn new<C>(_: &C) -> anyhow::Result<Missing> {
        bail!("this build has no client for LDAP, Redis or memcached")
    }

    pub(super) fn ask(
        &self,
        _: &[Box<str>],
    ) -> std::future::Ready<anyhow::Result<Option<Box<str>>>> {
        match self.0 {}
    }

    pub(super) fn run(&self, _: Vec<String>) -> std::future::Ready<anyhow::Result<Option<String>>> {
        match self.0 {}
    }

    pub(super) fn note_reload(&self) {
        match self.0 {}
    }

    pub(super) fn alarm(&self) -> Option<String> {
        match self.0 {}
    }
}
