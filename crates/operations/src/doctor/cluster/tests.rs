use super::*;
use crate::fixtures::topic;

#[test]
fn leaderless_partitions_are_an_error_and_under_replicated_ones_a_warning() {
    let mut findings = Findings::default();
    partitions(&[topic("a", None, &[]), topic("b", Some(1), &[1]), topic("c", Some(1), &[1, 2])], &[], &mut findings);
    let seen: Vec<_> = findings.all.iter().map(|finding| (finding.level, finding.message.as_str())).collect();
    let expected = [(Level::Error, "1 without a leader: a-0"), (Level::Warning, "1 under-replicated: b-0")];
    assert_eq!(seen, expected);
}

#[test]
fn a_replica_that_a_move_is_adding_is_no_warning() {
    let moves =
        [Reassignment { topic: "t".into(), partition: 0, replicas: vec![1, 2], adding: vec![2], removing: vec![] }];
    for (in_sync, level) in [(1, Level::Ok), (2, Level::Warning)] {
        let mut findings = Findings::default();
        partitions(&[topic("t", Some(in_sync), &[in_sync])], &moves, &mut findings);
        assert_eq!(Vec::from_iter(findings.all.iter().map(|finding| finding.level)), [level]);
    }
}

#[test]
fn an_internal_topic_that_needs_more_replicas_than_brokers_is_an_error() {
    let levels = |brokers, factors: &[usize]| {
        let mut findings = Findings::default();
        internal_topics(&[], brokers, factors, false, &mut findings);
        findings.all.iter().map(|finding| finding.level).collect::<Vec<_>>()
    };
    assert_eq!(levels(1, &[3, 1]), [Level::Error, Level::Ok]);
    assert_eq!(levels(3, &[3, 3]), [Level::Ok, Level::Ok]);
    assert_eq!(levels(1, &[]), [Level::Ok, Level::Ok]);
}

#[test]
fn the_share_state_topic_is_checked_once_a_share_group_exists() {
    for has_share_groups in [false, true] {
        let mut findings = Findings::default();
        internal_topics(&[], 1, &[1, 1, 3], has_share_groups, &mut findings);
        assert_eq!(findings.count(Level::Error), usize::from(has_share_groups));
    }
}

#[test]
fn a_quorum_that_does_not_respond_is_an_error() {
    let timeout = Error::Timeout { what: "DescribeQuorum".to_owned(), after: Duration::ZERO, last: None };
    let denied = Error::from(milena_protocol::ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
    let mut findings = Findings::default();
    controller_and_clock(Err(timeout), 0, 0, &mut findings);
    controller_and_clock(Err(denied), 0, 0, &mut findings);
    let seen: Vec<_> = findings.all.iter().map(|finding| (finding.level, finding.check)).collect();
    assert_eq!(seen, [(Level::Error, "controller"), (Level::Warning, "permissions")]);
}

#[tokio::test]
async fn an_unreachable_advertised_address_is_an_error() {
    milena_testkit::wait::arm_watchdog();

    let broker = |host: &str, port| BrokerDescription { id: 1, host: host.into(), port, rack: None, fenced: false };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = i32::from(listener.local_addr().unwrap().port());
    let mut findings = Findings::default();
    let admin =
        milena_client::Client::builder().bootstrap_servers(&format!("127.0.0.1:{port}")).build().unwrap().admin();
    assert_eq!(addresses(&admin, &[broker("127.0.0.1", port)], &mut findings).await, [1]);
    drop(listener);
    assert!(addresses(&admin, &[broker("127.0.0.1", port)], &mut findings).await.is_empty());
    assert!(addresses(&admin, &[broker("no\0name", 1)], &mut findings).await.is_empty());
    assert_eq!((findings.count(Level::Ok), findings.count(Level::Error)), (1, 2));
    assert!(findings.all[1].advice.as_ref().unwrap().starts_with("The broker may be down."));
}

#[test]
fn a_topic_that_cannot_be_described_does_not_hide_the_others() {
    let denied = Error::from(milena_protocol::ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    let (mut findings, good) = (Findings::default(), topic("b", None, &[]));
    assert_eq!(described(vec![("a".into(), Err(denied)), ("b".into(), Ok(good.clone()))], &mut findings), [good]);
    assert_eq!(findings.all[0].message, "the check failed: a (TOPIC_AUTHORIZATION_FAILED)");
}
