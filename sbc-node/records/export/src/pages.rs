//! Goes through all pages of a search, and notes the calls that they may lack.

use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;

/// The most calls of one file.
pub(crate) const CALLS_MAX: usize = 100_000;
/// The most pages, and the most notes, of one file. A page on which time ran out may have no call.
const PAGES_MAX: usize = 1_000;
const GAPS_MAX: usize = 100;
/// The calls of one page.
pub(crate) const PAGE_CALLS: u32 = 1_000;

#[derive(Debug)]
pub(crate) struct Pages {
    pub(crate) next: Option<pb::SearchCallsRequest>,
    pub(crate) calls: usize,
    pub(crate) pages: usize,
    pub(crate) gaps: Vec<String>,
}

impl Pages {
    pub(crate) fn new(search: pb::SearchCallsRequest) -> Pages {
        let first = pb::SearchCallsRequest { local: false, limit: PAGE_CALLS, ..search };
        Pages { next: Some(first), calls: 0, pages: 0, gaps: Vec::new() }
    }

    /// Takes the reply to `next`, and returns its calls.
    pub(crate) fn take(&mut self, mut page: pb::SearchCallsReply) -> Vec<pb::PastCall> {
        self.note_coverage(&page);
        let room = CALLS_MAX - self.calls;
        let has_more = page.calls.len() > room || !page.next_page.is_empty();
        page.calls.truncate(room);
        self.calls += page.calls.len();
        self.pages += 1;
        let asked = self.next.take().unwrap_or_default();
        if has_more && self.calls == CALLS_MAX {
            let last = Utc(page.calls.last().map_or(0, |call| call.started_ms));
            self.gaps.push(format!(
                "a file has at most {CALLS_MAX} calls; export those until {last} in another one"
            ));
        } else if has_more && (page.next_page == asked.page || self.pages == PAGES_MAX) {
            self.gaps.push("the search ran out of time; export a shorter period".to_owned());
        } else if has_more {
            self.next = Some(pb::SearchCallsRequest { page: page.next_page, ..asked });
        }
        page.calls
    }

    /// Ends the search because a page after the first has failed.
    pub(crate) fn fail(&mut self, why: &str) {
        self.next = None;
        self.pages += 1;
        self.gaps.push(format!("the search failed after {} calls: {why}", self.calls));
    }

    fn note_coverage(&mut self, page: &pb::SearchCallsReply) {
        if page.sampled {
            self.note("some calls of these days were only counted: see [history]".to_owned());
        }
        let Some(coverage) = &page.coverage else { return };
        for node in &coverage.missing {
            self.note(format!("node {} was not searched: {}", node.node, node.reason));
        }
        for problem in &coverage.problems {
            self.note(problem.clone());
        }
        // Only the first page has the latest calls.
        if self.pages == 0 && coverage.behind_ms > 0 {
            let seconds = coverage.behind_ms.div_ceil(1_000);
            self.note(format!("the history lacks the calls that ended in the last {seconds} s"));
        }
    }

    fn note(&mut self, gap: String) {
        if self.gaps.len() < GAPS_MAX && !self.gaps.contains(&gap) {
            self.gaps.push(gap);
        }
    }
}
