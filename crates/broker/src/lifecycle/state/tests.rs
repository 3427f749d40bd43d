use milena_replica::testing::image::id;

use super::BrokerState::*;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

struct Broker {
    lifecycle: Lifecycle,
    facts: BrokerFacts,
    now: Duration,
    /// Whether reports succeed at once, and are left out of the effects.
    skips_reports: bool,
}

impl Broker {
    fn new() -> Self {
        let timeouts = Timeouts {
            heartbeat_interval: 2 * SECOND,
            session: 9 * SECOND,
            registration: 60 * SECOND,
            log_dir_failure: 30 * SECOND,
        };
        let facts = BrokerFacts {
            metadata_offset: None,
            metadata_version: MetadataVersion::MINIMUM,
            listeners: Arc::default(),
            reports_rollback: false,
            is_unfenced: true,
            peer_is_stopping: false,
            offline_dirs: Vec::new(),
            cordoned_dirs: Vec::new(),
            leaderless_version: 0,
            failover: FailoverReport::default(),
            active_peers: Vec::new(),
            logs_recovered: false,
            shutdown_requested: false,
            lacks_majority: false,
        };
        Self {
            lifecycle: Lifecycle::new(timeouts, facts.clone(), Duration::ZERO),
            facts,
            now: Duration::ZERO,
            skips_reports: true,
        }
    }

    fn running() -> Self {
        let mut broker = Self::new();
        broker.change(|_| {});
        broker.step(Event::Registered(Ok(())));
        broker.reply(true, true, false);
        broker.change(|facts| facts.logs_recovered = true);
        broker.reply(true, false, false);
        assert_eq!(broker.lifecycle.state(), Running);
        broker
    }

    fn step(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.lifecycle.step(self.now, event, &mut effects);
        if let Some(at) = effects.iter().position(|effect| self.skips_reports && *effect == Effect::Report) {
            effects.remove(at);
            effects.extend(self.step(Event::Reported(Ok(()))));
        }
        effects
    }

    fn change(&mut self, change: impl FnOnce(&mut BrokerFacts)) -> Vec<Effect> {
        change(&mut self.facts);
        self.step(Event::Facts(self.facts.clone()))
    }

    fn wait(&mut self, duration: Duration) -> Vec<Effect> {
        self.now += duration;
        self.change(|_| {})
    }

    fn reply(&mut self, is_caught_up: bool, is_fenced: bool, should_shut_down: bool) -> Vec<Effect> {
        self.step(Event::Heartbeat(Ok(HeartbeatReply { is_caught_up, is_fenced, should_shut_down })))
    }
}

#[track_caller]
fn heartbeat(effects: Vec<Effect>) -> Heartbeat {
    match <[Effect; 1]>::try_from(effects) {
        Ok([Effect::Heartbeat(heartbeat)]) => heartbeat,
        other => panic!("not one heartbeat: {other:?}"),
    }
}

#[test]
fn a_broker_stays_fenced_until_it_has_caught_up_and_recovered_its_logs() {
    let mut broker = Broker::new();
    assert_eq!(broker.change(|_| {}), [Effect::Register]);
    assert!(heartbeat(broker.step(Event::Registered(Ok(())))).want_fence);
    assert_eq!((broker.reply(false, true, false), broker.lifecycle.state()), (vec![], Starting));
    let caught_up = heartbeat(broker.change(|facts| facts.metadata_offset = Some(Offset(5))));
    assert_eq!(
        (caught_up.metadata_offset, caught_up.want_fence, caught_up.cordoned_dirs),
        (Some(Offset(5)), true, None)
    );
    assert_eq!((broker.reply(true, true, false), broker.lifecycle.state()), (vec![], Recovery));
    assert!(heartbeat(broker.wait(2 * SECOND)).want_fence, "heartbeats continue during a long recovery");
    assert_eq!(broker.change(|facts| facts.logs_recovered = true), [], "one request at a time");
    assert!(!heartbeat(broker.reply(true, true, false)).want_fence);
    assert_eq!((broker.reply(true, false, false), broker.lifecycle.state()), (vec![], Running));
}

#[test]
fn a_running_broker_heartbeats_at_its_interval_and_when_its_directories_change() {
    let mut broker = Broker::running();
    assert_eq!(broker.change(|facts| facts.metadata_offset = Some(Offset(9))), []);
    assert_eq!(broker.lifecycle.next_deadline(), Some(2 * SECOND));
    assert_eq!(heartbeat(broker.wait(2 * SECOND)).metadata_offset, Some(Offset(9)));
    broker.reply(true, false, false);
    assert_eq!(heartbeat(broker.change(|facts| facts.cordoned_dirs = vec![id(1)])).cordoned_dirs, Some(vec![id(1)]));
    assert_eq!(broker.reply(true, false, false), []);
}

#[test]
fn a_new_metadata_version_makes_the_broker_register_again() {
    let mut broker = Broker::running();
    assert_eq!(broker.change(|facts| facts.metadata_version = MetadataVersion::LATEST), [Effect::Register]);
    heartbeat(broker.step(Event::Registered(Ok(()))));
}

#[test]
fn heartbeats_continue_while_a_new_registration_is_rejected() {
    let mut broker = Broker::running();
    broker.change(|facts| facts.metadata_version = MetadataVersion::LATEST);
    broker.step(Event::Registered(Err(ErrorCode::INVALID_REGISTRATION)));
    heartbeat(broker.wait(SECOND));
    broker.reply(true, false, false);
    assert_eq!(broker.wait(60 * SECOND), [Effect::Register]);
}

#[test]
fn registration_is_retried_until_its_timeout_unless_the_error_is_permanent() {
    let mut broker = Broker::new();
    let duplicate = ErrorCode::DUPLICATE_BROKER_REGISTRATION;
    for _ in 0..59 {
        assert_eq!(broker.wait(SECOND), [Effect::Register]);
        assert_eq!(broker.step(Event::Registered(Err(duplicate))), []);
    }
    broker.wait(SECOND);
    assert_eq!(broker.step(Event::Registered(Err(duplicate))), [Effect::Failed(duplicate)]);
    assert_eq!((broker.wait(SECOND), broker.lifecycle.next_deadline()), (vec![], None));

    let (mut broker, foreign) = (Broker::new(), ErrorCode::INCONSISTENT_CLUSTER_ID);
    broker.change(|_| {});
    assert_eq!(broker.step(Event::Registered(Err(foreign))), [Effect::Failed(foreign)]);
}

#[test]
fn a_directory_failure_that_stays_unreported_is_fatal_after_its_timeout() {
    let mut broker = Broker::running();
    let fail = |broker: &mut Broker| broker.step(Event::Heartbeat(Err(ErrorCode::KAFKA_STORAGE_ERROR)));
    assert_eq!(heartbeat(broker.change(|facts| facts.offline_dirs = vec![id(1)])).offline_dirs, [id(1)]);
    assert_eq!(fail(&mut broker), []);
    heartbeat(broker.wait(29 * SECOND));
    assert_eq!(fail(&mut broker), []);
    assert!(broker.wait(SECOND).contains(&Effect::LogDirFailureTimeout(30 * SECOND)));
}

#[test]
fn a_controlled_shutdown_lasts_until_the_controller_agrees() {
    let mut broker = Broker::running();
    assert!(heartbeat(broker.change(|facts| facts.shutdown_requested = true)).want_shut_down);
    assert_eq!((broker.reply(true, false, false), broker.lifecycle.state()), (vec![], PendingControlledShutdown));
    assert!(heartbeat(broker.wait(POLL_INTERVAL)).want_shut_down);
    assert_eq!((broker.reply(true, true, true), broker.lifecycle.state()), (vec![], ShuttingDown));
    assert_eq!(broker.lifecycle.next_deadline(), None);
}

#[test]
fn an_unregistered_broker_shuts_down_at_once() {
    let mut broker = Broker::running();
    broker.change(|facts| facts.shutdown_requested = true);
    assert_eq!(broker.step(Event::Heartbeat(Err(ErrorCode::STALE_BROKER_EPOCH))), []);
    assert_eq!(broker.lifecycle.state(), ShuttingDown);
}

#[test]
fn a_broker_runs_once_its_own_metadata_shows_it_unfenced() {
    let mut broker = Broker::new();
    broker.change(|facts| facts.is_unfenced = false);
    broker.step(Event::Registered(Ok(())));
    broker.reply(true, true, false);
    broker.change(|facts| facts.logs_recovered = true);
    assert_eq!((broker.reply(true, false, false), broker.lifecycle.state()), (vec![], Recovery));
    assert_eq!((broker.change(|facts| facts.is_unfenced = true), broker.lifecycle.state()), (vec![], Running));
}

#[test]
fn an_unanswered_report_is_retried_and_delays_unfencing_but_no_heartbeat() {
    let mut broker = Broker { skips_reports: false, ..Broker::new() };
    broker.change(|_| {});
    broker.step(Event::Registered(Ok(())));
    broker.reply(true, true, false);
    assert_eq!(broker.change(|facts| facts.logs_recovered = true), [Effect::Report]);
    assert!(heartbeat(broker.wait(2 * SECOND)).want_fence);
    broker.reply(true, true, false);
    assert_eq!(broker.step(Event::Reported(Err(ErrorCode::NOT_CONTROLLER))), []);
    assert_eq!(broker.lifecycle.next_deadline(), Some(broker.now + MIN_RETRY_BACKOFF));
    assert_eq!(broker.wait(MIN_RETRY_BACKOFF), [Effect::Report]);
    assert!(!heartbeat(broker.step(Event::Reported(Ok(())))).want_fence);
}

#[test]
fn a_new_offset_is_reported_at_once_while_another_broker_shuts_down() {
    let mut broker = Broker::running();
    let effects = broker.change(|facts| (facts.metadata_offset, facts.peer_is_stopping) = (Some(Offset(9)), true));
    assert_eq!(heartbeat(effects).metadata_offset, Some(Offset(9)));
    assert_eq!((broker.reply(true, false, false), broker.wait(SECOND)), (vec![], vec![]));
}

#[test]
fn a_controlled_shutdown_without_a_controller_ends_with_the_session() {
    let mut broker = Broker::running();
    let fail = |broker: &mut Broker| broker.step(Event::Heartbeat(Err(ErrorCode::NOT_CONTROLLER)));
    broker.change(|facts| facts.shutdown_requested = true);
    for _ in 0..9 {
        assert_eq!(fail(&mut broker), []);
        assert!(heartbeat(broker.wait(SECOND)).want_shut_down);
    }
    assert_eq!(
        (fail(&mut broker), broker.lifecycle.state()),
        (vec![Effect::ControlledShutdownAbandoned], ShuttingDown)
    );
}

#[test]
fn a_controlled_shutdown_ends_soon_without_a_majority_even_while_a_heartbeat_is_in_flight() {
    let mut broker = Broker::running();
    broker.change(|facts| facts.lacks_majority = true);
    heartbeat(broker.change(|facts| facts.shutdown_requested = true));
    assert_eq!(broker.lifecycle.next_deadline(), Some(broker.now + POLL_INTERVAL));

    // A majority that returns in time gets its election.
    assert_eq!(broker.wait(NO_MAJORITY_TIMEOUT / 2), []);
    broker.change(|facts| facts.lacks_majority = false);
    assert_eq!(broker.wait(5 * SECOND), []);

    assert_eq!(broker.change(|facts| facts.lacks_majority = true), []);
    assert_eq!(broker.wait(NO_MAJORITY_TIMEOUT), [Effect::ControlledShutdownAbandoned]);
    assert_eq!((broker.lifecycle.state(), broker.lifecycle.next_deadline()), (ShuttingDown, None));
}

#[test]
fn a_controlled_shutdown_that_is_never_granted_ends_too() {
    let mut broker = Broker::running();
    broker.change(|facts| facts.shutdown_requested = true);
    broker.reply(true, false, false);
    assert_eq!(broker.wait(CONTROLLED_SHUTDOWN_TIMEOUT), [Effect::ControlledShutdownAbandoned]);
    assert_eq!(broker.lifecycle.state(), ShuttingDown);
}
