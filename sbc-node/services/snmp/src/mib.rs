//! The text of the MIB (SMIv2, RFC 2578 to 2580).
//!
//! The descriptions of metrics are doc comments all over the workspace. So `make docs` collects them
//! and calls [`generate`], and the program contains the resulting file.

use crate::objects::{
    ALARMS, CALLS, CLUSTER, CONFORMANCE_ARC, ENDED_ARC, ENTRY_ARC, Field, Group, INDEX_ARC,
    INDEX_BYTES_MAX, LOCAL, NODES, Object, RAISED_ARC, REGISTRAR, TEXT_BYTES_MAX, TRAPS_ARC,
    TRUNKS,
};

/// An arc below `netSnmpPlaypen`, which Net-SNMP leaves to local use. The project has no enterprise
/// number.
pub const DEFAULT_ROOT: &[u32] = &[1, 3, 6, 1, 4, 1, 8072, 9999, 9999, 5060];

/// The latest change of the MIB comes first.
const REVISIONS: &[(&str, &str)] = &[("202612260000Z", "The first version.")];
const SHIPPED: &str = include_str!("../SBC-MIB.txt");
const LINE_WIDTH: usize = 78;

/// The MIB for a subagent with this root.
pub fn with_root(root: &[u32]) -> String {
    SHIPPED.replacen(&root_clause(DEFAULT_ROOT), &root_clause(root), 1)
}

/// The path begins at the top, so that Net-SNMP resolves it without the IETF's modules, which Debian
/// does not ship. `smilint` wants a name for each step.
fn root_clause(root: &[u32]) -> String {
    const NAMES: &str =
        "iso org dod internet private enterprises netSnmp netSnmpExperimental netSnmpPlaypen";
    let mut clause = "::= {".to_owned();
    for (depth, number) in root.iter().enumerate() {
        let is_known = DEFAULT_ROOT.starts_with(&root[..=depth]);
        let step = match NAMES.split(' ').nth(depth) {
            _ if depth + 1 == root.len() => number.to_string(),
            _ if depth == 0 => top_name(*number).to_owned(),
            Some(name) if is_known => format!("{name}({number})"),
            _ => format!("sbcParent{depth}({number})"),
        };
        clause += if depth == 6 { "\n          " } else { " " };
        clause += &step;
    }
    clause + " }"
}

fn top_name(number: u32) -> &'static str {
    match number {
        0 => "ccitt",
        1 => "iso",
        _ => "joint-iso-ccitt",
    }
}

/// A metric, as the source code defines it.
#[derive(Clone, Debug)]
pub struct Metric {
    /// Without `_total`.
    pub name: String,
    /// `counter`, `gauge` or `histogram`.
    pub kind: String,
    pub help: String,
}

/// An object shows a metric that does not exist with its kind.
#[derive(Debug, thiserror::Error)]
#[error("there is no {kind} {name}")]
pub struct UnknownMetric {
    kind: &'static str,
    name: &'static str,
}

/// The MIB with the default root.
pub fn generate(metrics: &[Metric]) -> Result<String, UnknownMetric> {
    let mut module = Module { metrics, text: head(), groups: Vec::new() };
    for group in [&LOCAL, &CALLS, &REGISTRAR, &CLUSTER] {
        module.scalars(group)?;
    }
    module.table(&TRUNKS, "name of the trunk")?;
    module.table(&NODES, "name of the node")?;
    let alarm = module.table(&ALARMS, "id of the alarm")?;
    module.traps(&alarm);
    module.conformance();
    Ok(module.text + "END\n")
}

fn head() -> String {
    let about = description(
        "Calls, registrations, trunks, nodes and alarms of one node of the Session Border \
         Controller sbc. All objects are read-only. The root is a setting of the node: \
         'sbc-node mib --root OID' prints this module for another one.",
    );
    let revisions: String = REVISIONS
        .iter()
        .map(|(date, change)| format!("    REVISION \"{date}\"\n{}", description(change)))
        .collect();
    let index = description(&format!(
        "A name in UTF-8. One of more than {INDEX_BYTES_MAX} bytes is cut, and ends with a tilde \
         and the first 16 hexadecimal digits of its SHA-256."
    ));
    format!(
        "SBC-MIB DEFINITIONS ::= BEGIN

-- `make docs` writes this file from the definitions of the metrics.

IMPORTS
    MODULE-IDENTITY, OBJECT-IDENTITY, OBJECT-TYPE, NOTIFICATION-TYPE,
    Counter64, Gauge32, TimeTicks, Unsigned32
        FROM SNMPv2-SMI
    TEXTUAL-CONVENTION
        FROM SNMPv2-TC
    MODULE-COMPLIANCE, OBJECT-GROUP, NOTIFICATION-GROUP
        FROM SNMPv2-CONF;

sbcMIB MODULE-IDENTITY
    LAST-UPDATED \"{updated}\"
    ORGANIZATION \"The sbc authors\"
    CONTACT-INFO \"See docs/reference/snmp.md in the manual of sbc.\"
{about}{revisions}    {root}

SbcText ::= TEXTUAL-CONVENTION
    DISPLAY-HINT \"{TEXT_BYTES_MAX}t\"
    STATUS current
{text}    SYNTAX OCTET STRING (SIZE (0..{TEXT_BYTES_MAX}))

SbcIndex ::= TEXTUAL-CONVENTION
    DISPLAY-HINT \"{INDEX_BYTES_MAX}t\"
    STATUS current
{index}    SYNTAX OCTET STRING (SIZE (0..{INDEX_BYTES_MAX}))

",
        updated = REVISIONS[0].0,
        root = root_clause(DEFAULT_ROOT),
        text = description("One line of text in UTF-8. A longer one is cut."),
    )
}

/// An object in the words of the MIB.
struct Definition {
    name: String,
    /// The type as a SEQUENCE names it.
    base: &'static str,
    /// The labels of an enumeration, or a UNITS clause.
    details: String,
    about: String,
}

struct Module<'m> {
    metrics: &'m [Metric],
    text: String,
    /// The name, the arc and the objects of each conformance group.
    groups: Vec<(String, u32, Vec<String>)>,
}

impl Module<'_> {
    fn add(&mut self, name: &str, kind: &str, clauses: &str, parent: &str, arc: u32) {
        self.text += &format!("{name} {kind}\n{clauses}    ::= {{ {parent} {arc} }}\n\n");
    }

    fn branch(&mut self, name: &str, about: &str, parent: &str, arc: u32) {
        self.add(name, "OBJECT-IDENTITY", &current(about), parent, arc);
    }

    fn define<R>(&self, object: &Object<R>) -> Result<Definition, UnknownMetric> {
        let (name, about, field) = match object {
            Object::Counter(name) => return self.metric(name, "counter", "_total", "Counter64"),
            Object::Gauge(name) => return self.metric(name, "gauge", "", "Gauge32"),
            Object::Own(name, about, field) => (name, about, field),
        };
        let (base, details) = match field {
            Field::Text(_) => ("SbcText", String::new()),
            Field::Enumeration(labels, _) => {
                let labels = labels.iter().map(|(label, number)| format!("{label}({number})"));
                ("INTEGER", format!(" {}", list(labels)))
            }
            Field::Count(_) => ("Gauge32", String::new()),
            Field::Duration(_) => ("TimeTicks", String::new()),
            Field::Time(_) => ("Unsigned32", "\n    UNITS \"seconds since 1970 UTC\"".to_owned()),
        };
        Ok(Definition { name: (*name).to_owned(), base, details, about: (*about).to_owned() })
    }

    fn metric(
        &self,
        name: &'static str,
        kind: &'static str,
        suffix: &str,
        base: &'static str,
    ) -> Result<Definition, UnknownMetric> {
        let metric = self.metrics.iter().find(|metric| metric.name == name && metric.kind == kind);
        let help = &metric.ok_or(UnknownMetric { kind, name })?.help;
        let mut words = name.split('_');
        let first = words.next().unwrap_or_default().to_owned();
        Ok(Definition {
            name: words.map(capitalised).fold(first, |name, word| name + &word),
            base,
            details: String::new(),
            about: format!("{help} The metric is {name}{suffix}."),
        })
    }

    fn definitions<R>(&self, group: &Group<R>) -> Result<Vec<(u32, Definition)>, UnknownMetric> {
        group.objects.iter().map(|(arc, object)| Ok((*arc, self.define(object)?))).collect()
    }

    /// Returns the names of the objects.
    fn objects<R>(&mut self, group: &Group<R>, parent: &str) -> Result<Vec<String>, UnknownMetric> {
        let mut names = Vec::new();
        for (arc, Definition { name, base, details, about }) in self.definitions(group)? {
            let clauses = object_clauses(&format!("{base}{details}"), "read-only", &about);
            self.add(&name, "OBJECT-TYPE", &clauses, parent, arc);
            names.push(name);
        }
        self.groups.push((format!("{}Group", group.name), group.arc, names.clone()));
        Ok(names)
    }

    fn scalars<R>(&mut self, group: &Group<R>) -> Result<Vec<String>, UnknownMetric> {
        self.branch(group.name, group.about, "sbcMIB", group.arc);
        self.objects(group, group.name)
    }

    fn table<R>(&mut self, group: &Group<R>, key: &str) -> Result<Vec<String>, UnknownMetric> {
        let [table, entry, index] =
            ["Table", "Entry", "Index"].map(|end| [group.name, end].concat());
        let row = capitalised(&entry);
        let clauses = object_clauses(&format!("SEQUENCE OF {row}"), "not-accessible", group.about);
        self.add(&table, "OBJECT-TYPE", &clauses, "sbcMIB", group.arc);

        let clauses = object_clauses(&row, "not-accessible", &format!("A row of {table}."));
        let clauses = format!("{clauses}    INDEX {{ {index} }}\n");
        self.add(&entry, "OBJECT-TYPE", &clauses, &table, ENTRY_ARC);

        let mut columns = vec![format!("{index} SbcIndex")];
        for (_, column) in self.definitions(group)? {
            columns.push(format!("{} {}", column.name, column.base));
        }
        self.text += &format!("{row} ::= SEQUENCE {}\n\n", list(columns));

        let clauses = object_clauses("SbcIndex", "not-accessible", &format!("The {key}."));
        self.add(&index, "OBJECT-TYPE", &clauses, &entry, INDEX_ARC);
        self.objects(group, &entry)
    }

    fn traps(&mut self, columns: &[String]) {
        self.branch("sbcTraps", "The notifications.", "sbcMIB", TRAPS_ARC);
        let objects = list(["sbcLocalName".to_owned()].iter().chain(columns).cloned());
        for (name, arc, about) in [
            ("sbcAlarmRaised", RAISED_ARC, "An alarm has begun."),
            ("sbcAlarmEnded", ENDED_ARC, "The alarm with this sbcAlarmId has ended."),
        ] {
            let clauses = format!("    OBJECTS {objects}\n{}", current(about));
            self.add(name, "NOTIFICATION-TYPE", &clauses, "sbcTraps", arc);
        }
    }

    fn conformance(&mut self) {
        self.branch("sbcConformance", "Groups and compliance.", "sbcMIB", CONFORMANCE_ARC);
        self.branch("sbcObjectGroups", "A group for each arc of objects.", "sbcConformance", 1);
        let mut mandatory = Vec::new();
        for (name, arc, objects) in std::mem::take(&mut self.groups) {
            let clauses =
                format!("    OBJECTS {}\n{}", list(objects), current("Objects of a node."));
            self.add(&name, "OBJECT-GROUP", &clauses, "sbcObjectGroups", arc);
            mandatory.push(name);
        }
        let clauses = format!(
            "    NOTIFICATIONS {{ sbcAlarmRaised, sbcAlarmEnded }}\n{}",
            current("The notifications of a node.")
        );
        self.add("sbcTrapGroup", "NOTIFICATION-GROUP", &clauses, "sbcConformance", 2);
        mandatory.push("sbcTrapGroup".to_owned());
        let clauses = format!(
            "{}    MODULE\n    MANDATORY-GROUPS {}\n",
            current("A node implements all groups."),
            list(mandatory)
        );
        self.add("sbcCompliance", "MODULE-COMPLIANCE", &clauses, "sbcConformance", 3);
    }
}

fn object_clauses(syntax: &str, access: &str, about: &str) -> String {
    format!("    SYNTAX {syntax}\n    MAX-ACCESS {access}\n{}", current(about))
}

fn current(about: &str) -> String {
    format!("    STATUS current\n{}", description(about))
}

/// RFC 2578 §3.1.1: a string is ASCII, and cannot contain its quotation mark.
fn description(about: &str) -> String {
    let about = about.replace('"', "'").replace(|c: char| c == '`' || !c.is_ascii(), "");
    let mut text = "    DESCRIPTION\n".to_owned();
    let mut line = "       ".to_owned();
    for word in format!("\"{about}\"").split_whitespace() {
        if line.len() + 1 + word.len() > LINE_WIDTH {
            text += &format!("{line}\n");
            line = "        ".to_owned();
        }
        line += &format!(" {word}");
    }
    format!("{text}{line}\n")
}

/// Items in braces, one a line.
fn list(items: impl IntoIterator<Item = String>) -> String {
    let lines: Vec<String> = items.into_iter().map(|item| format!("        {item}")).collect();
    format!("{{\n{}\n    }}", lines.join(",\n"))
}

fn capitalised(word: &str) -> String {
    let mut word = word.to_owned();
    if let Some(first) = word.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    word
}
