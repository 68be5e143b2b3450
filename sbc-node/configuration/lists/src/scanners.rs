//! Lists of scanner fingerprints: `FIELD REGEX`, one a line, as operators keep them.
//!
//! A regular expression may contain commas, semicolons and quotes. So a line counts as a row of a
//! table only if a separator directly follows the field.

use sbc_files::tables::{Faults, Text, trim};
use sbc_routing::guard::Scanners;

/// Reads the patterns with their lines. Each one compiles.
///
/// # Errors
/// The wrong lines.
pub fn parse(text: &Text) -> Result<Vec<(usize, String, String)>, Faults> {
    let (mut patterns, mut faults) = (Vec::new(), Faults::default());
    for (line, row) in text.lines() {
        match row.and_then(pattern) {
            Ok((field, _)) if field.eq_ignore_ascii_case("field") => {}
            Ok((field, pattern)) => {
                let known = Scanners::new([(line, field.as_str(), pattern.as_str())]);
                match known {
                    Ok(_) => patterns.push((line, field, pattern)),
                    Err(errors) => errors.into_iter().for_each(|e| faults.add(line, e.reason)),
                }
            }
            Err(message) => faults.add(line, message),
        }
    }
    faults.or(patterns)
}

fn pattern(row: &str) -> Result<(String, String), String> {
    let wanted = || "want FIELD REGEX, as user-agent ^friendly-scanner".to_owned();
    let name = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let after = row.trim_start_matches('"').trim_start_matches(name).trim_start_matches('"');
    let cells = match after.chars().next() {
        Some(separator @ (',' | ';' | '\t')) => cells(row, separator)?,
        _ if row.starts_with('"') => cells(row, ',')?,
        _ => vec![row.to_owned()],
    };
    let (field, pattern) = match cells.as_slice() {
        [field, pattern] => (field.as_str(), pattern.as_str()),
        [whole] => whole.split_once(char::is_whitespace).ok_or_else(wanted)?,
        [] => return Err(wanted()),
        [..] => {
            return Err(
                "there are more than two columns: put the pattern in quotation marks".to_owned()
            );
        }
    };
    match trim(pattern) {
        "" => Err(wanted()),
        pattern => Ok((trim(field).trim_end_matches(':').to_owned(), pattern.to_owned())),
    }
}

/// The cells of one row that are not empty.
fn cells(row: &str, separator: char) -> Result<Vec<String>, String> {
    let mut reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .delimiter(u8::try_from(separator).unwrap_or(b','))
        .from_reader(row.as_bytes());
    let record =
        reader.records().next().transpose().map_err(|e| e.to_string())?.unwrap_or_default();
    Ok(record.iter().filter(|cell| !trim(cell).is_empty()).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<(usize, String, String)>, Faults> {
        parse(&Text::of(text.as_bytes().to_vec()).unwrap())
    }

    #[test]
    fn patterns_are_read_however_they_were_saved() {
        for text in [
            "user-agent ^evil{1,2}\nfrom \"x\"",
            "\u{feff}# ours\r\nUser-Agent: ^evil{1,2}\r\nfrom\t\"\"\"x\"\"\"\r\n",
            "Field;Regex\n\"user-agent\";\"^evil{1,2}\"\n\"from\";\"\"\"x\"\"\"\n",
        ] {
            let found = read(text).unwrap();
            let found: Vec<(String, &str)> =
                found.iter().map(|(_, f, p)| (f.to_lowercase(), p.as_str())).collect();
            let want = [("user-agent".to_owned(), "^evil{1,2}"), ("from".to_owned(), "\"x\"")];
            assert_eq!(found, want, "{text}");
        }
    }

    #[test]
    fn wrong_lines_are_reported() {
        let errors: Vec<String> = read("user-agent x\nfrom (\nvia x\nuser-agent\nfrom,a{1,2}\n")
            .unwrap_err()
            .lines()
            .collect();
        assert_eq!(
            errors,
            [
                "line 2: unclosed group",
                "line 3: \"via\" is none of user-agent, from, to, call-id",
                "line 4: want FIELD REGEX, as user-agent ^friendly-scanner",
                "line 5: there are more than two columns: put the pattern in quotation marks",
            ]
        );
    }
}
