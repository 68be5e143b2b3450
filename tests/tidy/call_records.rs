//! The generated part of `call-records.md`, from the table of fields and the sets of words.

use std::collections::BTreeMap;

use sbc_cdr_words::VOCABULARIES;

use super::anchors;
use super::reference::cell;

/// The tag of each section in the table of fields, and the section's beginning.
const SECTIONS: [(&str, &str); 9] = [
    ("billing", "For billing"),
    ("times", "Times\n\nAll times are UTC with milliseconds."),
    ("routing", "Parties and routing"),
    ("end", "End of the call"),
    ("media", "Media"),
    ("bots", "Voice bots"),
    ("queues", "Queues"),
    ("recordings", "Recordings"),
    ("texts", "SMS"),
];

struct Object {
    /// The name of the reader's struct.
    name: &'static str,
    heading: &'static str,
    fields: &'static [Field],
}

struct Field {
    key: &'static str,
    /// Empty in an inner object.
    section: &'static str,
    /// The reader's type.
    rust: &'static str,
    meaning: &'static str,
}

macro_rules! objects {
    ($(#[doc = $heading:literal] $name:ident $source:tt {
        $($(#[doc = $meaning:literal])+ $([$section:ident])? $key:ident: $read:ty = $value:expr,)+
    })+) => {
        /// The record comes first.
        const OBJECTS: &[Object] = &[$(Object {
            name: stringify!($name),
            heading: $heading,
            fields: &[$(Field {
                key: stringify!($key),
                section: concat!($(stringify!($section))?),
                rust: stringify!($read),
                meaning: concat!($($meaning),+),
            },)+],
        },)+];
    };
}

sbc_record::cdr_fields!(objects);

impl Field {
    /// The type inside `Option` or `Vec`.
    fn item(&self) -> &'static str {
        self.rust.trim_end_matches('>').rsplit('<').next().unwrap_or_default().trim()
    }
}

/// Writes each object and set of words once, below the first table that has it.
#[derive(Default)]
struct Page {
    text: String,
    /// The headings of the objects and sets, by the names of their types.
    headings: BTreeMap<&'static str, String>,
}

impl Page {
    /// `within` names the object of these fields in the headings of their words.
    fn table(&mut self, fields: &[&Field], within: &str) {
        self.text += "| key | type | meaning |\n|---|---|---|\n";
        let mut new = Vec::new();
        for field in fields {
            if let Some(heading) = heading(field, within)
                && !self.headings.contains_key(field.item())
            {
                self.headings.insert(field.item(), heading);
                new.push(field);
            }
            let (key, kind) = (field.key, self.kind(field));
            self.text += &format!("| `{key}` | {kind} | {} |\n", cell(field.meaning.trim()));
        }
        for field in new {
            self.text += &format!("\n### {}\n\n", self.headings[field.item()]);
            if let Some(object) = OBJECTS.iter().find(|object| object.name == field.item()) {
                self.table(&Vec::from_iter(object.fields), &format!(" in `{}`", field.key));
            }
            if let Some(set) = VOCABULARIES.iter().find(|set| set.name == field.item()) {
                self.text += "| word | meaning |\n|---|---|\n";
                for (word, meaning) in set.meanings {
                    self.text += &format!("| `{word}` | {} |\n", cell(meaning.trim()));
                }
            }
        }
    }

    /// The JSON type of a field; the plural stands for an array.
    fn kind(&self, field: &Field) -> String {
        let plural = if field.rust.starts_with("Vec") { "s" } else { "" };
        let noun = match field.item() {
            "String" => "string",
            "bool" => "boolean",
            "u16" | "u32" | "u64" => "integer",
            "f64" => "number",
            "Utc" => "time",
            "IpAddr" | "SocketAddr" => "address",
            _ if field.rust.starts_with("BTreeMap") => "object",
            item => {
                let is_object = OBJECTS.iter().any(|object| object.name == item);
                let noun = if is_object { "object" } else { "word" };
                let anchor = anchors(&format!("# {}", self.headings[item])).concat();
                return format!("[{noun}{plural}](#{anchor})");
            }
        };
        format!("{noun}{plural}")
    }
}

/// `None` for a field that is neither an object of the table nor a word.
fn heading(field: &Field, within: &str) -> Option<String> {
    if VOCABULARIES.iter().any(|set| set.name == field.item()) {
        return Some(format!("Values of `{}`{within}", field.key));
    }
    let object = OBJECTS.iter().find(|object| object.name == field.item())?;
    Some(object.heading.trim().to_owned())
}

pub(super) fn generated() -> String {
    let all = OBJECTS[0].fields;
    for Field { key, section, .. } in all {
        assert!(SECTIONS.iter().any(|(tag, _)| tag == section), "{key} has no known section");
    }
    let mut page = Page::default();
    for (tag, beginning) in SECTIONS {
        page.text += &format!("\n## {beginning}\n\n");
        page.table(&Vec::from_iter(all.iter().filter(|field| field.section == tag)), "");
    }
    page.text
}
