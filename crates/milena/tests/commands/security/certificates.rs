//! The renewal of certificates, and the reports of their expiry.

use std::path::Path;
use std::time::SystemTime;

use milena_testkit::scrape::get;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};

use super::machines::{Machines, admin};
use super::*;
use crate::monitoring::await_metrics;
use crate::nodes::outcome;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Replaces a node's certificate by one of a year that expires at `end`, and returns the file's text.
fn age(dir: &Path, secret: &str, end: SystemTime) -> String {
    let named = |name: &str, hosts: Vec<String>| {
        let mut parameters = CertificateParams::new(hosts).unwrap();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters
    };
    let issuer = Issuer::new(named("cluster-ca", Vec::new()), KeyPair::from_pem(secret).unwrap());
    let mut node = named("node", vec!["127.0.0.1".into()]);
    node.not_before = (end - DAY * 365).into();
    node.not_after = end.into();

    let key = KeyPair::generate().unwrap();
    let text = key.serialize_pem() + &node.signed_by(&key, &issuer).unwrap().pem();
    fs::write(dir.join("aged"), &text).unwrap();
    fs::rename(dir.join("aged"), dir.join("node.pem")).unwrap();
    text
}

/// A cluster of one broker has errors that do not concern its certificates.
fn doctor(machines: &Machines) -> String {
    outcome(&at(&machines.address(1, 0)), &format!("doctor {}", admin(&machines.dir(1)))).1
}

#[test]
fn a_node_with_the_key_of_its_ca_renews_its_certificate() {
    let machines = Machines::new();
    let dir = machines.dir(1);
    let node = machines.spawn(1, "--secure", "").ready();
    let aged = age(&dir, &machines.secret(), SystemTime::now() + DAY * 100);
    wait_until("the renewal", || fs::read_to_string(dir.join("node.pem")).unwrap() != aged);
    node.stop();

    age(&dir, &machines.secret(), SystemTime::now() - DAY);
    let mut node = machines.files.spawn_with("--config 1/server.properties").ready();
    assert!(doctor(&machines).contains("the first expires at"));

    fs::write(dir.join("other"), KeyPair::generate().unwrap().serialize_pem()).unwrap();
    fs::rename(dir.join("other"), dir.join("ca.key")).unwrap();
    node.line("ca.key is not the key of its issuer");
}

#[test]
fn the_expiry_of_a_controller_without_the_key_is_reported_until_its_renewal() {
    let machines = Machines::new();
    let server = at(&machines.address(1, 0));
    let dir = machines.dir(2);
    let _broker = machines.spawn(1, "--secure", "").ready();
    let metrics = format!("127.0.0.1:{}", ports::free());
    let options = format!("--override process.roles=controller --override milena.metrics.listener={metrics}");
    let mut controller = machines.join(2, &options, &machines.secret()).ready();
    machines.wait_until_healthy(1, 2);

    fs::remove_file(dir.join("ca.key")).unwrap();
    age(&dir, &machines.secret(), SystemTime::now() + DAY * 2);
    controller.line("WARN the certificate \"CN=node\" expires at");
    await_metrics(&metrics, &[("milena_certificate_expiring kind=node", 1), ("milena_certificate_expiring", 1)]);
    assert!(get(&metrics, "/metrics").unwrap().1.contains("seconds{listener=\"CONTROLLER\",kind=\"authority\"}"));
    let report = doctor(&machines);
    assert!(report.contains("the certificate \"CN=node\" of node 2 (CONTROLLER) expires at"), "{report}");

    let renew = format!("certificate renew --data-dir {}", dir.display());
    let other = machines.files.0.path().join("other");
    run(&server, &format!("certificate new-ca {}", other.display()));
    assert_output(&server, &format!("certificate new-ca {}", other.display()), 1, "ca.key exists");
    assert_output(&server, &renew, 1, "give --ca-key a copy");
    assert_output(&server, &format!("{renew} --ca-key {}/ca.key", other.display()), 1, "has no CA with this key");
    assert_output(&server, &format!("{renew} --ca-key {}/ca.key", machines.dir(1).display()), 0, "renewed until");
    await_metrics(&metrics, &[("milena_certificate_expiring", 0)]);
    assert!(doctor(&machines).contains("the first expires at"));
}

#[test]
fn a_certificate_of_another_tool_is_renewed_with_its_subject_and_hosts() {
    let files = Files::new();
    let new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc";
    let script = format!(
        "{new} -subj /C=DE/O=Acme/CN=ca -keyout ca.key -out ca.crt
        {new} -subj /OU=Kafka/CN=one -CA ca.crt -CAkey ca.key -keyout node.key -out node.crt \
            -addext subjectAltName=DNS:one,IP:::1 -addext basicConstraints=CA:false
        cat node.key node.crt > node.pem && chmod 640 node.pem
        {} certificate renew --data-dir . --ca-key - < ca.key
        openssl verify -CAfile ca.crt -verify_hostname one -verify_ip ::1 node.pem
        openssl x509 -in node.pem -noout -checkend 31000000 -subject -nameopt RFC2253
        find node.pem -perm 640",
        binary()
    );
    let output = Command::new("sh").args(["-ec", &script]).current_dir(&files.0).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && printed.contains("CN=one,OU=Kafka") && printed.ends_with("node.pem\n"),
        "{output:?}"
    );
}

#[test]
fn the_certificates_of_https_the_console_and_a_mirror_are_reported() {
    let files = Files::new();
    let source = files.format_single("SSL", "ssl.client.auth=requested");
    let _source = files.spawn(1).ready();
    let login = files.client("carol", &format!("ssl.keystore.location={}", files.key_store("carol.pem", "carol")));
    run(&source, &format!("topic create copied {login}"));
    let login = login.trim_start_matches("--command-config ");

    let metrics = format!("127.0.0.1:{}", ports::free());
    let options = format!(
        "--listen 127.0.0.1:0 --override milena.metrics.listener={metrics} --override milena.rest.listener=https://127.0.0.1:0 \
         --override listener.name.https.ssl.keystore.location={} --override milena.console.client.config={login} \
         --override milena.console.listener=127.0.0.1:0",
        files.key_store("expired.pem", "expired")
    );
    let mut node = files.spawn_with(&options).ready();
    assert!(!node.log().contains("without effect"));
    let server = at(&node.line("PLAINTEXT listens on "));
    run(
        &server,
        &format!("mirror create m --from {} --from-config {login} --allow-no-authorizer --execute", source.addr()),
    );

    await_metrics(
        &metrics,
        &[("milena_certificate_expiring listener=HTTPS", 1), ("milena_certificate_expiring listener=console", 0)],
    );
    wait_until("the mirror's certificate", || get(&metrics, "/metrics").unwrap().1.contains("listener=\"mirror\""));
    assert_output(&server, "doctor", 1, "of node 1 (HTTPS) has expired");
}
