//! `[history]`: the past calls that the console and `sbcctl calls search` find.

use std::path::PathBuf;

use serde::Deserialize;
use toml::Spanned;

use super::convert::{Context, share};
use super::{Share, raw};

const DEFAULT_DIRECTORY: &str = "/var/lib/sbc/history";

/// `[history]`
///
/// Ended calls with their messages, alarms, changes of registrations, and what operators did in the
/// console. A node keeps history if its file has this section or `[console]`. Calls never wait for it.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct History {
    /// Holds a file for each day. Without `file` in `[cdr]`, the latest CDRs are kept here too.
    /// Default: `history` beside the file of `[cdr]`, or else `/var/lib/sbc/history`.
    directory: Option<PathBuf>,
    /// Days that are kept, 1 to 3,650. Default: `30`.
    days: Option<Spanned<u32>>,
    /// Above this size the oldest days are removed early; at least 16 MiB. Default: `10737418240`.
    max_bytes: Option<Spanned<u64>>,
    /// Above this many calls a second, all failed calls and a share of the others can be searched.
    /// Totals always count all calls. 0 for no limit. Default: `500`.
    rate: Option<u32>,
    /// Nodes of a cluster that have each call, 1 to 5. With 1, a node's past is gone with it. Default: `2`.
    copies: Option<Spanned<usize>>,
    /// The share of good calls whose messages are kept, 0 to 1. Those of failed and bad calls always
    /// are. Default: `0.01`.
    ladders: Option<Spanned<f64>>,
    /// `false` keeps no messages at all, and saves the signalling threads the work of reporting them.
    /// Default: `true`.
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
