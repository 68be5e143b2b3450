//! The state of a call as it was last replicated.

#[derive(Debug, Default)]
pub(crate) struct Replica {
    /// The number of records that have been made of the call, on all its nodes.
    revision: u32,
    /// The digest of the call in its last record.
    pub(crate) digest: u64,
    /// The last record is newer than the digest.
    pub(crate) is_new: bool,
    /// Our highest CSeq on each leg that needs no write.
    pub(crate) seq_limits: Option<[u32; 2]>,
    /// Something that the digest does not cover has changed since.
    pub(crate) is_outdated: bool,
    /// The last write has failed, was made without a majority, or is from before an outage that spared the call.
    pub(crate) is_unconfirmed: bool,
    /// The last record does not say how far its times are from the cluster's clock.
    pub(crate) is_undated: bool,
    /// The record has the end of the call, and stays until the peers have our BYEs.
    pub(crate) has_end: bool,
    /// A transfer has made the call, and one of its legs is in the committed record of the former call.
    pub(crate) has_committed_leg: bool,
}

impl Replica {
    /// The state of a call that was just restored from a record with this revision.
    pub(crate) fn restored(revision: u32) -> Replica {
        Replica { revision, is_new: true, ..Replica::default() }
    }

    pub(crate) fn revision(&self) -> u32 {
        self.revision
    }

    /// Counts a new record of the call, and returns its revision.
    pub(crate) fn record_made(&mut self) -> u32 {
        self.revision += 1;
        self.is_new = true;
        self.revision
    }

    /// Notes a change that the digest does not cover, such as an address that the relay has latched.
    pub(crate) fn outdate(&mut self) {
        self.is_outdated = true;
    }
}
