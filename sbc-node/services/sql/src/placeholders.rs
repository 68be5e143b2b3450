//! Finds the positions of values in a statement, outside its quotes and comments.

use std::ops::Range;

use crate::config::Dialect;

/// `$1`, or in MySQL also `?`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Placeholder {
    pub(crate) span: Range<usize>,
    /// `None` for `?`.
    pub(crate) number: Option<usize>,
}

pub(crate) fn find(statement: &str, dialect: Dialect) -> Vec<Placeholder> {
    let (mut found, mut at) = (Vec::new(), 0);
    while let Some(rest) = statement.as_bytes().get(at..).filter(|rest| !rest.is_empty()) {
        let span = match rest {
            [b'?', ..] if dialect == Dialect::Mysql => {
                found.push(Placeholder { span: at..at + 1, number: None });
                1
            }
            [b'$', b'0'..=b'9', ..] => {
                let span = at..at + 1 + run(&rest[1..], |byte| byte.is_ascii_digit());
                let number = statement[span.start + 1..span.end].parse().unwrap_or(usize::MAX);
                found.push(Placeholder { span: span.clone(), number: Some(number) });
                span.len()
            }
            _ => match dialect {
                Dialect::Postgres => postgres_token(rest),
                Dialect::Mysql => mysql_token(rest),
            },
        };
        at += span;
    }
    found
}

/// The length of the first token (PostgreSQL §4.1), at least 1.
fn postgres_token(text: &[u8]) -> usize {
    match text {
        [b'\'' | b'"', ..] => quoted(text, false),
        [b'e' | b'E', b'\'', ..] => 1 + quoted(&text[1..], true),
        [b'-', b'-', ..] => run(text, |byte| !matches!(byte, b'\n' | b'\r')),
        [b'/', b'*', ..] => nested_comment(text),
        [b'$', rest @ ..] => {
            let name = run(rest, |byte| byte != b'$' && is_in_word(byte));
            match rest.get(name) {
                Some(b'$') => through(text, name + 2, &text[..name + 2]),
                Some(_) | None => 1,
            }
        }
        _ => run(text, is_in_word).max(1),
    }
}

/// The length of the first token (MySQL chapter 11), at least 1.
fn mysql_token(text: &[u8]) -> usize {
    match text {
        [b'\'' | b'"', ..] => quoted(text, true),
        [b'`', ..] => quoted(text, false),
        [b'#', ..] | [b'-', b'-', 0..=b' ', ..] => run(text, |byte| byte != b'\n'),
        // The server executes the contents of these comments.
        [b'/', b'*', b'!', ..] | [b'/', b'*', b'M', b'!', ..] => 2,
        [b'/', b'*', ..] => through(text, 2, b"*/"),
        _ => run(text, is_in_word).max(1),
    }
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

/// The number of bytes at the beginning that fit.
fn run(text: &[u8], fits: impl Fn(u8) -> bool) -> usize {
    text.iter().take_while(|byte| fits(**byte)).count()
}

/// The length up to and with the first `end` at or after `from`.
fn through(text: &[u8], from: usize, end: &[u8]) -> usize {
    let at = text[from..].windows(end.len()).position(|window| window == end);
    at.map_or(text.len(), |at| from + at + end.len())
}

/// The length of a text in quotes, in which a doubled quote stands for one.
fn quoted(text: &[u8], has_escapes: bool) -> usize {
    let (quote, mut at) = (text.first(), 1);
    while let Some(byte) = text.get(at) {
        let is_quote = Some(byte) == quote;
        if is_quote && text.get(at + 1) != quote {
            return at + 1;
        }
        at += if is_quote || (has_escapes && *byte == b'\\') { 2 } else { 1 };
    }
    text.len()
}

fn nested_comment(text: &[u8]) -> usize {
    let (mut depth, mut at) = (1_usize, 2);
    while depth > 0 {
        match text.get(at..at + 2) {
            Some(b"/*") => (depth, at) = (depth + 1, at + 2),
            Some(b"*/") => (depth, at) = (depth - 1, at + 2),
            Some(_) => at += 1,
            None => return text.len(),
        }
    }
    at
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn texts(statement: &str, dialect: Dialect) -> Vec<&str> {
        find(statement, dialect).into_iter().map(|found| &statement[found.span]).collect()
    }

    #[test]
    fn quotes_comments_and_names_hold_no_placeholder() {
        let postgres = r#"$10, '$2\', E'''\'$2', "$2", a$2, $$ $2 $$, $x$ $$ $2 $x$, j ? 'k' # $3 -- $2
            /* /* $2 */ $2 */ $1::int"#;
        assert_eq!(texts(postgres, Dialect::Postgres), ["$10", "$3", "$1"]);
        let mysql = r#"$2, 'it''s \' ? $3', "?\"?", `?\`, a$3, 1--$1 -- ?
            # ?
            /* /* ? */ ? /*!50700 $4 */"#;
        assert_eq!(texts(mysql, Dialect::Mysql), ["$2", "$1", "?", "$4"]);
    }

    proptest! {
        #[test]
        fn any_text_gives_placeholders_in_order(statement in r#"[$?0-2'"`\\/*!#eé \n-]{0,40}"#) {
            for dialect in [Dialect::Postgres, Dialect::Mysql] {
                let mut end = 0;
                for Placeholder { span, number } in find(&statement, dialect) {
                    prop_assert!(span.start >= end);
                    end = span.end;
                    prop_assert_eq!(&statement[span] == "?", number.is_none());
                }
            }
        }
    }
}
