//! `sbcctl calls search`, `alarms` and `audit`: queries to the history of the cluster.

use clap::builder::PossibleValuesParser;
use sbc_files::time::{Utc, unix_ms};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_record::Disposition;
use tonic::transport::Channel;

use super::run::{Done, show};
use super::{Failure, output};

#[derive(clap::Args)]
pub(super) struct Period {
    /// From this time on: `90m`, `2h` or `7d` ago, or in UTC `2026-12-21` or `2026-12-21T10:30`.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text, unix_ms()))]
    since: Option<u64>,
    /// Before this time.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text, unix_ms()))]
    until: Option<u64>,
    /// Maximum number of rows.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    limit: u32,
}

#[derive(clap::Args)]
pub(super) struct Search {
    /// The number of either party or its last digits, the caller's name or a word of it, or the
    /// origid of a STIR/SHAKEN signature.
    number: Option<String>,
    /// The caller's number or its last digits, or the caller's name or a word of it.
    #[arg(long)]
    caller: Option<String>,
    /// The called number, or its last digits.
    #[arg(long)]
    called: Option<String>,
    /// The inbound trunk, the outbound trunk, or any trunk that was tried.
    #[arg(long)]
    trunk: Option<String>,
    /// A registered user on either side.
    #[arg(long)]
    user: Option<String>,
    /// The IP address of a peer.
    #[arg(long)]
    address: Option<String>,
    /// Filter by outcome. Missed means that the called party was busy or absent, or that the caller
    /// cancelled. Unanswered covers missed and failed calls.
    #[arg(long, value_parser = PossibleValuesParser::new(["answered", "missed", "failed", "redirected", "unanswered"]))]
    outcome: Option<String>,
    /// The final SIP status sent to the caller; 3 to 6 match a whole class, such as 5xx.
    #[arg(long)]
    status: Option<u32>,
    /// A value from the CAUSE column or from the CDR fields `cause` and `refusal`; or `bad-audio`,
    /// `missing-audio` or `dropped`.
    #[arg(long)]
    cause: Option<String>,
    /// Only calls whose MOS is below this, such as 3.5.
    #[arg(long, value_name = "MOS")]
    score_below: Option<f64>,
    #[command(flatten)]
    period: Period,
    /// Continue an earlier search from this page.
    #[arg(long)]
    page: Option<String>,
    /// Print all pages as CSV for a spreadsheet. The exit code is 1 if calls may be missing.
    #[arg(long, conflicts_with = "limit")]
    pub(super) csv: bool,
}

impl From<Search> for pb::SearchCallsRequest {
    fn from(search: Search) -> pb::SearchCallsRequest {
        pb::SearchCallsRequest {
            local: false,
            from_ms: search.period.since.unwrap_or_default(),
            to_ms: search.period.until.unwrap_or_default(),
            number: search.number.unwrap_or_default(),
            caller: search.caller.unwrap_or_default(),
            called: search.called.unwrap_or_default(),
            trunk: search.trunk.unwrap_or_default(),
            user: search.user.unwrap_or_default(),
            address: search.address.unwrap_or_default(),
            outcome: search.outcome.unwrap_or_default(),
            status: search.status.unwrap_or_default(),
            cause: search.cause.unwrap_or_default(),
            score_below: search.score_below.unwrap_or_default(),
            limit: search.period.limit,
            page: search.page.unwrap_or_default(),
            queues: None,
        }
    }
}

/// Reads a time as Unix milliseconds.
pub(super) fn time(text: &str, now_ms: u64) -> Result<u64, String> {
    for (unit, unit_ms) in [('s', 1_000), ('m', 60_000), ('h', 3_600_000), ('d', 86_400_000)] {
        if let Some(Ok(count)) = text.strip_suffix(unit).map(str::parse::<u64>) {
            // 0 would leave the end of the period open.
            return Ok(now_ms.saturating_sub(count.saturating_mul(unit_ms)).max(1));
        }
    }
    let given = text.trim_end_matches('Z').replace(' ', "T");
    let rest = "0000-00-00T00:00:00.000Z".get(given.len()..).unwrap_or_default();
    let whole = format!("{given}{rest}");
    // The round trip rejects dates such as 31 February, and an offset that the parser would ignore.
    match Utc::parse(&whole) {
        Some(time) if time.to_string() == whole => Ok(time.0),
        _ => Err("write 2h or 7d for a time ago, or 2026-12-21T10:30 in UTC".to_owned()),
    }
}

/// A node of an earlier release answers without a reason.
pub(super) fn failure(status: tonic::Status) -> Failure {
    if status.code() == tonic::Code::Unimplemented && status.message().is_empty() {
        return Failure::Refused("this release of the node has no history".to_owned());
    }
    status.into()
}

pub(super) async fn ask(
    channel: Channel,
    request: pb::SearchCallsRequest,
) -> Result<pb::SearchCallsReply, Failure> {
    Ok(client!(HistoryClient, channel).search(request).await.map_err(failure)?.into_inner())
}

pub(super) async fn search(channel: Channel, search: Search, json: bool) -> Done {
    if search.csv {
        return super::export::search(channel, search.into()).await;
    }
    let reply = ask(channel, search.into()).await?;
    show(json, &reply, |reply| {
        let mut rows = call_table(&[]);
        for call in &reply.calls {
            rows.add_row(call_row(call));
        }
        rows.print();
        for remark in remarks(reply) {
            eprintln!("{remark}");
        }
        if !reply.next_page.is_empty() {
            eprintln!("There may be more calls: --page {}", reply.next_page);
        }
    })
}

/// A table of past calls, with other columns before theirs.
pub(super) fn call_table(before: &[&str]) -> crate::terminal::Table {
    let own = ["started (utc)", "id", "from", "to", "trunks", "status", "duration", "mos", "cause"];
    output::table(&[before, &own].concat())
}

pub(super) fn call_row(call: &pb::PastCall) -> [String; 9] {
    let is_answered = Disposition::named(&call.outcome) == Some(Disposition::Answered);
    let cause = match (call.finding.as_str(), is_answered) {
        ("", true) => String::new(),
        ("", false) => call.hangup.clone(),
        (finding, _) => format!("{}: {finding}", call.cause),
    };
    [
        seconds(call.started_ms),
        call.id.clone(),
        output::party(&call.caller, &call.caller_name),
        call.called.clone(),
        output::ends(&call.ends()),
        call.status.to_string(),
        match call.wait_ms() {
            Some(wait_ms) => format!("waited {}", output::duration(wait_ms)),
            None if is_answered => output::duration(call.duration_ms),
            None => "-".to_owned(),
        },
        if call.score > 0.0 { format!("{:.1}", call.score) } else { "-".to_owned() },
        cause,
    ]
}

/// `2026-12-21 10:00:00`.
pub(super) fn seconds(at_ms: u64) -> String {
    Utc(at_ms).to_string().replace('T', " ").chars().take(19).collect()
}

/// Sentences about the calls that a search may not show.
pub(super) fn remarks(reply: &pb::SearchCallsReply) -> Vec<String> {
    let mut remarks = gaps(reply.coverage.as_ref());
    if reply.sampled {
        remarks.push("Some calls of these days were only counted: see `[history]`.".to_owned());
    }
    if let Some(finding) = &reply.finding {
        remarks.push(format!("{} {}", finding.what, finding.advice));
    }
    remarks
}

/// Sentences about what an answer lacks.
fn gaps(coverage: Option<&pb::Coverage>) -> Vec<String> {
    /// A follower is always a moment behind.
    const BEHIND_MS: u64 = 5_000;
    let Some(coverage) = coverage else { return Vec::new() };
    let mut gaps = coverage.problems.clone();
    for node in &coverage.missing {
        gaps.push(format!("{} was not searched: {}", node.node, node.reason));
    }
    if coverage.behind_ms >= BEHIND_MS {
        gaps.push(format!("The history is {} behind.", output::duration(coverage.behind_ms)));
    }
    if coverage.covered_from_ms > 0 {
        let from = seconds(coverage.covered_from_ms);
        gaps.push(format!("The search timed out: nothing before {from} was searched."));
    }
    gaps
}

pub(super) async fn alarms(channel: Channel, period: Period, current: bool, json: bool) -> Done {
    let request = pb::AlarmsRequest {
        local: false,
        from_ms: period.since.unwrap_or_default(),
        to_ms: period.until.unwrap_or_default(),
        current,
        limit: period.limit,
    };
    let reply =
        client!(HistoryClient, channel).alarms(request).await.map_err(failure)?.into_inner();
    show(json, &reply, |reply| {
        let mut rows = output::table(&["began (utc)", "ended", "node", "severity", "alarm"]);
        for alarm in &reply.alarms {
            let ended = if alarm.ended_ms == 0 { "-".to_owned() } else { seconds(alarm.ended_ms) };

            rows.add_row([
                &seconds(alarm.began_ms),
                &ended,
                &alarm.node,
                &alarm.severity,
                &alarm.text,
            ]);
        }
        rows.print();
        for gap in gaps(reply.coverage.as_ref()) {
            eprintln!("{gap}");
        }
    })
}

pub(super) async fn audit(channel: Channel, period: Period, filter: String, json: bool) -> Done {
    let request = pb::PastEventsRequest {
        local: false,
        from_ms: period.since.unwrap_or_default(),
        to_ms: period.until.unwrap_or_default(),
        filter,
        limit: period.limit,
    };
    let reply = client!(HistoryClient, channel).audit(request).await.map_err(failure)?.into_inner();
    show(json, &reply, |reply| {
        let mut rows = output::table(&["time (utc)", "node", "who", "from", "what", "outcome"]);
        for entry in &reply.entries {
            // An entry of an earlier release has only an error.
            let outcome = match (entry.outcome.as_str(), entry.error.as_str()) {
                (_, "") => "done".to_owned(),
                ("", error) => format!("failed: {error}"),
                (word, error) => format!("{word}: {error}"),
            };
            rows.add_row([
                &seconds(entry.at_ms),
                &entry.node,
                &entry.account,
                &format!("{} {}", entry.via, entry.source).trim().to_owned(),
                &format!("{} {}", entry.action, entry.subject),
                &outcome,
            ]);
        }
        rows.print();
        for gap in gaps(reply.coverage.as_ref()) {
            eprintln!("{gap}");
        }
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Args, Calls, Command};

    /// The beginning of 2026-12-21.
    const DAY_MS: u64 = 1_797_811_200_000;

    #[test]
    fn a_time_is_an_age_or_a_moment_in_utc() {
        assert_eq!(time("90m", DAY_MS), Ok(DAY_MS - 5_400_000));
        assert_eq!(time("99999999999999999d", DAY_MS), Ok(1));
        assert_eq!(time("2026-12-21", 0), Ok(DAY_MS));
        assert_eq!(time("2026-12-21 00:01", 0), Ok(DAY_MS + 60_000));
        assert_eq!(time("2026-12-21T00:00:01.500Z", 0), Ok(DAY_MS + 1_500));
        for wrong in ["", "h", "10:30", "2026-02-31", "2026-12-21T10:30+01:00", "2026-12-2ü"] {
            assert!(time(wrong, DAY_MS).is_err(), "{wrong}");
        }
    }

    #[test]
    fn options_become_the_filters_of_the_request() {
        let words = "sbcctl calls search 4567 --trunk pbx --outcome failed --since 2026-12-21";
        let Command::Calls(Calls::Search(search)) = Args::parse_from(words.split(' ')).command
        else {
            panic!("another command");
        };
        let expected = pb::SearchCallsRequest {
            number: "4567".into(),
            trunk: "pbx".into(),
            outcome: "failed".into(),
            from_ms: DAY_MS,
            limit: 50,
            ..Default::default()
        };
        assert_eq!(pb::SearchCallsRequest::from(*search), expected);
    }

    #[test]
    fn the_row_of_a_failed_call_has_its_finding_and_the_name_of_its_caller() {
        let call = pb::PastCall {
            id: "8a".into(),
            started_ms: DAY_MS + 1_999,
            caller: "30".into(),
            caller_name: "Jürgen".into(),
            called: "112".into(),
            trunk_a: "pbx".into(),
            status: 404,
            cause: "no-route".into(),
            finding: "No route.".into(),
            ..Default::default()
        };
        let row = "2026-12-21 00:00:01|8a|30 (Jürgen)|112|pbx > -|404|-|-|no-route: No route.";
        assert_eq!(call_row(&call).join("|"), row);
    }

    #[test]
    fn what_an_answer_lacks_is_said() {
        let coverage = pb::Coverage {
            missing: vec![pb::UnsearchedNode { node: "sbc2".into(), reason: "it is down".into() }],
            behind_ms: 61_000,
            covered_from_ms: DAY_MS,
            problems: Vec::new(),
        };
        let expected = [
            "sbc2 was not searched: it is down",
            "The history is 00:01:01 behind.",
            "The search timed out: nothing before 2026-12-21 00:00:00 was searched.",
        ];
        assert_eq!(gaps(Some(&coverage)), expected);
    }
}
