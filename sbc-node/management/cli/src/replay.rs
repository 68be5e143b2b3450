//! Prints the replay of past calls through a new configuration.

use sbc_proto::admin::v1 as pb;

pub(crate) fn print(report: &pb::ReplayReport) {
    for line in lines(report) {
        println!("{line}");
    }
}

fn lines(report: &pb::ReplayReport) -> Vec<String> {
    let (calls, emergencies) = (grouped(report.calls), grouped(report.emergency_calls));
    let mut head = format!("replay: past calls {calls}, emergency calls {emergencies}");
    let has_played = report.calls > 0 || report.emergency_calls > 0;
    if has_played && report.differences.is_empty() && report.losses.is_empty() {
        head.push_str("; none would be routed differently");
    }
    let mut lines = vec![head];
    let counts = report.differences.iter().map(|difference| grouped(difference.calls).len());
    let width = counts.max().unwrap_or(0);
    for difference in &report.differences {
        lines.push(format!("  {:>width$} {}", grouped(difference.calls), difference.text));
        let pb::ReplayDifference { example_call: id, example, .. } = difference;
        if !id.is_empty() {
            lines.push(format!("  {:width$} such as {id}: {example}", ""));
        } else if !example.is_empty() {
            lines.push(format!("  {:width$} such as {example}", ""));
        }
    }
    if report.consulting > 0 {
        let calls = grouped(report.consulting);
        lines.push(format!("  replayed without the answer of a look-up or application: {calls}"));
    }
    lines.extend(report.gaps.iter().map(|gap| format!("  note: {gap}")));
    lines.extend(report.losses.iter().map(|loss| format!("  loss: {loss}")));
    lines
}

/// `1,204`.
fn grouped(number: u32) -> String {
    match number {
        0..1_000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1_000), number % 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_stand_below_each_other_and_losses_come_last() {
        let difference = |calls, text: &str, id: &str| pb::ReplayDifference {
            calls,
            text: text.to_owned(),
            example_call: id.to_owned(),
            example: "100 to 112".to_owned(),
            ..pb::ReplayDifference::default()
        };
        let report = pb::ReplayReport {
            calls: 10_000,
            emergency_calls: 2,
            consulting: 7,
            differences: vec![difference(1_204, "calls fail", "8a"), difference(2, "too", "")],
            losses: vec!["much".to_owned()],
            gaps: vec!["little".to_owned()],
            ..pb::ReplayReport::default()
        };
        let expected = [
            "replay: past calls 10,000, emergency calls 2",
            "  1,204 calls fail",
            "        such as 8a: 100 to 112",
            "      2 too",
            "        such as 100 to 112",
            "  replayed without the answer of a look-up or application: 7",
            "  note: little",
            "  loss: much",
        ];
        assert_eq!(lines(&report), expected);
    }
}
