//! `sbcctl cdr export`: the CDRs of the cluster as JSON lines or CSV.

use clap::{Subcommand, ValueEnum};
use sbc_export::sheet::{self, Cell};
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cdrs_client::CdrsClient;
use serde_json::Value;
use tonic::transport::Channel;

use super::export::check_gaps;
use super::history::time;
use super::run::Done;
use super::{Failure, terminal};

/// The columns of the CSV. A dot leads into an object. New ones go to the end.
const COLUMNS: [&str; 36] = [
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
    "sms.fate",
    "sms.parts",
    "sms.receipt_of",
];

#[derive(Subcommand)]
pub(super) enum Cdr {
    /// Print the CDRs of all nodes, unsorted and without duplicates. The exit code is 1 if some may
    /// be missing.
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
    /// One complete CDR per line.
    #[value(alias = "jsonl")]
    Json,
    /// The billing fields, for a spreadsheet. A leading apostrophe stops values from being read as
    /// formulas or numbers.
    Csv,
    /// The same fields without apostrophes, for programs. Not safe in a spreadsheet.
    PlainCsv,
}

pub(super) async fn run(channel: Channel, Cdr::Export { since, until, format }: Cdr) -> Done {
    // 0 would leave the end of the period open.
    let until_ms = until.map_or(0, |until| until.max(1));
    let request = pb::ExportCdrsRequest { since_ms: since.unwrap_or(0), until_ms };
    let mut replies =
        client!(CdrsClient, channel).export(request).await.map_err(failure)?.into_inner();
    if format != CdrFormat::Json {
        terminal::document(&sheet::lines([COLUMNS.map(Cell::text)]));
    }
    let mut gaps = Vec::new();
    let incomplete = |_: &Failure| eprintln!("sbcctl: the export is incomplete");
    while let Some(reply) =
        replies.message().await.map_err(Failure::from).inspect_err(incomplete)?
    {
        gaps.extend(reply.gaps);
        match format {
            CdrFormat::Json if reply.records.is_empty() => {}
            CdrFormat::Json => terminal::json(&reply.records.join("\n")),
            CdrFormat::Csv | CdrFormat::PlainCsv => {
                let rows: Result<Vec<_>, _> =
                    reply.records.iter().map(|line| row(line, format)).collect();
                terminal::document(&sheet::lines(rows?));
            }
        }
    }
    check_gaps(&gaps)
}

fn failure(status: tonic::Status) -> Failure {
    Failure::of_new_method(status, "this release of the node cannot export CDRs")
}

fn row(line: &str, format: CdrFormat) -> Result<[Cell; COLUMNS.len()], Failure> {
    let record: Value = serde_json::from_str(line).map_err(refused)?;
    Ok(COLUMNS
        .map(|column| cell(column.split('.').fold(&record, |value, key| &value[key]), format)))
}

fn cell(value: &Value, format: CdrFormat) -> Cell {
    match value {
        Value::Null => Cell::default(),
        Value::String(text) if format == CdrFormat::PlainCsv => Cell::plain(text),
        Value::String(text) => Cell::text(text),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            Cell::json(&value.to_string())
        }
    }
}

fn refused(error: impl std::fmt::Display) -> Failure {
    Failure::Refused(format!("the export is incomplete: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_row_has_the_fields_of_its_columns() {
        let record = json!({"call": "c1", "node": "a,\"b\"", "a": {"trunk": "pbx"}, "b": null});
        let line = sheet::lines([row(&record.to_string(), CdrFormat::Csv).unwrap()]);
        let wanted = format!("c1,\"a,\"\"b\"\"\"{}pbx{}\n", ",".repeat(18), ",".repeat(16));
        assert_eq!(line, wanted);
    }

    #[test]
    fn programs_get_numbers_unchanged() {
        for number in ["+4930123", "030123", "493012345678"] {
            let value = json!(number);
            assert_eq!(sheet::lines([[cell(&value, CdrFormat::PlainCsv)]]), format!("{number}\n"));
            assert_eq!(sheet::lines([[cell(&value, CdrFormat::Csv)]]), format!("'{number}\n"));
        }
    }
}
