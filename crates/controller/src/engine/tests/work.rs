//! The work of requests, which is linear in their size plus the metadata, and which ends the driver's round.

use milena_acl::Acl;
use milena_config::effect::STANDARD_AUTHORIZER;
use milena_protocol::messages::create_acls_request::AclCreation;
use milena_protocol::messages::delete_acls_request::DeleteAclsFilter;

use super::*;
use crate::limits::MAX_RECORDS;

const ANY: i8 = 1;
const MATCH: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;

impl Cluster {
    /// The response to a request, and its work.
    pub(super) fn measure<'a, M: Message<'a>, R: Message<'static>>(&mut self, request: &M) -> (R, usize) {
        self.engine.take_work();
        (self.call(request), self.engine.take_work())
    }

    /// Each ACL has its own topic, principal and host. The first `reads` allow Read, and the others Write.
    fn with_acls(count: usize, reads: usize) -> Self {
        let mut cluster = Self::new();
        cluster.engine.static_config = config(&format!("authorizer.class.name={STANDARD_AUTHORIZER}\n"));
        cluster.fail_write();

        let creations = Vec::from_iter((0..count).map(|n| AclCreation {
            resource_type: 2,
            resource_name: format!("t{n}").into(),
            resource_pattern_type: Acl::LITERAL,
            principal: format!("User:{n}").into(),
            host: format!("h{n}").into(),
            operation: if n < reads { READ } else { WRITE },
            permission_type: Acl::ALLOW,
        }));
        for chunk in creations.chunks(MAX_RECORDS) {
            let _: CreateAclsResponse<'_> = cluster.call(&CreateAclsRequest { creations: chunk.to_vec() });
        }
        assert_eq!(cluster.committed.image.acls().len(), count);
        cluster
    }
}

fn any() -> DeleteAclsFilter<'static> {
    DeleteAclsFilter {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    }
}

fn by_name(n: usize) -> DeleteAclsFilter<'static> {
    DeleteAclsFilter { resource_name_filter: Some(format!("t{n}").into()), ..any() }
}

#[test]
fn deleting_acls_is_linear_in_the_filters_plus_the_acls() {
    type Filter = fn(usize) -> DeleteAclsFilter<'static>;
    // Each kind, with the number of ACLs that one filter selects.
    let kinds: [(Filter, usize); 6] = [
        (by_name, 1),
        (|n| DeleteAclsFilter { pattern_type_filter: MATCH, ..by_name(n) }, 1),
        (|n| DeleteAclsFilter { principal_filter: Some(format!("User:{n}").into()), ..any() }, 1),
        (|n| DeleteAclsFilter { host_filter: Some(format!("h{n}").into()), ..any() }, 1),
        (|_| DeleteAclsFilter { operation: READ, ..any() }, 2),
        (|_| DeleteAclsFilter { permission_type: Acl::DENY, ..any() }, 0),
    ];

    for (index, (filter, selected)) in kinds.into_iter().enumerate() {
        let [small, large] = [100, 1000].map(|count| {
            let request = DeleteAclsRequest { filters: (0..count / 2).map(filter).collect() };
            let (response, work): (DeleteAclsResponse<'_>, _) = Cluster::with_acls(count, 2).measure(&request);
            assert!(response.filter_results.iter().all(|it| (it.error_code, it.matching_acls.len()) == (0, selected)));
            work
        });
        assert!(large <= 11 * small, "kind {index}: {small} and {large} items");
    }
}

#[test]
fn filters_that_select_too_many_acls_fail_without_listing_them_again_and_again() {
    let mut cluster = Cluster::with_acls(MAX_RECORDS + 2000, 6000);
    let [reads, writes] = [READ, WRITE].map(|operation| DeleteAclsFilter { operation, ..any() });
    let mut filters = vec![reads.clone(), reads];
    filters.extend([any(), writes].into_iter().cycle().take(200));
    filters.push(by_name(MAX_RECORDS));

    let (response, work): (DeleteAclsResponse<'_>, _) = cluster.measure(&DeleteAclsRequest { filters });
    let mut results = Vec::from_iter(response.filter_results.iter().map(|it| (it.error_code, it.matching_acls.len())));
    results.dedup();
    assert_eq!(results, [(0, 6000), (ErrorCode::INVALID_REQUEST.0, 0), (0, 1)]);
    assert!(work < 15 * MAX_RECORDS, "{work} items");
}

#[test]
fn a_small_request_counts_the_partitions_that_it_visits_without_a_record() {
    let mut cluster = Cluster::with_brokers(1);
    let create = create_request("b", 500);
    let (_, validation): (CreateTopicsResponse<'_>, _) =
        cluster.measure(&CreateTopicsRequest { validate_only: true, ..create.clone() });
    let _: CreateTopicsResponse<'_> = cluster.call(&create);

    let elect = ElectLeadersRequest { topic_partitions: None, election_type: 0, timeout_ms: 1 };
    let (_, election): (ElectLeadersResponse<'_>, _) = cluster.measure(&elect);

    let topics = vec![delete_topics_request::DeleteTopicState { name: Some("b".into()), ..Default::default() }];
    let (_, deletion): (DeleteTopicsResponse<'_>, _) =
        cluster.measure(&DeleteTopicsRequest { topics, timeout_ms: 1, ..Default::default() });

    for work in [validation, election, deletion] {
        assert!((500..600).contains(&work), "{validation}, {election} and {deletion} items");
    }
}

#[test]
fn a_request_with_too_many_resources_or_entries_is_rejected() {
    let mut cluster = Cluster::with_brokers(1);
    for (count, expected) in [(100_000, ErrorCode::INVALID_REQUEST), (100_001, ErrorCode::POLICY_VIOLATION)] {
        let request = DeleteTopicsRequest { topic_names: vec!["".into(); count], timeout_ms: 1, ..Default::default() };
        let response: DeleteTopicsResponse<'_> = cluster.call_at(&request, 5);
        assert_eq!(ErrorCode(response.responses[0].error_code), expected);
    }

    for (count, expected) in [(500_000, ErrorCode::NONE), (500_001, ErrorCode::POLICY_VIOLATION)] {
        let topic = list_partition_reassignments_request::ListPartitionReassignmentsTopics {
            name: "unknown".into(),
            partition_indexes: vec![0; count].into(),
        };
        let request = ListPartitionReassignmentsRequest { topics: Some(vec![topic]), timeout_ms: 1 };
        let response: ListPartitionReassignmentsResponse<'_> = cluster.call(&request);
        assert_eq!(ErrorCode(response.error_code), expected);
    }
}
