//! Messages for values of a wrong type. They name the fix: `write 30, not "30"`.
//!
//! serde says what it found and what it expected (`invalid type: string "30", expected u32`). The
//! value itself shows what was meant.

use sbc_base::redact::SECRET;
use toml::de::DeValue;

/// The type that a key expects, according to serde's message.
#[derive(Clone, Copy)]
enum ExpectedType<'a> {
    Whole,
    Number,
    Switch,
    /// A duration; with `true`, the key also takes `"off"`.
    Duration(bool),
    /// A text of any form, or of the one described.
    Text(&'a str),
    Table,
    One(&'a str),
}

impl<'a> ExpectedType<'a> {
    fn of(expected: &'a str) -> ExpectedType<'a> {
        match expected {
            "u8" | "u16" | "u32" | "u64" | "usize" | "i64" => ExpectedType::Whole,
            "f32" | "f64" => ExpectedType::Number,
            "a boolean" => ExpectedType::Switch,
            "a string" | "path string" | "a path" => ExpectedType::Text("a text"),
            _ if expected.starts_with("a duration") => {
                ExpectedType::Duration(expected.contains("off"))
            }
            _ if expected.starts_with("struct ") || expected == "a map" => ExpectedType::Table,
            _ if expected.contains('"') && !expected.contains('{') => ExpectedType::Text(expected),
            _ => ExpectedType::One(expected),
        }
    }

    fn describe(self) -> &'a str {
        match self {
            ExpectedType::Whole => "a whole number",
            ExpectedType::Number => "a number",
            ExpectedType::Switch => "true or false",
            ExpectedType::Duration(_) => "a duration with its unit",
            ExpectedType::Text(text) | ExpectedType::One(text) => text,
            ExpectedType::Table => "a table, { KEY = VALUE }",
        }
    }

    /// The corrected form of `value`, if it is clear what was meant.
    fn rewritten(self, value: &DeValue<'_>) -> Option<String> {
        match (self, value) {
            (ExpectedType::Whole, DeValue::String(text)) => {
                let digits = text.trim().replace([' ', '_', '\''], "");
                digits.parse::<u64>().ok().map(|n| n.to_string())
            }
            (ExpectedType::Whole, DeValue::Float(x)) => {
                let whole = x.as_str().strip_suffix(".0")?;
                whole.parse::<u64>().ok().map(|n| n.to_string())
            }
            (ExpectedType::Number, DeValue::String(text)) => {
                let text = text.trim().replace(',', ".");
                text.parse::<f64>().ok().filter(|x| x.is_finite()).map(|_| text)
            }
            (ExpectedType::Switch, DeValue::String(text)) => {
                match text.trim().to_ascii_lowercase().as_str() {
                    "true" | "yes" | "on" | "1" => Some("true".to_owned()),
                    "false" | "no" | "off" | "0" => Some("false".to_owned()),
                    _ => None,
                }
            }
            (ExpectedType::Switch, DeValue::Integer(n)) => match n.as_str() {
                "1" => Some("true".to_owned()),
                "0" => Some("false".to_owned()),
                _ => None,
            },
            (ExpectedType::Duration(_), DeValue::Integer(n)) => {
                Some(format!("\"{}s\"", n.as_str()))
            }
            (ExpectedType::Duration(true), DeValue::Boolean(false)) => Some("\"off\"".to_owned()),
            (
                ExpectedType::Text(_),
                DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_),
            ) => Some(format!("\"{}\"", written(value))),
            (_, _) => None,
        }
    }
}

/// The message for a value of `key` that has another type than serde expected; `None` when serde
/// complains about something else.
pub(super) fn message(said: &str, key: &str, value: &DeValue<'_>) -> Option<String> {
    let said = said.trim();
    let wrong_value = said.starts_with("invalid value: integer");
    if !wrong_value && !said.starts_with("invalid type: ") {
        return None;
    }
    let (_, expected) = said.rsplit_once(", expected ")?;
    let wanted = ExpectedType::of(expected);
    if value.as_str() == Some(SECRET) {
        let fix = if matches!(wanted, ExpectedType::Text(_)) { ": write it in quotes" } else { "" };
        return Some(format!("{key} is {}{fix}", wanted.describe()));
    }
    if wrong_value && matches!(wanted, ExpectedType::Whole) {
        let number = written(value);
        let how = if number.starts_with('-') { "below 0" } else { "too large" };
        return Some(format!("{key}: {number} is {how}"));
    }
    if let (DeValue::Array(items), false) = (value, matches!(wanted, ExpectedType::Table)) {
        if key == "target" && items.len() > 1 {
            let trunks: Vec<String> = items.iter().map(|item| written(item.get_ref())).collect();
            return Some(format!(
                "target takes one trunk or group, not a list: for failover, add a [[group]] with a name \
                 and trunks = [{}], and write that name here",
                trunks.join(", ")
            ));
        }
        let first = items.iter().next().map(|item| written(item.get_ref()));
        let first =
            first.map_or(String::new(), |first| format!(": write {first} without brackets"));
        return Some(format!("{key} takes one value, not a list{first}"));
    }
    let found = written(value);
    Some(match wanted.rewritten(value) {
        Some(fix) => format!("{key} is {}: write {fix}, not {found}", wanted.describe()),
        None => format!("{key} is {}, not {found}", wanted.describe()),
    })
}

/// A value as it stands in the file, shortened.
fn written(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(text) if text.chars().count() > 60 => {
            format!("\"{}…\"", text.chars().take(60).collect::<String>())
        }
        DeValue::String(text) => format!("\"{text}\""),
        DeValue::Integer(n) => n.to_string(),
        DeValue::Float(x) => x.to_string(),
        DeValue::Boolean(b) => b.to_string(),
        DeValue::Datetime(d) => d.to_string(),
        DeValue::Array(_) => "a list".to_owned(),
        DeValue::Table(_) => "a table".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use toml::de::DeTable;

    use super::*;

    fn problems_in(said: &str, file: &str) -> String {
        let table = DeTable::parse(file).unwrap();
        let (_, value) = table.get_ref().iter().next().unwrap();
        message(said, "key", value.get_ref()).unwrap_or_default()
    }

    #[test]
    fn a_list_of_targets_is_told_to_use_a_group() {
        let value = DeValue::parse("[\"a\", \"b\"]").unwrap();
        let said = message("invalid type: sequence, expected a string", "target", value.get_ref());
        assert!(said.unwrap().contains("[[group]] with a name and trunks = [\"a\", \"b\"]"));
    }

    #[test]
    fn a_wrong_type_is_reported_with_the_fix() {
        let span = "a duration such as \"200ms\", \"5s\", \"30m\", \"1h\"";
        for (expected, value, want) in [
            ("u32", "\"30\"", "key is a whole number: write 30, not \"30\""),
            ("usize", "30.0", "key is a whole number: write 30, not 30.0"),
            ("u32", "2.5", "key is a whole number, not 2.5"),
            ("f64", "\"0,5\"", "key is a number: write 0.5, not \"0,5\""),
            ("a boolean", "\"yes\"", "key is true or false: write true, not \"yes\""),
            ("a boolean", "0", "key is true or false: write false, not 0"),
            ("a string", "112", "key is a text: write \"112\", not 112"),
            (span, "30", "key is a duration with its unit: write \"30s\", not 30"),
            (
                "a duration such as \"5s\", or \"off\"",
                "false",
                "key is a duration with its unit: write \"off\", not false",
            ),
            ("u32", "[30]", "key takes one value, not a list: write 30 without brackets"),
            ("struct Tls", "true", "key is a table, { KEY = VALUE }, not true"),
        ] {
            let said = format!("invalid type: whatever, expected {expected}\n");
            assert_eq!(problems_in(&said, &format!("key = {value}")), want);
        }
        assert_eq!(
            problems_in("invalid value: integer `-1`, expected u32", "key = -1"),
            "key: -1 is below 0"
        );
        assert_eq!(problems_in("unknown field `x`", "key = 1"), "");
    }
}
