//! The vote by which nodes without data choose the one that founds the cluster. It has no I/O:
//! `bootstrap.rs` asks the other nodes, and `voter.rs` keeps the [`SavedVote`] on disk.
//!
//! Call order of a round: [`Ballot::saved_vote`], ask all nodes, [`Ballot::review`]. After
//! [`Ballot::stand`], ask all nodes for their votes, and [`Ballot::count`] them. [`Ballot::answer`] may
//! come at any time. Save a changed vote before anything else is sent.
//!
//! A founder needs the votes of `begin` nodes and of a majority of all. A node has one vote: for itself
//! while it stands, or for the candidate of its saved vote. No time frees it from that vote, because a
//! silent candidate may have founded. Only the candidate does, by answering that it no longer stands.
//! A witness votes, and never stands.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub(super) use sbc_proto::cluster::v1::{AskReply, Candidacy};

/// The reason why a node may not found or vote freely. It outlasts a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SavedVote {
    Free,
    Founder(Candidacy),
    /// This member has answered, so the cluster exists. Earlier releases give no name.
    Member(String),
}

/// The answers of all nodes that discovery finds. This node may be among them.
#[derive(Clone, Debug, Default)]
pub(super) struct Round {
    /// The answers of nodes without data.
    pub(super) empty: Vec<AskReply>,
    /// The name of a member that has answered.
    pub(super) member: Option<String>,
    /// Each node that does not answer may be a member.
    pub(super) silent: usize,
}

/// The reason why this node does not found the cluster now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("a member has answered, so the cluster exists")]
    Member,
    #[error("this node has agreed that {0} founds the cluster")]
    Voted(String),
    #[error("{} of {begin} without data ({})", names.len(), names.join(", "))]
    Waiting { names: Vec<String>, begin: usize },
    #[error("too few nodes have agreed that this one founds the cluster")]
    Outvoted,
}

pub(super) struct Ballot {
    own: Candidacy,
    is_witness: bool,
    stands: bool,
    saved_vote: SavedVote,
}

impl Ballot {
    pub(super) fn new(
        name: String,
        process: u64,
        is_witness: bool,
        saved_vote: SavedVote,
    ) -> Ballot {
        Ballot {
            own: Candidacy { name, process, attempt: 0 },
            is_witness,
            stands: false,
            saved_vote,
        }
    }

    pub(super) fn saved_vote(&self) -> &SavedVote {
        &self.saved_vote
    }

    /// Answers a node, and gives it the vote if it asks for it and the vote is free.
    pub(super) fn answer(&mut self, candidate: Option<Candidacy>) -> AskReply {
        let agrees = candidate.is_some_and(|candidate| self.vote_for(candidate));
        AskReply {
            name: self.own.name.clone(),
            empty: true,
            process: self.own.process,
            stands: self.stands,
            agrees,
            witness: self.is_witness,
            peer_addresses: Vec::new(),
        }
    }

    fn vote_for(&mut self, candidate: Candidacy) -> bool {
        if candidate.process == self.own.process {
            return true;
        }
        let is_free = match &self.saved_vote {
            SavedVote::Free => !self.stands,
            SavedVote::Founder(former) => {
                former.process == candidate.process && former.attempt <= candidate.attempt
            }
            SavedVote::Member(_) => false,
        };
        if is_free {
            self.saved_vote = SavedVote::Founder(candidate);
        }
        is_free
    }

    /// Learns from a round. `before` is the saved vote at its beginning: the answers may be older than a
    /// later one, and cannot end that.
    pub(super) fn review(&mut self, before: &SavedVote, round: &Round) {
        if let Some(member) = &round.member {
            self.saved_vote = SavedVote::Member(member.clone());
            return;
        }
        let has_ended = match &self.saved_vote {
            SavedVote::Free => false,
            SavedVote::Founder(founder) => round.shows_withdrawal(founder),
            SavedVote::Member(member) => round.shows_loss(member),
        };
        if has_ended && self.saved_vote == *before {
            self.saved_vote = SavedVote::Free;
        }
    }

    /// Makes this node a candidate, if enough nodes have no data, and its name is the first of those
    /// that are not witnesses.
    pub(super) fn stand(&mut self, round: &Round, begin: usize) -> Result<Candidacy, Obstacle> {
        match &self.saved_vote {
            SavedVote::Free => {}
            SavedVote::Founder(founder) => return Err(Obstacle::Voted(founder.name.clone())),
            SavedVote::Member(_) => return Err(Obstacle::Member),
        }
        let names = self.with_own_name(round.empty.iter());
        let founders = self.with_own_name(round.empty.iter().filter(|node| !node.witness));
        let is_first = founders.first().is_some_and(|first| first.text == self.own.name);
        if self.is_witness || !is_first || names.len() < begin || names.len() <= round.silent {
            let names = names.into_iter().map(|name| name.text).collect();
            return Err(Obstacle::Waiting { names, begin });
        }
        self.stands = true;
        self.own.attempt += 1;
        Ok(self.own.clone())
    }

    /// Decides the candidacy. A winner stands on until its process ends or it is a member.
    pub(super) fn count(&mut self, votes: &Round, begin: usize) -> Result<(), Obstacle> {
        if let Some(member) = &votes.member {
            self.stands = false;
            self.saved_vote = SavedVote::Member(member.clone());
            return Err(Obstacle::Member);
        }
        let ayes = self.with_own_name(votes.empty.iter().filter(|vote| vote.agrees)).len();
        let others = votes.silent + votes.empty.iter().filter(|vote| !vote.agrees).count();
        self.stands = ayes >= begin && ayes > others;
        if self.stands { Ok(()) } else { Err(Obstacle::Outvoted) }
    }

    fn with_own_name<'a>(&self, nodes: impl Iterator<Item = &'a AskReply>) -> BTreeSet<Name> {
        nodes.map(|node| Name::of(&node.name)).chain([Name::of(&self.own.name)]).collect()
    }

    /// A name that two of the nodes without data have. They count as one, and only one can join.
    pub(super) fn shared_name<'a>(&'a self, round: &'a Round) -> Option<&'a str> {
        let mut processes = BTreeMap::from([(&*self.own.name, self.own.process)]);
        let mut nodes = round.empty.iter();
        let twin =
            nodes.find(|node| *processes.entry(&node.name).or_insert(node.process) != node.process);
        twin.map(|node| &*node.name)
    }
}

impl Round {
    /// Whether the member and all others are without data. DNS and etcd list no node that is down, so
    /// the member itself must say so.
    fn shows_loss(&self, member: &str) -> bool {
        let answers = member.is_empty() || self.empty.iter().any(|node| node.name == member);
        // A candidate may still count on a vote that this node gave before it met the member.
        answers && self.silent == 0 && !self.empty.iter().any(|node| node.stands)
    }

    fn shows_withdrawal(&self, founder: &Candidacy) -> bool {
        let answers = self.empty.iter().any(|node| node.name == founder.name);
        let stands = self.empty.iter().any(|node| node.process == founder.process && node.stands);
        answers && !stands
    }
}

/// The form in the node's directory.
impl fmt::Display for SavedVote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SavedVote::Free => f.write_str("free"),
            SavedVote::Founder(Candidacy { name, process, attempt }) => {
                write!(f, "founder {process} {attempt} {name}")
            }
            SavedVote::Member(name) => write!(f, "member {name}"),
        }
    }
}

impl SavedVote {
    /// A text that cannot be read binds the node until every node has answered.
    pub(super) fn parse(text: &str) -> SavedVote {
        let text = text.trim_end_matches(['\r', '\n']);
        if text == "free" {
            return SavedVote::Free;
        }
        let member = SavedVote::Member(text.strip_prefix("member ").unwrap_or("").to_owned());
        parse_candidacy(text).map_or(member, SavedVote::Founder)
    }
}

fn parse_candidacy(text: &str) -> Option<Candidacy> {
    let (process, rest) = text.strip_prefix("founder ")?.split_once(' ')?;
    let (attempt, name) = rest.split_once(' ')?;
    let name = name.to_owned();
    Some(Candidacy { name, process: process.parse().ok()?, attempt: attempt.parse().ok()? })
}

/// A node's name, in the order that decides which node stands: `sbc-2` comes before `sbc-10`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    stem: String,
    ordinal: u64,
    text: String,
}

impl Name {
    fn of(text: &str) -> Name {
        let stem = text.trim_end_matches(|c: char| c.is_ascii_digit());
        let ordinal = text.get(stem.len()..).and_then(|digits| digits.parse().ok()).unwrap_or(0);
        Name { stem: stem.to_owned(), ordinal, text: text.to_owned() }
    }
}

#[cfg(test)]
mod tests;
