//! The ways into a release: its listeners, its bootstrap address and the commands in its pods.

use anyhow::{Result, ensure};
use milena_testkit::wait::{poll, wait_for};
use serde_json::{Value, json};

use super::release::Release;
use super::scenarios::{NEW_CERTIFICATE, apply_secret, check_healing, check_http};
use crate::expect_failure;
use crate::security::jwt;

const POD: &str = "shop-broker-0";

/// All of them work under a renewed authority, and a changed setting takes effect.
pub(super) fn outside(release: &Release<'_>) -> Result<()> {
    let Release { sandbox, cluster } = release;
    sandbox.run(&format!("{NEW_CERTIFICATE} -subj /CN=apps -keyout ec.key -out apps.crt"))?;
    sandbox.run("openssl genrsa -out rsa.key 2048")?;
    sandbox.write("jwks.json", &jwt::key_set(&sandbox.path(""))?.to_string())?;
    apply_secret(release, "generic keys --from-file=jwks.json")?;
    apply_secret(release, "generic apps-ca --from-file=ca.crt=apps.crt")?;
    release.helm("install shop chart -f chart/ci/outside-values.yaml")?;
    release.exec(POD, "test ! -e ca -a ! -e trust/tls.key")?;
    let host = cluster.kubectl("get service shop-bootstrap -o jsonpath={..ingress[0].ip}")?;

    sandbox.run(&format!("{NEW_CERTIFICATE} -subj /CN=renewed -keyout ca.key -out ca.crt"))?;
    apply_secret(release, "tls shop-ca --cert=ca.crt --key=ca.key")?;
    release.log_in_as_admin(&format!("{host}:9094"))?;
    release.await_nodes(&[0], &[0])?;
    let password = cluster.secret("shop-users", "admin")?;
    let subjects = format!("curl -sS --fail --cacert ca.crt --user admin:{password} https://{host}:8081/subjects");
    wait_for("the registry", || sandbox.run(&subjects))?;
    let trusted = || release.exec("deployment/shop-console", "cat run/ca.crt");
    let renewed = cluster.secret("shop-ca", "tls.crt")?;
    poll("the console's authority", trusted, |text| text.contains(renewed.trim()))?;
    check_http(release)?;
    check_healing(release)?;
    check_listeners(release, &host)?;
    check_commands(release)?;

    let notes = release.upgrade(r"config.min\.insync\.replicas=2,config.offsets\.topic\.num\.partitions=7")?;
    ensure!(notes.contains("WARNING: offsets.topic.num.partitions does not change"), "{notes}");
    await_min_isr(release, 2)?;
    release.helm("rollback shop 1")?;
    await_min_isr(release, 1)?;

    release.start_helm("upgrade shop chart --reuse-values --set maintenance=true")?;
    cluster.await_log(POD, "the node does not start", 1)?;
    release.exec(POD, "milena log verify volumes/data/logs")?;
    release.exec(POD, "milena storage recover-quorum volumes/data/logs --execute")?;
    release.upgrade("maintenance=false")?;
    release.await_nodes(&[0], &[0])
}

/// Each client has the ACLs of the user that its listener derives.
fn check_listeners(release: &Release<'_>, host: &str) -> Result<()> {
    let Release { sandbox, .. } = release;
    let leaf = "-subj /CN=carol -addext basicConstraints=CA:false -keyout carol.key -out carol.crt";
    sandbox.run(&format!("{NEW_CERTIFICATE} -CA apps.crt -CAkey ec.key {leaf}"))?;
    sandbox.write("carol.pem", &sandbox.run("cat carol.key carol.crt")?)?;
    sandbox.write("token", &jwt::sign(&sandbox.path(""), &json!({}))?)?;
    let certificate = "security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location=carol.pem";
    let token = "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=file:///share/token
        sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;";
    let list =
        |user: &str, server: &str| sandbox.run(&format!("milena topic list -b {server} --command-config {user}"));
    let outside = format!("{host}:9095");
    for (user, server, settings) in [("app-carol", &*outside, certificate), ("bob", "shop.kafka.svc:9096", token)] {
        sandbox.milena(&format!("topic create {user}"))?;
        sandbox.milena(&format!("acl add User:{user} describe --topic {user}"))?;
        sandbox.write(user, &format!("ssl.truststore.type=PEM\nssl.truststore.location=ca.crt\n{settings}"))?;
        let topics = wait_for(user, || {
            let topics = list(user, server)?;
            ensure!(topics.contains(user), "{topics}");
            Ok(topics)
        })?;
        ensure!(topics.contains("bob") != topics.contains("carol"), "{user} sees {topics}");
    }
    sandbox.milena("topic list -b shop.kafka.svc:9096")?;
    expect_failure(list("app-carol", "shop.kafka.svc:9091"), "ertificate")
}

/// The commands in a pod work while the service has no pod.
fn check_commands(release: &Release<'_>) -> Result<()> {
    let Release { cluster, .. } = release;
    let select = |value: Value| {
        cluster.kubectl(&format!("patch service shop -p {}", json!({ "spec": { "selector": { "test": value } } })))
    };
    select(json!("nothing"))?;
    let pods = || cluster.kubectl("get endpointslices -l kubernetes.io/service-name=shop -o jsonpath={..addresses}");
    poll("an empty service", pods, String::is_empty)?;
    let tool = "--bootstrap-server shop-broker-0.shop-nodes.kafka.svc:9091 --command-config run/admin.properties";
    for (line, part) in [
        ("milena cluster health --wait 120", "healthy"),
        ("milena schema list", "orders-value"),
        ("milena doctor --config run/server.properties", "volumes/data/logs"),
        (&format!("milena kafka-features {tool} describe"), "metadata.version"),
    ] {
        let output = release.exec(POD, line)?;
        ensure!(output.contains(part), "{line} prints {output}");
    }
    select(Value::Null).map(drop)
}

fn await_min_isr(release: &Release<'_>, count: u8) -> Result<()> {
    let Release { sandbox, .. } = release;
    wait_for("min.insync.replicas", || {
        let configs = sandbox.milena("config describe topic bob --all")?.replace(' ', "");
        ensure!(configs.contains(&format!("min.insync.replicas{count}")), "{configs}");
        Ok(())
    })
}
