//! The way in for every change of the cluster's configuration. Changes wait here for the task `change`
//! of `sbc-admin`, so a client that goes away does not interrupt its change.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_proto::admin::v1 as pb;
use sbc_store::journal::{Authorship, Step};
use sbc_store::rows::plan::RowEdit;
use sbc_store::versions::VersionError;
use sbc_versions::{Bundle, BundleError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use crate::missing::MissingSection;

/// The most changes that wait at one node, and the most plans.
const CHANGES_MAX: usize = 256;
const PLANS_MAX: usize = 16;
/// The shortest time between two versions of changes that may share one.
const SHARE_WITHIN: Duration = Duration::from_millis(200);
/// The most changes in one version.
const SHARED_MAX: usize = 100;

/// The calls on which a change is tried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplayScope {
    /// Past calls and emergency calls.
    #[default]
    All,
    Emergency,
    /// The emergency calls from and to the trunks and groups that change.
    Provisioned,
}

#[derive(Clone, Debug, Default)]
pub struct ChangeOptions {
    /// Only if this version is in force. Without it, a lost race is repeated.
    pub parent: Option<u64>,
    pub dry_run: bool,
    pub authorship: Authorship,
    pub confirm_within: Option<Duration>,
    pub replay: ReplayScope,
    /// The losses of the replay are only reported, and do not refuse the change.
    pub accept_losses: bool,
    /// The change may wait 200 ms, and share its version with others.
    pub may_share: bool,
    /// The document has run before, so mistakes that a node can run with do not refuse it.
    pub is_rollback: bool,
    /// Edits of numbers and blocked callers that are committed with the version, if one is made.
    /// Such a change must not share its version.
    pub rows: Vec<RowEdit>,
}

/// The reason why a change was not tried or not committed. The refusal by a node or by the replay is
/// a [`pb::ConfigChange`].
#[derive(Clone, Debug, thiserror::Error)]
pub enum ChangeError {
    /// The error of the edit itself.
    #[error("{}", .0.message())]
    Edit(Status),
    #[error("{0}")]
    Off(String),
    #[error("version {in_force} is active, but the change is based on another version")]
    Stale { in_force: u64 },
    #[error(
        "version {version} waits for its confirmation: confirm it or roll it back first{cause}"
    )]
    Unconfirmed {
        version: u64,
        /// Empty, or the end of the sentence.
        cause: String,
    },
    /// The same request may succeed later.
    #[error("{0}")]
    Unavailable(String),
    #[error("too many changes wait at this node")]
    Busy,
    /// A node cannot load even the version in force, so the change is not at fault.
    #[error("node {node} cannot load the active version, so nothing can be provisioned: {cause}")]
    NodeFault { node: String, cause: String },
    #[error(transparent)]
    TooLarge(BundleError),
}

impl ChangeError {
    pub fn off() -> ChangeError {
        let text =
            "this node runs its own file: versions need configuration = \"cluster\" in [node]";
        ChangeError::Off(text.to_owned())
    }
}

impl From<ChangeError> for Status {
    fn from(error: ChangeError) -> Status {
        let text = error.to_string();
        match error {
            ChangeError::Edit(status) => status,
            ChangeError::Off(_) => MissingSection::Versions.refusal(text),
            ChangeError::Unconfirmed { .. } => Status::failed_precondition(text),
            ChangeError::Stale { .. } => Status::aborted(text),
            ChangeError::Unavailable(_) | ChangeError::NodeFault { .. } => {
                Status::unavailable(text)
            }
            ChangeError::Busy | ChangeError::TooLarge(_) => Status::resource_exhausted(text),
        }
    }
}

impl From<VersionError> for ChangeError {
    fn from(error: VersionError) -> ChangeError {
        match error {
            VersionError::Bundle(path @ BundleError::Path { .. }) => {
                ChangeError::Edit(Status::invalid_argument(path.to_string()))
            }
            VersionError::Bundle(BundleError::Missing | BundleError::Damaged) => {
                ChangeError::Unavailable(error.to_string())
            }
            VersionError::Bundle(limit) => ChangeError::TooLarge(limit),
            VersionError::Unanswered(_) => {
                ChangeError::Unavailable(format!("{error}; the change may still take effect"))
            }
            VersionError::Lagging(_) | VersionError::Stale => {
                ChangeError::Unavailable(error.to_string())
            }
            VersionError::Unconfirmed
            | VersionError::NothingToConfirm
            | VersionError::Refused(_) => {
                ChangeError::Edit(Status::failed_precondition(error.to_string()))
            }
        }
    }
}

pub type ChangeResult = Result<pb::ConfigChange, ChangeError>;
/// Changes a bundle, and returns its steps among the trunks and groups.
pub(crate) type BundleEdit = Box<dyn FnMut(&mut Bundle) -> Result<Vec<Step>, Status> + Send>;

/// A change with the way back to its caller.
pub struct ChangeJob {
    pub edit: BundleEdit,
    pub options: ChangeOptions,
    pub(crate) reply: oneshot::Sender<ChangeResult>,
}

impl ChangeJob {
    /// A condition, a deadline or an accepted loss would hold for the other changes of the version too.
    fn may_share(&self) -> bool {
        let ChangeOptions { parent, dry_run, confirm_within, accept_losses, may_share, .. } =
            &self.options;
        let is_plain = parent.is_none() && confirm_within.is_none() && !accept_losses;
        *may_share && is_plain && !dry_run
    }
}

/// The receiving end of a queue.
pub struct ChangeJobs {
    receiver: mpsc::Receiver<ChangeJob>,
    /// A job that has ended the last batch.
    held: Option<ChangeJob>,
    /// The earliest start of the next batch. A change after a pause does not wait.
    next_batch_at: Instant,
}

impl ChangeJobs {
    /// The changes of the next version, in the order of their arrival.
    pub async fn next(&mut self) -> Option<Vec<ChangeJob>> {
        let first = match self.held.take() {
            Some(held) => held,
            None => self.receiver.recv().await?,
        };
        if !first.may_share() {
            return Some(vec![first]);
        }
        sleep_until(self.next_batch_at).await;
        self.next_batch_at = Instant::now() + SHARE_WITHIN;
        let mut batch = vec![first];
        while batch.len() < SHARED_MAX
            && let Ok(job) = self.receiver.try_recv()
        {
            if !job.may_share() {
                self.held = Some(job);
                break;
            }
            batch.push(job);
        }
        Some(batch)
    }
}

/// The changes and the plans that wait. A plan may replay calls for seconds, and delays no change.
pub struct ChangeQueue {
    changes: mpsc::Sender<ChangeJob>,
    plans: mpsc::Sender<ChangeJob>,
    receivers: Mutex<Vec<ChangeJobs>>,
    applied: AtomicU64,
    unchanged: AtomicU64,
    refused: AtomicU64,
    failed: AtomicU64,
}

impl Default for ChangeQueue {
    fn default() -> ChangeQueue {
        let (changes, of_changes) = mpsc::channel(CHANGES_MAX);
        let (plans, of_plans) = mpsc::channel(PLANS_MAX);
        let receivers = [of_changes, of_plans].map(|receiver| ChangeJobs {
            receiver,
            held: None,
            next_batch_at: Instant::now(),
        });
        ChangeQueue {
            changes,
            plans,
            receivers: Mutex::new(receivers.into()),
            applied: AtomicU64::new(0),
            unchanged: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }
    }
}

impl ChangeQueue {
    /// The queues of changes and of plans; none after the first call.
    pub fn take_receivers(&self) -> Vec<ChangeJobs> {
        std::mem::take(&mut self.receivers.lock())
    }

    pub(crate) fn push(
        &self,
        edit: BundleEdit,
        options: ChangeOptions,
    ) -> Result<oneshot::Receiver<ChangeResult>, ChangeError> {
        let queue = if options.dry_run { &self.plans } else { &self.changes };
        let (reply, result) = oneshot::channel();
        let job = ChangeJob { edit, options, reply };
        queue.try_send(job).map_err(|_| ChangeError::Busy)?;
        Ok(result)
    }

    /// Counts a change, and gives its result to the caller.
    pub fn answer(&self, job: ChangeJob, result: ChangeResult) {
        let counter = match &result {
            Ok(change) if change.applied => &self.applied,
            Ok(change) if change.refusal.is_empty() => &self.unchanged,
            Err(ChangeError::Unavailable(_) | ChangeError::NodeFault { .. }) => &self.failed,
            Ok(_) | Err(_) => &self.refused,
        };
        if !job.options.dry_run {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        // The caller may have gone.
        let _ = job.reply.send(result);
    }
}

impl Source for ChangeQueue {
    fn samples(&self, out: &mut Vec<Sample>) {
        let counters = [&self.applied, &self.unchanged, &self.refused, &self.failed];
        for (outcome, count) in ["applied", "unchanged", "refused", "failed"].iter().zip(counters) {
            samples! { out;
                /// Configuration changes requested through this node: `applied`, `unchanged`,
                /// `refused`, or `failed` because a majority or a node was unavailable.
                counter "sbc_config_changes" {outcome} = count;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join;

    use super::*;

    fn push(queue: &ChangeQueue, message: &str, options: &ChangeOptions) {
        let authorship = Authorship { message: message.to_owned(), ..Authorship::default() };
        let options = ChangeOptions { authorship, ..options.clone() };
        queue.push(Box::new(|_| Ok(Vec::new())), options).unwrap();
    }

    async fn next(jobs: &mut ChangeJobs) -> String {
        jobs.next()
            .await
            .unwrap()
            .iter()
            .map(|job| job.options.authorship.message.as_str())
            .collect()
    }

    #[tokio::test]
    async fn changes_within_200_ms_share_a_version_unless_they_have_a_condition() {
        let queue = ChangeQueue::default();
        let mut receivers = queue.take_receivers();
        let mut jobs = receivers.remove(0);
        let plain = ChangeOptions { may_share: true, ..ChangeOptions::default() };
        push(&queue, "0", &plain);
        assert_eq!(next(&mut jobs).await, "0");
        push(&queue, "a", &plain);
        // These arrive while the first one waits.
        let later = async {
            push(&queue, "b", &plain);
            push(&queue, "-", &ChangeOptions { dry_run: true, ..plain.clone() });
            push(&queue, "c", &ChangeOptions { parent: Some(1), ..plain.clone() });
            push(&queue, "d", &plain);
        };
        let (first, ()) = join(next(&mut jobs), later).await;
        assert_eq!([first, next(&mut jobs).await, next(&mut jobs).await], ["ab", "c", "d"]);
    }

    #[tokio::test]
    async fn a_full_queue_refuses_and_a_version_has_a_bounded_number_of_changes() {
        let queue = ChangeQueue::default();
        let mut jobs = queue.take_receivers().remove(0);
        let plain = ChangeOptions { may_share: true, ..ChangeOptions::default() };
        (0..CHANGES_MAX).for_each(|_| push(&queue, "a", &plain));
        assert!(matches!(queue.push(Box::new(|_| Ok(Vec::new())), plain), Err(ChangeError::Busy)));
        assert_eq!(next(&mut jobs).await.len(), SHARED_MAX);
    }
}
