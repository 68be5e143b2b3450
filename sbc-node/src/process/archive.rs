//! Starts the tasks around the files of CDRs: their copies, and the searches for calls in doubt.

use std::sync::Arc;

use sbc_edge::telemetry::cdr::CdrSink;
use tokio::runtime::Runtime;

use crate::cdrs::{Archive, Copier, serve_searches};
use crate::config::Config;
use crate::node::replication::Replication;

/// `None` if the node keeps no CDRs, or writes them to a pipe or a device.
pub(super) fn start(
    config: &Config,
    sink: &CdrSink,
    cluster: Option<&Replication>,
    runtime: &Runtime,
) -> Option<Arc<Archive>> {
    // Without an archive the receiver is dropped, and searches end at once.
    let searches = cluster.and_then(Replication::take_searches);
    // The standard output may be a regular file, which is not the node's to read.
    let cdr = config
        .cdr
        .as_ref()
        .filter(|cdr| cdr.file.is_file() && !cdr.file.starts_with("/dev/stdout"))?;
    let ends = cluster.map(|cluster| (cluster.handle.clone(), Arc::clone(&cluster.ended.stats)));
    let archive =
        Archive::new(&config.node.name, (&cdr.file, cdr.keep), Arc::clone(&sink.stats), ends);
    let archive = Arc::new(archive);
    if let Some(cluster) = &config.cluster
        && let Some(copier) = Copier::new(&archive, cdr, cluster.data.clone())
    {
        runtime.spawn(copier.run());
    }
    if let Some(searches) = searches {
        runtime.spawn(serve_searches(Arc::clone(&archive), searches));
    }
    Some(archive)
}
