//! The task that keeps this node's copies of CDR files, and watches that its own files have theirs.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_cluster::{Handle, NodeId};
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use tokio::time::sleep;

use crate::archive::Archive;
use crate::config::CdrConfig;
use crate::ended::EndStats;
use crate::files::{FileId, OVERLAP_BYTES};
use crate::plan::{Limits, Step, instances, plan};
use crate::room::{Volume, VolumeUser};
use crate::survey::Survey;

const ROUND_EVERY: Duration = Duration::from_millis(300);
/// The longest pause after a round that has found nothing to do. A node that does not set `wants_copy` in its
/// requests may wait this long for a copy.
const REST_MAX: Duration = Duration::from_secs(3);
/// The time that another node may take to list its files.
const LIST_WITHIN: Duration = Duration::from_secs(2);
/// A round fetches little more than this, so that new records never wait long behind old files.
const ROUND_BYTES: u64 = 8 << 20;
/// The time for which a member may be away before the copies that it has are made again.
const AWAY_MAX: Duration = Duration::from_secs(600);
/// The time for which CDRs stay in the replicated state for lack of a copy.
const COPY_WITHIN: Duration = Duration::from_secs(10);
/// CDRs that have no copy after this time raise an alarm.
const ALARM_AFTER: Duration = Duration::from_secs(300);
/// The time for which this node leaves new copies to others after it could not store one.
const PASS_OVER: Duration = Duration::from_secs(10);
/// A node with less room than this takes no copies.
const ROOM_MIN_BYTES: u64 = 32 << 20;

/// The sizes that this node's files had at one time, and that their copies are to reach.
struct Goal {
    since: Instant,
    /// The mark of the last CDR that was in the files.
    mark: u64,
    sizes: Vec<(FileId, u64)>,
}

/// Fetches, keeps and deletes copies, in rounds.
pub struct Copier {
    archive: Arc<Archive>,
    handle: Handle,
    ends: Arc<EndStats>,
    config: CdrConfig,
    cluster_data: PathBuf,
    /// The time since which the files of some member are not known.
    incomplete_since: Option<Instant>,
    failure: Option<(String, Instant)>,
    /// For the files that have changed lately, and for all.
    recent_goal: Option<Goal>,
    whole_goal: Option<Goal>,
    /// The files of all nodes in the last round, if that round saw every node and no missing copy.
    settled_lists: Option<Vec<pb::ListCdrFilesReply>>,
}

impl Copier {
    /// `None` on a node without a cluster. From now on, new CDRs wait for their copies.
    pub fn new(
        archive: &Arc<Archive>,
        config: &CdrConfig,
        cluster_data: PathBuf,
    ) -> Option<Copier> {
        let (handle, ends) = archive.cluster.clone()?;
        ends.copied_mark.store(0, Ordering::Relaxed);
        Some(Copier {
            archive: Arc::clone(archive),
            handle,
            ends,
            config: config.clone(),
            cluster_data,
            incomplete_since: None,
            failure: None,
            recent_goal: None,
            whole_goal: None,
            settled_lists: None,
        })
    }

    /// Runs as long as the runtime.
    pub async fn run(mut self) {
        let mut progress = self.writer_progress();
        loop {
            let before = std::mem::replace(&mut progress, self.writer_progress());
            let copying = &self.archive.copying;
            let lacks_copy = copying.uncopied_bytes.load(Ordering::Relaxed) > 0;
            copying.wants_copy.store(lacks_copy || progress != before, Ordering::Relaxed);
            let members = self.members();
            let is_calm = self.round().await;
            sleep(ROUND_EVERY).await;
            if is_calm {
                tokio::select! {
                    () = sleep(REST_MAX) => {}
                    () = self.writer_passes(progress) => {}
                    () = self.archive.copying.copy_wanted.notified() => {}
                    () = self.members_differ_from(&members) => {}
                }
            }
        }
    }

    /// Changes with each CDR that this node writes, and with each mark that it syncs.
    fn writer_progress(&self) -> [u64; 2] {
        let writer = &self.archive.writer;
        [&writer.written, &writer.synced_mark].map(|count| count.load(Ordering::Relaxed))
    }

    async fn writer_passes(&self, progress: [u64; 2]) {
        while self.writer_progress() == progress {
            self.archive.writer.progress.notified().await;
        }
    }

    /// The members, and whether each is alive.
    fn members(&self) -> Vec<(NodeId, bool)> {
        self.handle
            .read(|tables| tables.nodes().map(|(id, row)| (id, row.state.is_live())).collect())
    }

    async fn members_differ_from(&self, members: &[(NodeId, bool)]) {
        let mut events = self.handle.subscribe();
        while self.members() == members {
            // The events do not end while the handle exists.
            events.next().await;
        }
    }

    /// Returns whether all files are as in the round before, and nothing is left to do.
    async fn round(&mut self) -> bool {
        let former_lists = self.settled_lists.take();
        // Read before the files are listed, so that the list includes the records up to it.
        let mark = self.archive.writer.synced_mark.load(Ordering::Relaxed);
        let mut others = self.archive.other_members();
        let members = others.len();
        // Waiting for a dead node would delay every round.
        self.handle.read(|tables| {
            others.retain(|other| tables.node(other.id).is_some_and(|node| node.state.is_live()));
        });
        let mut alarms = Vec::new();
        match Survey::take(&self.archive, others, LIST_WITHIN).await {
            Ok(survey) => {
                let apart = survey.absent.iter().filter(|absent| absent.takes_no_part).count();
                if survey.holders.len() + apart > members {
                    self.incomplete_since = None;
                } else {
                    self.incomplete_since.get_or_insert_with(Instant::now);
                }
                alarms.extend(self.watch_own_files(&survey, mark, members > apart));
                self.keep_copies(&survey).await;
                let is_copied = self.archive.copying.uncopied_bytes.load(Ordering::Relaxed) == 0;
                if is_copied && survey.absent.len() == apart && self.failure.is_none() {
                    self.settled_lists = Some(survey.lists);
                }
            }
            Err(status) => {
                self.fail(status.message());
                self.ends.copied_mark.store(mark, Ordering::Relaxed);
            }
        }
        self.failure.take_if(|(_, at)| at.elapsed() >= PASS_OVER);
        alarms.extend(
            self.failure
                .iter()
                .map(|(why, _)| Alarm::new(AlarmKind::CdrCopies, "cdr-copies-failing", why)),
        );
        *self.archive.copying.alarms.lock() = alarms;
        former_lists.is_some() && former_lists == self.settled_lists
    }

    /// Reports which CDRs have their copy, and returns the alarm for those that lack it.
    fn watch_own_files(&mut self, survey: &Survey, mark: u64, has_partner: bool) -> Option<Alarm> {
        let mut own = Vec::new();
        for (id, instances) in instances(&survey.lists) {
            let Some(here) = instances.iter().find(|file| file.node == 0 && !file.is_copy) else {
                continue;
            };
            let copies = instances.iter().filter(|file| file.node != 0);
            let copied = copies.map(|file| file.bytes).max().unwrap_or(0);
            if has_partner && copied < here.bytes {
                own.push((id, *here, copied));
            }
        }
        let uncopied: u64 = own.iter().map(|(_, here, copied)| here.bytes - copied).sum();
        self.archive.copying.uncopied_bytes.store(uncopied, Ordering::Relaxed);
        let is_open = |goal: &Goal| {
            goal.sizes.iter().any(|(id, size)| {
                let found = own.binary_search_by_key(id, |(id, ..)| *id).ok();
                found.and_then(|at| own.get(at)).is_some_and(|(.., copied)| copied < size)
            })
        };
        let goal = |since_ms: u64| {
            let files = own.iter().filter(|(_, here, _)| here.modified_ms >= since_ms);
            let sizes = files.map(|(id, here, _)| (*id, here.bytes)).collect();
            Goal { since: Instant::now(), mark, sizes }
        };
        let is_over = |goal: &mut Goal| !is_open(goal) || goal.since.elapsed() >= COPY_WITHIN;
        if let Some(reached) = self.recent_goal.take_if(is_over) {
            self.ends.copied_mark.store(reached.mark, Ordering::Relaxed);
        }
        if own.is_empty() {
            self.ends.copied_mark.store(mark, Ordering::Relaxed);
        } else {
            self.recent_goal.get_or_insert_with(|| goal(ms_ago(2 * COPY_WITHIN)));
        }
        self.whole_goal.take_if(|goal| !is_open(goal));
        let is_late = self.whole_goal.get_or_insert_with(|| goal(0)).since.elapsed() >= ALARM_AFTER;
        let problem = "some CDRs of this node are on no other node";
        is_late.then(|| Alarm::new(AlarmKind::CdrCopies, "cdrs-not-copied", problem))
    }

    async fn keep_copies(&mut self, survey: &Survey) {
        let here = survey.lists.first().into_iter().flat_map(|list| &list.files);
        let used: u64 = here.filter(|file| file.copy).map(|file| file.bytes).sum();
        self.archive.copying.bytes.store(used, Ordering::Relaxed);
        let data = self.cluster_data.clone();
        let volume = self.archive.on_disk(move |files| Ok(Volume::of(&files.copies, &data))).await;
        let room = match volume {
            Ok(Some(volume)) => volume.allowance(VolumeUser::Copies, used),
            Ok(None) | Err(_) => u64::MAX,
        };
        let takes_copies = room >= ROOM_MIN_BYTES && self.failure.is_none();
        self.archive.copying.takes_copies.store(takes_copies, Ordering::Relaxed);
        let mut allowance = ROUND_BYTES;
        for step in plan(&survey.lists, self.limits(room)) {
            let done = match step {
                Step::Delete(id) => self.archive.on_disk(move |files| files.delete(id)).await,
                Step::SetAside(id) => self.archive.on_disk(move |files| files.set_aside(id)).await,
                Step::Fetch { id, from, have, bytes } => {
                    let until = bytes.min(have + allowance);
                    allowance -= until - have;
                    self.fetch(survey, from, id, have..until).await
                }
            };
            if let Err(status) = done {
                self.fail(status.message());
            }
        }
    }

    fn limits(&self, room: u64) -> Limits {
        let files = u32::try_from(self.config.keep + 1).unwrap_or(u32::MAX);
        // The files of the node before this one, and as many of nodes that have lost theirs.
        let bytes = self.config.rotate_bytes.saturating_mul(2 * u64::from(files));
        let is_away = self.incomplete_since.is_some_and(|since| since.elapsed() < AWAY_MAX);
        Limits {
            files_per_origin: self.config.keep + 1,
            kept_since_ms: self
                .config
                .rotate_every
                .map_or(0, |age| ms_ago(age.saturating_mul(files))),
            copied_since_ms: if is_away { ms_ago(AWAY_MAX) } else { 0 },
            bytes: bytes.max(ROOM_MIN_BYTES).min(room),
        }
    }

    /// Fails only by this node's disk: the next round tries a file again that was not read.
    async fn fetch(
        &self,
        survey: &Survey,
        from: usize,
        id: FileId,
        mut missing: std::ops::Range<u64>,
    ) -> Result<(), tonic::Status> {
        while !missing.is_empty() {
            let offset = missing.start.saturating_sub(OVERLAP_BYTES);
            let request = pb::ReadCdrFileRequest { id: id.wire(), offset, filter: None };
            let data = match survey.read(from, request).await {
                Ok(reply) if reply.next > missing.start => reply.data,
                Ok(_) => break,
                Err(why) => {
                    self.archive.copying.errors.fetch_add(1, Ordering::Relaxed);
                    tracing::debug!(%why, "CDRs were not copied");
                    break;
                }
            };
            match self.archive.on_disk(move |files| files.append(id, offset, &data)).await? {
                0 => break,
                size => missing.start = size,
            }
        }
        Ok(())
    }

    fn fail(&mut self, why: &str) {
        self.archive.copying.errors.fetch_add(1, Ordering::Relaxed);
        let why = format!("this node {why}");
        if self.failure.is_none() {
            tracing::error!(%why, "copies of CDRs are not kept");
        }
        self.failure = Some((why, Instant::now()));
    }
}

/// The Unix time that lies `age` back, in milliseconds.
fn ms_ago(age: Duration) -> u64 {
    unix_ms().saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use sbc_cluster::{Cluster, Config};

    use super::*;
    use crate::record::tests::line;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_round_is_calm_only_if_no_file_has_changed_since_the_round_before() {
        let dir = tempfile::tempdir().expect("directory");
        let data = dir.path().join("cluster");
        let handle = Cluster::start(Config::new(&data, "n1")).expect("starts");
        let file = dir.path().join("cdr.jsonl");
        let cluster = Some((handle.clone(), Arc::default()));
        let archive = Arc::new(Archive::new("n1", (&file, 9), Arc::default(), cluster));
        let config = CdrConfig {
            file: file.clone(),
            rotate_bytes: 1 << 20,
            rotate_every: None,
            keep: 9,
            sinks: Vec::new(),
        };
        let mut copier = Copier::new(&archive, &config, data).expect("a member");
        // The first round decides whether the node takes copies, which the second one lists.
        copier.round().await;
        let mut records = String::new();
        for call in 1..3 {
            records += &line(call, call);
            std::fs::write(&file, &records).expect("written");
            assert!(!copier.round().await, "CDR {call}");
            assert!(copier.round().await, "after CDR {call}");
        }
        handle.stop();
    }
}
