//! This node's files of CDRs, as the admin service and the tasks of this folder use them.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use sbc_base::alarm::Alarm;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_cluster::Handle;
use sbc_edge::cluster::members::{self, Member};
use sbc_proto::admin::v1 as pb;
use tokio::sync::{Notify, Semaphore};
use tonic::Status;

use crate::damage;
use crate::ended::EndStats;
use crate::files::{CdrFiles, FileId};
use crate::writer::CdrStats;

/// The most exports at a time: each keeps the ids of its calls in memory.
const EXPORTS_MAX: usize = 2;
/// The most damaged files that have an alarm. The log names all of them.
const DAMAGE_ALARMS_MAX: usize = 10;

/// The CDRs on this node's disk.
pub struct Archive {
    pub(crate) node: String,
    pub(crate) files: CdrFiles,
    pub(crate) writer: Arc<CdrStats>,
    pub(crate) cluster: Option<(Handle, Arc<EndStats>)>,
    pub(crate) exports: Arc<Semaphore>,
    pub(crate) copying: Copying,
    pub(crate) findings: Findings,
}

/// The state of the copies.
#[derive(Default)]
pub(crate) struct Copying {
    pub(crate) takes_copies: AtomicBool,
    /// This node has CDRs without a copy.
    pub(crate) wants_copy: AtomicBool,
    /// Another node has such CDRs.
    pub(crate) copy_wanted: Notify,
    pub(crate) bytes: AtomicU64,
    pub(crate) uncopied_bytes: AtomicU64,
    pub(crate) errors: AtomicU64,
    pub(crate) alarms: Mutex<Vec<Alarm>>,
}

/// The results of the checks for damage.
#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) repairs: AtomicU64,
    /// The files that are still damaged, each with its alarm.
    pub(crate) damaged: Mutex<BTreeMap<FileId, Alarm>>,
}

impl Archive {
    /// `file` is the one being written, and `keep` the number of rotated ones.
    pub fn new(
        node: &str,
        (file, keep): (&Path, usize),
        writer: Arc<CdrStats>,
        cluster: Option<(Handle, Arc<EndStats>)>,
    ) -> Archive {
        Archive {
            node: node.to_owned(),
            files: CdrFiles::new(node, file, keep),
            writer,
            cluster,
            exports: Arc::new(Semaphore::new(EXPORTS_MAX)),
            copying: Copying::default(),
            findings: Findings::default(),
        }
    }

    /// # Errors
    /// If the directories cannot be read.
    pub async fn list(self: &Arc<Self>) -> Result<pb::ListCdrFilesReply, Status> {
        let mut list = self.on_disk(CdrFiles::list).await?;
        list.takes_copies = self.copying.takes_copies.load(Ordering::Relaxed);
        if let Some((_, ends)) = &self.cluster {
            list.waiting += ends.noted.load(Ordering::Relaxed);
        }
        if self.writer.failing.load(Ordering::Relaxed) {
            list.waiting += self.writer.queued.load(Ordering::Relaxed);
        }
        Ok(list)
    }

    /// Lists the files for another node. If it has CDRs without a copy, this node's copier wakes up.
    ///
    /// # Errors
    /// If the directories cannot be read.
    pub async fn list_for_peer(
        self: &Arc<Self>,
        request: pb::ListCdrFilesRequest,
    ) -> Result<pb::ListCdrFilesReply, Status> {
        if request.wants_copy {
            self.copying.copy_wanted.notify_one();
        }
        self.list().await
    }

    /// # Errors
    /// If the file is gone or cannot be read.
    pub async fn read(
        self: &Arc<Self>,
        request: pb::ReadCdrFileRequest,
    ) -> Result<pb::ReadCdrFileReply, Status> {
        self.on_disk(move |files| files.read(&request)).await
    }

    /// Calls `visit` with each CDR of the node's files and copies. Blocks.
    ///
    /// # Errors
    /// A file cannot be read, or `visit` has failed.
    pub fn each_record(
        &self,
        mut visit: impl FnMut(&str) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for file in self.files.list()?.files {
            let filter = Some(pb::CdrFilter::default());
            let mut request = pb::ReadCdrFileRequest { id: file.id, offset: 0, filter };
            while request.offset < file.bytes {
                let piece = match self.files.read(&request) {
                    Ok(piece) if piece.next > request.offset => piece,
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        return Err(error.into());
                    }
                    // The file was cut or deleted meanwhile.
                    Ok(_) | Err(_) => break,
                };
                let records = piece.data.strip_suffix(damage::MARK).unwrap_or(&piece.data);
                String::from_utf8_lossy(records).lines().try_for_each(&mut visit)?;
                request.offset = piece.next;
            }
        }
        Ok(())
    }

    pub fn alarms(&self) -> Vec<Alarm> {
        let mut alarms = self.copying.alarms.lock().clone();
        alarms.extend(self.findings.damaged.lock().values().take(DAMAGE_ALARMS_MAX).cloned());
        alarms
    }

    pub(crate) fn other_members(&self) -> Vec<Member> {
        self.cluster.as_ref().map(|(handle, _)| members::others(handle)).unwrap_or_default()
    }

    pub(crate) async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&CdrFiles) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let archive = Arc::clone(self);
        let done = tokio::task::spawn_blocking(move || work(&archive.files)).await;
        let result = done.unwrap_or_else(|error| Err(io::Error::other(error)));
        result.map_err(|error| Status::internal(format!("cannot use its CDR files: {error}")))
    }
}

impl Source for Archive {
    fn samples(&self, out: &mut Vec<Sample>) {
        samples! { out;
            /// The size of this node's copies of CDR files.
            gauge "sbc_cdr_copies_bytes" = &self.copying.bytes;
            /// Bytes of this node's CDR files with no copy on another reachable node.
            gauge "sbc_cdr_uncopied_bytes" = &self.copying.uncopied_bytes;
            /// Copies of CDR files that could not be fetched, stored or deleted.
            counter "sbc_cdr_copy_errors" = &self.copying.errors;
            /// Damaged parts of CDR files and copies that were repaired from another node; replace
            /// the disk.
            counter "sbc_cdr_repairs" = &self.findings.repairs;
        }
    }
}
