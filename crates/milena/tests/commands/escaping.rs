//! Escaping of control characters in every output that prints names and values.

use super::*;

const NAME: &str = "a\nb\t\x1b[2J\u{9b}\u{202e}";
const ESCAPED: &str = r"a\nb\t\u001b[2J\u009b\u202e";

/// Standard output and standard error of a command, with `{name}` replaced by [`NAME`].
fn outputs(server: &Server, line: &str) -> String {
    let template = command(server, line);
    let mut command = command(server, "");
    command.args(template.get_args().map(|word| word.to_string_lossy().replace("{name}", NAME)));
    let output = command.output().expect("milena runs");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8")
}

#[test]
fn names_and_values_are_escaped_in_tables_messages_and_errors() {
    let server = authorization::with_authorizer().set("broker.rack", ESCAPED).start().expect("a broker");
    topic(&server, "t", 1, "v\n");
    outputs(&server, "produce t -X transactional.id={name} --file /dev/null");
    outputs(&server, "consume t --from beginning -e -X client.id={name}");
    for line in [
        "client list",
        "acl add User:{name} read --topic x{name}",
        "kafka-acls {at} --add --allow-principal User:{name} --allow-host {name} --group x{name}",
        "quota set --user {name} producer_byte_rate=1",
        "group describe {name}",
        "kafka-consumer-groups {at} --describe --group {name}",
        "group reset {name} --topic t --to-earliest --execute",
        "group list",
        "group describe {name}",
        "kafka-groups {at} --list",
        "kafka-consumer-groups {at} --list",
        "kafka-consumer-groups {at} --list --state",
        "kafka-consumer-groups {at} --describe --all-groups",
        "kafka-consumer-groups {at} --describe --all-groups --state",
        "kafka-consumer-groups {at} --reset-offsets --all-groups --all-topics --to-latest --dry-run",
        "kafka-configs {at} --alter --group {name} --add-config consumer.session.timeout.ms=50000",
        "kafka-configs {at} --describe --entity-type groups",
        "config set topic t retention.ms={name}",
        "config describe broker 1 --all",
        "kafka-configs {at} --describe --broker 1 --all",
        "kafka-topics {at} --create --topic {name}",
        "txn list",
        "txn describe {name}",
        "kafka-transactions {at} list",
        "acl list",
        "acl explain User:{name} read --topic x{name}",
        "kafka-acls {at} --list --principal User:{name}",
        "quota list",
        "kafka-configs {at} --describe --entity-type users",
        "cluster",
        "kafka-cluster list-endpoints {at}",
        "kafka-broker-api-versions {at}",
        "kafka-consumer-groups {at} --delete-offsets --group {name} --topic t",
        "kafka-consumer-groups {at} --delete --group {name}",
    ] {
        let text = outputs(&server, line);
        let is_raw = text.contains("a\nb\t") || text.contains(['\x1b', '\u{9b}', '\u{202e}']);
        assert!(text.contains(ESCAPED) && !is_raw, "{line}: {text:?}");
    }
}

#[test]
fn json_yaml_and_csv_keep_the_name() {
    let server = server();
    topic(&server, "t", 1, "v\n");
    let reset =
        "kafka-consumer-groups {at} --reset-offsets --group {name} --group z --topic t --to-latest --execute --export";
    assert_eq!(outputs(&server, reset), format!("\"{NAME}\",t,0,1\nz,t,0,1\n\n"));
    let [json, yaml] = ["json", "yaml"].map(|format| outputs(&server, &format!("group describe {{name}} -o {format}")));
    assert_eq!(serde_json::from_str::<Value>(&json).expect("JSON")[0]["group"], NAME);
    assert_eq!(yaml_rust2::YamlLoader::load_from_str(&yaml).expect("YAML")[0][0]["group"].as_str(), Some(NAME));
    assert!(!(json + &yaml).contains(['\x1b', '\u{9b}', '\u{202e}']));
}

#[test]
fn exports_and_usage_errors_have_no_direction_control() {
    let server = server();
    let dir = tempfile::tempdir().unwrap();
    let name = "a\u{202e}b\u{200f}";
    let check = |text: &str| assert!(text.is_ascii() && text.contains(r"a\u202eb\u200f"), "{text:?}");
    run(&server, &format!("config set group {name} consumer.session.timeout.ms=50000"));
    run(&server, &format!("quota set --user {name} producer_byte_rate=1"));
    topic(&server, "t", 1, name);
    for format in ["yaml", "json"] {
        let file = dir.path().join(format);
        run(&server, &format!("export -o {format} {}", file.display()));
        check(&std::fs::read_to_string(&file).unwrap());
        run(&server, &format!("apply --check --prune {}", file.display()));
    }
    check(&run(&server, "consume t --from beginning --count 1 -o json"));
    check(&outputs(&server, &format!("acl add {name} read")));
    assert_eq!(run(&server, "consume t --from beginning --count 1"), format!("{name}\n"));
}
