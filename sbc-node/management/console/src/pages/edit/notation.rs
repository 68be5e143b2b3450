//! The ways in which a field shows the value of a key of the configuration, and reads it back.

use serde_json::{Map, Value, json};

const DAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Notation {
    Text,
    Count,
    /// Whole numbers: `3, 1`.
    Counts,
    /// A number that may have a fraction.
    Number,
    /// A checkbox, which stands for `true`.
    Switch,
    /// Items that commas or spaces separate.
    Words,
    /// The beginnings of telephone numbers: `+53, 0900`.
    Prefixes,
    /// A duration. A bare number is one of seconds.
    Span,
    /// Names and numbers: `10, 11, +49 151 123`.
    Parties,
    /// Items that commas or lines separate.
    List,
    /// A line for each entry of `open`: `mon-fri 08:00-18:00`.
    Hours,
    /// A line for each tier: `30s: 13, 14`.
    Tiers,
}

impl Notation {
    /// The text of a value; `None` if the field would not give that value back.
    pub(super) fn show(self, value: &Value) -> Option<String> {
        let text = match self {
            Notation::Text | Notation::Span => value.as_str()?.to_owned(),
            Notation::Count => value.as_u64()?.to_string(),
            Notation::Counts => {
                listed(value).iter().map(Value::to_string).collect::<Vec<_>>().join(", ")
            }
            Notation::Number => value.as_number()?.to_string(),
            Notation::Switch => "yes".to_owned(),
            Notation::Parties | Notation::List | Notation::Words | Notation::Prefixes => {
                texts(value)?.join(", ")
            }
            Notation::Hours => lines(value, ["days", "hours"], " ")?,
            Notation::Tiers => lines(value, ["after", "agents"], ": ")?,
        };
        let read = self.read(text.trim()).ok().filter(|_| !text.trim().is_empty())?;
        (unwrapped(&read) == unwrapped(value)).then_some(text)
    }

    /// The value of a text that is not empty.
    pub(super) fn read(self, text: &str) -> Result<Value, String> {
        let each_line = |read: fn(&str) -> Result<Value, String>| {
            text.lines().map(str::trim).filter(|line| !line.is_empty()).map(read).collect()
        };
        match self {
            Notation::Text => Ok(text.into()),
            Notation::Count => text
                .parse::<u64>()
                .map(Value::from)
                .map_err(|_| "this is not a whole number".into()),
            Notation::Counts => words(text).map(|word| Notation::Count.read(word)).collect(),
            Notation::Number => {
                text.parse().map(Value::Number).map_err(|_| "this is not a number".into())
            }
            Notation::Switch => Ok(true.into()),
            Notation::Words => Ok(words(text).collect()),
            Notation::Prefixes => items(text).map(prefix).collect(),
            Notation::Span => Ok(span(text).into()),
            Notation::Parties => Ok(parties(text).into()),
            Notation::List => Ok(items(text).collect()),
            Notation::Hours => each_line(hours),
            Notation::Tiers => each_line(|line| {
                Ok(match line.split_once(':') {
                    Some((after, agents)) => {
                        json!({ "after": span(after), "agents": parties(agents) })
                    }
                    None => json!({ "agents": parties(line) }),
                })
            }),
        }
    }
}

/// As in the file, one item stands for a list of one.
fn listed(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// The value with each list of one replaced by its item.
fn unwrapped(value: &Value) -> Value {
    match (value, listed(value)) {
        (Value::Array(_), [only]) => unwrapped(only),
        (Value::Array(all), _) => all.iter().map(unwrapped).collect(),
        (Value::Object(keys), _) => {
            keys.iter().map(|(key, it)| (key.clone(), unwrapped(it))).collect()
        }
        (_, _) => value.clone(),
    }
}

pub(super) fn texts(value: &Value) -> Option<Vec<&str>> {
    listed(value).iter().map(Value::as_str).collect()
}

/// A line for each table, with the values of two keys.
fn lines(value: &Value, keys: [&str; 2], between: &str) -> Option<String> {
    let line = |table: &Value| {
        let values = keys.iter().filter_map(|key| table.get(key));
        let parts: Option<Vec<_>> = values.map(|it| Some(texts(it)?.join(", "))).collect();
        Some(parts?.join(between))
    };
    Some(listed(value).iter().map(line).collect::<Option<Vec<_>>>()?.join("\n"))
}

fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ';', '\n']).map(str::trim).filter(|item| !item.is_empty())
}

/// The items of a text, which commas or spaces separate.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter(|item| !item.is_empty())
}

/// Refuses what would never match. `+49 900` could also mean two prefixes, so spaces are not removed.
fn prefix(text: &str) -> Result<Value, String> {
    let is_decorated = text.starts_with('+') && text.contains(['*', '-', '/', '(']);
    if is_decorated || text.contains(char::is_whitespace) {
        return Err(format!(
            "{text:?} is not a prefix: write only digits, and separate prefixes with commas"
        ));
    }
    Ok(text.into())
}

fn span(text: &str) -> String {
    let text = text.replace(char::is_whitespace, "").to_lowercase().replace("min", "m");
    if text.bytes().all(|byte| byte.is_ascii_digit()) { text + "s" } else { text }
}

/// Blanks separate extensions, but are a part of a public number.
pub(super) fn parties(text: &str) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    for item in items(text) {
        let mut is_in_number = false;
        for word in item.split_whitespace() {
            match all.last_mut().filter(|_| is_in_number && !word.starts_with('+')) {
                Some(number) => *number = format!("{number} {word}"),
                None => {
                    is_in_number = word.starts_with(['+', '0', '(']);
                    all.push(word.to_owned());
                }
            }
        }
    }
    all
}

fn hours(line: &str) -> Result<Value, String> {
    let plain = line.to_lowercase().replace(['–', '—'], "-");
    let (days, hours) =
        plain.split_at(plain.find(|c: char| c.is_ascii_digit()).unwrap_or(plain.len()));
    let wrong = || format!("{line:?} is not like `mon-fri 08:00-18:00`");
    let day = |name: &str| {
        let name = name.trim_end_matches([':', '.']);
        DAYS.iter().position(|day| name.len() >= 3 && day.starts_with(name)).ok_or_else(wrong)
    };
    let mut names: Vec<&str> = Vec::new();
    for part in days.replace(" - ", "-").split([',', ' ']).filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (day(first)?, day(last)?);
        let week = DAYS.iter().cycle().skip(first).take((last + 7 - first) % 7 + 1);
        names.extend(week.filter_map(|day| day.get(..3)));
    }
    let mut entry = Map::new();
    entry.extend((!names.is_empty()).then(|| ("days".to_owned(), names.into())));
    entry.extend((!hours.is_empty()).then(|| ("hours".to_owned(), hours.replace(' ', "").into())));
    Ok(Value::Object(entry))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Notation::*;
    use super::*;

    #[test]
    fn fields_are_read_as_people_type_them() {
        for (notation, text, value) in [
            (Span, "30", json!("30s")),
            (Span, "5 Min", json!("5m")),
            (
                Parties,
                "10 11;12,\r\n+49 151 123 +49152",
                json!(["10", "11", "12", "+49 151 123", "+49152"]),
            ),
            (List, "12-25,\r\n2027-03-29\r\n", json!(["12-25", "2027-03-29"])),
            (
                Hours,
                "Saturday – Mon: 8:00 - 12:00\r\n\r\nwed",
                json!([{ "days": ["sat", "sun", "mon"], "hours": "8:00-12:00" }, { "days": ["wed"] }]),
            ),
            (
                Tiers,
                "13\n30: 14 15",
                json!([{ "agents": ["13"] }, { "after": "30s", "agents": ["14", "15"] }]),
            ),
        ] {
            assert_eq!(notation.read(text).as_ref(), Ok(&value), "{text}");
            assert_eq!(notation.read(&notation.show(&value).unwrap()), Ok(value));
        }
        assert!(Hours.read("weekdays 8:00-9:00").is_err());
        assert_eq!(Prefixes.read("+53,0900\n*72"), Ok(json!(["+53", "0900", "*72"])));
        for never_matching in ["+49 900", "+53*", "+1-900"] {
            assert!(Prefixes.read(never_matching).is_err(), "{never_matching}");
        }
    }

    #[test]
    fn a_value_that_a_field_would_change_is_not_shown_in_it() {
        for (notation, value) in [
            (Parties, json!(["10 11"])),
            (Parties, json!([])),
            (Hours, json!([{}, { "days": "mon" }])),
            (Tiers, json!([{ "agents": "1", "later": true }])),
        ] {
            assert_eq!(notation.show(&value), None, "{value}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "(\\PC|[-:,\n 0-9İ]|mon|fri){0,24}") {
            for notation in [Count, Counts, Number, Words, Prefixes, Span, Parties, List, Hours, Tiers] {
                _ = notation.read(&text).map(|value| notation.show(&value));
            }
        }
    }
}
