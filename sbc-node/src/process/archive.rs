//! Starts the tasks around the files of CDRs: their copies, the check for damage, and the searches for
//! calls in doubt.

use std::sync::Arc;

use sbc_base::supervisor::supervised;
use sbc_cdrs::writer::CdrSink;
use sbc_cdrs::{Archive, Copier, scrub, serve_searches};
use sbc_config::Config;
use sbc_runtime::replication::Replication;
use tokio::runtime::Runtime;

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
        runtime.spawn(supervised("copies of CDRs", copier.run()));
    }
    runtime.spawn(supervised("checks of CDR files", scrub(Arc::clone(&archive))));
    if let Some(searches) = searches {
        runtime
            .spawn(supervised("searches of CDRs", serve_searches(Arc::clone(&archive), searches)));
    }
    Some(archive)
}
