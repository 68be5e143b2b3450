//! Rate decks: what calls to a trunk cost, by called prefix.
//!
//! A deck comes from a file or from a database. It is loaded in the background: a file once it has
//! changed and is whole, a database after each interval. A deck with mistakes never replaces a good
//! one; the mistakes are an alarm. A reload keeps the decks whose source is unchanged.
//!
//! A deck in a version of the configuration changes only with that version.

mod codes;
pub(crate) mod file;

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use hashbrown::HashMap;
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_contract::routing::{Deck, RateTable};
use sbc_files::tables::Faults;
use sbc_sql::{Database, DatabaseConfig};

use crate::file_watch::{FileWatch, LOOK_EVERY, version};

/// Longest time for the query of a deck. Other decks are not loaded meanwhile.
const QUERY_TIME: Duration = Duration::from_secs(300);
/// The most rates that a database may send.
const RATES_MAX: usize = 10_000_000;
/// Maximum number of a deck's mistakes in an alarm.
const SHOWN_MAX: usize = 3;

/// The source of a trunk's rates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeckSource {
    File(PathBuf),
    Sql {
        database: DatabaseConfig,
        query: String,
        every: Duration,
    },
    /// A file of a version. `own` is the node's file of that name, which is not used.
    Version {
        digest: Digest,
        own: PathBuf,
    },
}

/// The SHA-256 of a file.
pub type Digest = [u8; 32];

fn digest(content: &[u8]) -> Digest {
    let mut digest = Digest::default();
    digest.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, content).as_ref());
    digest
}

/// A deck and the state of its source.
struct Loaded {
    source: DeckSource,
    deck: Weak<Deck>,
    file: FileWatch,
    /// The file whose rates are in force.
    digest: Digest,
    /// The time of the last query of a database.
    queried: Option<Instant>,
    problem: Option<Alarm>,
}

/// All decks of the process, so that a reload finds those that it already has.
static DECKS: LazyLock<Mutex<HashMap<String, Loaded>>> = LazyLock::new(Mutex::default);

/// The key of a source.
fn key(source: &DeckSource) -> String {
    match source {
        DeckSource::File(path) => format!("file {}", path.display()),
        DeckSource::Version { digest, own } => format!("version {digest:x?} {}", own.display()),
        DeckSource::Sql { database, query, .. } => {
            format!("sql {} {query}", database.address.expose())
        }
    }
}

/// The deck of a source. A file is read now, unless it is loaded already; a database is queried as
/// soon as the node runs.
///
/// # Errors
/// The mistakes in the file.
pub fn of(source: &DeckSource) -> Result<Arc<Deck>, Faults> {
    known_or(source, || match source {
        DeckSource::File(path) => file::read(path),
        DeckSource::Sql { .. } | DeckSource::Version { .. } => Ok(Default::default()),
    })
}

/// The deck in a file of a version, and its digest. `own` is the location of the node's file of that name.
///
/// # Errors
/// The mistakes in the file.
pub fn of_version(own: PathBuf, content: &[u8]) -> Result<(Digest, Arc<Deck>), Faults> {
    let digest = digest(content);
    let deck = known_or(&DeckSource::Version { digest, own }, || file::decode(content.to_vec()))?;
    Ok((digest, deck))
}

fn known_or(
    source: &DeckSource,
    read: impl FnOnce() -> Result<(Digest, RateTable), Faults>,
) -> Result<Arc<Deck>, Faults> {
    let key = key(source);
    if let Some(known) = DECKS.lock().get(&key).and_then(|loaded| loaded.deck.upgrade()) {
        return Ok(known);
    }
    let version = match source {
        DeckSource::File(path) | DeckSource::Version { own: path, .. } => version(path),
        DeckSource::Sql { .. } => None,
    };
    let (digest, table) = read()?;
    let deck = Arc::new(Deck::new(table));
    let loaded = Loaded {
        source: source.clone(),
        deck: Arc::downgrade(&deck),
        file: FileWatch::new(version),
        digest,
        queried: None,
        problem: None,
    };
    let mut all = DECKS.lock();
    all.retain(|_, loaded| loaded.deck.strong_count() > 0);
    all.insert(key, loaded);
    Ok(deck)
}

/// A text that follows the contents that were last loaded from these files, wherever the files are.
pub fn digest_of_files<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> String {
    let all = DECKS.lock();
    let loaded = paths.filter_map(|path| all.get(&key(&DeckSource::File(path.clone()))));
    let mut digests: Vec<Digest> = loaded.map(|loaded| loaded.digest).collect();
    digests.sort_unstable();
    digest(digests.as_flattened()).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Problems that an operator should know about.
pub fn alarms() -> Vec<Alarm> {
    let all = DECKS.lock();
    let used = all.values().filter(|loaded| loaded.deck.strong_count() > 0);
    used.filter_map(|loaded| loaded.problem.clone()).collect()
}

/// Keeps all decks up to date until the process ends.
pub async fn watch() {
    let mut tick = tokio::time::interval(LOOK_EVERY);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        for (key, source, deck) in due() {
            let loaded = load(source, &deck).await;
            let mut all = DECKS.lock();
            let Some(state) = all.get_mut(&key) else { continue };
            state.problem = match loaded {
                Ok(digest) => {
                    state.digest = digest;
                    None
                }
                Err(error) => {
                    let problem = Alarm::new(AlarmKind::Rates, "rates", format!("{error:#}"));
                    tracing::error!("{}", problem.text);
                    Some(problem)
                }
            };
        }
    }
}

/// Puts the present rates of a source in force, and returns the digest of their file.
async fn load(source: DeckSource, deck: &Deck) -> anyhow::Result<Digest> {
    let began = Instant::now();
    let read = match source {
        DeckSource::File(path) => {
            let read = tokio::task::spawn_blocking(move || {
                file::read(&path).map_err(|faults| {
                    let lines: Vec<_> = faults.lines().take(SHOWN_MAX).collect();
                    anyhow::anyhow!("{}: {}", path.display(), lines.join("; "))
                })
            });
            read.await?
        }
        DeckSource::Sql { database, query, .. } => {
            from_database(&database, &query).await.map(|table| (Digest::default(), table))
        }
        DeckSource::Version { digest, own } => {
            return tokio::task::spawn_blocking(move || check_own_file(&own, digest)).await?;
        }
    };
    let (digest, table) =
        read.map_err(|error| anyhow::anyhow!("{error:#}; the previous ones stay active"))?;
    let (prefixes, ms) = (table.len(), began.elapsed().as_millis());
    deck.replace(table);
    tracing::info!(prefixes, ms, "rates loaded");
    Ok(digest)
}

/// Somebody who copies a deck onto a node expects it to take effect, and must learn that it does not.
fn check_own_file(path: &Path, in_force: Digest) -> anyhow::Result<Digest> {
    anyhow::ensure!(
        digest(&std::fs::read(path)?) == in_force,
        "{} has changed, but the deck of the cluster's version stays active: `sbcctl config \
         apply` changes that",
        path.display()
    );
    Ok(in_force)
}

/// The decks whose source has changed, or is to be queried again.
fn due() -> Vec<(String, DeckSource, Arc<Deck>)> {
    let mut due = Vec::new();
    for (key, loaded) in &mut *DECKS.lock() {
        let Some(deck) = loaded.deck.upgrade() else { continue };
        let is_due = match &loaded.source {
            DeckSource::File(path) | DeckSource::Version { own: path, .. } => {
                loaded.file.is_whole(version(path), Instant::now())
            }
            DeckSource::Sql { every, .. } => {
                let is_due = loaded.queried.is_none_or(|at| at.elapsed() >= *every);
                if is_due {
                    loaded.queried = Some(Instant::now());
                }
                is_due
            }
        };
        if is_due {
            due.push((key.clone(), loaded.source.clone(), deck));
        }
    }
    due
}

/// Reads the rows `prefix, price` and, if wanted, their beginning and end, in the forms of files.
async fn from_database(config: &DatabaseConfig, query: &str) -> anyhow::Result<RateTable> {
    let database = Database::new(config)?;
    let (mut lines, mut number) = (Vec::new(), 0);
    let reading = database.each_row(query, |row| {
        number += 1;
        let mut cells = [const { String::new() }; 4];
        for (column, cell) in cells.iter_mut().enumerate().take(row.width()) {
            *cell = row.text(column)?.unwrap_or_default();
        }
        file::add(&mut lines, number, cells.each_ref().map(String::as_str))
            .map_err(|reason| anyhow::anyhow!("row {number}: {reason}"))?;
        anyhow::ensure!(lines.len() <= RATES_MAX, "there are more than {RATES_MAX} rates");
        Ok(())
    });
    let read = tokio::time::timeout(QUERY_TIME, reading).await;
    read.ok().context("the database: no answer in time")?.context("the database")?;
    file::table(lines).map_err(|wrong| {
        let first = wrong.first().map(|(row, reason)| format!("row {row}: {reason}"));
        anyhow::anyhow!(first.unwrap_or_default())
    })
}
