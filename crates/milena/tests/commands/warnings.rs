//! Warnings about ACLs and settings that have no effect.

use milena_testkit::ports;

use super::connecting::outputs;
use super::nodes::{Process, at, await_output, outcome};
use super::*;

#[test]
fn an_acl_that_cannot_match_gets_a_warning_from_each_command_the_node_and_doctor() {
    let dir = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", ports::free());
    let authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let arguments = format!("--listen {address} --override {authorizer} --override super.users=User:ANONYMOUS");
    let node = Process::spawn(dir.path(), &arguments).ready();
    let server = at(&address);
    for (topic, warnings) in [("orders", 0), ("orders-*", 1)] {
        let file = format!("acls: [{{principal: 'User:c', topic: {topic}, operations: read}}]");
        std::fs::write(dir.path().join("acls.yaml"), file).unwrap();
        for line in [
            format!("acl add User:a read --topic {topic}"),
            format!("kafka-acls {{at}} --add --deny-principal User:b --topic {topic}"),
            "apply acls.yaml --execute".to_owned(),
        ] {
            let (out, err) = outputs(command(&server, &line).current_dir(&dir), 0);
            assert_eq!(err.matches("may never match").count(), warnings, "{line}: {err}");
            assert!(!out.contains("never"), "{out}");
        }
        assert_eq!(outcome(&server, "doctor").1.matches("may never match").count(), 3 * warnings);
        assert_eq!(node.log().matches("may never match").count(), 3 * warnings);
    }
    let (_, err) = outputs(&mut command(&server, "acl add User:a read --group app-*"), 0);
    assert!(err.contains("note: ") && !err.contains("warning"), "{err}");
    assert!(outcome(&server, "doctor").1.contains("app-* matches only itself"));
}

#[test]
fn a_hidden_static_setting_gets_a_warning_at_the_start_and_in_doctor() {
    const WARNING: &str = "min.insync.replicas=2 is overridden by the cluster's dynamic default min.insync.replicas=1";
    let dir = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", ports::free());
    let server = at(&address);
    let start = |count| {
        Process::spawn(dir.path(), &format!("--listen {address} --override min.insync.replicas={count}")).ready()
    };
    let node = start(1);
    assert!(!(node.log() + &outcome(&server, "doctor").1).contains("is overridden"));
    node.stop();

    let mut local = command(&server, "doctor --data-dir milena-data");
    let report = local.current_dir(&dir).env("KAFKA_MIN_INSYNC_REPLICAS", "2").output().unwrap();
    assert!(String::from_utf8_lossy(&report.stdout).contains(WARNING), "{report:?}");
    let node = start(2);
    assert_eq!(node.log().matches(WARNING).count(), 1);
    let (_, report) = outcome(&server, "doctor");
    let remedy = report.split_once(WARNING).expect(&report).1.split('`').nth(1).unwrap();
    run(&server, remedy.strip_prefix("milena ").unwrap());
    await_output(&server, "export --only configs", 0, "min.insync.replicas: 2");
    wait_until("the warning to end", || !outcome(&server, "doctor").1.contains("is overridden"));
}

#[test]
fn a_json_log_has_its_warnings_and_its_fatal_error_as_json() {
    let mut start = command(&at("127.0.0.1:0"), "start --config missing.properties");
    let (_, err) = outputs(start.env("MILENA_LOG_FORMAT", "json").env("MILENA_LOG", "loud,info"), 4);
    let levels = Vec::from_iter(err.lines().map(|line| line.parse::<Value>().expect(line)["level"].take()));
    assert_eq!(levels, ["WARN", "ERROR"]);
}
