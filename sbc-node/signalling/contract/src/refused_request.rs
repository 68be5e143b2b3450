//! A refused request that leaves no CDR, such as the REGISTER of a phone with a wrong password.
//! Without a report, an operator could only guess.

use std::net::SocketAddr;

use crate::guard::RefusalCount;
use crate::net::Transport;

/// One of the refusals that are reported; [`Guard::reports_refused`] limits them.
///
/// [`Guard::reports_refused`]: crate::guard::Guard::reports_refused
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedRequest {
    pub method: Box<str>,
    /// The user or number in From, with its host.
    pub from: Box<str>,
    pub source: SocketAddr,
    pub transport: Transport,
    /// The beginning of User-Agent; empty if there is none.
    pub user_agent: Box<str>,
    /// The answer; 0 if there was none.
    pub status: u16,
    /// The reason, as a phrase for operators.
    pub why: Box<str>,
    /// Refusals of the minute before that were not reported, because there were too many.
    pub left_out: u64,
    /// It goes on rising after the report, while the request is refused again within the minute.
    pub count: RefusalCount,
}
