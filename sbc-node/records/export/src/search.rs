//! The pages of a search as one CSV file. Its last rows name the calls that it may lack, because a
//! download has no other place for that.

use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;

use crate::pages::Pages;
use crate::sheet::{self, BYTE_ORDER_MARK, Cell};

/// New columns go to the end.
const COLUMNS: [&str; 20] = [
    "call",
    "node",
    "started",
    "caller",
    "caller_name",
    "called",
    "from_trunk",
    "to_trunk",
    "outcome",
    "status",
    "reason",
    "duration_ms",
    "mos",
    "cause",
    "finding",
    "hangup",
    "transfer_of",
    "queue",
    "queue_outcome",
    "wait_ms",
];

/// Writes one file. Send each [`SearchSheet::request`] to the history, and give its reply to
/// [`SearchSheet::add`], until there is no request.
#[derive(Debug)]
pub struct SearchSheet(Pages);

impl SearchSheet {
    pub fn new(search: pb::SearchCallsRequest) -> SearchSheet {
        SearchSheet(Pages::new(search))
    }

    /// The request for the next page; `None` after the last chunk.
    pub fn request(&self) -> Option<pb::SearchCallsRequest> {
        self.0.next.clone()
    }

    /// Turns a page into the next chunk of the file.
    pub fn add(&mut self, page: pb::SearchCallsReply) -> pb::ExportChunk {
        let calls = self.0.take(page);
        self.chunk(&calls)
    }

    /// Ends the file because a page after the first has failed.
    pub fn fail(&mut self, why: &str) -> pb::ExportChunk {
        self.0.fail(why);
        self.chunk(&[])
    }

    fn chunk(&mut self, calls: &[pb::PastCall]) -> pb::ExportChunk {
        let mut chunk = pb::ExportChunk::default();
        let mut text = String::new();
        if self.0.pages == 1 {
            let name = if self.0.gaps.is_empty() { "calls.csv" } else { "calls-incomplete.csv" };
            chunk.name = name.to_owned();
            text.push_str(BYTE_ORDER_MARK);
            text.push_str(&sheet::lines([COLUMNS.map(Cell::text)]));
        }
        text.push_str(&sheet::lines(calls.iter().map(row)));
        if self.0.next.is_none() {
            chunk.gaps = std::mem::take(&mut self.0.gaps);
            text.push_str(&sheet::gap_lines::<{ COLUMNS.len() }>(&chunk.gaps));
        }
        pb::ExportChunk { data: text.into(), ..chunk }
    }
}

fn row(call: &pb::PastCall) -> [Cell; COLUMNS.len()] {
    let mos = if call.score > 0.0 { format!("{:.2}", call.score) } else { String::new() };
    let queue = call.queue.clone().unwrap_or_default();
    [
        Cell::text(&call.id),
        Cell::text(&call.node),
        Cell::text(&Utc(call.started_ms).to_string()),
        Cell::text(&call.caller),
        Cell::text(&call.caller_name),
        Cell::text(&call.called),
        Cell::text(&call.trunk_a),
        Cell::text(&call.trunk_b),
        Cell::text(&call.outcome),
        Cell::number(call.status.into()),
        Cell::text(&call.reason),
        Cell::number(call.duration_ms),
        Cell::text(&mos),
        Cell::text(&call.cause),
        Cell::text(&call.finding),
        Cell::text(&call.hangup),
        Cell::text(&call.transfer_of),
        Cell::text(&queue.name),
        Cell::text(&queue.outcome),
        queue.wait_ms.map(Cell::number).unwrap_or_default(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::{CALLS_MAX, PAGE_CALLS};

    fn page(calls: usize, next_page: &str) -> pb::SearchCallsReply {
        let call = pb::PastCall {
            id: "8a".to_owned(),
            caller: "030123".to_owned(),
            caller_name: "=Müller, E.".to_owned(),
            status: 200,
            ..Default::default()
        };
        let next_page = next_page.to_owned();
        pb::SearchCallsReply { calls: vec![call; calls], next_page, ..Default::default() }
    }

    fn lines(chunk: &pb::ExportChunk) -> Vec<&str> {
        str::from_utf8(&chunk.data).unwrap().lines().collect()
    }

    #[test]
    fn all_pages_follow_one_head_with_the_filters_of_the_search() {
        let search = pb::SearchCallsRequest { trunk: "pbx".to_owned(), ..Default::default() };
        let mut sheet = SearchSheet::new(search);
        let first = sheet.add(page(1, "7-1"));
        let row = "8a,,1970-01-01T00:00:00.000Z,'030123,\"'=Müller, E.\",,,,,200,,0,,,,,,,,";
        assert_eq!(lines(&first), [&format!("\u{feff}{}", COLUMNS.join(",")), row]);
        assert_eq!(first.name, "calls.csv");
        let next = sheet.request().unwrap();
        assert_eq!((&*next.trunk, &*next.page, next.limit), ("pbx", "7-1", PAGE_CALLS));
        // Time ran out on a page without calls, and the search goes on.
        assert!(sheet.add(page(0, "5-0")).data.is_empty());
        let last = sheet.add(page(2, ""));
        assert_eq!((lines(&last), last.gaps.len(), sheet.request()), (vec![row, row], 0, None));
    }

    #[test]
    fn a_node_that_misses_any_page_is_named_once_in_the_last_row() {
        let without_node = |next_page| {
            let node = pb::UnsearchedNode { node: "n2".to_owned(), reason: "is down".to_owned() };
            let coverage = pb::Coverage { missing: vec![node], ..Default::default() };
            pb::SearchCallsReply { coverage: Some(coverage), ..page(1, next_page) }
        };
        let mut sheet = SearchSheet::new(Default::default());
        assert_eq!(sheet.add(without_node("9-1")).name, "calls-incomplete.csv");
        sheet.add(without_node("8-1"));
        let last = sheet.add(page(0, ""));
        assert_eq!(last.gaps, ["node n2 was not searched: is down"]);
        assert_eq!(
            lines(&last),
            ["INCOMPLETE: node n2 was not searched: is down,,,,,,,,,,,,,,,,,,,"]
        );
    }

    #[test]
    fn a_file_ends_with_a_note_at_its_bound_without_progress_and_after_a_failure() {
        let after_one_page = |calls_before| {
            let mut sheet = SearchSheet::new(Default::default());
            sheet.add(page(0, "9-1"));
            SearchSheet(Pages { calls: calls_before, ..sheet.0 })
        };
        assert!(after_one_page(CALLS_MAX - 2).add(page(2, "")).gaps.is_empty());
        let cut = after_one_page(CALLS_MAX - 2).add(page(3, ""));
        assert!(lines(&cut)[2].starts_with("INCOMPLETE: a file has at most 100000 calls"));
        let stuck = after_one_page(0).add(page(0, "9-1"));
        assert_eq!(stuck.gaps, ["the search ran out of time; export a shorter period"]);
        let failed = after_one_page(7).fail("too busy");
        assert!(lines(&failed)[0].starts_with("INCOMPLETE: the search failed after 7 calls"));
    }
}
