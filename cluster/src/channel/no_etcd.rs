//! Takes the place of `etcd.rs` in a build without the feature `full`, which refuses its settings.

use crate::config::Etcd;

pub(crate) async fn find(_: &Etcd) -> Result<Vec<String>, &'static str> {
    Err("this build has no client")
}

pub(crate) async fn register(_: Etcd, _name: String, _address: String) {}

pub(crate) async fn follow(_: Etcd, _report: impl Fn(String, String) + Send) {}
