//! The lists of screening rules, kept up to date from the files of this node.
//!
//! Lists change daily and are large, so they are no part of a version, and a reload keeps those that are
//! loaded. A file with wrong rows never replaces a list; its faults are an alarm.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Instant, SystemTime};

use hashbrown::HashMap;
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, samples};
use sbc_core::routing::NumberList;
use sbc_files::tables::Faults;
use sbc_lists::callers;

use crate::file_watch::{FileWatch, LOOK_EVERY, Version, WHOLE_AFTER, version};

/// Maximum number of a list's faults in an alarm.
const SHOWN_MAX: usize = 3;

/// All lists of the process, so that a reload finds those that it already has.
pub static LISTS: LazyLock<Lists> = LazyLock::new(Lists::default);

#[derive(Default)]
pub struct Lists(Mutex<HashMap<PathBuf, Loaded>>);

/// A list and the state of its file.
struct Loaded {
    list: Weak<NumberList>,
    file: FileWatch,
    /// The modification time of the file whose entries are in force; `None` until one was without faults.
    modified: Option<SystemTime>,
    /// The faults of the file that was read last.
    faults: Faults,
    missing_since: Option<Instant>,
}

impl Lists {
    /// The list of a file, which is read now unless it is loaded already. The faults are returned as long as
    /// there is no former list to keep. The list then has the rows that are right.
    pub fn of(&self, path: &Path) -> (Arc<NumberList>, Faults) {
        if let Some(loaded) = self.0.lock().get(path)
            && let Some(list) = loaded.list.upgrade()
        {
            let is_complete = loaded.modified.is_some();
            return (list, if is_complete { Faults::default() } else { loaded.faults.clone() });
        }
        let found = version(path);
        let (set, faults) = callers::read(path);
        let list = Arc::new(NumberList::new(set));
        let loaded = Loaded {
            list: Arc::downgrade(&list),
            file: FileWatch::new(found),
            modified: if faults.is_empty() { modified(found) } else { None },
            faults: faults.clone(),
            missing_since: None,
        };
        let mut all = self.0.lock();
        all.retain(|_, loaded| loaded.list.strong_count() > 0);
        // Two configurations may be read at once, and only the list in the table follows its file.
        let known = all.entry(path.to_owned()).or_insert(loaded).list.upgrade();
        (known.unwrap_or(list), faults)
    }

    /// Keeps all lists up to date until the process ends.
    pub async fn watch(&'static self) {
        let mut tick = tokio::time::interval(LOOK_EVERY);
        loop {
            tick.tick().await;
            if let Err(error) = tokio::task::spawn_blocking(|| self.refresh(Instant::now())).await {
                tracing::error!(%error, "screening lists are not refreshed");
            }
        }
    }

    /// Reads the files that have changed. Blocks.
    fn refresh(&self, now: Instant) {
        let paths: Vec<PathBuf> = self.0.lock().keys().cloned().collect();
        for path in paths {
            let found = version(&path);
            let due = self.0.lock().get_mut(&path).and_then(|loaded| loaded.due(found, now));
            let Some(list) = due else { continue };
            let (set, mut faults) = callers::read(&path);
            // A download that was cut off after its header looks like an empty list.
            if faults.is_empty() && set.is_empty() && list.entries() > 0 {
                faults = Faults::whole("the file has no numbers");
            }
            if faults.is_empty() {
                tracing::info!(file = %path.display(), entries = set.len(), "screening list loaded");
                list.replace(set);
            }
            for fault in faults.lines() {
                tracing::error!(file = %path.display(), fault, "screening list not loaded");
            }
            if let Some(loaded) = self.0.lock().get_mut(&path) {
                if faults.is_empty() {
                    loaded.modified = modified(found);
                }
                loaded.faults = faults;
            }
        }
    }

    /// Problems that an operator should know about.
    pub fn alarms(&self, now: Instant) -> Vec<Alarm> {
        let alarm = |(path, loaded): (&PathBuf, &Loaded)| {
            let subject = format!("screening list {}", path.display());
            Some(Alarm::new(AlarmKind::Screening, subject, loaded.problem(now)?))
        };
        self.0.lock().iter().filter_map(alarm).collect()
    }

    pub fn samples(&self, out: &mut Vec<Sample>) {
        for (path, loaded) in self.0.lock().iter() {
            let Some(entries) = loaded.list.upgrade().map(|list| list.entries()) else { continue };
            let file = path.display().to_string();
            samples! { out;
                /// Numbers and blocks in the active list of a `[[screen]]`.
                gauge "sbc_screening_list_entries" {list: file} = entries;
            }
            let Some(age) = loaded.modified.and_then(|at| at.elapsed().ok()) else { continue };
            samples! { out;
                /// Time since the file of that list was written.
                gauge "sbc_screening_list_age_seconds" {list: file} = age.as_secs();
            }
        }
    }
}

fn modified(found: Version) -> Option<SystemTime> {
    found.map(|(at, _)| at)
}

impl Loaded {
    /// The list, if its file is to be read now.
    fn due(&mut self, found: Version, now: Instant) -> Option<Arc<NumberList>> {
        self.missing_since = if found.is_some() { None } else { self.missing_since.or(Some(now)) };
        self.list.upgrade().filter(|_| self.file.is_whole(found, now))
    }

    fn problem(&self, now: Instant) -> Option<String> {
        if self.list.strong_count() == 0 {
            return None;
        }
        // A file that is being replaced may be missing for a moment.
        let is_missing = self.missing_since.is_some_and(|since| now >= since + WHOLE_AFTER);
        let fault = match (is_missing, self.faults.is_empty()) {
            (true, _) => "the file is missing".to_owned(),
            (false, false) => self.faults.lines().take(SHOWN_MAX).collect::<Vec<_>>().join("; "),
            (false, true) => return None,
        };
        Some(match self.modified {
            Some(_) => format!("{fault}; the previous list stays active"),
            None => format!("{fault}; the list is incomplete"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets the time pass after which a changed file is read. Returns the alarms then.
    fn settle(lists: &Lists) -> Vec<String> {
        let now = Instant::now();
        lists.refresh(now);
        lists.refresh(now + WHOLE_AFTER);
        lists.alarms(now + WHOLE_AFTER).into_iter().map(|alarm| alarm.text).collect()
    }

    #[test]
    fn a_wrong_or_missing_file_keeps_the_former_list_and_raises_an_alarm() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dno.csv");
        std::fs::write(&path, "+12025550100\n").unwrap();
        let lists = Lists::default();
        let (list, faults) = lists.of(&path);
        assert!(faults.is_empty() && settle(&lists).is_empty());

        std::fs::write(&path, "+12025550101\n1.20256E+10\n").unwrap();
        let alarms = settle(&lists);
        assert!(
            alarms[0].contains("line 2: ") && alarms[0].ends_with("stays active"),
            "{alarms:?}"
        );
        assert!(list.contains("+12025550100") && !list.contains("+12025550101"));
        // A reload neither loses the list nor fails because of the file.
        let (reloaded, faults) = lists.of(&path);
        assert!(Arc::ptr_eq(&list, &reloaded) && faults.is_empty());

        std::fs::write(&path, "number\n").unwrap();
        assert!(settle(&lists)[0].ends_with("stays active") && list.contains("+12025550100"));

        std::fs::remove_file(&path).unwrap();
        assert!(settle(&lists)[0].contains("the file is missing") && list.contains("+12025550100"));

        std::fs::write(&path, "number\n+12025550101\n").unwrap();
        assert_eq!(settle(&lists), [""; 0]);
        assert!(!list.contains("+12025550100") && list.contains("+12025550101"));
    }

    #[test]
    fn without_a_former_list_the_right_rows_of_a_wrong_file_apply() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dno.csv");
        std::fs::write(&path, "+12025550100\n#REF!\n").unwrap();
        let lists = Lists::default();
        let (list, faults) = lists.of(&path);
        assert!(list.contains("+12025550100") && !faults.is_empty());
        assert_eq!(lists.of(&path).1, faults);
        assert!(settle(&lists)[0].ends_with("the list is incomplete"));
        drop(list);
        assert_eq!(settle(&lists), [""; 0]);
    }
}
