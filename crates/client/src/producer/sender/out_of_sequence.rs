//! Decides what an idempotent producer does with a batch whose sequence the broker has rejected, with
//! OUT_OF_ORDER_SEQUENCE_NUMBER or UNKNOWN_PRODUCER_ID.
//!
//! The broker detects a duplicate only by the same epoch and sequence, so a batch keeps them while a retry can still show
//! whether it was written. A restarted broker remembers only a producer's last batch, and rejects the duplicate of an earlier one too.
//! The first rule that matches applies:
//!
//! | Case | [`Remedy`] |
//! |---|---|
//! | An earlier batch waits for its retry, which explains the gap | `Retry` |
//! | The producer is transactional | `Fail`, so that the transaction is aborted |
//! | The broker does not know the producer | `NewEpoch` |
//! | The batch is in doubt, and so is a later one | `AwaitSuccessor` |
//! | The batch is in doubt, and an earlier one was abandoned | `FailInDoubt` |
//! | Any other | `NewEpoch` |
//!
//! # Example
//!
//! The batches with the sequences 0 and 10 are written, and the broker restarts before it responds. The retry of 0 is
//! rejected, so 0 awaits its successor. The retry of 10 is taken for the duplicate that it is, which shows that both were written.

/// What the producer knows of a rejected batch.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Facts {
    /// An earlier batch of the partition waits for a retry.
    pub follows_retry: bool,
    pub is_transactional: bool,
    /// The error is UNKNOWN_PRODUCER_ID.
    pub is_producer_unknown: bool,
    /// The broker may have the batch from an earlier attempt.
    pub is_in_doubt: bool,
    /// A later batch is in doubt too, and its retry is still to come.
    pub has_successor_in_doubt: bool,
    /// An earlier batch in doubt has failed for good.
    pub follows_abandoned: bool,
}

/// What the producer does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Sends the batch again as it is.
    Retry,
    /// Sends the batch again in a new epoch, from sequence 0.
    NewEpoch,
    /// Holds the batch until the retry of a later one shows whether it was written.
    AwaitSuccessor,
    /// Fails the batch with the broker's error.
    Fail,
    /// Fails the batch as one that may have been written. A deposed leader may lack it and the abandoned one, while the
    /// current leader has both.
    FailInDoubt,
}

impl Facts {
    pub(super) fn remedy(self) -> Remedy {
        if self.follows_retry {
            Remedy::Retry
        } else if self.is_transactional {
            Remedy::Fail
        } else if self.is_producer_unknown || !self.is_in_doubt {
            Remedy::NewEpoch
        } else if self.has_successor_in_doubt {
            Remedy::AwaitSuccessor
        } else if self.follows_abandoned {
            Remedy::FailInDoubt
        } else {
            Remedy::NewEpoch
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_gets_a_new_epoch_only_if_no_retry_can_show_that_it_was_written() {
        let plain = Facts::default();
        let in_doubt = Facts { is_in_doubt: true, ..plain };
        let worst = Facts { has_successor_in_doubt: true, follows_abandoned: true, ..in_doubt };
        for (facts, remedy) in [
            (plain, Remedy::NewEpoch),
            (in_doubt, Remedy::NewEpoch),
            (Facts { has_successor_in_doubt: true, ..in_doubt }, Remedy::AwaitSuccessor),
            (Facts { follows_abandoned: true, ..in_doubt }, Remedy::FailInDoubt),
            (worst, Remedy::AwaitSuccessor),
            (Facts { is_in_doubt: false, ..worst }, Remedy::NewEpoch),
            (Facts { is_producer_unknown: true, ..worst }, Remedy::NewEpoch),
            (Facts { is_transactional: true, ..worst }, Remedy::Fail),
            (Facts { is_transactional: true, is_producer_unknown: true, ..plain }, Remedy::Fail),
            (Facts { follows_retry: true, ..worst }, Remedy::Retry),
            (Facts { follows_retry: true, is_transactional: true, is_producer_unknown: true, ..plain }, Remedy::Retry),
        ] {
            assert_eq!(facts.remedy(), remedy, "{facts:?}");
        }
    }
}
