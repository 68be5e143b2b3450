//! `sbcctl cdr export`: the CDRs of the cluster as JSON lines or CSV.

use clap::{Subcommand, ValueEnum};
use sbc_files::printable;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cdrs_client::CdrsClient;
use serde_json::Value;
use tonic::transport::Channel;

use super::history::time;
use super::run::Done;
use super::{Failure, terminal};

/// The columns of the CSV. A dot leads into an object. New ones go to the end.
const COLUMNS: [&str; 33] = [
    "call",
    "node",
    "started",
    "ringing",
    "answered",
    "ended",
    "setup_ms",
    "duration_ms",
    "billable_s",
    "from",
    "from_name",
    "to",
    "dialled",
    "dialled_number",
    "called_number",
    "user",
    "called_user",
    "route",
    "trunk",
    "a.trunk",
    "a.call_id",
    "a.peer",
    "b.call_id",
    "b.peer",
    "status",
    "reason",
    "ended_by",
    "cause",
    "refusal",
    "hangup",
    "transfer_of",
    "codecs",
    "fields",
];

#[derive(Subcommand)]
pub(super) enum Cdr {
    /// Print the CDRs of all nodes, once each and unsorted. The exit code is 1 if some may be missing.
    Export {
        /// Calls that ended from this time on: `90m`, `2h` or `7d` ago, or in UTC `2026-12-21` or
        /// `2026-12-21T10:30`.
        #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text, unix_ms()))]
        since: Option<u64>,
        /// Calls that ended before this time.
        #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text, unix_ms()))]
        until: Option<u64>,
        #[arg(long, value_enum, default_value_t = CdrFormat::Json)]
        format: CdrFormat,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum CdrFormat {
    /// One whole CDR a line.
    #[value(alias = "jsonl")]
    Json,
    /// The fields for billing, under a line with their names.
    Csv,
}

pub(super) async fn run(channel: Channel, Cdr::Export { since, until, format }: Cdr) -> Done {
    // 0 would leave the end of the period open.
    let until_ms = until.map_or(0, |until| until.max(1));
    let request = pb::ExportCdrsRequest { since_ms: since.unwrap_or(0), until_ms };
    let mut replies =
        client!(CdrsClient, channel).export(request).await.map_err(failure)?.into_inner();
    if format == CdrFormat::Csv {
        terminal::document(&csv([COLUMNS.map(str::to_owned)])?);
    }
    let mut gaps = Vec::new();
    let incomplete = |_: &Failure| eprintln!("sbcctl: the export is incomplete");
    while let Some(reply) =
        replies.message().await.map_err(Failure::from).inspect_err(incomplete)?
    {
        gaps.extend(reply.gaps.iter().map(|gap| format!("\n  {}", printable::line(gap))));
        match format {
            CdrFormat::Json if reply.records.is_empty() => {}
            CdrFormat::Json => terminal::json(&reply.records.join("\n")),
            CdrFormat::Csv => {
                let rows: Result<Vec<_>, _> = reply.records.iter().map(|line| row(line)).collect();
                terminal::document(&csv(rows?)?);
            }
        }
    }
    if gaps.is_empty() {
        return Ok(());
    }
    Err(Failure::Refused(format!("the export may be incomplete:{}", gaps.concat())))
}

/// A node of an earlier release answers without a reason.
fn failure(status: tonic::Status) -> Failure {
    if status.code() == tonic::Code::Unimplemented {
        return Failure::Refused("this release of the node cannot export CDRs".to_owned());
    }
    status.into()
}

fn row(line: &str) -> Result<[String; COLUMNS.len()], Failure> {
    let record: Value = serde_json::from_str(line).map_err(refused)?;
    Ok(COLUMNS.map(|column| cell(column.split('.').fold(&record, |value, key| &value[key]))))
}

/// A spreadsheet runs a cell that begins with `=`, `+`, `-` or `@`, so such a text gets an apostrophe.
/// That also keeps the `+` of a number.
fn cell(value: &Value) -> String {
    let text = match value {
        Value::Null => return String::new(),
        Value::String(text) => printable::line(text).into_owned(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            return printable::json(&value.to_string()).replace(';', "\\u003b");
        }
    };
    // Spreadsheets in many languages split at semicolons, whatever the quotes say.
    let parts = text.split(';').map(|part| {
        let start = part.trim_start_matches(|letter: char| letter.is_whitespace() || letter == '"');
        let is_formula = start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
        if is_formula { format!("'{part}") } else { part.to_owned() }
    });
    parts.collect::<Vec<_>>().join(";")
}

fn csv(rows: impl IntoIterator<Item = [String; COLUMNS.len()]>) -> Result<String, Failure> {
    let mut sheet = csv::Writer::from_writer(Vec::new());
    for row in rows {
        sheet.write_record(row).map_err(refused)?;
    }
    String::from_utf8(sheet.into_inner().map_err(refused)?).map_err(refused)
}

fn refused(error: impl std::fmt::Display) -> Failure {
    Failure::Refused(format!("the export is incomplete: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_text_of_a_peer_becomes_a_formula_or_a_line() {
        for (text, shown) in [
            ("=1+1", "'=1+1"),
            ("+4930", "'+4930"),
            ("\t@SUM(A1)", "' @SUM(A1)"),
            ("a\r\n-1\u{1b}[2J", "a  -1.[2J"),
            ("sip:a@b;user=phone;\"=1", "sip:a@b;user=phone;'\"=1"),
        ] {
            assert_eq!(cell(&json!(text)), shown);
        }
        assert_eq!(cell(&json!({"k": "a;=1"})), r#"{"k":"a\u003b=1"}"#);
    }

    #[test]
    fn a_row_has_the_fields_of_its_columns() {
        let record = json!({"call": "c1", "node": "a,\"b\"", "a": {"trunk": "pbx"}, "b": null});
        let line = csv([row(&record.to_string()).unwrap()]).unwrap();
        let wanted = format!("c1,\"a,\"\"b\"\"\"{}pbx{}\n", ",".repeat(18), ",".repeat(13));
        assert_eq!(line, wanted);
    }
}
