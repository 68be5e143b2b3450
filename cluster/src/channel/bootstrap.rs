//! Automatic bootstrap: nodes that share only the join key create exactly one cluster, in whatever
//! order they start, die or lose their disks.
//!
//! A node without data reports that to every node that asks. It also asks every node that discovery
//! finds:
//!
//! - If a member answers, the node asks it to join, and founds nothing.
//! - If enough nodes have no data, the one whose name comes first asks for their votes, and begins
//!   the cluster if it gets them (`ballot/`). The others soon find a member.
//! - Otherwise it asks again a little later.
//!
//! A node with data never begins a cluster. So a node that lost its disk cannot begin a second
//! cluster beside the first, because the others do not report that they have no data. A new cluster
//! begins only when `begin` nodes have lost their data and no member has answered them.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::membership_client::MembershipClient;
use tokio::time::timeout;

use super::ballot::{Candidacy, Obstacle, Round, SavedVote};
use super::discovery;
use super::join::{self, Refusal, Seeds};
use super::key::Proof;
use super::lobby::{Lobby, WaitingNode};
use super::pki::{Files, Request as Csr};
use super::voter::Voter;
use crate::config::{Config, Discovery};
use crate::error::StartError;
use crate::join_key::JoinKey;
use crate::store::{FOUNDING_VOTE, StoreError};

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Whether the node begins the cluster or has joined it.
pub(crate) enum BootstrapResult {
    /// This node begins the cluster.
    Begin,
    /// This node has joined, and its directory exists.
    Joined(Seeds),
}

/// Finds or begins a cluster, within [`Config::join_within`].
pub(crate) async fn bootstrap(
    config: &Config,
    key: &JoinKey,
    begin: Option<usize>,
    seeds: &Discovery,
) -> Result<BootstrapResult, StartError> {
    let failed = |e: super::PkiError| StartError::Pki(e.to_string());
    let proof = Arc::new(Proof::new(key).map_err(failed)?);
    let voter = Arc::new(Voter::open(config)?);
    let server = Lobby::open(config, &proof, WaitingNode::Empty(Arc::clone(&voter))).await?;
    let csr = Files::new(&config.dir).joining().map_err(failed)?;
    let search = Search { config, proof: &proof, csr: &csr, voter: &voter, begin, seeds };
    let result = join::retry(config, "no cluster yet", || search.attempt()).await?;
    server.close().await;
    Ok(result)
}

/// The search of a node without data for its cluster.
struct Search<'a> {
    config: &'a Config,
    proof: &'a Proof,
    csr: &'a Csr,
    voter: &'a Voter,
    begin: Option<usize>,
    seeds: &'a Discovery,
}

impl Search<'_> {
    /// Asks every node once, and once more if this one stands as the founder.
    async fn attempt(&self) -> Result<BootstrapResult, Refusal> {
        let addresses = discovery::find(self.seeds).await.map_err(Refusal::Later)?;
        let before = self.voter.saved_vote();
        let mut round = Round::default();
        let mut faults = Faults::default();
        for address in &addresses {
            match query(self.proof, address, None, &mut round).await {
                Ok(NodeKind::Empty) => {}
                Ok(NodeKind::Member) => match self.join(address, &before, &round).await {
                    Err(Refusal::Later(reason)) => faults.add(format!("{address}: {reason}")),
                    result => return result,
                },
                Err(reason) => faults.add(format!("{address}: {reason}")),
            }
        }
        self.voter.change(|ballot| ballot.review(&before, &round))?;
        if let Some(name) =
            self.voter.change(|ballot| ballot.shared_name(&round).map(str::to_owned))?
        {
            faults.add(format!("two nodes are called {name}: give each its own [node] name"));
        }
        let Some(begin) = self.begin else { return Err(Refusal::Later(faults.to_string())) };
        let candidacy = self.voter.change(|ballot| ballot.stand(&round, begin))?;
        let candidacy = candidacy.map_err(|obstacle| self.refusal(&obstacle, &faults))?;
        let mut votes = Round::default();
        for address in &addresses {
            if let Err(reason) = query(self.proof, address, Some(&candidacy), &mut votes).await {
                faults.add(format!("{address}: {reason}"));
            }
        }
        let result = self.voter.change(|ballot| ballot.count(&votes, begin))?;
        result.map(|()| BootstrapResult::Begin).map_err(|obstacle| self.refusal(&obstacle, &faults))
    }

    async fn join(
        &self,
        address: &str,
        before: &SavedVote,
        round: &Round,
    ) -> Result<BootstrapResult, Refusal> {
        // A member without a majority answers a join only after seconds. Its veto holds at once.
        self.voter.change(|ballot| ballot.review(before, round))?;
        let answer = join::join_by_key(self.config, self.proof, self.csr, address.into()).await?;
        let seeds = join::create_directory(self.config, self.csr, answer);
        seeds.map(BootstrapResult::Joined).map_err(|e| Refusal::Final(e.to_string()))
    }

    fn refusal(&self, obstacle: &Obstacle, faults: &Faults) -> Refusal {
        let vote = self.config.dir.join(FOUNDING_VOTE);
        Refusal::Later(match obstacle {
            Obstacle::Member | Obstacle::Voted(_) => {
                format!("{obstacle} (noted in {}); {faults}", vote.display())
            }
            Obstacle::Waiting { .. } | Obstacle::Outvoted => format!("{obstacle}; {faults}"),
        })
    }
}

/// The faults that one attempt has met, sorted so that equal attempts give equal texts.
#[derive(Default)]
struct Faults(BTreeSet<String>);

impl Faults {
    fn add(&mut self, fault: String) {
        self.0.insert(fault);
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("no member answers");
        }
        f.write_str(&Vec::from_iter(self.0.iter().map(String::as_str)).join("; "))
    }
}

enum NodeKind {
    Empty,
    Member,
}

/// Asks a node whether it has data, and for its vote if there is a `candidacy`. Adds the outcome to
/// `round`.
async fn query(
    proof: &Proof,
    address: &str,
    candidacy: Option<&Candidacy>,
    round: &mut Round,
) -> Result<NodeKind, String> {
    let reply = ask(proof, address, pb::AskRequest { candidacy: candidacy.cloned() }).await;
    let reply = reply.inspect_err(|_| round.silent += 1)?;
    if !reply.empty {
        round.member = Some(reply.name);
        return Ok(NodeKind::Member);
    }
    round.empty.push(reply);
    Ok(NodeKind::Empty)
}

async fn ask(
    proof: &Proof,
    address: &str,
    request: pb::AskRequest,
) -> Result<pb::AskReply, String> {
    let mut client = MembershipClient::new(join::dial_by_key(proof, address).await?);
    match timeout(ANSWER_WITHIN, client.ask(request)).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err("timeout".to_owned()),
    }
}

impl From<StoreError> for Refusal {
    fn from(error: StoreError) -> Refusal {
        Refusal::Final(error.to_string())
    }
}
