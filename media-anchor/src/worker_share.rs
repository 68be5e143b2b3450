//! Divides the streams among the workers by the cost of their codecs.
//!
//! Encoding AMR-WB costs 25 times as much as decoding G.729. If a hash chose the worker, one worker would
//! drop packets while others are idle.

use std::sync::Arc;

use parking_lot::Mutex;

/// The estimated cost of each worker's streams. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkerShares(Arc<Mutex<Vec<u64>>>);

/// The part of a worker's time that one direction of a stream takes, until it is dropped.
#[derive(Debug)]
pub(crate) struct WorkerShare {
    shares: WorkerShares,
    worker: usize,
    cost: u64,
}

impl WorkerShares {
    pub(crate) fn new(workers: usize) -> WorkerShares {
        WorkerShares(Arc::new(Mutex::new(vec![0; workers])))
    }

    /// Assigns a stream to the worker with the least work.
    pub(crate) fn assign(&self, cost: u32) -> WorkerShare {
        let cost = u64::from(cost);
        let mut sums = self.0.lock();
        let mut worker = 0;
        if let Some((index, sum)) = sums.iter_mut().enumerate().min_by_key(|(_, sum)| **sum) {
            worker = index;
            *sum += cost;
        }
        WorkerShare { shares: self.clone(), worker, cost }
    }
}

impl WorkerShare {
    pub(crate) fn worker(&self) -> usize {
        self.worker
    }
}

impl Drop for WorkerShare {
    fn drop(&mut self) {
        if let Some(sum) = self.shares.0.lock().get_mut(self.worker) {
            *sum -= self.cost;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const WORKERS: usize = 8;

    proptest! {
        /// Each step begins a stream, and may end an earlier one.
        #[test]
        fn no_worker_exceeds_the_highest_mean_so_far_by_more_than_one_stream(
            steps in vec((1..400_u32, any::<Option<prop::sample::Index>>()), 1..400),
        ) {
            let shares = WorkerShares::new(WORKERS);
            let mut streams = Vec::new();
            let mut highest_mean = 0;
            for (cost, ended) in steps {
                streams.push(shares.assign(cost));
                let mut sums = [0; WORKERS];
                streams.iter().for_each(|stream| sums[stream.worker()] += stream.cost);
                highest_mean = highest_mean.max(sums.iter().sum::<u64>() / WORKERS as u64);
                prop_assert!(sums.iter().all(|sum| *sum <= highest_mean + 400), "{sums:?}");
                if let Some(index) = ended {
                    streams.swap_remove(index.index(streams.len()));
                }
            }
            drop(streams);
            prop_assert_eq!(&*shares.0.lock(), &[0; WORKERS]);
        }
    }
}
