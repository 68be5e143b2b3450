//! Turns the evidence into the files of the archive. Nothing enters the archive by another way.

use std::fmt::Write as _;

use sbc_base::printable;
use sbc_export::{peers, text};
use sbc_proto::admin::v1 as pb;
use sbc_record::story;
use serde_json::{Map, Value};

use crate::evidence::{Content, Evidence};
use crate::scrub::secrets::Secrets;
use crate::scrub::{HIDDEN, Scrubber};
use crate::settings::{self, file};

/// The target of the lines that the operator's script writes by `sbc.log`.
const SCRIPT_TARGET: &str = "script";

pub(crate) struct Rendered {
    /// Each text with its path.
    pub(crate) files: Vec<(String, String)>,
    pub(crate) missing: Vec<String>,
}

/// Renders everything twice. In the first pass the scrubber learns the names that fields and URIs
/// contain, so that the second pass also finds them in the sentences of earlier files.
pub(crate) fn render(evidence: &Evidence, scrubber: &mut Scrubber) -> Rendered {
    if !scrubber.is_personal() {
        evidence.nodes.iter().for_each(|node| scrubber.learn_node(node));
        for user in &evidence.users {
            scrubber.party(user);
        }
        pass(evidence, scrubber);
    }
    pass(evidence, scrubber)
}

fn pass(evidence: &Evidence, scrubber: &mut Scrubber) -> Rendered {
    // The problems of a file may quote what its copy in the archive leaves out.
    let mut left_out = Secrets::default();
    let mut files = Vec::new();
    for (path, content) in &evidence.files {
        let text = match content {
            Content::Facts(text) => text.clone(),
            Content::Json(value) => format!("{:#}\n", scrubber.json("", value)),
            Content::Metrics(stats) => stats.iter().map(|stat| metric(scrubber, stat)).collect(),
            Content::Settings(table) => settings::shown(scrubber, table),
            Content::SettingsFile(text) => file::shown(scrubber, text, &mut left_out),
            Content::Problems(lines) => {
                lines.iter().map(|line| scrubber.text(&left_out.conceal(line)) + "\n").collect()
            }
            Content::Log(text) => {
                text.lines().map(|line| log_line(scrubber, line) + "\n").collect()
            }
            Content::Call(reply) => call(scrubber, reply),
        };
        files.push((path.clone(), printable::document(&text)));
    }
    files.sort();
    let missing = evidence.missing.iter().map(|sentence| scrubber.text(&printable::line(sentence)));
    Rendered { files, missing: missing.collect() }
}

/// A line in the format of Prometheus.
fn metric(scrubber: &mut Scrubber, stat: &pb::Stat) -> String {
    let pb::Stat { name, labels, value } = stat;
    if labels.is_empty() {
        return format!("{name} {value}\n");
    }
    let labels = labels.strip_suffix('"').unwrap_or(labels).split("\",");
    let labels = labels.map(|label| match label.split_once("=\"") {
        Some((key, value)) => format!("{key}=\"{}\"", scrubber.field(key, value)),
        None => scrubber.text(label),
    });
    format!("{name}{{{}}} {value}\n", labels.collect::<Vec<_>>().join(","))
}

/// An event of the log, in the form for people.
fn log_line(scrubber: &mut Scrubber, line: &str) -> String {
    let Ok(mut event) = serde_json::from_str::<Map<String, Value>>(line) else {
        return "<a damaged line>".to_owned();
    };
    let [time, level, target, mut message] = ["timestamp", "level", "target", "message"]
        .map(|key| event.remove(key).as_ref().and_then(Value::as_str).unwrap_or("-").to_owned());
    if !scrubber.is_personal() {
        // A script may log anything, and a lookup may answer with a person's name.
        if target == SCRIPT_TARGET {
            HIDDEN.clone_into(&mut message);
        }
        if event.contains_key("lookup") {
            event.entry("answer").and_modify(|answer| *answer = HIDDEN.into());
        }
        if let Some(change) = message.strip_prefix("configuration: ") {
            settings::learn_from_change(scrubber, change);
        }
    }
    let mut shown = format!("{time} {level:>5} {target}: {}", scrubber.text(&message));
    for (key, value) in &event {
        // Writing to a String cannot fail.
        let _ = match scrubber.json(key, value) {
            Value::String(word) if !word.contains(' ') => write!(shown, " {key}={word}"),
            value => write!(shown, " {key}={value}"),
        };
    }
    printable::line(&shown).into_owned()
}

/// The story is told from the scrubbed CDR, so its sentences need no search for names.
fn call(scrubber: &mut Scrubber, reply: &pb::PastCallReply) -> String {
    let record = serde_json::from_str(&reply.record).unwrap_or_default();
    let story = match peers::shown_call(&scrubber.json("", &record).to_string(), &[]) {
        Some(call) => story::describe(&call, story::finding(&call).as_ref()),
        None => "The call has no CDR.".to_owned(),
    };
    let events = reply.ladder.iter().map(|event| pb::TraceEvent {
        message: scrubber.sip(&event.message).into(),
        summary: scrubber.text(&event.summary),
        note: scrubber.text(&event.note),
        remote: scrubber.text(&event.remote),
        rules: event.rules.iter().map(|rule| scrubber.text(rule)).collect(),
        ..event.clone()
    });
    text::transcript(&story, &[], &events.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::scrub::tests::{masked, scrubber};

    fn log(events: &[Value]) -> String {
        let mut evidence = Evidence::default();
        let text = events.iter().map(|event| format!("{event}\n")).collect();
        evidence.add("log.txt", Content::Log(text));
        masked(&render(&evidence, &mut scrubber()).files[0].1)
    }

    #[test]
    fn a_name_is_found_in_a_sentence_before_the_field_that_reveals_it() {
        let events = [
            json!({ "level": "WARN", "message": "Quirin is busy", "calls": 4_930_555_100_u64 }),
            json!({ "level": "INFO", "message": "changed", "user": "quirin" }),
        ];
        let expected = "-  WARN -: USER is busy calls=4930555100\n-  INFO -: changed user=USER\n";
        assert_eq!(log(&events), expected);
    }

    #[test]
    fn a_log_hides_the_text_of_scripts_and_lookups_and_the_former_values_of_settings() {
        let shown = log(&[
            json!({ "target": "script", "message": "Quirin calls" }),
            json!({ "lookup": "cnam", "answer": "Quirin" }),
            json!({ "message": "configuration: trunk \"pbx\" from-user: \"quirin\" → \"xaver\"" }),
            json!({ "message": "configuration: user \"yvonne\": removed" }),
        ]);
        for name in ["quirin", "xaver", "yvonne"] {
            assert!(!shown.to_lowercase().contains(name), "{shown}");
        }
        assert!(shown.contains("trunk \"pbx\" from-user: \"USER\" → \"USER\""), "{shown}");
    }

    #[test]
    fn a_metric_keeps_its_value_and_its_buckets() {
        let labels = "queue=\"sales@example.com\",le=\"1000000\"".to_owned();
        let stat = pb::Stat { name: "waits".to_owned(), labels, value: 4_930_555_100.0 };
        let expected = "waits{queue=\"USER@example.com\",le=\"1000000\"} 4930555100\n";
        assert_eq!(masked(&metric(&mut scrubber(), &stat)), expected);
    }
}
