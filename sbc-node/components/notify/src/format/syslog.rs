//! A syslog message by RFC 5424.
//!
//! The fields are `name="value"` pairs in MSG. Structured data would need a private enterprise number
//! (§6.3.2), which the project lacks, and the default templates of rsyslog omit it.

use sbc_config::notify::SyslogFacility;
use sbc_files::time::Utc;

use crate::message::{ALARM_ENDED, Class, Message, Severity};

const HOSTNAME_MAX: usize = 255;
const BOM: &str = "\u{feff}";

/// The fields of the header that do not depend on the message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Originator<'n> {
    pub(crate) facility: SyslogFacility,
    pub(crate) node: &'n str,
    pub(crate) process: u32,
}

/// Fields that do not fit into `bytes_max` are left out.
pub(crate) fn line(originator: Originator<'_>, message: &Message, bytes_max: usize) -> String {
    let Originator { facility, node, process } = originator;
    let priority = facility as u8 * 8 + severity(message);
    let (time, host, kind) = (Utc(message.at_ms), hostname(node), message.kind);
    let header = format!("<{priority}>1 {time} {host} sbc {process} {kind} - ");
    let fields = fields(message, bytes_max.saturating_sub(header.len() + BOM.len()));
    // §6.4: the BOM announces UTF-8. Many servers store it, so plain ASCII goes without.
    let bom = if fields.is_ascii() { "" } else { BOM };
    format!("{header}{bom}{fields}")
}

/// The codes of §6.2.1.
fn severity(message: &Message) -> u8 {
    match message.severity {
        _ if message.kind == ALARM_ENDED || Class::of(message.kind) == Class::Audit => 5,
        Severity::Critical => 2,
        Severity::Warning => 4,
        Severity::Info => 6,
    }
}

/// §6: HOSTNAME consists of 1 to 255 printable ASCII characters.
fn hostname(node: &str) -> String {
    let letters = node.chars().map(|letter| if letter.is_ascii_graphic() { letter } else { '_' });
    let name: String = letters.take(HOSTNAME_MAX).collect();
    if name.is_empty() { "-".to_owned() } else { name }
}

fn fields(message: &Message, bytes_max: usize) -> String {
    let mut pairs = vec![("kind", message.kind), ("id", &message.id)];
    // The text of other messages only repeats their details.
    if Class::of(message.kind) == Class::Alarm {
        pairs.push(("text", &message.text));
        pairs.push(("severity", message.severity.name()));
        pairs.push(("key", &message.key));
    }
    pairs.push(("subject", &message.subject));
    for (name, value) in &message.details {
        // `console.action` has a subject among its details, and parsers keep one value for each name.
        let name = if *name == "subject" { "detail-subject" } else { name };
        pairs.push((name, value));
    }
    let mut fields = String::new();
    for (name, value) in pairs {
        let space = if fields.is_empty() { "" } else { " " };
        let value = value.replace('\\', "\\\\").replace('"', "\\\"");
        let field = format!("{space}{name}=\"{value}\"");
        if fields.len() + field.len() <= bytes_max {
            fields += &field;
        }
    }
    fields
}

/// Octet counting, by RFC 5425 §4.3. RFC 6587 §3.4.1 has the same for plain TCP.
pub(crate) fn frame(line: &str) -> String {
    format!("{} {line}", line.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::message::samples::{alarm, refusal};

    const N1: Originator<'_> =
        Originator { facility: SyslogFacility::Local4, node: "n1", process: 77 };

    #[test]
    fn an_alarm_has_the_header_of_rfc_5424_section_6() {
        let expected = "<162>1 1970-01-01T00:00:01.000Z n1 sbc 77 alarm.raised - \
            kind=\"alarm.raised\" id=\"1f\" text=\"trunk t: all peers are down\" \
            severity=\"critical\" key=\"trunk/trunk t\" subject=\"trunk t\" alarm=\"trunk\" \
            began-ms=\"1000\"";
        assert_eq!(line(N1, &alarm("t", None), 2_048), expected);
        assert!(line(N1, &alarm("t", Some(3_000)), 2_048).starts_with("<165>1 "));
    }

    #[test]
    fn utf_8_has_a_bom_and_a_frame_counts_octets() {
        let line = line(Originator { node: "Zürich 1", ..N1 }, &refusal("ä\" x=\"\\"), 2_048);
        let expected = "<166>1 1970-01-01T00:00:02.000Z Z_rich_1 sbc 77 request.refused - \u{feff}\
            kind=\"request.refused\" id=\"2e\" subject=\"ä\\\" x=\\\"\\\\\" status=\"403\"";
        assert_eq!(line, expected);
        assert_eq!(frame("ä b"), "4 ä b");
    }

    #[test]
    fn a_detail_does_not_repeat_the_name_of_the_subject() {
        let message = Message { details: vec![("subject", "t".to_owned())], ..refusal("ann") };
        assert!(line(N1, &message, 2_048).ends_with(" subject=\"ann\" detail-subject=\"t\""));
    }

    proptest! {
        #[test]
        fn no_text_breaks_the_header_the_quotes_or_the_bound(
            node in "(?s).{0,300}",
            from in "[\u{0}-\u{ff}\"\\\\€]{0,1500}",
            bytes_max in 480_usize..2_100,
        ) {
            let line = line(Originator { node: &node, ..N1 }, &refusal(&from), bytes_max);
            prop_assert!(line.len() <= bytes_max && !line.contains(char::is_control));
            let parts: Vec<&str> = line.splitn(8, ' ').collect();
            prop_assert_eq!(&parts[3..7], ["sbc", "77", "request.refused", "-"]);
            let quotes = parts[7].replace("\\\\", "").replace("\\\"", "").matches('"').count();
            prop_assert!(quotes == 6 || quotes == 8, "{}", line);
        }
    }
}
