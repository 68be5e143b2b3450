//! The task that reads this node's CDR files and copies again, and repairs their damaged lines while
//! another node still has them. A repair keeps every line at its position in the file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_edge::cluster::members::Member;
use tokio::time::sleep;
use tonic::Status;

use crate::archive::Archive;
use crate::damage::has_damage;
use crate::files::FileId;
use crate::mending::mended;
use crate::survey::Survey;

/// The time before each round. A round checks the files that are new or damaged.
const ROUND_EVERY: Duration = Duration::from_secs(600);
/// One in so many rounds checks all files.
const WHOLE_EVERY: usize = 36;
/// The pause after each part, which keeps a round below 4 MiB a second.
const PAUSE: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 500 });
/// The time that another node may take to list its files.
const LIST_WITHIN: Duration = Duration::from_secs(5);

/// Runs as long as the runtime.
pub async fn scrub(archive: Arc<Archive>) {
    loop {
        let mut sound = BTreeSet::new();
        for _ in 0..WHOLE_EVERY {
            sleep(ROUND_EVERY).await;
            if let Err(status) = round(&archive, &archive.other_members(), &mut sound).await {
                tracing::warn!(why = status.message(), "CDR files are not checked for damage");
            }
        }
    }
}

/// Checks the files that are not in `sound`, and adds those that are sound afterwards.
async fn round(
    archive: &Arc<Archive>,
    others: &[Member],
    sound: &mut BTreeSet<FileId>,
) -> Result<(), Status> {
    let list = archive.list().await?;
    let mut sizes: BTreeMap<FileId, u64> =
        list.files.iter().map(|file| (FileId::of(file.id), file.bytes)).collect();
    archive.findings.damaged.lock().retain(|id, _| sizes.contains_key(id));
    sound.retain(|id| sizes.remove(id).is_some());
    for (id, bytes) in sizes {
        // The file may have been deleted, or have got another id.
        let Ok((path, _)) = archive.on_disk(move |files| files.open(id)).await else { continue };
        let file = path.display();
        let problem = match check_file(archive, others, id, bytes).await {
            Ok(Verdict::Sound) => None,
            Ok(Verdict::Repaired) => {
                tracing::warn!(%file, "the disk has lost CDRs: they are repaired from a copy");
                None
            }
            Ok(Verdict::Damaged) => Some("some lines are not repaired from a copy".to_owned()),
            Err(status) => Some(format!("this node {}", status.message())),
        };
        let mut damaged = archive.findings.damaged.lock();
        let Some(problem) = problem else {
            damaged.remove(&id);
            sound.insert(id);
            continue;
        };
        let alarm = Alarm::new(AlarmKind::CdrCopies, format_args!("cdrs-damaged {file}"), &problem);
        if damaged.insert(id, alarm).is_none() {
            tracing::error!(%file, %problem, "a CDR file is damaged");
        }
    }
    Ok(())
}

/// The state of a file or a part of it, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Sound,
    Repaired,
    Damaged,
}

/// Checks the first `bytes` of a file. A repair of its first line changes its id, and leaves the rest
/// to the next round.
async fn check_file(
    archive: &Arc<Archive>,
    others: &[Member],
    id: FileId,
    bytes: u64,
) -> Result<Verdict, Status> {
    let mut verdict = Verdict::Sound;
    let mut offset = 0;
    while offset < bytes {
        let read = archive.on_disk(move |files| {
            let text = empty_if_gone(files.read_from_disk(id, offset))?;
            Ok((has_damage(&text), text))
        });
        let (is_damaged, text) = read.await?;
        if text.is_empty() {
            break;
        }
        let next = offset + text.len() as u64;
        if is_damaged {
            verdict = verdict.max(repair(archive, others, id, offset, text).await?);
        }
        offset = next;
        sleep(PAUSE).await;
    }
    Ok(verdict)
}

fn empty_if_gone(text: io::Result<Vec<u8>>) -> io::Result<Vec<u8>> {
    match text {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        text => text,
    }
}

async fn repair(
    archive: &Arc<Archive>,
    others: &[Member],
    id: FileId,
    offset: u64,
    damaged: Vec<u8>,
) -> Result<Verdict, Status> {
    let survey = Survey::take(archive, others.to_vec(), LIST_WITHIN).await?;
    let text = mended(&survey, id, 0, offset, damaged.clone()).await;
    if text == damaged {
        return Ok(Verdict::Damaged);
    }
    let written = archive
        .on_disk(move |files| Ok((files.repair(id, offset, &damaged, &text)?, !has_damage(&text))));
    let (is_written, is_sound) = written.await?;
    archive.findings.repairs.fetch_add(u64::from(is_written), Ordering::Relaxed);
    Ok(if is_written && is_sound { Verdict::Repaired } else { Verdict::Damaged })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write as _;
    use std::os::unix::fs::FileExt as _;
    use std::path::{Path, PathBuf};
    use std::time::UNIX_EPOCH;

    use sbc_proto::admin::v1 as pb;

    use super::*;
    use crate::record::tests::line;
    use crate::sinks::Follower;
    use crate::test_node::Node;

    impl Node {
        /// Copies all files of `origin`, and returns the paths of the copies.
        fn copy(&self, origin: &Node) -> Vec<PathBuf> {
            let copy = |file: &pb::CdrFile| {
                let id = FileId::of(file.id);
                let text = fs::read(origin.archive.files.open(id).unwrap().0).unwrap();
                self.archive.files.append(id, 0, &text).unwrap();
                self.archive.files.open(id).unwrap().0
            };
            origin.archive.files.list().unwrap().files.iter().map(copy).collect()
        }

        /// Checks all files, and in a second round those with a new id. Returns the alarms.
        async fn check(&self, other: &Node) -> Vec<Alarm> {
            let mut sound = BTreeSet::new();
            for _ in 0..2 {
                round(&self.archive, std::slice::from_ref(&other.member), &mut sound)
                    .await
                    .unwrap();
            }
            self.archive.alarms()
        }
    }

    fn records(calls: std::ops::Range<u64>) -> String {
        calls.map(|call| line(call, call)).collect()
    }

    fn spoil(path: &Path, at: u64) {
        let file = File::options().write(true).open(path).unwrap();
        let modified = file.metadata().unwrap().modified().unwrap();
        file.write_all_at(&[0; 20], at).unwrap();
        file.set_modified(modified).unwrap();
    }

    #[tokio::test]
    async fn a_file_that_is_being_written_and_its_copy_repair_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (Node::start(dir.path(), "a"), Node::start(dir.path(), "b"));
        let mut writer = File::options().append(true).create(true).open(&a.current).unwrap();
        writer.write_all(records(1..9).as_bytes()).unwrap();
        let copy = b.copy(&a).remove(0);
        spoil(&a.current, 250);
        spoil(&copy, 550);
        assert_eq!((a.check(&b).await, b.check(&a).await), (Vec::new(), Vec::new()));
        writer.write_all(line(9, 9).as_bytes()).unwrap();
        assert_eq!(fs::read_to_string(&a.current).unwrap(), records(1..10));
        assert_eq!(fs::read_to_string(copy).unwrap(), records(1..9));
        assert_eq!(a.archive.findings.repairs.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn a_rotated_file_gets_its_first_line_back_and_keeps_its_place_for_the_sinks() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (Node::start(dir.path(), "a"), Node::start(dir.path(), "b"));
        let rotated = [1, 4].map(|first| {
            let path = a.current.with_file_name(format!("cdr.jsonl.202{first}"));
            fs::write(&path, records(first..first + 3)).unwrap();
            let time = UNIX_EPOCH + Duration::from_secs(first);
            File::open(&path).unwrap().set_modified(time).unwrap();
            path
        });
        b.copy(&a);
        let before = a.archive.files.list().unwrap();
        let mut sink = Follower::resume(&a.current, None);
        for _ in &rotated {
            sink.next_batch().unwrap().unwrap();
            sink.done().unwrap();
        }
        spoil(&rotated[0], 5);
        assert_eq!(a.check(&b).await, []);
        assert_eq!(fs::read_to_string(&rotated[0]).unwrap(), records(1..4));
        assert_eq!(a.archive.files.list().unwrap(), before);
        assert_eq!((sink.next_batch().unwrap(), sink.lost_files), (None, 0));
    }

    #[tokio::test]
    async fn the_start_of_the_current_file_is_repaired_once_that_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (Node::start(dir.path(), "a"), Node::start(dir.path(), "b"));
        fs::write(&a.current, records(1..4)).unwrap();
        b.copy(&a);
        spoil(&a.current, 5);
        assert_eq!(a.check(&b).await.len(), 1);
        let rotated = a.current.with_file_name("cdr.jsonl.2026");
        fs::rename(&a.current, &rotated).unwrap();
        assert_eq!(a.check(&b).await, []);
        assert_eq!(fs::read_to_string(rotated).unwrap(), records(1..4));
    }

    #[tokio::test]
    async fn without_a_sound_copy_an_alarm_names_the_file_until_it_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (Node::start(dir.path(), "a"), Node::start(dir.path(), "b"));
        // Another file of the same node has sound lines at the same positions.
        fs::write(a.current.with_file_name("cdr.jsonl.2026"), records(1..9)).unwrap();
        fs::write(&a.current, records(11..19)).unwrap();
        spoil(&a.current, 250);
        b.copy(&a);
        let damaged = fs::read(&a.current).unwrap();
        let [alarm] = &a.check(&b).await[..] else { panic!("not one alarm") };
        assert_eq!(alarm.subject, format!("cdrs-damaged {}", a.current.display()));
        assert_eq!(fs::read(&a.current).unwrap(), damaged);
        fs::remove_file(&a.current).unwrap();
        assert_eq!(a.check(&b).await, []);
    }
}
