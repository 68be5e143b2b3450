//! Reads the CDRs of the whole cluster: for an export, and to find out whether a call has one.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sbc_cluster::Tables;
use sbc_edge::cluster::keys::{dialog_key, lookup};
use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;
use tokio::sync::mpsc;
use tonic::Status;

use crate::archive::Archive;
use crate::damage;
use crate::ended::{HeldCdr, SearchRequest};
use crate::files::{FileId, filtered};
use crate::mending::mended;
use crate::plan::{Instance, instances};
use crate::record::{RecordKey, lines};
use crate::survey::Survey;

/// The time that another node may take to list its files.
const LIST_WITHIN: Duration = Duration::from_secs(5);
/// The most by which the clock of a CDR may be ahead of that of its file.
const CLOCKS_APART_MS: u64 = 600_000;
/// The most CDRs of one export. Their ids take 75 MB.
const RECORDS_MAX: usize = 7_000_000;
/// The most bytes of held CDRs in one reply.
const REPLY_BYTES_MAX: usize = 2 << 20;

type Replies = mpsc::Sender<Result<pb::ExportCdrsReply, Status>>;

/// Goes through the records that pass a filter, in the longest instance of each file.
struct Scan<'a> {
    survey: &'a Survey,
    filter: &'a pb::CdrFilter,
    /// The files that are left, the next one last. Each has the instances that are not tried yet.
    files: Vec<(FileId, Vec<Instance>)>,
    offset: u64,
    /// The damage that the last lines had, until it is reported.
    damage: Option<String>,
}

impl<'a> Scan<'a> {
    fn new(survey: &'a Survey, filter: &'a pb::CdrFilter) -> Scan<'a> {
        let mut files: Vec<_> = instances(&survey.lists).into_iter().collect();
        for (_, instances) in &mut files {
            instances.sort_by_key(|file| (file.bytes, file.node == 0));
        }
        // A CDR is written after its call has ended, however long after.
        let since_ms = filter.since_ms.saturating_sub(CLOCKS_APART_MS);
        files.retain(|(_, instances)| instances.iter().any(|file| file.modified_ms >= since_ms));
        files.sort_by_key(|(id, _)| std::cmp::Reverse(id.first_ms));
        Scan { survey, filter, files, offset: 0, damage: None }
    }

    /// The next lines, or the reason why some may be missing.
    async fn next(&mut self) -> Option<Result<Bytes, String>> {
        if let Some(why) = self.damage.take() {
            return Some(Err(why));
        }
        loop {
            let (id, instances) = self.files.last_mut()?;
            let Some(file) = instances.last().copied().filter(|file| self.offset < file.bytes)
            else {
                self.files.pop();
                self.offset = 0;
                continue;
            };
            let filter = Some(self.filter.clone());
            let request = pb::ReadCdrFileRequest { id: id.wire(), offset: self.offset, filter };
            let why = match self.survey.read(file.node, request).await {
                Ok(pb::ReadCdrFileReply { mut data, next }) if next > self.offset => {
                    let part = self.offset..next;
                    self.offset = next;
                    if data.ends_with(damage::MARK)
                        && let Some(text) = read_mended(self.survey, *id, file.node, part).await
                    {
                        data = filtered(&text, self.filter).into();
                    }
                    if data.ends_with(damage::MARK) {
                        let file = describe(self.survey, *id, file);
                        self.damage =
                            Some(format!("{file} is damaged, and no sound copy is found"));
                    }
                    return Some(Ok(data));
                }
                Ok(_) => format!("{} has become shorter", describe(self.survey, *id, file)),
                Err(why) => why,
            };
            instances.pop();
            if instances.last().is_none_or(|other| other.bytes < file.bytes) {
                return Some(Err(why));
            }
        }
    }
}

/// A part of a file on the node `holder`, mended as far as possible. `None` if it cannot be read again.
async fn read_mended(
    survey: &Survey,
    id: FileId,
    holder: usize,
    part: Range<u64>,
) -> Option<Vec<u8>> {
    let request = pb::ReadCdrFileRequest { id: id.wire(), offset: part.start, filter: None };
    let reply = survey.read(holder, request).await.ok()?;
    let text = reply.data.get(..usize::try_from(part.end - part.start).ok()?)?;
    Some(mended(survey, id, holder, part.start, text.to_vec()).await)
}

/// Names a file for an operator.
fn describe(survey: &Survey, id: FileId, file: Instance) -> String {
    let holder = survey.holders.get(file.node).map_or("", |holder| &holder.name);
    let kind = if file.is_copy { "a copy" } else { "a CDR file" };
    match id.first_ms {
        0 => format!("{kind} on node {holder}"),
        first_ms => format!("{kind} on node {holder} that begins at {}", Utc(first_ms)),
    }
}

/// Starts an export. It ends when its receiver is dropped.
///
/// # Errors
/// If the period is empty, or too many exports are running.
pub fn export(
    archive: &Arc<Archive>,
    request: pb::ExportCdrsRequest,
) -> Result<mpsc::Receiver<Result<pb::ExportCdrsReply, Status>>, Status> {
    let pb::ExportCdrsRequest { since_ms, until_ms } = request;
    if until_ms != 0 && until_ms <= since_ms {
        return Err(Status::invalid_argument("the period must end after it begins"));
    }
    let permit = Arc::clone(&archive.exports).try_acquire_owned();
    let permit = permit.map_err(|_| Status::resource_exhausted("too many exports are running"))?;
    let (replies, receiver) = mpsc::channel(1);
    let archive = Arc::clone(archive);
    tokio::spawn(async move {
        let filter = pb::CdrFilter { since_ms, until_ms, calls: Vec::new() };
        let result = tokio::select! {
            result = send_all(&archive, &filter, &replies) => result,
            () = replies.closed() => Ok(()),
        };
        drop(permit);
        if let Err(status) = result {
            // The client may have gone away.
            let _ = replies.send(Err(status)).await;
        }
    });
    Ok(receiver)
}

async fn send_all(
    archive: &Arc<Archive>,
    filter: &pb::CdrFilter,
    replies: &Replies,
) -> Result<(), Status> {
    // A CDR leaves the tables only after it has reached a file, so the tables are read first.
    let cluster = archive.cluster.as_ref().map(|(handle, _)| handle);
    let held = cluster.map(|handle| handle.read(held_ends)).unwrap_or_default();
    let survey = Survey::take(archive, archive.other_members(), LIST_WITHIN).await?;
    let mut gaps = gaps(&survey, filter);
    if cluster.is_some_and(|handle| !handle.lease_valid()) {
        gaps.push(format!("node {} has no majority", archive.node));
    }
    let mut sent = SentCalls::default();
    let mut scan = Scan::new(&survey, filter);
    while let Some(part) = scan.next().await {
        match part {
            Ok(text) => sent.send_new(text, filter, replies).await?,
            Err(why) if !gaps.contains(&why) => gaps.push(why),
            Err(_) => {}
        }
    }
    let mut text = Vec::new();
    for cdr in held {
        text.extend_from_slice(cdr.line());
        if text.len() >= REPLY_BYTES_MAX {
            sent.send_new(std::mem::take(&mut text).into(), filter, replies).await?;
        }
    }
    sent.send_new(text.into(), filter, replies).await?;
    send(replies, pb::ExportCdrsReply { records: Vec::new(), gaps }).await
}

/// The held CDRs of calls that no node carries on.
fn held_ends(tables: &Tables) -> Vec<HeldCdr> {
    let mut held = HeldCdr::all(tables);
    held.retain(|cdr| cdr.is_final() || tables.dialog(&dialog_key(cdr.call)).is_none());
    held
}

/// The reasons why the files of a survey may lack CDRs of the period.
fn gaps(survey: &Survey, filter: &pb::CdrFilter) -> Vec<String> {
    let mut oldest: BTreeMap<u64, u64> = BTreeMap::new();
    for id in instances(&survey.lists).into_keys().filter(|id| id.first_ms > 0) {
        oldest.entry(id.origin).or_insert(id.first_ms);
    }
    let mut gaps = Vec::new();
    for absent in &survey.absent {
        let missing = match oldest.contains_key(&lookup(&absent.name)) {
            true => "its CDRs come from copies, which may lack some",
            false => "no other node has a copy of its CDRs",
        };
        gaps.push(format!("node {} {}; {missing}", absent.name, absent.why));
    }
    for (holder, list) in survey.holders.iter().zip(&survey.lists) {
        let name = &holder.name;
        if list.waiting > 0 {
            gaps.push(format!("node {name} cannot write {} CDRs yet", list.waiting));
        }
        // Without a start, the export is of all that is kept.
        if let Some(&first_ms) = oldest.get(&lookup(name))
            && list.at_limit
            && (1..first_ms).contains(&filter.since_ms)
        {
            gaps.push(format!("node {name} keeps no CDRs from before {}", Utc(first_ms)));
        }
    }
    gaps
}

/// The calls of an export so far.
#[derive(Default)]
struct SentCalls(HashSet<u64>);

impl SentCalls {
    async fn send_new(
        &mut self,
        text: Bytes,
        filter: &pb::CdrFilter,
        replies: &Replies,
    ) -> Result<(), Status> {
        // Parsing megabytes would delay the other tasks of the runtime.
        let parse = move || {
            let record = |line| Some((RecordKey::of(line)?, str::from_utf8(line).ok()?.trim_end()));
            let records = lines(&text).filter_map(record);
            records.map(|(key, line)| (key, line.to_owned())).collect::<Vec<_>>()
        };
        let parsed = tokio::task::spawn_blocking(parse).await;
        let mut records = Vec::new();
        for (key, line) in parsed.map_err(|error| Status::internal(error.to_string()))? {
            if self.0.len() >= RECORDS_MAX {
                let text = format!("the period has over {RECORDS_MAX} CDRs: export it in parts");
                return Err(Status::resource_exhausted(text));
            }
            if key.passes(filter) && self.0.insert(key.call.0) {
                records.push(line);
            }
        }
        if records.is_empty() {
            return Ok(());
        }
        send(replies, pb::ExportCdrsReply { records, gaps: Vec::new() }).await
    }
}

async fn send(replies: &Replies, reply: pb::ExportCdrsReply) -> Result<(), Status> {
    replies.send(Ok(reply)).await.map_err(|_| Status::cancelled("the client has gone away"))
}

/// Answers the requests one after the other.
pub async fn serve_searches(archive: Arc<Archive>, mut requests: mpsc::Receiver<SearchRequest>) {
    while let Some(mut request) = requests.recv().await {
        let keys: Vec<_> = request.lines.iter().filter_map(|line| RecordKey::of(line)).collect();
        let Some(started_ms) = keys.iter().map(|key| key.started_ms).min() else { continue };
        let mut calls: Vec<u64> = keys.iter().map(|key| key.call.0).collect();
        calls.sort_unstable();
        let since_ms = started_ms.saturating_sub(CLOCKS_APART_MS);
        let filter = pb::CdrFilter { since_ms, until_ms: 0, calls };
        let Ok(survey) = Survey::take(&archive, archive.other_members(), LIST_WITHIN).await else {
            request.unread = usize::MAX;
            continue;
        };
        request.unread = survey.absent.iter().filter(|absent| !absent.takes_no_part).count();
        let mut scan = Scan::new(&survey, &filter);
        while let Some(part) = scan.next().await {
            request.unread += usize::from(part.is_err());
            let text = part.unwrap_or_default();
            request.found.extend(lines(&text).filter_map(RecordKey::of).map(|key| key.call));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::tests::line;
    use super::*;

    async fn exported(archive: &Arc<Archive>, since_ms: u64, until_ms: u64) -> pb::ExportCdrsReply {
        let mut replies = export(archive, pb::ExportCdrsRequest { since_ms, until_ms }).unwrap();
        let mut all = pb::ExportCdrsReply::default();
        while let Some(reply) = replies.recv().await {
            let reply = reply.unwrap();
            all.records.extend(reply.records.into_iter().map(|record| record + "\n"));
            all.gaps.extend(reply.gaps);
        }
        all
    }

    #[tokio::test]
    async fn each_call_comes_once_from_files_and_copies_and_deleted_files_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cdr.jsonl");
        let archive = Arc::new(Archive::new("n1", (&file, 1), Arc::default(), None));
        std::fs::write(dir.path().join("cdr.jsonl.2026"), line(1, 10) + &line(2, 20)).unwrap();
        std::fs::write(&file, line(3, 40) + &line(4, 15)).unwrap();
        let copy = line(5, 30) + &line(2, 20);
        let id = FileId { origin: 9, first_ms: 30, head: 1 };
        archive.files.append(id, 0, copy.as_bytes()).unwrap();
        let all = exported(&archive, 0, 0).await;
        let wanted = [line(1, 10), line(2, 20), line(5, 30), line(3, 40), line(4, 15)];
        assert_eq!((all.records, all.gaps), (wanted.to_vec(), Vec::new()));
        let part = exported(&archive, 15, 30).await;
        assert_eq!((part.records, part.gaps), (vec![line(2, 20), line(4, 15)], Vec::new()));
        let gap = "node n1 keeps no CDRs from before 1970-01-01T00:00:00.010Z";
        assert_eq!(exported(&archive, 9, 0).await.gaps, [gap]);
        assert!(export(&archive, pb::ExportCdrsRequest { since_ms: 5, until_ms: 5 }).is_err());
    }

    #[tokio::test]
    async fn a_damaged_cdr_without_a_copy_is_reported_and_the_others_come() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cdr.jsonl");
        let archive = Arc::new(Archive::new("n1", (&file, 1), Arc::default(), None));
        let sound = [line(1, 10), line(2, 20), line(3, 30)];
        let mut text = sound.concat().into_bytes();
        text[sound[0].len() + 5..][..20].fill(0);
        std::fs::write(&file, &text).unwrap();
        let found = exported(&archive, 0, 0).await;
        assert_eq!(found.records, [line(1, 10), line(3, 30)]);
        let gap = "a CDR file on node n1 that begins at 1970-01-01T00:00:00.010Z is damaged, and no \
                   sound copy is found";
        assert_eq!(found.gaps, [gap]);
    }

    #[tokio::test]
    async fn a_file_that_has_only_damage_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cdr.jsonl");
        let archive = Arc::new(Archive::new("n1", (&file, 9), Arc::default(), None));
        std::fs::write(&file, "{\"call\":\n").unwrap();
        assert_eq!(exported(&archive, 0, 0).await, pb::ExportCdrsReply::default());
        std::fs::write(dir.path().join("cdr.jsonl.2026"), [0; 512]).unwrap();
        let gap = "a CDR file on node n1 is damaged, and no sound copy is found";
        assert_eq!(exported(&archive, 0, 0).await.gaps, [gap]);
    }
}
