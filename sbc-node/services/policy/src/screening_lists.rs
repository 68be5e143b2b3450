//! The lists of screening rules, kept up to date from the files of this node.
//!
//! Lists change daily and are large, so they are no part of a version, and a reload keeps those that are
//! loaded. A file with wrong rows never replaces a list; its faults are an alarm. So is a file that is older
//! than a rule's `max-age`.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant, SystemTime};

use hashbrown::HashMap;
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, samples};
use sbc_contract::routing::{NumberList, ScreenConditions};
use sbc_files::tables::Faults;
use sbc_lists::callers::{self, CallerList};
pub use sbc_lists::country_codes::CountryCodes;

use crate::file_watch::{FileWatch, LOOK_EVERY, Version, WHOLE_AFTER, version};

/// Maximum number of a list's faults in an alarm.
const SHOWN_MAX: usize = 3;

/// All lists of the process, so that a reload finds those that it already has.
pub static LISTS: LazyLock<Lists> = LazyLock::new(Lists::default);

#[derive(Default)]
pub struct Lists(Mutex<HashMap<Key, Loaded>>);

/// The same file gives another list in a configuration with other country codes.
type Key = (PathBuf, CountryCodes);

/// A list for a configuration that is being read.
pub struct OpenedList {
    pub list: Arc<NumberList>,
    /// With faults, the list is a former one of the same file, or else has the rows that are right. Empty if
    /// a complete list with the same country codes is loaded.
    pub faults: Faults,
    /// See [`CallerList::warning`].
    pub warning: Option<String>,
}

/// A list and the state of its file.
struct Loaded {
    list: Weak<NumberList>,
    file: FileWatch,
    /// The modification time of the file whose entries are in force; `None` until one was without faults.
    modified: Option<SystemTime>,
    /// The faults of the file that was read last.
    faults: Faults,
    /// The warning about the entries in force.
    warning: Option<String>,
    missing_since: Option<Instant>,
}

impl Lists {
    /// The list of a file, which is read now unless it is loaded already.
    pub fn of(&self, path: &Path, codes: &CountryCodes) -> OpenedList {
        let key = (path.to_owned(), codes.clone());
        if let Some(loaded) = self.0.lock().get(&key)
            && let Some(list) = loaded.list.upgrade()
        {
            let is_complete = loaded.modified.is_some();
            let faults = if is_complete { Faults::default() } else { loaded.faults.clone() };
            return OpenedList { list, faults, warning: loaded.warning.clone() };
        }
        let found = version(path);
        let CallerList { set, faults, warning } = callers::read(path, codes);
        // New country codes must not cost a complete list while its file is broken.
        if !faults.is_empty()
            && let Some(list) = self.complete_list_of(path)
        {
            return OpenedList { list, faults, warning: None };
        }
        let list = Arc::new(NumberList::new(set));
        let loaded = Loaded {
            list: Arc::downgrade(&list),
            file: FileWatch::new(found),
            modified: if faults.is_empty() { modified(found) } else { None },
            faults: faults.clone(),
            warning: warning.clone(),
            missing_since: None,
        };
        let mut all = self.0.lock();
        all.retain(|_, loaded| loaded.list.strong_count() > 0);
        // Two configurations may be read at once, and only the list in the table follows its file.
        let known = all.entry(key).or_insert(loaded).list.upgrade();
        OpenedList { list: known.unwrap_or(list), faults, warning }
    }

    /// A list in use that was read from the file without faults, with any country codes.
    fn complete_list_of(&self, path: &Path) -> Option<Arc<NumberList>> {
        let all = self.0.lock();
        let mut complete =
            all.iter().filter(|((known, _), loaded)| known == path && loaded.modified.is_some());
        complete.find_map(|(_, loaded)| loaded.list.upgrade())
    }

    /// Keeps all lists up to date until the process ends.
    pub async fn watch(&'static self) {
        let mut tick = tokio::time::interval(LOOK_EVERY);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            if let Err(error) = tokio::task::spawn_blocking(|| self.refresh(Instant::now())).await {
                tracing::error!(%error, "screening lists are not refreshed");
            }
        }
    }

    /// Reads the files that have changed. Blocks.
    fn refresh(&self, now: Instant) {
        let keys: Vec<Key> = self.0.lock().keys().cloned().collect();
        for key in keys {
            let found = version(&key.0);
            let due = self.0.lock().get_mut(&key).and_then(|loaded| loaded.due(found, now));
            if let Some(list) = due {
                self.reread(&key, found, &list);
            }
        }
    }

    fn reread(&self, key: &Key, found: Version, list: &NumberList) {
        let (path, codes) = key;
        let CallerList { set, mut faults, warning } = callers::read(path, codes);
        // A download that was cut off after its header looks like an empty list.
        if faults.is_empty() && set.is_empty() && list.entries() > 0 {
            faults = Faults::whole("the file has no numbers");
        }
        // The callers have not become national together with the list.
        let had_warning = self.0.lock().get(key).is_some_and(|loaded| loaded.warning.is_some());
        if let Some(warning) = &warning
            && !had_warning
            && list.entries() > 0
        {
            faults.add(0, warning);
        }
        if faults.is_empty() {
            tracing::info!(file = %path.display(), entries = set.len(), "screening list loaded");
            if let Some(warning) = &warning {
                tracing::warn!(file = %path.display(), warning, "screening list has national numbers");
            }
            list.replace(set);
        }
        for fault in faults.lines() {
            tracing::error!(file = %path.display(), fault, "screening list not loaded");
        }
        if let Some(loaded) = self.0.lock().get_mut(key) {
            if faults.is_empty() {
                loaded.modified = modified(found);
                loaded.warning = warning;
            }
            loaded.faults = faults;
        }
    }

    /// The problems of the lists in `active`, the conditions of the running configuration.
    pub fn alarms(
        &self,
        now: Instant,
        clock: SystemTime,
        active: &[&ScreenConditions],
    ) -> Vec<Alarm> {
        let mut alarms = Vec::new();
        for ((path, _), loaded) in self.0.lock().iter() {
            let users = || active.iter().filter(|conditions| loaded.is_list_of(conditions));
            if users().next().is_none() {
                continue;
            }
            let max_age = users().filter_map(|conditions| conditions.list_max_age).min();
            if let Some(problem) = loaded.problem(now).or_else(|| loaded.staleness(clock, max_age?))
            {
                let subject = format!("screening list {}", path.display());
                alarms.push(Alarm::new(AlarmKind::Screening, subject, problem));
            }
        }
        alarms
    }

    pub fn samples(&self, active: &[&ScreenConditions], out: &mut Vec<Sample>) {
        for ((path, _), loaded) in self.0.lock().iter() {
            if !active.iter().any(|conditions| loaded.is_list_of(conditions)) {
                continue;
            }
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

    fn is_list_of(&self, conditions: &ScreenConditions) -> bool {
        conditions
            .list
            .as_ref()
            .is_some_and(|list| std::ptr::eq(Arc::as_ptr(list), self.list.as_ptr()))
    }

    fn staleness(&self, clock: SystemTime, max_age: Duration) -> Option<String> {
        let age = clock.duration_since(self.modified?).ok()?;
        let problem =
            "the file is older than max-age: check the job that updates it; the list stays active";
        (age > max_age).then(|| problem.to_owned())
    }

    fn problem(&self, now: Instant) -> Option<String> {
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

    fn open(lists: &Lists, path: &Path) -> (Arc<NumberList>, Faults) {
        let opened = lists.of(path, &CountryCodes::default());
        (opened.list, opened.faults)
    }

    fn rule_with(list: &Arc<NumberList>) -> ScreenConditions {
        ScreenConditions { list: Some(Arc::clone(list)), ..ScreenConditions::default() }
    }

    /// Lets the time pass after which a changed file is read. Returns the alarms of a list then.
    fn settle(lists: &Lists, list: &Arc<NumberList>) -> Vec<String> {
        let now = Instant::now();
        lists.refresh(now);
        lists.refresh(now + WHOLE_AFTER);
        let alarms = lists.alarms(now + WHOLE_AFTER, SystemTime::now(), &[&rule_with(list)]);
        alarms.into_iter().map(|alarm| alarm.text).collect()
    }

    #[test]
    fn a_list_that_loses_its_country_codes_does_not_replace_the_former_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dno.csv");
        std::fs::write(&path, "+493012345678\n").unwrap();
        let lists = Lists::default();
        let (list, _) = open(&lists, &path);
        std::fs::write(&path, "03012345678\n").unwrap();
        let alarms = settle(&lists, &list);
        assert!(alarms[0].contains("lack its country code"), "{alarms:?}");
        assert!(list.contains("+493012345678"));
    }

    #[test]
    fn new_country_codes_keep_the_list_of_a_missing_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dno.csv");
        std::fs::write(&path, "+493012345678\n").unwrap();
        let lists = Lists::default();
        let (_former, _) = open(&lists, &path);
        std::fs::remove_file(&path).unwrap();
        let opened = lists.of(&path, &CountryCodes::new(&["44"]));
        assert!(!opened.faults.is_empty() && opened.list.contains("+493012345678"));
    }

    #[test]
    fn a_list_that_was_national_from_the_start_follows_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dno.csv");
        std::fs::write(&path, "03012345678\n").unwrap();
        let lists = Lists::default();
        let (list, _) = open(&lists, &path);
        std::fs::write(&path, "0401234567\n").unwrap();
        assert!(settle(&lists, &list).is_empty() && list.contains("0401234567"));
    }

    #[test]
    fn a_file_is_stale_only_after_the_max_age_of_a_rule() {
        const DAY: Duration = Duration::from_secs(86_400);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dno.csv");
        std::fs::write(&path, "+12025550100\n").unwrap();
        let lists = Lists::default();
        let (list, _) = open(&lists, &path);
        let alarms = |days: u32, list_max_age| {
            let rule = ScreenConditions { list_max_age, ..rule_with(&list) };
            lists.alarms(Instant::now(), SystemTime::now() + DAY * days, &[&rule])
        };
        assert!(alarms(1_000, None).is_empty() && alarms(1, Some(DAY * 2)).is_empty());
        assert!(alarms(3, Some(DAY * 2))[0].text.contains("older than max-age"));
        assert!(list.contains("+12025550100"));
    }

    #[test]
    fn a_wrong_or_missing_file_keeps_the_former_list_and_raises_an_alarm() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dno.csv");
        std::fs::write(&path, "+12025550100\n").unwrap();
        let lists = Lists::default();
        let (list, faults) = open(&lists, &path);
        assert!(faults.is_empty() && settle(&lists, &list).is_empty());

        std::fs::write(&path, "+12025550101\n1.20256E+10\n").unwrap();
        let alarms = settle(&lists, &list);
        assert!(
            alarms[0].contains("line 2: ") && alarms[0].ends_with("stays active"),
            "{alarms:?}"
        );
        assert!(list.contains("+12025550100") && !list.contains("+12025550101"));
        // A reload neither loses the list nor fails because of the file.
        let (reloaded, faults) = open(&lists, &path);
        assert!(Arc::ptr_eq(&list, &reloaded) && faults.is_empty());

        std::fs::write(&path, "number\n").unwrap();
        assert!(
            settle(&lists, &list)[0].ends_with("stays active") && list.contains("+12025550100")
        );

        std::fs::remove_file(&path).unwrap();
        assert!(
            settle(&lists, &list)[0].contains("the file is missing")
                && list.contains("+12025550100")
        );

        std::fs::write(&path, "number\n+12025550101\n").unwrap();
        assert_eq!(settle(&lists, &list), [""; 0]);
        assert!(!list.contains("+12025550100") && list.contains("+12025550101"));
    }

    #[test]
    fn without_a_former_list_the_right_rows_of_a_wrong_file_apply() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dno.csv");
        std::fs::write(&path, "+12025550100\n#REF!\n").unwrap();
        let lists = Lists::default();
        let (list, faults) = open(&lists, &path);
        assert!(list.contains("+12025550100") && !faults.is_empty());
        assert_eq!(open(&lists, &path).1, faults);
        assert!(settle(&lists, &list)[0].ends_with("the list is incomplete"));
        assert!(lists.alarms(Instant::now(), SystemTime::now(), &[]).is_empty());
    }
}
