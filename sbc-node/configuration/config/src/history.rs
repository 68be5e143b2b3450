//! `[history]`: the past calls that the console and `sbcctl calls search` find.

use std::path::PathBuf;

use serde::Deserialize;
use toml::Spanned;

use super::convert::{Context, share};
use super::{Share, raw};

const DEFAULT_DIRECTORY: &str = "/var/lib/sbc/history";

/// `[history]`
///
/// Stores ended calls with their SIP messages, alarms, registration changes and the audit log.
/// `[console]` also enables the history.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct History {
    /// Directory with one file per day. Without `cdr.file`, it also holds the latest CDRs. Default:
    /// `history` beside `cdr.file`, or else `/var/lib/sbc/history`.
    directory: Option<PathBuf>,
    /// Retention in days, 1 to 3,650. Default: `30`.
    days: Option<Spanned<u32>>,
    /// Above this size the oldest days are removed early; at least 16 MiB. Default: `10737418240`.
    max_bytes: Option<Spanned<u64>>,
    /// Calls per second above which only a sample of the successful calls is stored. Failed calls
    /// and totals stay complete. 0 for no limit. Default: `500`.
    rate: Option<u32>,
    /// Number of nodes that store each call, 1 to 5. With 1, losing a node loses its history.
    /// Default: `2`.
    copies: Option<Spanned<usize>>,
    /// Fraction of good calls whose SIP messages are stored, 0 to 1. Messages of failed and bad
    /// calls are always stored. Default: `0.01`.
    ladders: Option<Spanned<f64>>,
    /// `false` stores no SIP messages, which saves CPU. Default: `true`.
    messages: Option<bool>,
}

/// `[history]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryConfig {
    pub directory: PathBuf,
    pub days: u32,
    pub max_bytes: u64,
    /// Calls a second that can be searched; 0 for all.
    pub rate: u32,
    /// Nodes that have each call, this one included.
    pub copies: usize,
    /// The good calls whose ladder is kept; `None` if no call's is.
    pub ladders: Option<Share>,
}

pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File) -> Option<HistoryConfig> {
    let defaults = History::default();
    let raw = match (&file.history, &file.console) {
        (Some(history), _) => history.get_ref(),
        (None, Some(_)) => &defaults,
        (None, None) => return None,
    };
    let directory = match (&raw.directory, &file.cdr.file) {
        (Some(directory), _) => cx.path(directory),
        (None, Some(records)) => cx.path(records).with_file_name("history"),
        (None, None) => PathBuf::from(DEFAULT_DIRECTORY),
    };
    let ladders = share(cx, raw.ladders.as_ref(), 0.01);
    Some(HistoryConfig {
        directory,
        days: cx.bounded(raw.days.as_ref(), 30, 1..=3_650),
        max_bytes: cx.bounded(raw.max_bytes.as_ref(), 10 << 30, 16 << 20..=1 << 50),
        rate: raw.rate.unwrap_or(500),
        copies: cx.bounded(raw.copies.as_ref(), 2, 1..=5),
        ladders: raw.messages.unwrap_or(true).then_some(ladders),
    })
}
