//! Transactions behind a stalled sync.

use std::sync::{Arc, mpsc};

use milena_coordinator::transaction::{Effect, End, Init, Producer, Reply, Request, Transactions};
use milena_io::StepKind;
use milena_protocol::ErrorCode;

use super::{CoordinatorResponse, World, get, waits};

const PRODUCER: Producer = Producer { id: 7, epoch: 0 };

impl World<Transactions> {
    /// The transactional id `x` has a timeout of 7 s.
    fn initialized() -> (Self, mpsc::Receiver<Effect>) {
        let (send, effects) = mpsc::sync_channel(1);
        let world = Self::with(&[], Arc::new(move |_, effect| drop(send.try_send(effect))));
        assert_eq!(get(world.init("x", 7_000)), Ok(Reply::Producer(Ok(PRODUCER))));
        (world, effects)
    }

    fn init(&self, id: &str, timeout_ms: i32) -> CoordinatorResponse<Reply> {
        self.request(Request::Init(Init { id, timeout_ms, expected: None, fresh_id: Some(PRODUCER.id) }))
    }

    fn add(&self) -> CoordinatorResponse<Reply> {
        let partitions = &[("t".into(), 0)];
        self.request(Request::Add { id: "x", producer: PRODUCER, partitions, client_version: 0 })
    }

    fn verify(&self) -> CoordinatorResponse<Reply> {
        self.request(Request::Verify { id: "x", producer: PRODUCER, partitions: &[("t".into(), 0)] })
    }

    fn end(&self, committed: bool) -> CoordinatorResponse<Reply> {
        let end = End { id: "x", producer: PRODUCER, committed, client_version: 0, fresh_id: None };
        self.request(Request::End(end))
    }

    #[track_caller]
    fn times_out_in(&self, ms: u64, response: CoordinatorResponse<Reply>) {
        self.advance(ms - 1);
        assert!(waits(&response), "responded too early");
        self.advance(1);
        assert!(!waits(&response), "still waits");
        assert_eq!(get(response), Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    }

    /// The state of `x` when all is committed.
    fn synced(&self) -> String {
        self.disk.release(StepKind::Sync);
        let Ok(Reply::Described(x)) = get(self.request(Request::Describe("x"))) else { panic!("another answer") };
        x.transaction_state.into()
    }
}

#[test]
fn a_producer_waits_for_its_own_transaction_timeout_but_at_least_five_seconds() {
    let (world, _) = World::initialized();
    world.stall();
    let (patient, hasty) = (world.init("x", 12_000), world.init("y", 1));
    world.times_out_in(5_000, hasty);
    world.times_out_in(7_000, patient);
    assert_eq!(world.synced(), "Empty");
    assert_eq!(get(world.init("x", 12_000)), Ok(Reply::Producer(Ok(Producer { epoch: 2, ..PRODUCER }))));
}

#[test]
fn a_successor_waits_for_the_timeout_of_the_transaction_that_it_aborts() {
    let (world, _) = World::initialized();
    world.add();
    world.stall();
    world.times_out_in(7_000, world.init("x", 12_000));
    assert_eq!(world.synced(), "PrepareAbort");
}

#[test]
fn a_partition_whose_adding_timed_out_belongs_to_the_transaction_after_the_fsync() {
    let (world, _) = World::initialized();
    world.stall();
    world.times_out_in(7_000, world.add());
    world.times_out_in(5_000, world.verify());
    assert_eq!(get(world.add()), Ok(Reply::Done(Err(ErrorCode::CONCURRENT_TRANSACTIONS))));
    assert_eq!(world.synced(), "Ongoing");
    assert_eq!(get(world.verify()), Ok(Reply::Verified(vec![ErrorCode::NONE])));
}

#[test]
fn an_end_txn_that_timed_out_gets_its_markers_after_the_fsync() {
    let (world, effects) = World::initialized();
    world.add();
    world.stall();
    world.times_out_in(7_000, world.end(true));
    world.advance(60_000);
    assert_eq!(get(world.end(false)), Ok(Reply::Producer(Err(ErrorCode::CONCURRENT_TRANSACTIONS))));
    assert_eq!(effects.try_recv().ok(), None);
    assert_eq!(world.synced(), "PrepareCommit");
    assert!(matches!(effects.recv(), Ok(Effect::WriteMarkers(ended)) if ended.committed));
    world.request(Request::Marked { id: "x", producer: PRODUCER, partitions: &[("t".into(), 0)] });
    assert_eq!(world.synced(), "CompleteCommit");
    assert_eq!(get(world.end(true)), Ok(Reply::Producer(Ok(PRODUCER))));
}
