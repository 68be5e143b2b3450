//! The subsystems of CDRs: their file, their sinks, and the tasks around the older files.

use std::sync::Arc;

use anyhow::Context as _;
use parking_lot::Mutex;
use sbc_base::alarm::Alarm;
use sbc_base::supervisor::supervised;
use sbc_cdrs::sinks::{NodeParts, Sinks};
use sbc_cdrs::writer::{CdrSink, CdrWriter};
use sbc_cdrs::{Archive, Copier, scrub, serve_searches};
use tokio::runtime::Runtime;

use crate::assembly::Assembly;
use crate::component::Component;
use crate::replication::Replication;

struct CdrFile {
    sink: CdrSink,
    /// `None` once it has stopped.
    writer: Mutex<Option<CdrWriter>>,
}

impl Component for CdrFile {
    fn alarms(&self) -> Vec<Alarm> {
        self.sink.alarm().into_iter().collect()
    }

    fn stop(&self, _: &Runtime) {
        if let Some(writer) = self.writer.lock().take() {
            writer.stop();
        }
    }
}

pub fn file(node: &mut Assembly) -> anyhow::Result<()> {
    let writer = CdrWriter::start(node.config.cdr_settings(), &node.config.node.name);
    let writer = writer.context("CDR file")?;
    let sink = writer.sink();
    node.metrics.register(Arc::clone(&sink.stats));
    node.put(sink.clone());
    node.add(CdrFile { sink, writer: Mutex::new(Some(writer)) });
    Ok(())
}

pub fn sinks(node: &mut Assembly) -> anyhow::Result<()> {
    let name = Arc::clone(&node.config.node.name);
    let cdr = node.config.cdr.as_ref();
    let configs = cdr.map_or(&[][..], |cdr| &cdr.sinks);
    let (sinks, deliveries) =
        Sinks::open(&name, cdr.map(|cdr| &cdr.file), configs).context("CDR sinks")?;
    let sinks: Arc<Sinks> = node.add_with_metrics(sinks);
    let parts = NodeParts { name, events: node.events.clone(), shards: Arc::clone(&node.shards) };
    node.on_start(move || Sinks::start(&sinks, deliveries, parts));
    Ok(())
}

/// The copies of the files, the check for damage, and the searches for calls in doubt. A node that keeps no
/// CDRs, or writes them to a pipe or a device, has none.
pub fn archive(node: &mut Assembly) -> anyhow::Result<()> {
    let cluster: Option<Arc<Replication>> = node.find();
    // Without an archive the receiver is dropped, and searches end at once.
    let searches = cluster.as_deref().and_then(Replication::take_searches);
    let Some(cdr) = &node.config.cdr else { return Ok(()) };
    // The standard output may be a regular file, which is not the node's to read.
    if !cdr.file.is_file() || cdr.file.starts_with("/dev/stdout") {
        return Ok(());
    }
    let stats = node.get::<CdrSink>()?.stats;
    let ends = cluster.map(|cluster| (cluster.handle.clone(), Arc::clone(&cluster.ended.stats)));
    let archive =
        Arc::new(Archive::new(&node.config.node.name, (&cdr.file, cdr.keep), stats, ends));
    if let Some(cluster) = &node.config.cluster
        && let Some(copier) = Copier::new(&archive, cdr, cluster.data.clone())
    {
        tokio::spawn(supervised("copies of CDRs", copier.run()));
    }
    tokio::spawn(supervised("checks of CDR files", scrub(Arc::clone(&archive))));
    if let Some(searches) = searches {
        tokio::spawn(supervised(
            "searches of CDRs",
            serve_searches(Arc::clone(&archive), searches),
        ));
    }
    node.add_with_metrics::<Archive>(archive);
    Ok(())
}
