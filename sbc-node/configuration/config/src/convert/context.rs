//! The state of one conversion: its problems, and checks of values that many sections have.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use hashbrown::HashSet;
use sbc_contract::routing::CallLimits;
use sbc_files::tables::{Faults, Text};
use toml::Spanned;

use crate::documents::files::stored_name;
use crate::fingerprint::FileDigests;
use crate::parse::Lines;
use crate::value::Span;
use crate::{DeckFiles, Document, Problem, Surroundings};

/// Collects the problems of one conversion. Every converter gets it.
pub(crate) struct Context<'a> {
    pub(crate) surroundings: &'a Surroundings<'a>,
    pub(super) lines: Lines,
    pub(super) problems: Vec<Problem>,
    pub(super) mistakes: Vec<Problem>,
    pub(super) warnings: Vec<Problem>,
    /// Trunks whose `translate-in` makes numbers begin with `+`.
    pub(super) with_plus: HashSet<String>,
    /// Classes that give the peers of their trunks a secret.
    pub(super) secret_classes: HashSet<String>,
    /// The files of the version, if the configuration is one.
    pub(super) files: Option<&'a BTreeMap<String, Bytes>>,
    /// The offsets of the paths that name such a file.
    pub(super) travelling: HashSet<usize>,
    pub(super) file_digests: FileDigests,
    pub(crate) decks: DeckFiles,
    /// Wrong entries were taken out of the raw form, so a name that is missing may be one of
    /// theirs.
    pub(super) incomplete: bool,
}

impl Context<'_> {
    pub(crate) fn problem(&mut self, span: Range<usize>, message: impl Into<String>) {
        self.problems.push(self.at(&span, message));
    }

    /// Refuses a setting in a build without the feature `full`, which lacks `part`.
    pub(crate) fn needs_full_build(&mut self, span: Range<usize>, part: &str) {
        if !cfg!(feature = "full") {
            self.problem(span, format!("this build has no {part}: build it with `make build`"));
        }
    }

    /// Reports a certain mistake that a node can still run with; see [`crate::Config::mistakes`].
    pub(crate) fn mistake(&mut self, span: Range<usize>, message: impl Into<String>) {
        if !self.incomplete {
            self.mistakes.push(self.at(&span, message));
        }
    }

    /// Reports a possible mistake, which only `check` shows.
    pub(crate) fn warning(&mut self, span: Range<usize>, message: impl Into<String>) {
        self.warnings.push(self.at(&span, message));
    }

    pub(crate) fn take_warnings(&mut self) -> Vec<Problem> {
        std::mem::take(&mut self.warnings)
    }

    /// Whether numbers from all of these trunks begin with `+` when they are routed.
    pub(crate) fn makes_plus(&self, sources: &[Spanned<String>]) -> bool {
        !sources.is_empty() && sources.iter().all(|s| self.with_plus.contains(s.get_ref()))
    }

    pub(crate) fn has_secrets(&self, class: &str) -> bool {
        self.secret_classes.contains(class)
    }

    /// A problem at a location, without reporting it.
    pub(crate) fn at(&self, span: &Range<usize>, message: impl Into<String>) -> Problem {
        self.lines.problem(span.start, message.into())
    }

    pub(crate) fn document(&self, span: &Range<usize>) -> Document {
        self.lines.document(span.start)
    }

    pub(crate) fn line(&self, span: &Range<usize>) -> usize {
        self.lines.line(span.start)
    }

    /// Reports a problem, unless it may be a consequence of an entry that was removed as wrong.
    pub(crate) fn dependent(&mut self, span: Range<usize>, message: impl Into<String>) {
        if !self.incomplete {
            self.problem(span, message);
        }
    }

    pub(crate) fn path(&self, path: &Path) -> PathBuf {
        self.surroundings.base.join(path)
    }

    /// The file's text; a problem when it cannot be read.
    pub(crate) fn text(&mut self, path: &Spanned<PathBuf>) -> Option<String> {
        self.read(path, u64::MAX, Text::certain)
    }

    /// The text of a list that operators keep; a problem when it cannot be read.
    pub(crate) fn list(&mut self, path: &Spanned<PathBuf>) -> Option<Text> {
        self.read(path, u64::MAX, Text::of)
    }

    fn read<T>(
        &mut self,
        path: &Spanned<PathBuf>,
        max: u64,
        decode: impl FnOnce(Vec<u8>) -> Result<T, String>,
    ) -> Option<T> {
        let too_large = || format!("larger than {max} bytes");
        let (name, bytes) = if self.travelling.contains(&path.span().start) {
            let name = stored_name(path.get_ref());
            let bytes = match self.files.and_then(|files| files.get(&name)) {
                Some(bytes) if bytes.len() as u64 > max => Err(too_large()),
                Some(bytes) => Ok(bytes.to_vec()),
                None => Err("the version does not have this file".to_owned()),
            };
            (name, bytes)
        } else {
            let full = self.path(path.get_ref());
            let bytes = match std::fs::metadata(&full) {
                Ok(data) if data.len() > max => Err(too_large()),
                Ok(_) | Err(_) => std::fs::read(&full).map_err(|e| e.to_string()),
            };
            (full.display().to_string(), bytes)
        };
        if let Ok(bytes) = &bytes {
            self.file_digests.add(path.get_ref(), bytes);
        }
        let read = bytes.and_then(decode);
        read.map_err(|e| self.problem(path.span(), format!("cannot read {name}: {e}"))).ok()
    }

    /// The name and the content of a file that the version may have, if it has it.
    pub(crate) fn version_file(&self, path: &Spanned<PathBuf>) -> Option<(String, Bytes)> {
        let files = self.files.filter(|_| self.travelling.contains(&path.span().start))?;
        let name = stored_name(path.get_ref());
        let content = files.get(&name)?.clone();
        Some((name, content))
    }

    /// Reports the faults of a file that the configuration names.
    pub(crate) fn faults(&mut self, path: &Spanned<PathBuf>, faults: &Faults) {
        for line in faults.lines() {
            self.problem(path.span(), format!("{}: {line}", path.get_ref().display()));
        }
    }

    /// The file's bytes, `max` at most; a problem when it cannot be read or is larger.
    pub(crate) fn bytes(&mut self, path: &Spanned<PathBuf>, max: u64) -> Option<Vec<u8>> {
        self.read(path, max, Ok)
    }

    /// A number within bounds, or its default.
    pub(crate) fn bounded<T>(
        &mut self,
        value: Option<&Spanned<T>>,
        default: T,
        range: std::ops::RangeInclusive<T>,
    ) -> T
    where
        T: Copy + PartialOrd + std::fmt::Display,
    {
        let Some(value) = value else { return default };
        if !range.contains(value.get_ref()) {
            let (low, high) = (range.start(), range.end());
            self.problem(value.span(), format!("{} is not in {low} to {high}", value.get_ref()));
        }
        *value.get_ref()
    }

    pub(crate) fn limits(
        &mut self,
        max_calls: Option<u32>,
        max_cps: Option<&Spanned<f64>>,
    ) -> CallLimits {
        if let Some(cps) = max_cps
            && !(cps.get_ref().is_finite() && *cps.get_ref() >= 0.0)
        {
            self.problem(cps.span(), "max-cps is not a rate of calls per second");
        }
        CallLimits { max_calls, max_cps: max_cps.map(|c| *c.get_ref()) }
    }

    /// Checks a name: see [`name_fault`].
    pub(crate) fn name(&mut self, name: &Spanned<String>) {
        if let Some(fault) = name_fault(name.get_ref()) {
            self.problem(name.span(), fault);
        }
    }

    /// A duration that is not 0, or its default.
    pub(crate) fn span(&mut self, value: Option<&Spanned<Span>>, default: Duration) -> Duration {
        let Some(value) = value else { return default };
        if value.get_ref().0.is_zero() {
            self.problem(value.span(), "the duration is 0");
        }
        value.get_ref().0
    }
}

/// The fault of a name, if it has one: names appear in logs, CDRs, metrics and on command lines.
pub(crate) fn name_fault(text: &str) -> Option<String> {
    let fits = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if !text.is_empty() && text.len() <= 64 && text.bytes().all(fits) {
        return None;
    }
    Some(format!("the name \"{text}\" is not 1 to 64 letters, digits, \"-\", \"_\" or \".\""))
}
