//! Client files with the settings of librdkafka.

use super::*;
use crate::connecting::outputs;
use crate::mirroring::target_options;

#[test]
fn a_kcat_file_serves_commands_profiles_and_mirrors() {
    let files = Files::new();
    let source = files.format_single("SASL_SSL", &format!("{SASL}\nlistener.name.l.ssl.client.auth=required"));
    files.write("jaas", JAAS);
    let _node = files.spawn(1).ready();
    let settings = format!(
        "metadata.broker.list={}\nsecurity.protocol=sasl_ssl\nsasl.mechanisms=SCRAM-SHA-512\nsasl.username=admin
        sasl.password=a-secret\nssl.ca.location=@/ca.crt\nssl.certificate.location=@/carol.crt
        ssl.key.location=@/ec-pbes2.key\nssl.key.password=key-secret\nssl.endpoint.identification.algorithm=none
        topic.auto.offset.reset=smallest\ncompression.codec=ZSTD\nenable.idempotence=1\ncheck.crcs=f
        delivery.timeout.ms=0\nconnections.max.idle.ms=0\nssl.enabled.protocols=TLSv1.2
        ssl.cipher.suites=ECDHE-ECDSA-AES256-GCM-SHA384:ECDHE-RSA-AES256-GCM-SHA384:!aNULL",
        source.addr()
    );
    let file = files.write("kcat.conf", &settings);
    run(&source, &format!("topic create t --command-config {file}"));
    produce(&source, &format!("t --command-config {file}"), "one\n");

    // The environment names the target, so only the profile leads to the source.
    let target = target_options().start().unwrap();
    let milena = |line: &str, code| outputs(command(&target, line).env("XDG_CONFIG_HOME", files.0.path()), code);
    milena(&format!("profile set p --from-file {file}"), 0);
    let consume = |setting: &str, code| milena(&expand(&format!("consume t -e --profile p -X {setting}")), code);
    assert_eq!(consume("fetch.wait.max.ms=1s", 0), ("one\n".to_owned(), String::new()));
    assert!(!consume("sasl.password=wrong-secret", 1).1.contains("wrong-secret"));
    consume("ssl.ca.location=@/other-ca.crt", 1);

    let folder = format!("ssl.ca.location={}", files.0.path().display());
    assert!(consume(&folder, 1).1.contains("no PEM text"));
    fs::copy(expand("@/ca.crt"), files.0.path().join("0123abcd.0")).unwrap();
    consume(&folder, 0);

    milena(&format!("mirror create m --topic t --from-config {file} --allow-no-authorizer --execute"), 0);
    await_output(&target, "consume t -e --from beginning", 0, "one\n");
}
