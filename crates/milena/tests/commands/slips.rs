//! The advice on a new user's slips.

use milena::testing::Cluster;
use milena_testkit::ports;
use tempfile::NamedTempFile;

use super::authorization::with_authorizer;
use super::connecting::outputs;
use super::nodes::{Process, assert_output, at, await_output, create_t, outcome};
use super::*;

/// Runs a command with this standard input, and returns its exit code and standard error.
fn with_input(server: &Server, line: &str, input: &str) -> (i32, String) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, input).unwrap();
    let output = command(server, line).stdin(file.reopen().unwrap()).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn a_mistyped_topic_or_group_gets_the_nearest_name() {
    let server = server();
    topic(&server, "orders", 1, "one\n");
    run(&server, "consume orders -g billing --from beginning -c 1");
    for (line, code) in [
        ("consume ordres -e", 4),
        ("consume ORDERS:0", 4),
        ("consume ordres -g billing -e", 4),
        ("consume ordres -g workers --share", 4),
        ("consume ordres orders -g reader --from beginning -c 1", 0),
        ("produce ordres", 4),
        ("perf consume ordres", 4),
        ("topic list ordres", 0),
        ("topic describe ordres", 4),
        ("topic delete ordres", 4),
        ("topic alter ordres -p 2", 4),
        ("topic create other --like ordres", 4),
        ("offsets ordres", 4),
        ("config describe topic ordres", 4),
        ("config set topic ordres retention.ms=1d", 4),
        ("group reset billing --topic ordres --to earliest", 4),
        ("group delete-offsets billing --topic ordres", 4),
    ] {
        assert_output(&server, line, code, "did you mean orders?");
    }
    for (line, code) in [
        ("group describe biling", 4),
        ("group lag biling", 4),
        ("group delete biling", 4),
        ("group copy biling other", 4),
        ("group reset biling --to earliest", 4),
        ("group reset biling --topic orders --to earliest", 0),
        ("config describe group biling", 0),
        ("consume orders -g biling --from beginning -c 1", 0),
    ] {
        assert_output(&server, line, code, "did you mean billing?");
    }
    for line in ["topic describe payments", "consume orders:7", "group describe payments"] {
        let (code, text) = outcome(&server, line);
        assert!(code == 4 && !text.contains("did you mean"), "{line}: {text}");
    }
}

#[test]
fn a_name_that_the_login_cannot_list_is_never_suggested() {
    let server = with_authorizer().start().unwrap();
    run(&server, "topic create orders salaries");
    run(&server, "group reset payroll --topic orders --to earliest --execute");
    for resource in ["--topic salaries", "--group payroll", "--topic ordres", "--cluster"] {
        run(&server, &format!("acl add User:bob all {resource}"));
    }

    assert_output(&server, "topic describe ordres", 1, "did you mean orders?");
    for line in ["topic describe salarie", "topic list salarie", "group describe payrol"] {
        let (_, text) = outcome(&server, line);
        assert!(!text.contains("salaries") && !text.contains("payroll"), "{line}: {text}");
    }
}

#[test]
fn a_mistyped_config_gets_the_nearest_key() {
    let server = server();
    topic(&server, "t", 1, "");
    for (line, code, meant) in [
        ("config set topic t retension.ms=1", 1, "retention.ms?"),
        ("config set topic t log.retention.ms=1", 1, "retention.ms?"),
        ("topic create u -c retention=1", 1, "retention.ms?"),
        ("config unset topic t retension.ms", 4, "retention.ms?"),
        ("topic create u -c cleanup.polcy=compact", 1, "cleanup.policy?"),
        ("config set broker 1 log.retension.ms=1", 4, "log.retention.ms?"),
        ("config unset broker default log.retension.ms", 4, "log.retention.ms?"),
        ("config set group g share.auto.ofset.reset=earliest", 1, "share.auto.offset.reset?"),
        ("config unset group g share.auto.ofset.reset", 4, "share.auto.offset.reset?"),
        ("quota set --user a producer_bytes_rate=1", 1, "producer_byte_rate?"),
        ("produce t -X lingr.ms=1", 2, "linger.ms?"),
        ("consume t -X isolation.levl=read_committed", 2, "isolation.level?"),
        ("consume t --property print.key=true", 2, "a format"),
    ] {
        assert_output(&server, line, code, &format!("did you mean {meant}"));
    }
    assert!(!outcome(&server, "consume t -X lingr.ms=1").1.contains("did you mean"));
}

#[test]
fn a_mistyped_or_foreign_word_gets_the_command_or_flag_that_does_its_job() {
    for (line, meant) in [
        ("topics list", "milena topic"),
        ("topic craete t", "milena topic create"),
        ("-b a:1 cluster helth", "milena cluster health"),
        ("topic consume t", "milena consume"),
        ("topic produce t", "milena produce"),
        ("cluster status", "milena cluster health"),
        ("cluster drain 4", "milena cluster decommission"),
        ("topic alter t --config a=b", "milena config set topic NAME KEY=VALUE"),
        ("cluster info", "milena cluster describe"),
        ("health", "milena cluster health"),
        ("describe group g", "milena group describe"),
        ("cluster stats", "milena cluster health"),
        ("consume t --from-begining", "--from beginning"),
        ("acl create", "milena acl add"),
        ("consumer-groups list", "milena group"),
        ("kafka-topic --list", "milena kafka-topics"),
        ("topic --topic t --describe", "milena topic describe TOPICS"),
        ("consume t --from-beginning", "--from beginning"),
        ("group reset g --from-beginning", "--to earliest"),
        ("consume t --max-messages=1", "--count"),
        ("produce t --broker-list a:1", "--bootstrap-server"),
        ("--zookeeper a:1 topic list", "--bootstrap-server"),
        ("produce --topic t", "milena produce TOPIC"),
        ("group describe --group g", "milena group describe GROUPS"),
        ("topic create t --partitons 1", "--partitions"),
    ] {
        let (_, text) = outputs(isolated(binary()).args(line.split(' ')), 2);
        assert!(text.contains(&format!("did you mean `{meant}`?")), "{line}: {text}");
    }
    for (line, tip) in [
        ("-b host:1 log verify --topic t", "put `-b` after `milena log verify`"),
        ("topic --partitions 1 create t", "put `--partitions` after `milena topic create`"),
        ("-b host:1 kafka-topics", "`kafka-topics` takes Kafka's flags, such as `--bootstrap-server`, after its name"),
    ] {
        let (_, text) = outputs(isolated(binary()).args(line.split(' ')), 2);
        assert!(text.contains(tip), "{line}: {text}");
    }
    let (_, text) = outputs(isolated(binary()).args(["topic", "delete", "t", "--dry-run"]), 2);
    assert!(text.contains("--execute") && !text.contains("-- --dry-run"), "{text}");
}

#[test]
fn a_port_that_is_no_brokers_is_named_for_what_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let [broker, controller, console, registry, metrics] = [(); 5].map(|()| format!("127.0.0.1:{}", ports::free()));
    let arguments = format!(
        "--override listeners=PLAINTEXT://{broker},CONTROLLER://{controller} --override controller.listener.names=CONTROLLER \
         --override milena.console.listener={console} --override milena.registry.listener={registry} \
         --override milena.metrics.listener={metrics}"
    );
    let _node = Process::spawn(dir.path(), &arguments).ready();

    for address in [console, registry, metrics] {
        let (_, text) = outputs(&mut command(&at(&address), "topic list"), 3);
        assert!(text.contains("serves HTTP") && text.contains("port of the console"), "{text}");
    }
    for line in ["topic list", "consume t", "cluster"] {
        assert_output(&at(&controller), line, 1, "is a controller's listener");
    }
}

#[test]
fn a_bootstrap_server_that_is_down_gets_the_advice_to_list_several() {
    // A port that is reserved and refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    for (line, advice) in [
        ("topic list", "list several nodes"),
        ("produce t {at}", "list several nodes"),
        (&format!("cluster -b {address},{address}"), "None of the 2 bootstrap servers"),
    ] {
        let (_, text) = outputs(&mut command(&at(&address), line), 3);
        assert!(text.contains(advice) && !text.contains("milena start"), "{line}: {text}");
    }
}

#[test]
fn a_lost_majority_is_named_and_a_producer_reports_what_waits() {
    prepare_test();
    let mut cluster = Cluster::start(3);
    let server = at(&cluster.address(1));
    create_t(&server, "--partitions 1", "");
    let mut producer = command(&server, "produce t").stdin(Stdio::piped()).spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    input.write_all(b"one\n").unwrap();
    await_output(&server, "consume t --from beginning -e", 0, "one");
    cluster.kill(2);
    cluster.kill(3);

    std::thread::scope(|scope| {
        let server = &server;
        for line in ["topic create u", "topic delete none", "config set topic t retention.ms=1d", "produce t --file -"]
        {
            scope.spawn(move || {
                let (code, text) = outcome(server, &format!("{line} --timeout 8"));
                assert!(code == 3 && text.contains("lost its majority"), "{line}: {code}: {text}");
                assert!(!text.contains("advertised.listeners") && !text.contains("120"), "{line}: {text}");
            });
        }
    });

    input.write_all(b"two\nthree\n").unwrap();
    let mut errors = BufReader::new(producer.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(errors.any(|line| line.contains("nothing has been acknowledged for 2s; 2 records wait")));
    kill_process(Pid::from_child(&producer), Signal::INT).unwrap();
    assert!(errors.any(|line| line.contains("1 of 3 records were written, and 2 not acknowledged (lines 2-3)")));
    assert_eq!(finish(producer).status.code(), Some(130));
    assert_output(&server, "produce new --create", 4, "lost its majority");
}

#[test]
fn a_denial_names_the_permission_and_the_command_that_grants_it() {
    let server = with_authorizer().start().unwrap();
    let cases = [
        ("produce a --file -", "Write on topic a", "--topic a"),
        ("consume b --from beginning -e", "Read on topic b", "--topic b"),
        ("consume open -g g --from beginning -c 1", "Read on group g", "--group g"),
        ("produce open -X transactional.id=x", "Write on transactional id x", "--transactional-id x"),
        ("topic describe c", "Describe and DescribeConfigs on topic c", "--topic c"),
        ("topic alter d -p 2", "Alter on topic d", "--topic d"),
        ("topic delete-records e:0:0", "Delete on topic e", "--topic e"),
        ("config set topic f retention.ms=1d", "AlterConfigs on topic f", "--topic f"),
        ("group reset h --topic open --to earliest --execute", "Read on group h", "--group h"),
    ];
    run(&server, "topic create a b c d e f");
    topic(&server, "open", 1, "one\n");
    for (line, right, resource) in cases {
        run(&server, &format!("acl add User:bob all {resource}"));
        let (_, text) = outputs(&mut command(&server, line), 1);
        assert!(text.contains(&format!("needs {right}.")), "{line}: {text}");

        let grant = text.split('`').find_map(|it| it.strip_prefix("milena acl add ")).unwrap();
        run(&server, &format!("acl add {grant}"));
        run(&server, line);
    }

    run(&server, "acl add User:bob all --topic new");
    run(&server, "acl add User:ANONYMOUS describe --cluster");
    for (line, grant) in [
        ("topic create new", "create --topic new"),
        ("topic delete a", "delete --topic a"),
        ("group delete g", "delete --group g"),
        ("quota list", "describe-configs --cluster"),
        ("config set broker default log.retention.ms=1d", "alter-configs --cluster"),
        ("acl add User:eve all --cluster", "alter --cluster"),
    ] {
        assert_output(&server, line, 1, &format!("`milena acl add User:ANONYMOUS {grant}`"));
    }
}

#[test]
fn a_rejected_record_is_named_with_its_reason() {
    let server = server();
    run(&server, "topic create t -c cleanup.policy=compact");
    let input = "{\"key\":\"a\",\"value\":\"1\"}\n\n{\"value\":\"2\"}\n{\"key\":\"c\",\"value\":\"3\"}\n";
    // The records linger until the end of the input, so they are one batch.
    for options in ["", "-X transactional.id=x"] {
        let (code, text) = with_input(&server, &format!("produce t --format json -X linger.ms=50s {options}"), input);
        let expected = "3 of 3 records were not written (lines 1, 3-4): the broker has rejected line 3: INVALID_RECORD: \
                        A compacted topic needs a key";
        assert!(code == 1 && text.contains(expected), "{text}");
    }
    assert_output(&server, "produce t --file /dev/null", 1, "not written (file /dev/null): INVALID_RECORD");

    // The input stays open.
    let mut producer = command(&server, "produce t").stdin(Stdio::piped()).spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    input.write_all(b"no key\n").unwrap();
    let text = String::from_utf8(finish(producer).stderr).unwrap();
    assert!(text.contains("no input after line 1 is sent") && text.contains("(line 1): INVALID_RECORD"), "{text}");
}

#[test]
fn raw_values_with_a_schema_of_the_registry_get_a_hint_on_standard_error() {
    let (_broker, server) = subjects::start();
    let schema = NamedTempFile::with_suffix(".avsc").unwrap();
    std::fs::write(&schema, r#""int""#).unwrap();
    run(&server, &format!("schema register t-value {}", schema.path().display()));
    run(&server, "topic create t");
    produce(&server, "t --value-schema registry", "1\n");
    topic(&server, "binary", 1, "\0\0\0\0\x63\x02\n");

    // The command runs until the hint is there, so the speed of the lookup does not matter.
    let mut consumer = command(&server, "consume t --from beginning").spawn().unwrap();
    assert_eq!(lines(&mut consumer, 1), ["\0\0\0\0\x01\x02"]);
    let stderr = NamedTempFile::new().unwrap();
    let mut errors = consumer.stderr.take().unwrap();
    let mut copy = stderr.reopen().unwrap();
    std::thread::spawn(move || std::io::copy(&mut errors, &mut copy));
    let hint = wait_for("the hint", || {
        let text = std::fs::read_to_string(&stderr)?;
        ensure!(text.contains("add --value-schema registry"), "standard error has only `{text}`");
        Ok(())
    });
    assert_eq!(terminate(consumer).stdout, b"");
    hint.unwrap();

    for line in ["consume t --value-schema registry", "consume binary"] {
        assert_eq!(outputs(&mut command(&server, &format!("{line} --from beginning -e")), 0).1, "", "{line}");
    }
}
