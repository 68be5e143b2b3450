//! The JSON Schema of the configuration, for editors.
//!
//! It follows from the raw form itself: a [`Probe`] is a deserializer without data, which finds out
//! what `raw::File` asks for. As a form asks for one value at a time, it is read once for each key,
//! along the [`Step`]s that lead there, and the answer comes back as an error. The descriptions are
//! those of `docs/reference/configuration.md`, which `make docs` writes from the doc comments of
//! the raw form.
//!
//! `schemars` would need an attribute with the type on each field that keeps its location in the file,
//! because it does not know `toml::Spanned`.

pub(crate) mod form;
pub(crate) mod probe;

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::provisioned::is_refused;
use crate::secret::Secrecy;
use form::Form;
use probe::{Shape, Step, needed, shape};

const PAGE: &str = include_str!("../../../../docs/reference/configuration.md");

/// The whole schema.
pub fn schema() -> Value {
    let mut builder = Builder { tables: Map::new(), texts: descriptions(PAGE), is_data: false };
    let root = builder.value(&mut Vec::new());
    let mut schema = json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Configuration of sbc-node",
    });
    if let (Value::Object(schema), Value::Object(root)) = (&mut schema, root) {
        schema.extend(root);
        schema.insert("$defs".to_owned(), Value::Object(builder.tables));
    }
    schema
}

/// The schema of one provisioned entry of a section: without the keys that are closed to the API.
pub(crate) fn of_data(section: &'static str) -> Value {
    let mut builder = Builder { tables: Map::new(), texts: descriptions(PAGE), is_data: true };
    let mut schema = builder.value(&mut vec![Step::Key(section), Step::Item]);
    if let Some(Value::Array(required)) = schema.get_mut("required") {
        required.retain(|key| key != "name");
    }
    schema
}

/// Stands in a path for each key of a table whose keys are free.
pub(crate) const ANY_NAME: &str = "*";

/// A key whose value is a text, or a list of texts.
pub(crate) struct TextKey {
    /// The keys from the root of the file to the value, without list indices.
    pub(crate) path: Vec<&'static str>,
    pub(crate) secrecy: Option<Secrecy>,
}

/// All keys of the raw form that take text.
pub(crate) fn text_keys() -> Vec<TextKey> {
    let mut found = Vec::new();
    let mut open = vec![Vec::new()];
    while let Some(steps) = open.pop() {
        let below = |step: Step| [&steps[..], &[step]].concat();
        let text = |secrecy| TextKey { path: keys_of(&steps), secrecy };
        match shape(&steps) {
            Shape::Text | Shape::Path => found.push(text(None)),
            Shape::Secret(secrecy) => found.push(text(Some(secrecy))),
            Shape::List | Shape::Fixed(_) => open.push(below(Step::Item)),
            Shape::Names => open.push(below(Step::Key(ANY_NAME))),
            Shape::Table(keys) | Shape::SwitchOrTable(keys) | Shape::NoneOrTable(keys) => {
                open.extend(keys.iter().map(|key| below(Step::Key(key))));
            }
            Shape::Switch | Shape::Whole(_) | Shape::Number | Shape::Choice(_) => {}
        }
    }
    found
}

fn keys_of(path: &[Step]) -> Vec<&'static str> {
    let keys = path.iter().filter_map(|step| match step {
        Step::Key(key) => Some(*key),
        Step::Item => None,
    });
    keys.collect()
}

struct Builder {
    /// The schemas of tables by their name in the page, such as `trunk.probe`.
    tables: Map<String, Value>,
    /// Descriptions by table and key.
    texts: BTreeMap<(String, String), String>,
    /// The schema is for provisioned values, and has its tables in place.
    is_data: bool,
}

impl Builder {
    /// The schema of what stands at `path`.
    fn value(&mut self, path: &mut Vec<Step>) -> Value {
        match shape(path) {
            Shape::Switch => json!({ "type": "boolean" }),
            Shape::Whole(max) => json!({ "type": "integer", "minimum": 0, "maximum": max }),
            Shape::Number => json!({ "type": "number" }),
            Shape::Text | Shape::Path | Shape::Secret(Secrecy::Url | Secrecy::Header) => {
                json!({ "type": "string" })
            }
            Shape::Secret(Secrecy::Whole) => json!({ "type": "string", "writeOnly": true }),
            Shape::Choice(words) if self.is_data => json!({ "type": "string", "enum": words }),
            // Any text may come from `${…}`.
            Shape::Choice(words) => json!({
                "anyOf": [{ "enum": words }, { "type": "string", "pattern": "\\$\\{" }],
            }),
            Shape::Fixed(length) => {
                let items = self.at(path, Step::Item);
                json!({ "type": "array", "items": items, "minItems": length, "maxItems": length })
            }
            // A single value stands for a list of one.
            Shape::List => {
                let item = self.at(path, Step::Item);
                json!({ "anyOf": [item, { "type": "array", "items": item }] })
            }
            Shape::Names => {
                let value = self.at(path, Step::Key("name"));
                json!({ "type": "object", "additionalProperties": value })
            }
            Shape::SwitchOrTable(keys) => {
                let table = self.table(path, keys);
                json!({ "anyOf": [{ "type": "boolean" }, table] })
            }
            // The table names the files of a certificate.
            Shape::NoneOrTable(_) if self.is_data => json!({ "type": "string", "enum": ["none"] }),
            Shape::NoneOrTable(keys) => {
                json!({ "anyOf": [{ "enum": ["none"] }, self.table(path, keys)] })
            }
            Shape::Table(keys) => self.table(path, keys),
        }
    }

    fn at(&mut self, path: &mut Vec<Step>, step: Step) -> Value {
        path.push(step);
        let value = self.value(path);
        path.pop();
        value
    }

    /// Adds a table to those of the schema; returns the reference to it.
    fn table(&mut self, path: &mut Vec<Step>, keys: &'static [&'static str]) -> Value {
        let mut names = keys_of(path);
        // A class has the keys of a trunk, and the manual describes its bounds under the class.
        match &mut names[..] {
            [section @ "trunk", "portal"] => *section = "class",
            ["class", "portal"] => {}
            [section @ "class", ..] => *section = "trunk",
            _ => {}
        }
        let name = names.join(".");
        let form = names.iter().try_fold(Form::file(), |form, key| form.key(key));
        let mut properties = Map::new();
        for key in keys {
            let inner = form.and_then(|form| form.key(key));
            if self.is_data && inner.is_some_and(|inner| is_refused(key, inner)) {
                continue;
            }
            let mut value = self.at(path, Step::Key(key));
            let text = self.texts.get(&(name.clone(), (*key).to_owned()));
            if let (Some(text), Value::Object(value)) = (text, &mut value) {
                value.insert("description".to_owned(), text.as_str().into());
            }
            properties.insert((*key).to_owned(), value);
        }
        let table = json!({
            "type": "object",
            "properties": properties,
            "required": needed(path),
            "additionalProperties": false,
        });
        if name.is_empty() || self.is_data {
            return table;
        }
        let reference = json!({ "$ref": format!("#/$defs/{name}") });
        self.tables.insert(name, table);
        reference
    }
}

/// The rows of the page's tables: under the heading of a section, each row has a key, its type, its
/// default and its description.
fn descriptions(page: &str) -> BTreeMap<(String, String), String> {
    let mut texts = BTreeMap::new();
    let mut section = String::new();
    for line in page.lines() {
        if let Some(heading) = line.strip_prefix('#') {
            let named = heading.split('`').nth(1).unwrap_or_default();
            section = named.trim_matches(['[', ']']).to_owned();
        }
        let Some((key, rest)) = line.strip_prefix("| `").and_then(|l| l.split_once("` |")) else {
            continue;
        };
        let cells: Vec<&str> = rest.trim_end_matches('|').splitn(3, " | ").map(str::trim).collect();
        let [_, default, text] = cells[..] else { continue };
        let text = match default {
            "needed" => text.to_owned(),
            default => format!("{text}\n\nDefault: {default}"),
        };
        texts.insert((section.clone(), key.to_owned()), text);
    }
    texts
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use super::*;

    /// The faults of `value`, by the keywords that the schema uses.
    fn wrong(root: &Value, schema: &Value, value: &Value) -> Option<String> {
        let all = |schema: &Value, value: &Value| wrong(root, schema, value);
        for (keyword, rule) in schema.as_object().expect("a schema") {
            let fits = match keyword.as_str() {
                "$ref" => {
                    let location =
                        rule.as_str().and_then(|r| r.strip_prefix('#')).expect("a place");
                    let problem = all(root.pointer(location).expect("a table"), value);
                    if problem.is_some() {
                        return problem;
                    }
                    true
                }
                "anyOf" => {
                    let mut choices = rule.as_array().expect("choices").iter();
                    choices.any(|choice| all(choice, value).is_none())
                }
                "enum" => rule.as_array().expect("words").contains(value),
                "pattern" => value.as_str().is_none_or(|text| text.contains("${")),
                "type" => match rule.as_str().expect("a type") {
                    "object" => value.is_object(),
                    "array" => value.is_array(),
                    "string" => value.is_string(),
                    "boolean" => value.is_boolean(),
                    "integer" => value.is_i64(),
                    "number" => value.is_number(),
                    other => panic!("{other}"),
                },
                "minimum" => value.as_f64().is_none_or(|number| Some(number) >= rule.as_f64()),
                "maximum" => value.as_f64().is_none_or(|number| Some(number) <= rule.as_f64()),
                "minItems" | "maxItems" => {
                    value.as_array().map(|a| a.len() as u64) == rule.as_u64()
                }
                "items" => value
                    .as_array()
                    .is_none_or(|items| items.iter().all(|item| all(rule, item).is_none())),
                "required" => {
                    let mut keys = rule.as_array().expect("keys").iter();
                    keys.all(|key| value.get(key.as_str().expect("a key")).is_some())
                }
                "additionalProperties" => {
                    let known = |key: &str| schema["properties"].get(key).is_some();
                    value.as_object().is_none_or(|table| {
                        let mut others = table.iter().filter(|(key, _)| !known(key));
                        others.all(|(_, value)| rule.is_object() && all(rule, value).is_none())
                    })
                }
                "properties" => {
                    for (key, rule) in rule.as_object().expect("keys") {
                        let problem = value.get(key).and_then(|value| all(rule, value));
                        if let Some(problem) = problem {
                            return Some(format!("{key}: {problem}"));
                        }
                    }
                    true
                }
                "$schema" | "title" | "description" | "writeOnly" | "$defs" => true,
                other => panic!("the test does not know {other}"),
            };
            if !fits {
                return Some(format!("{keyword} {rule}: {value}"));
            }
        }
        None
    }

    fn problems_in(schema: &Value, text: &str) -> Option<String> {
        let value: Value = toml::from_str(text).unwrap();
        wrong(schema, schema, &value)
    }

    fn files(folder: &Path, found: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                files(&path, found);
            } else if path.extension().is_some_and(|e| e == "toml") {
                found.push(path);
            }
        }
    }

    #[test]
    fn every_example_and_template_fits_the_schema() {
        let schema = schema();
        let mut paths = Vec::new();
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        for folder in ["../../../deploy/examples", "../../../deploy/compose", "src/template"] {
            files(&root.join(folder), &mut paths);
        }
        assert!(paths.len() >= 13, "{paths:?}");
        for path in paths {
            let text = std::fs::read_to_string(&path).unwrap();
            assert_eq!(problems_in(&schema, &text), None, "{}", path.display());
        }
    }

    #[test]
    fn schema_and_parser_refuse_the_same_files() {
        let schema = schema();
        let trunk = "[[trunk]]\nname = \"a\"\ninterface = \"b\"\n";
        assert_eq!(problems_in(&schema, trunk), None);
        for (text, keyword) in [
            ("[node]\nnam = \"x\"\n", "additionalProperties"),
            ("[node]\nshards = \"2\"\n", "type"),
            ("[log]\nformat = \"xml\"\n", "anyOf"),
            ("[[trunk]]\ninterface = \"a\"\n", "anyOf"),
            (&format!("{trunk}max-calls = -1\n"), "anyOf"),
            (&format!("{trunk}probe = {{ interval = 5 }}\n"), "anyOf"),
            ("[cluster]\nlisten = \"10.0.0.1:7000\"\n", "required"),
        ] {
            let problem = problems_in(&schema, text).expect(text);
            assert!(problem.contains(keyword), "{text}: {problem}");
        }
        for good in [
            "[log]\nformat = \"${FORMAT}\"\n".to_owned(),
            format!("{trunk}probe = true\nheaders = {{ set = {{ X-A = \"1\" }} }}\n"),
            format!("{trunk}probe = {{ interval = \"5s\" }}\npeers = \"10.0.0.1\"\n"),
        ] {
            assert_eq!(problems_in(&schema, &good), None, "{good}");
        }
    }

    #[test]
    fn keys_have_the_descriptions_of_the_page() {
        let schema = schema();
        let interval = &schema["$defs"]["trunk.probe"]["properties"]["interval"];
        let text = interval["description"].as_str().unwrap();
        assert_eq!(text, "Interval between OPTIONS pings to each peer.\n\nDefault: `\"10s\"`");
        assert_eq!(schema["$defs"]["trunk"]["required"], json!(["name"]));
        assert_eq!(schema["$defs"]["cluster.address"]["required"], json!(["address", "device"]));
    }

    /// Enums of the core have variants that no file names.
    #[test]
    fn words_of_a_choice_are_those_that_a_file_may_say() {
        let schema = schema();
        for (key, words) in [
            (
                "group/properties/order",
                "round-robin caller least-calls quality price call-id user domain",
            ),
            ("guard.limit/properties/by", "all interface source trunk aor prefix"),
            ("guard.limit/properties/over", "silence unavailable forbidden"),
            ("trunk.translate-in/properties/fields/anyOf/0", "ruri from to pai diversion refer-to"),
            ("lookup/properties/use", "caller-name portability enum"),
        ] {
            let choice = schema.pointer(&format!("/$defs/{key}/anyOf/0/enum")).expect(key);
            let words: Vec<&str> = words.split(' ').collect();
            assert_eq!(*choice, json!(words), "{key}");
        }
    }

    /// The configuration as the node gets it, without what only depends on the text.
    fn converted(text: &str) -> String {
        match crate::check(text, Path::new("/")) {
            Ok(mut config) => {
                config.connection_policies.clear();
                config.document = toml::Table::new();
                format!("{config:?}")
            }
            Err(problems) => format!("{problems:?}"),
        }
    }

    /// Setting a key to the default of its doc comment must change nothing.
    #[test]
    fn documented_defaults_are_those_of_the_code() {
        let start = "[[interface]]\nname = \"i\"\nlisten = \"udp://192.0.2.1\"\n\
             media = { ports = \"20000-29999\" }\n[[trunk]]\nname = \"t\"\ninterface = \"i\"\n\
             peers = \"192.0.2.2\"\n";
        let registrar = "[[trunk]]\nname = \"phones\"\ninterface = \"i\"\n\
             [registrar]\ntrunk = \"phones\"\ndomains = \"example.com\"\n";
        let cluster = "[cluster]\ndata = \"/var/lib/sbc\"\n";
        let trunk = "[[trunk]]\nname = \"u\"\ninterface = \"i\"\npeers = \"192.0.2.3\"\n";
        let needed = |section: &str| match section {
            "node" | "media" | "sip" | "calls" | "transport" | "dns" | "guard" | "overload"
            | "log" | "admin" => Some(format!("[{section}]\n")),
            "stun" => Some("[stun]\nlisten = \"192.0.2.1:3478\"\n".to_owned()),
            "cdr" => Some("[cdr]\nfile = \"/cdr\"\n".to_owned()),
            "hep" => Some("[hep]\ncollector = \"192.0.2.4\"\n".to_owned()),
            "trace" => Some("[trace]\nendpoint = \"http://192.0.2.4:4317\"\n".to_owned()),
            "trunk" => Some(trunk.to_owned()),
            "trunk.probe" | "trunk.failover" | "trunk.session-timer" | "trunk.alarms" => {
                Some(format!("{trunk}[{section}]\n"))
            }
            "registrar" => Some(registrar.to_owned()),
            "presence" => Some(format!("{registrar}[presence]\n")),
            "cluster" => Some(cluster.to_owned()),
            _ => None,
        };
        let (mut tried, mut wrong, mut without) = (0, Vec::new(), BTreeMap::new());
        for ((section, key), text) in descriptions(PAGE) {
            let Some(before) = needed(&section) else { continue };
            let default = text.rsplit_once("Default: `").and_then(|(_, d)| d.strip_suffix('`'));
            let line = format!("{key} = {}\n", default.unwrap_or_default());
            if toml::from_str::<toml::Table>(&line).is_err() {
                continue;
            }
            let before = format!("{start}{before}");
            let plain = without.entry(section.clone()).or_insert_with(|| converted(&before));
            if converted(&format!("{before}{line}")) != *plain {
                wrong.push(format!("[{section}] {line}"));
            }
            tried += 1;
        }
        assert!(wrong.is_empty(), "not the default:\n{}", wrong.concat());
        assert!(tried > 100, "{tried}");
    }
}
