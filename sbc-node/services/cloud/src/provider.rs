//! The interface to one kind of cloud.
//!
//! A provider makes requests and reads their answers. It does not repeat them, keep time or know of
//! the cluster: its caller bounds each operation, and drops its future when the node may no longer ask.

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

use sbc_base::printable;

/// The longest text of a [`Failure`] or of [`GroupLocation::Elsewhere`], in characters.
const WORDS_MAX: usize = 200;

/// A floating address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub ip: IpAddr,
    pub device: String,
    /// Its public address behind 1:1 NAT.
    pub advertise: Option<IpAddr>,
    /// AWS: the tables whose route to it leads to the holder; empty for a secondary address.
    pub route_tables: Vec<String>,
}

/// The addresses that move together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub number: u32,
    pub addresses: Vec<Address>,
}

/// The machine to which the cloud delivers the packets of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupLocation {
    /// This one, for every address of the group.
    Here,
    /// The cloud's name of another machine, or of none. Made by [`GroupLocation::elsewhere`].
    Elsewhere(String),
}

impl GroupLocation {
    /// `name` completes "the cloud delivers to …": `sbc-2`, `eni-0a1b`, `no machine`.
    pub fn elsewhere(name: &str) -> GroupLocation {
        GroupLocation::Elsewhere(words(name))
    }
}

/// The reason why an operation has failed, for operators: the cloud has not answered, has refused or
/// has answered nonsense. All of these are tried again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    text: String,
    /// A rate limit, which holds for all requests of the account.
    pub(crate) is_limit: bool,
}

impl Failure {
    /// `text` goes to logs, alarms and other nodes, so it must hold no credentials.
    pub fn new(text: impl AsRef<str>) -> Failure {
        Failure { text: words(text.as_ref()), is_limit: false }
    }

    /// Marks the failure as a rate limit, or as none.
    pub(crate) fn limit_if(self, is_limit: bool) -> Failure {
        Failure { is_limit, ..self }
    }

    /// An error with its causes.
    pub fn of(error: &(dyn std::error::Error + 'static)) -> Failure {
        let causes = std::iter::successors(Some(error), |error| error.source());
        Failure::new(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }
}

/// A short line of a text that the cloud may have chosen.
fn words(text: &str) -> String {
    printable::line(text.trim()).chars().take(WORDS_MAX).collect()
}

/// The limits of a check that has passed, for operators: mostly the things that it could not try.
pub type Notes = Vec<String>;

/// An operation under way.
pub type Operation<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + Send + 'a>>;

/// Says whether the packets of a group should come to this node at this moment: its lease runs, and it
/// holds the group and has not stepped back for a successor, or it is the successor in a planned move.
pub type IsWanted = Arc<dyn Fn(u32) -> bool + Send + Sync>;

/// The node that a provider acts for.
#[derive(Clone)]
pub struct Node {
    pub name: String,
    pub is_wanted: IsWanted,
}

/// One kind of cloud. Operations for different groups, and a check, may run at the same time.
pub trait Provider: Send + Sync {
    /// Asks the cloud to deliver a group to this machine, wherever it is now. Success means that the
    /// cloud has accepted that; it may take its time. A repetition must do no harm.
    ///
    /// `index` is the position of the cluster's log at which this node had the right to ask.
    fn assign<'a>(&'a self, group: &'a Group, index: u64) -> Operation<'a, ()>;

    /// Reads where the cloud delivers a group. Called every second during a move, later every minute.
    fn locate<'a>(&'a self, group: &'a Group) -> Operation<'a, GroupLocation>;

    /// Finds out whether this machine could take these groups, and moves nothing. Called at the start
    /// and every minute, so it is also the place to keep credentials and ids ready.
    fn check<'a>(&'a self, groups: &'a [Group]) -> Operation<'a, Notes>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_a_cloud_are_one_short_line() {
        assert_eq!(Failure::new(" no\r\n\u{1b}[2J ").to_string(), "no  .[2J");
        assert_eq!(
            GroupLocation::elsewhere(&"é".repeat(999)),
            GroupLocation::Elsewhere("é".repeat(WORDS_MAX))
        );
    }
}
