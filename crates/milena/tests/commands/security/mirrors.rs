//! Mirrors of a source that needs a certificate and a password.

use super::*;
use crate::mirroring::target_options;
use crate::nodes::outcome;

#[test]
fn the_brokers_get_the_login_of_a_client_file_and_no_output_has_its_secrets() {
    let files = Files::new();
    let source = files.format_single("SASL_SSL", &format!("{SASL}\nlistener.name.l.ssl.client.auth=required"));
    files.write("jaas", JAAS);
    let _node = files.spawn(1).ready();
    let login = format!(
        "bootstrap.servers={}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nauto.offset.reset=earliest
        sasl.jaas.config={{scram}} username=admin password=a-secret;
        ssl.truststore.location=@/trust.p12\nssl.truststore.password=store-secret
        ssl.keystore.location=@/rsa.jks\nssl.keystore.password=store-secret\nssl.key.password=key-secret\n",
        source.addr()
    );
    let file =
        |name: &str, settings: &str| files.write(name, &format!("\u{feff}{login}{settings}").replace('\n', "\r\n"));
    let good = file("good", "");
    let password = file("password", "sasl.jaas.config={scram} username=admin password=bad-secret;");
    let syntax = file("syntax", "sasl.jaas.config={scram} username=admin bad-secret");
    let trust = file("trust", "ssl.truststore.location=@/other-ca.crt");
    let librdkafka = files.write("librdkafka", "sasl.username=admin\nsasl.password=a-secret");
    let oauth = file("oauth", "sasl.mechanism=OAUTHBEARER");
    run(&source, &format!("topic create t u --command-config {good}"));
    produce(&source, &format!("t --command-config {good}"), "one\n");
    let target = target_options().set("milena.mirror.own.client.config", &good).start().unwrap();

    let create = "mirror create m --topic t --execute -v --from-config";
    let mut printed = String::new();
    for (line, expected_code, expected) in [
        (format!("{create} {password}"), 1, "sasl.* settings in --from-config"),
        (format!("{create} {syntax}"), 2, "sasl.jaas.config"),
        (format!("{create} {trust}"), 1, "ssl.truststore.location in --from-config"),
        (format!("{create} {librdkafka}"), 2, "needs a security.protocol"),
        (format!("{create} {oauth}"), 1, "milena.mirror.NAME.client.config"),
        (format!("{create} {good}"), 1, "--allow-no-authorizer"),
        (format!("{create} {good} --allow-no-authorizer -o json"), 0, r#""executed": true"#),
        ("mirror describe m --wait 1m -o json".to_owned(), 0, "SCRAM-SHA-512"),
        ("mirror verify m".to_owned(), 2, "pass --from-config"),
        (format!("mirror verify m --from-config {good}"), 0, "no difference in 1 record"),
        (
            format!("mirror create own --topic u --from-config {good} --allow-no-authorizer --execute"),
            0,
            "own.client.config",
        ),
        (format!("mirror alter own --from-config {good}"), 1, "edit that file"),
        (format!("mirror alter m --from {}", source.addr()), 2, "clears the login"),
        (format!("mirror alter m --from-config {password} --execute"), 0, "[hidden]"),
    ] {
        let (code, text) = outcome(&target, &line);
        assert!(code == expected_code && text.contains(expected), "{line}: {code}: {text}");
        printed += &text;
    }
    assert!(!run(&target, "mirror describe own").contains("SCRAM"), "the login of the brokers' file is not stored");
    await_output(&target, "mirror describe m", 0, "invalid credentials");
    for line in ["mirror list", "mirror describe m", "topic describe", "config describe broker default --all", "export"]
    {
        printed += &run(&target, line);
    }
    printed += &outcome(&target, "doctor").1;
    printed += &target.log();
    assert!(!printed.contains("-secret") && !printed.contains("-----BEGIN"), "{printed}");
}
