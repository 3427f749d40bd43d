//! What a fetch costs, and what it takes from the others.

use milena_protocol::messages::AccessControlEntryRecord;

use super::*;

/// A consumer's session of empty partitions, all of which are idle.
struct IdleSession {
    state: Arc<FetchState>,
    partitions: Vec<Arc<Partition>>,
    authorizer: Arc<Authorizer>,
    request: FetchRequest<'static>,
}

impl IdleSession {
    fn new(count: usize) -> Self {
        let selector = format!("replica.selector.class={RACK_AWARE_SELECTOR}");
        let (state, partitions) = leader(count, &[1], &[&selector]);
        let authorizer = Authorizer::new(Vec::new(), true);
        authorizer.publish(image::image([]).acls());

        let full = FetchRequest { session_epoch: 0, ..request(-1, &vec![0; count]) };
        let session_id = respond(&state, &opened_under(Some(&authorizer), &state, &full)).session_id;
        let request = FetchRequest { session_id, session_epoch: 0, ..request(-1, &[]) };
        let mut session = Self { state, partitions, authorizer, request };
        for _ in 0..2 {
            assert_eq!(session.round(), []);
        }
        assert_eq!(session.visited(), 0);
        session
    }

    fn open(&mut self) -> Fetch {
        self.request.session_epoch += 1;
        opened_under(Some(&self.authorizer), &self.state, &self.request)
    }

    /// The index, the error and the high watermark of each partition in the next response.
    fn round(&mut self) -> Vec<(i32, ErrorCode, i64)> {
        let fetch = self.open();
        let response = respond(&self.state, &fetch);
        let listed = response.responses.iter().flat_map(|topic| &topic.partitions);
        listed.map(|it| (it.partition_index, ErrorCode(it.error_code), it.high_watermark)).collect()
    }

    /// The cost of the next request.
    fn visited(&self) -> usize {
        self.state.sessions.visited_count(self.request.session_id, self.request.session_epoch + 1)
    }

    fn deny_topic(&self) {
        let denial = AccessControlEntryRecord {
            resource_type: 2,
            resource_name: "t".into(),
            pattern_type: 3,
            principal: "User:*".into(),
            host: "*".into(),
            operation: 2,
            permission_type: 2,
            ..Default::default()
        };
        self.authorizer.publish(image::image([denial.into()]).acls());
    }
}

#[test]
fn a_consumers_idle_partition_costs_nothing_until_it_changes() {
    let mut session = IdleSession::new(20);
    append(&session.partitions[1], &[1]);
    session.partitions[2].apply_leadership(&led_by(2, EPOCH + 1, &[2])).unwrap();
    session.partitions[3].retire();

    assert_eq!(session.visited(), 3);
    let errors = Vec::from_iter(session.round().into_iter().map(|(index, error, _)| (index, error == ErrorCode::NONE)));
    assert_eq!(errors, [(1, true), (2, false), (3, false)]);
}

#[test]
fn a_consumer_learns_the_new_log_start_of_a_parked_partition() {
    let mut session = IdleSession::new(20);
    append(&session.partitions[0], &[1]);
    session.request.topics = request(-1, &[1]).topics;
    assert_eq!(session.round(), [(0, ErrorCode::NONE, 1)]);
    session.request.topics.clear();
    assert_eq!((session.round(), session.visited()), (vec![], 0));

    session.partitions[0].advance_start(Offset(1), Deletion::Expired).unwrap();
    assert_eq!(session.round(), [(0, ErrorCode::NONE, 1)]);
}

#[test]
fn parked_partitions_return_for_other_acls_another_isolation_level_or_another_rack() {
    let changes: [fn(&mut IdleSession); 3] =
        [|it| it.deny_topic(), |it| it.request.isolation_level = 1, |it| it.request.rack_id = "2".into()];
    for (number, change) in changes.iter().enumerate() {
        let mut session = IdleSession::new(20);
        change(&mut session);
        assert_eq!(session.open().partitions.lock().slots().len(), 20, "change {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_may_run_on_a_reactor_takes_back_only_a_part_of_a_wide_session() {
    const WIDE: usize = MAX_INLINE_ITEMS + 10;
    let mut session = IdleSession::new(WIDE);
    let fetch = Fetch { min_bytes: 1 << 20, ..session.open() };
    let mut waiting = pin!(wait::respond_later(fetch, Arc::clone(&session.state)));
    let mut is_ready = || waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
    assert!(!is_ready());
    for partition in &session.partitions {
        partition.resign(milena_types::LeaderEpoch(0));
    }
    assert!(is_ready(), "the next request takes the others");
    assert_eq!(session.visited(), WIDE);
    assert_eq!([session.round(), session.round()], [[], []]);

    // A partition that has changed is denied at once, and the idle ones in the next round.
    session.deny_topic();
    append(&session.partitions[7], &[1]);
    assert_eq!(session.round(), [(7, ErrorCode::TOPIC_AUTHORIZATION_FAILED, -1)]);
    assert_eq!((session.visited(), session.round().len()), (WIDE, WIDE));
}

#[tokio::test]
async fn a_followers_read_from_the_disk_needs_no_thread_of_the_consumers() {
    let (state, partitions) = leader(1, &[1, 2], &[]);
    append(&partitions[0], &[1]);
    partitions[0].age_recent();
    partitions[0].age_recent();

    state.readers.stop();
    assert!(wait::respond_later(opened(&state, &request(2, &[0])), Arc::clone(&state)).await.is_ok());
}

#[test]
fn records_are_sent_from_their_file_while_memory_is_short_and_a_followers_last() {
    let (state, partitions) = leader(1, &[1], &[]);
    append(&partitions[0], &[1]);
    let is_copied = |replica_id| {
        let fetch = opened(&state, &request(replica_id, &[0]));
        let mut read = read::read(&fetch, read::ReadSource::Memory);
        let mut out = Outgoing::new();
        reply::respond(&fetch, &mut read, &state, &mut out).unwrap();
        assert!(read.has_records());
        FetchResponse::decode(&mut Reader::new(&out.bytes[9..]), VERSION).is_ok()
    };

    let mut held = state.responses.empty();
    for (halves, expected) in [(0, [true, true]), (1, [false, true]), (2, [false, false])] {
        held.resize(halves * state.responses.limit() / 2);
        assert_eq!([-1, 2].map(is_copied), expected);
    }
}
