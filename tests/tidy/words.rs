//! The words of code and manual: the terms of the RFCs and of other SIP servers, in plain English.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::{files, read, report, walk};

/// Words and phrases that a SIP engineer would not search for, each with its replacement. The
/// plural with `s` is replaced as well.
const REPLACED: &[(&str, &str)] = &[
    ("lamp", "BLF"),
    ("pressed key", "DTMF"),
    ("key press", "DTMF digit"),
    ("key presses", "DTMF digits"),
    ("converted call", "transcoded call"),
    ("codec conversion", "transcoding"),
    ("conversion of codec", "transcoding"),
    ("convert codec", "transcode"),
    ("converts codec", "transcodes"),
    ("session description", "SDP"),
    ("quality score", "MOS"),
    ("billing record", "CDR"),
    ("kept message", "stored message"),
    ("without hands", "automatic bootstrap"),
    ("anew", "again"),
    ("of ours", "our"),
    ("hears of", "learns of"),
    ("lets go", "releases"),
];

/// The terms themselves, spelt out; a reason phrase that peers receive; a published metric.
const ALLOWED: &[&str] = &[
    "busy lamp field",
    "session description protocol",
    "bad session description",
    "sbc kept messages",
];

/// Names that do not say what a type is.
const VAGUE_TYPES: &[&str] = &[
    "Answer", "Asked", "Found", "Insight", "Kept", "News", "Outcome", "Stay", "Told", "Waiting",
    "Wanted", "Way",
];

const QUESTION_WORDS: &[&str] = &["What", "Who", "Whose", "Where", "Why", "How", "Which"];

/// The words of a text in lower case with their line numbers. A phrase goes on across lines,
/// comment marks and the underscores of a name. Other punctuation ends it, as an empty word.
fn words(text: &str) -> Vec<(usize, String)> {
    let mut words = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let line = line.trim_start().trim_start_matches(['/', '!', '#']);
        for piece in line.split([' ', '_']).filter(|piece| !piece.is_empty()) {
            // The target of a link repeats a heading, which is checked on its own page.
            let piece = piece.split_once("](").map_or(piece, |(text, _)| text);
            let of_piece = piece.split(|c: char| !c.is_alphanumeric());
            for (position, word) in of_piece.enumerate() {
                if position > 0 {
                    words.push((index + 1, String::new()));
                }
                words.push((index + 1, word.to_lowercase()));
            }
        }
    }
    words
}

/// The number of words of `phrase`, if `words` begin with it or with its plural.
fn match_length(words: &[(usize, String)], phrase: &str) -> Option<usize> {
    let mut length = 0;
    for wanted in phrase.split(' ') {
        let rest = words.get(length)?.1.strip_prefix(wanted)?;
        if !rest.is_empty() && rest != "s" {
            return None;
        }
        length += 1;
    }
    Some(length)
}

/// The replaced words of a text, as `LINE: advice`.
fn replaced_in(text: &str) -> Vec<String> {
    let words = words(text);
    let mut found = Vec::new();
    let mut at = 0;
    let phrases = REPLACED.iter().map(|(phrase, _)| phrase).chain(ALLOWED);
    let firsts = phrases.filter_map(|phrase| phrase.split(' ').next());
    let firsts: BTreeSet<_> =
        firsts.flat_map(|word| [word.to_owned(), format!("{word}s")]).collect();
    while let Some((line, word)) = words.get(at) {
        if word.is_empty() || !firsts.contains(word) {
            at += 1;
            continue;
        }
        let rest = &words[at..];
        if let Some(length) = ALLOWED.iter().find_map(|phrase| match_length(rest, phrase)) {
            at += length;
            continue;
        }
        for (phrase, replacement) in REPLACED {
            if match_length(rest, phrase).is_some() {
                found.push(format!("{line}: write \"{replacement}\", not \"{phrase}\""));
            }
        }
        at += 1;
    }
    found
}

/// Source files, the console's templates, the chart and the manual.
fn texts() -> Vec<PathBuf> {
    let root = sbc_tests::root();
    let mut all: Vec<PathBuf> = ["rs", "proto", "html"].into_iter().flat_map(files).collect();
    all.retain(|path| !path.ends_with("tests/tidy/words.rs"));
    all.push(root.join("README.md"));
    walk(&root.join("docs"), "md", &mut all);
    walk(&root.join("helm"), "yaml", &mut all);
    walk(&root.join("deploy"), "toml", &mut all);
    all
}

#[test]
fn code_and_manual_use_the_terms_of_the_field() {
    let mut bad = Vec::new();
    for path in texts() {
        let found = replaced_in(&read(&path));
        bad.extend(found.iter().map(|advice| format!("{}:{advice}", path.display())));
    }
    report(&bad);
}

#[test]
fn replaced_words_are_found_in_names_plurals_and_across_lines() {
    let text = "fn show_lamps() {}\n/// A Session\n/// description.\n// Busy lamp field; clamp; billing.record";
    let expected =
        [r#"1: write "BLF", not "lamp""#, r#"2: write "SDP", not "session description""#];
    assert_eq!(replaced_in(text), expected);
}

#[test]
fn a_type_is_named_after_what_it_is() {
    let mut bad = Vec::new();
    for path in files("rs") {
        for (index, line) in read(&path).lines().enumerate() {
            let words: Vec<&str> = line.split(|c: char| !c.is_alphanumeric()).collect();
            for pair in words.windows(2) {
                let declares = matches!(pair[0], "struct" | "enum" | "type" | "trait");
                if declares && VAGUE_TYPES.contains(&pair[1]) {
                    bad.push(format!("{}:{}: {} of what?", path.display(), index + 1, pair[1]));
                }
            }
        }
    }
    report(&bad);
}

/// "What a peer has sent" leaves the reader to find the noun: "The peer's request".
#[test]
fn a_comment_names_its_subject_instead_of_a_question_word() {
    let mut bad = Vec::new();
    for path in files("rs") {
        let mut in_comment = false;
        for (index, line) in read(&path).lines().enumerate() {
            let comment = line.trim_start().strip_prefix("//");
            let first = comment
                .and_then(|text| text.trim_start_matches(['/', '!']).split_whitespace().next());
            if !in_comment && first.is_some_and(|word| QUESTION_WORDS.contains(&word)) {
                bad.push(format!("{}:{}: {}", path.display(), index + 1, line.trim()));
            }
            in_comment = comment.is_some();
        }
    }
    report(&bad);
}
