//! Reads `dr_rules` into memory, in the order in which calls try the rules.

use std::cmp::Reverse;

use hashbrown::HashMap;

use super::gateways::{Gateways, INCOMPLETE, is_weighted, note_attributes};
use crate::import::{Import, Server};
use crate::routing::prefix_file;
use crate::routing::timerec::{self, Times};
use crate::row::{Row, Skip};

pub(super) struct Rule {
    pub(super) id: Box<str>,
    pub(super) prefix: Box<str>,
    priority: i64,
    /// Is known to be valid.
    pub(super) gateways: Box<str>,
    pub(super) is_weighted: bool,
    /// An index into [`Rules::times`].
    pub(super) times: usize,
    /// An index into [`Rules::audiences`].
    pub(super) audience: usize,
}

#[derive(Default)]
pub(super) struct Rules {
    /// By prefix, then by falling priority, then as in the table.
    pub(super) all: Vec<Rule>,
    pub(super) times: Values<Times>,
    /// The lists of groups that rules are for.
    pub(super) audiences: Values<Vec<u32>>,
}

/// The values of a column that most rows share, each read once.
#[derive(Default)]
pub(super) struct Values<T> {
    pub(super) all: Vec<T>,
    by_text: HashMap<String, usize>,
}

impl<T> Values<T> {
    fn index(
        &mut self,
        row: &Row<'_>,
        column: &'static str,
        read: impl FnOnce(&str) -> Result<T, &'static str>,
    ) -> Result<usize, Skip> {
        let text = row.text(column);
        if let Some(index) = self.by_text.get(text) {
            return Ok(*index);
        }
        self.all.push(read(text).map_err(|reason| Skip::new(column, reason))?);
        self.by_text.insert(text.to_owned(), self.all.len() - 1);
        Ok(self.all.len() - 1)
    }
}

impl Rules {
    pub(super) fn read(
        import: &mut Import<'_>,
        gateways: &Gateways,
        now_s: i64,
    ) -> anyhow::Result<Rules> {
        let mut rules = Rules::default();
        let server = import.server;
        import.read("dr_rules", &["groupid", "prefix", "gwlist"], |row, _| {
            let rule = rules.rule(row, gateways, now_s)?;
            if server == Server::Kamailio && rule.prefix.contains(char::is_alphabetic) {
                return Err(Skip::new(
                    "prefix",
                    "it has letters; the old server skips the row too",
                ));
            }
            rules.all.push(rule);
            Ok(())
        })?;
        rules.all.sort_by(|a, b| {
            (&a.prefix, Reverse(a.priority)).cmp(&(&b.prefix, Reverse(b.priority)))
        });
        Ok(rules)
    }

    fn rule(&mut self, row: &Row<'_>, gateways: &Gateways, now_s: i64) -> Result<Rule, Skip> {
        row.ignore(&["description"]);
        note_attributes(row);
        if !matches!(row.text("routeid"), "" | "0") {
            row.note("routeid", "this route of the script does not run, so it cannot stop a call");
        }
        let text = row.text("gwlist");
        let list = gateways.list(text).map_err(|reason| Skip::new("gwlist", reason))?;
        if list.is_empty() {
            row.note("gwlist", "the rule has no gateway, so its calls get 403");
        } else if list.is_incomplete {
            row.note("gwlist", INCOMPLETE);
        }
        let weighted_by_script = !row.has("sort_alg") && text.contains('=');
        if weighted_by_script {
            row.note("gwlist", "the weights count, as with the flag W of do_routing");
        }
        let times = self.times.index(row, "timerec", |text| timerec::read(text, now_s))?;
        if !self.times.all[times].windows.is_empty() {
            row.note("timerec", "the hours are those of guard.time-zone: set it as it was there");
        }
        if self.times.all[times].ends {
            row.note("timerec", "the rule does not end by itself: remove it at its date");
        }
        Ok(Rule {
            id: row.location().id.into(),
            prefix: prefix_file::prefix(row)?,
            priority: row.number("priority")?.unwrap_or(0),
            gateways: text.into(),
            is_weighted: is_weighted(row) || weighted_by_script,
            times,
            audience: self.audiences.index(row, "groupid", groups)?,
        })
    }
}

/// `1,2|3`.
fn groups(text: &str) -> Result<Vec<u32>, &'static str> {
    let words = text.split([',', '|', ' ']).filter(|word| !word.is_empty());
    let mut groups: Vec<u32> = words.map(str::parse).collect::<Result<_, _>>().unwrap_or_default();
    if groups.is_empty() {
        return Err("not a list of groups");
    }
    groups.sort_unstable();
    groups.dedup();
    Ok(groups)
}
