//! Plain config changes on a copy.

use milena_protocol::messages::incremental_alter_configs_request::{CopiedConfig, PartitionHalt};

use super::*;

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;

/// The copy has `retention.ms=5` of the source, and the mirror sets `segment.ms`.
fn copying() -> Cluster {
    let mut cluster = Cluster::with_mirror();
    assert_eq!(cluster.create_copy(1), OK);
    let configs = vec![CopiedConfig { name: "retention.ms".into(), value: Some("5".into()) }];
    let topics = vec![TopicChange { configs, ..cluster.unchanged() }];
    assert_eq!(cluster.change(MirrorChange { topics, ..with_settings(&[("topic.config.segment.ms", "7")]) }).code, OK);
    cluster
}

fn edit(cluster: &mut Cluster, operation: i8, name: &str, value: &str) -> ErrorCode {
    let mut request = set_config(ConfigResourceType::TOPIC, "a", name, value);
    request.resources[0].configs[0].config_operation = operation;
    let response: IncrementalAlterConfigsResponse<'_> = cluster.call(&request);
    ErrorCode(response.responses[0].error_code)
}

fn replace(cluster: &mut Cluster, configs: &[(&str, &str)]) -> ErrorCode {
    use alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let configs = configs.iter().map(|&(name, value)| AlterableConfig { name: name.into(), value: Some(value.into()) });
    let resource = AlterConfigsResource {
        resource_type: ConfigResourceType::TOPIC.0,
        resource_name: "a".into(),
        configs: configs.collect(),
    };
    let response: AlterConfigsResponse<'_> =
        cluster.call(&AlterConfigsRequest { resources: vec![resource], validate_only: false });
    ErrorCode(response.responses[0].error_code)
}

#[test]
fn a_change_that_the_mirror_would_undo_is_refused() {
    let mut cluster = copying();
    for (operation, name, value, code) in [
        (SET, "retention.ms", "9", REFUSED),
        (DELETE, "retention.ms", "", REFUSED),
        (APPEND, "cleanup.policy", "compact", REFUSED),
        (SET, "segment.ms", "9", REFUSED),
        (SET, "retention.ms", "5", OK),
        (SET, "flush.ms", "9", OK),
    ] {
        assert_eq!(edit(&mut cluster, operation, name, value), code, "{operation} {name}={value}");
    }
    assert_eq!(replace(&mut cluster, &[("flush.ms", "8")]), REFUSED);
    assert_eq!(replace(&mut cluster, &[("flush.ms", "8"), ("retention.ms", "5")]), OK);
}

#[test]
fn a_change_is_accepted_once_the_mirror_leaves_the_config_alone() {
    let releases: [fn(&mut Cluster); 3] = [
        |cluster| assert_eq!(cluster.change(with_settings(&[("own.retention", "true")])).code, OK),
        |cluster| cluster.go_through(&["following", "promoting"]),
        |cluster| {
            let halts = vec![PartitionHalt { partition: 0, leader_epoch: 100_007, reason: "why".into() }];
            assert_eq!(cluster.change_topic(TopicChange { halts, ..cluster.unchanged() }).code, OK);
        },
    ];
    for release in releases {
        let mut cluster = copying();
        assert_eq!(edit(&mut cluster, SET, "retention.ms", "9"), REFUSED);
        release(&mut cluster);
        assert_eq!(edit(&mut cluster, SET, "retention.ms", "9"), OK);
    }
}
