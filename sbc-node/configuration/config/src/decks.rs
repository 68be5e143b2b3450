//! The rate decks of trunks: from the version, from a file of the node, or from a database.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sbc_contract::routing::Deck;
use sbc_files::tables::Faults;
use sbc_policy::decks::{self, DeckSource, Digest};
use toml::Spanned;

use crate::convert::Context;
use crate::{Change, lookup, raw};

/// The decks of a configuration that come from files.
#[derive(Clone, Debug, Default)]
pub struct DeckFiles {
    /// The decks of the version, by their names there.
    shared: BTreeMap<String, (Digest, Arc<Deck>)>,
    /// The files of this node.
    own: BTreeSet<PathBuf>,
}

impl DeckFiles {
    /// A text that is equal on nodes whose own files have put the same rates in force.
    pub fn own_digest(&self) -> String {
        decks::digest_of_files(self.own.iter())
    }

    /// The decks whose content in the version differs from that of `old`.
    pub(crate) fn changes_since(&self, old: &DeckFiles) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut note = |name: &str, what: &str| {
            let (location, what) = (format!("rate deck \"{name}\""), what.to_owned());
            changes.push(Change { location, what, restart: false });
        };
        for (name, (digest, _)) in &self.shared {
            match old.shared.get(name) {
                Some((before, _)) if before == digest => {}
                Some(_) => note(name, "content changed"),
                None => note(name, "now part of the version"),
            }
        }
        for name in old.shared.keys().filter(|name| !self.shared.contains_key(*name)) {
            note(name, "no longer part of the version");
        }
        changes
    }
}

/// The prices of a trunk.
pub(crate) fn convert(cx: &mut Context<'_>, rates: &Spanned<raw::Rates>) -> Option<Arc<Deck>> {
    let raw = rates.get_ref();
    let deck = match (&raw.file, &raw.sql, &raw.database) {
        (Some(file), None, None) => of_file(cx, file),
        (None, Some(query), Some(address)) => {
            let wait = Duration::from_secs(10);
            let database = lookup::database(cx, address, raw.ca.as_ref(), 1, wait);
            let every = cx.span(raw.every.as_ref(), Duration::from_secs(3_600));
            decks::of(&DeckSource::Sql { database, query: query.clone(), every })
        }
        _ => {
            cx.problem(rates.span(), "rates have either file, or sql and database");
            return None;
        }
    };
    Some(deck.unwrap_or_else(|faults| {
        if let Some(file) = &raw.file {
            cx.faults(file, &faults);
        }
        // An empty deck prevents further errors about a trunk without rates.
        Arc::default()
    }))
}

fn of_file(cx: &mut Context<'_>, file: &Spanned<PathBuf>) -> Result<Arc<Deck>, Faults> {
    let path = cx.path(file.get_ref());
    let Some((name, content)) = cx.version_file(file) else {
        cx.decks.own.insert(path.clone());
        return decks::of(&DeckSource::File(path));
    };
    // The trunks of a class share one deck, which may be large.
    if let Some((_, deck)) = cx.decks.shared.get(&name) {
        return Ok(Arc::clone(deck));
    }
    let (digest, deck) = decks::of_version(path, &content)?;
    cx.decks.shared.insert(name, (digest, Arc::clone(&deck)));
    Ok(deck)
}
