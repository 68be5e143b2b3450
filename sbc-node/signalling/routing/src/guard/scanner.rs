//! Scanner fingerprints: patterns over User-Agent, From, To and Call-ID.
//!
//! Every node has those in `scanners.txt`; operators add files of the same form. `mod.rs` decides
//! what happens to a scanner.

use std::sync::{Arc, LazyLock};

use regex::bytes::{RegexSet, RegexSetBuilder};

const BUILT_IN: &str = include_str!("scanners.txt");
const FIELDS: [&str; 4] = ["user-agent", "from", "to", "call-id"];

/// The texts of a request that are matched; empty if the header is missing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fingerprint<'a> {
    pub user_agent: &'a [u8],
    pub from_user: &'a [u8],
    pub to_user: &'a [u8],
    pub call_id: &'a [u8],
}

/// One wrong line of a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct ScannerError {
    pub line: usize,
    pub reason: String,
}

/// Compiled patterns, one automaton per field.
#[derive(Clone, Debug)]
pub struct Scanners {
    user_agent: RegexSet,
    from: RegexSet,
    to: RegexSet,
    call_id: RegexSet,
}

/// Most memory for one automaton. A file that needs more is refused.
const SIZE_LIMIT: usize = 8 << 20;

impl Scanners {
    /// Compiles patterns, given with their line, field and regular expression. Every wrong one is
    /// reported.
    pub fn new<'a>(
        patterns: impl IntoIterator<Item = (usize, &'a str, &'a str)>,
    ) -> Result<Scanners, Vec<ScannerError>> {
        let patterns = Vec::from_iter(patterns);
        let set = |field: &str| {
            let of_field = patterns.iter().filter(|(_, name, _)| name.eq_ignore_ascii_case(field));
            builder(&Vec::from_iter(of_field.map(|(_, _, pattern)| *pattern))).build()
        };
        let [user_agent, from, to, call_id] = FIELDS.map(set);
        let compiled = user_agent.and_then(|user_agent| {
            Ok(Scanners { user_agent, from: from?, to: to?, call_id: call_id? })
        });
        // Compiling is slow, so patterns are compiled one by one only to find the wrong ones.
        let mut errors = Vec::new();
        for (line, field, pattern) in patterns {
            let syntax = compiled.is_err().then(|| syntax_error(pattern)).flatten();
            let reason = syntax.or_else(|| field_error(field));
            errors.extend(reason.map(|reason| ScannerError { line, reason }));
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        compiled.map_err(|e| vec![ScannerError { line: 0, reason: e.to_string() }])
    }

    /// The built-in patterns alone, which a process compiles once.
    pub fn usual() -> Option<Arc<Scanners>> {
        static USUAL: LazyLock<Option<Arc<Scanners>>> =
            LazyLock::new(|| Scanners::new(built_in()).ok().map(Arc::new));
        USUAL.clone()
    }

    /// Whether any pattern fits.
    pub fn matches(&self, request: &Fingerprint<'_>) -> bool {
        self.user_agent.is_match(request.user_agent)
            || self.from.is_match(request.from_user)
            || self.call_id.is_match(request.call_id)
            || self.to.is_match(request.to_user)
    }
}

/// The built-in patterns, each with its line and field.
pub fn built_in<'a>() -> impl Iterator<Item = (usize, &'a str, &'a str)> {
    let lines = (1..).zip(BUILT_IN.lines()).filter(|(_, line)| !line.starts_with(';'));
    lines.filter_map(|(line, text)| text.split_once(' ').map(|(field, regex)| (line, field, regex)))
}

fn syntax_error(pattern: &str) -> Option<String> {
    let text = builder(&[pattern]).build().err()?.to_string();
    Some(text.lines().last().unwrap_or("").trim_start_matches("error: ").to_owned())
}

fn field_error(field: &str) -> Option<String> {
    let is_known = FIELDS.iter().any(|known| known.eq_ignore_ascii_case(field));
    (!is_known).then(|| format!("\"{field}\" is none of {}", FIELDS.join(", ")))
}

fn builder(patterns: &[&str]) -> RegexSetBuilder {
    let mut builder = RegexSetBuilder::new(patterns);
    builder.case_insensitive(true).unicode(false).size_limit(SIZE_LIMIT);
    builder
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_patterns_match_scanners_and_no_phones() {
        let s = Scanners::usual().unwrap();
        let agent = |a: &'static str| {
            s.matches(&Fingerprint { user_agent: a.as_bytes(), ..Fingerprint::default() })
        };
        for scanner in ["friendly-scanner", "SIPVicious 0.3", "sipcli/v1.8", "VaxSIPUserAgent/3.1"]
        {
            assert!(agent(scanner), "{scanner}");
        }
        for phone in ["", "Yealink SIP-T46S 66.84.0.15", "Asterisk PBX 18", "baresip v3", "sbc"] {
            assert!(!agent(phone), "{phone}");
        }
        let from =
            |f: &'static [u8]| s.matches(&Fingerprint { from_user: f, ..Fingerprint::default() });
        assert!(from(b"sipvicious"));
        assert!(from(b"a' or 'a'='a"));
        assert!(!from(b"O'Orwell\xff"));
    }

    #[test]
    fn wrong_lines_are_reported() {
        let patterns = [(1, "User-Agent", "x"), (2, "from", "("), (5, "via", "x")];
        let errors = Scanners::new(patterns).unwrap_err();
        let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            ["line 2: unclosed group", "line 5: \"via\" is none of user-agent, from, to, call-id",]
        );
    }
}
