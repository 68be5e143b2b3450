//! Takes the place of both drivers in a build without the feature `full`. None of its types has a value.

use anyhow::bail;

use crate::config::DatabaseConfig;
use crate::tables::{Table, Values};

const MISSING: &str = "this build has no client for SQL: build it with `make build`";

pub(crate) fn check(_: &str) -> Result<bool, String> {
    Err(MISSING.to_owned())
}

pub(crate) fn is_about_data(_: &anyhow::Error) -> bool {
    false
}

pub(crate) fn is_about_argument(_: &anyhow::Error) -> bool {
    false
}

pub(crate) fn answer(_: &anyhow::Error) -> Option<String> {
    None
}

pub(crate) type Client = Missing;
pub(crate) type Reader = Missing;
pub(crate) type Row = Missing;

pub(crate) struct Missing(std::convert::Infallible);

impl Missing {
    pub(crate) fn new(_: &DatabaseConfig) -> anyhow::Result<Client> {
        bail!(MISSING)
    }

    pub(crate) async fn open(_: &DatabaseConfig) -> anyhow::Result<(Reader, Vec<(Table, String)>)> {
        bail!(MISSING)
    }

    pub(crate) async fn rows(&self, _: &str, _: &[&str], _: usize) -> anyhow::Result<Vec<Row>> {
        match self.0 {}
    }

    pub(crate) async fn each_row(
        &self,
        _: &str,
        _: impl FnMut(Row) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        match self.0 {}
    }

    pub(crate) async fn exact_rows(
        &self,
        _: &str,
        _: &[&str],
        _: usize,
    ) -> anyhow::Result<Vec<Row>> {
        match self.0 {}
    }

    pub(crate) async fn execute(&self, _: &str, _: &[&str]) -> anyhow::Result<()> {
        match self.0 {}
    }

    pub(crate) async fn insert(&self, _: &str, _: &mut Vec<String>) -> anyhow::Result<()> {
        match self.0 {}
    }

    pub(crate) async fn read(
        &mut self,
        _: &str,
        _: impl FnMut(Values) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        match self.0 {}
    }

    pub(crate) fn width(&self) -> usize {
        match self.0 {}
    }

    pub(crate) fn position(&self, _: &str) -> Option<usize> {
        match self.0 {}
    }

    pub(crate) fn text(&self, _: usize) -> anyhow::Result<Option<String>> {
        match self.0 {}
    }
}
