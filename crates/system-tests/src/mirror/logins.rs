//! One mirror for each way to log in to Kafka. Each has a user and a topic of its own name.

use std::fs;

use anyhow::{Context, Result, ensure};
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::poll;
use serde_json::json;

use super::lab::Lab;
use super::site::Site;
use crate::kerberos::kdc::{Kdc, REALMS};
use crate::security::fixtures::Fixtures;
use crate::security::jwt;

const PACKAGE: &str = "org.apache.kafka.common.security";
const KERBEROS: &str = "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true";
/// The mirrors whose client settings are in a file of the broker. Those of the others are in the metadata.
const IN_FILES: [&str; 3] = ["oauth", "kerberos", "reloaded"];
/// The mirrors whose passwords change.
const SCRAM: [&str; 2] = ["altered", "reloaded"];

pub(super) fn every_mechanism(lab: &Lab) -> Result<()> {
    let fixtures = Fixtures::create()?;
    let kdc = Kdc::start()?;
    ["kafka/localhost", "kerberos"].iter().try_for_each(|name| kdc.add(name, REALMS[0]))?;
    let krb5_conf = lab.write("krb5.conf", &fs::read_to_string(kdc.path("krb5.conf"))?)?;
    let (mut kafka, source) = lab.start(source_options(lab, &fixtures, &kdc)?)?;
    SCRAM.iter().try_for_each(|user| source.set_password(user, "first-secret"))?;

    let logins = logins(lab, &fixtures, &kdc)?;
    let mut options = lab.milena("target").under(&["env", &format!("KRB5_CONFIG={krb5_conf}")]);
    for (name, login) in &logins {
        let address = kafka.listener(if *name == "carol" { "MUTUAL" } else { "TEST" })?;
        let trust = format!("ssl.truststore.type=PEM\nssl.truststore.location={}/ca.crt", fixtures.dir().display());
        let path = lab.write(name, &format!("bootstrap.servers={address}\n{trust}\n{login}\n"))?;
        if IN_FILES.contains(name) {
            options = options.set(&format!("milena.mirror.{name}.client.config"), &path);
        }
        source.create(name, "")?.write("a")?;
        let allow = format!("kafka-acls --add --allow-principal User:{name} --topic {name}");
        source.run(&format!("{allow} --operation Read --operation DescribeConfigs"))?;
        source.await_output(&format!("kafka-acls --list --topic {name}"), "DESCRIBE_CONFIGS")?;
    }
    let (server, target) = lab.start(options)?;
    let create = |mirror, name| {
        format!("mirror create {mirror} --from-config {name} --topic {name} --allow-no-authorizer --execute")
    };
    for name in ["oauth", "kerberos"] {
        target.expect_failure(&create("other", name), ".client.config")?;
    }
    for (name, _) in &logins {
        target.run(&create(name, name))?;
        source.log(name).await_copy(target).context(*name)?;
    }
    change_passwords(&mut kafka, source, target)?;
    for (name, _) in &logins {
        source.log(name).write("b")?;
        source.log(name).await_copy(target).context(*name)?;
        target.describe(name)?;
    }
    target.run("export")?;
    let shown = server.log() + &lab.transcript()?;
    for secret in ["-secret", "plain-pw", "PRIVATE KEY", &fs::read_to_string(lab.dir.join("token"))?] {
        ensure!(!shown.contains(secret), "`{secret}` is in the log of the target or of the commands");
    }
    Ok(())
}

fn source_options(lab: &Lab, fixtures: &Fixtures, kdc: &Kdc) -> Result<Options> {
    let java = format!(
        "JAVA_TOOL_OPTIONS=-Djava.security.krb5.conf={} -Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file:{}/jwks.json",
        kdc.path("krb5.conf"),
        fixtures.dir().display()
    );
    let service = format!("{KERBEROS} storeKey=true keyTab=\"{}\" principal=\"kafka/localhost\";", kdc.path("keytab"));
    let options = lab.kafka("source")?.listener("TEST").listener("MUTUAL").under(&["env", &java]);
    Ok(fixtures
        .configure(options, "authorizer mirror p12 mapped oauth", &["plain".to_owned()])?
        .set("listener.name.test.sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER,GSSAPI")
        .set("listener.name.test.gssapi.sasl.jaas.config", &service)
        .set("sasl.kerberos.service.name", "kafka"))
}

/// The name and the client properties of each mirror.
fn logins(lab: &Lab, fixtures: &Fixtures, kdc: &Kdc) -> Result<[(&'static str, String); 6]> {
    let sasl = |mechanism: &str, jaas: String| {
        format!("security.protocol=SASL_SSL\nsasl.mechanism={mechanism}\nsasl.jaas.config={jaas};\n")
    };
    let scram = |user| format!("{PACKAGE}.scram.ScramLoginModule required username={user} password=\"first-secret\"");
    let plain = format!("{PACKAGE}.plain.PlainLoginModule required username=plain password=\"plain-pw\"");
    let token = lab.write("token", &jwt::sign(fixtures.dir(), &json!({"claims": {"sub": "oauth"}}))?)?;
    let oauth = sasl("OAUTHBEARER", format!("{PACKAGE}.oauthbearer.OAuthBearerLoginModule required"))
        + &format!("sasl.login.callback.handler.class={PACKAGE}.oauthbearer.OAuthBearerLoginCallbackHandler\n")
        + &format!("sasl.oauthbearer.token.endpoint.url=file:{token}");
    let kerberos = sasl("GSSAPI", format!("{KERBEROS} keyTab=\"{}\" principal=kerberos", kdc.path("keytab")));
    let key = fixtures.dir().join("carol.pem");
    Ok([
        ("carol", format!("security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location={}", key.display())),
        ("plain", sasl("PLAIN", plain)),
        ("altered", sasl("SCRAM-SHA-256", scram("altered"))),
        ("reloaded", sasl("SCRAM-SHA-512", scram("reloaded"))),
        ("oauth", oauth),
        ("kerberos", kerberos + "sasl.kerberos.service.name=kafka"),
    ])
}

/// The source restarts with new passwords. The target gets them after its logins have failed, and keeps running.
fn change_passwords(kafka: &mut Server, source: Site<'_>, target: Site<'_>) -> Result<()> {
    SCRAM.iter().try_for_each(|user| source.set_password(user, "second-secret"))?;
    kafka.stop()?;
    kafka.start()?;
    for name in SCRAM {
        let problems = || Ok(target.describe(name)?["source_problems"].to_string());
        poll("a failed login", problems, |text| text.contains("invalid credentials"))?;
        let properties = fs::read_to_string(target.lab.dir.join(name))?;
        target.lab.write(name, &properties.replace("first-secret", "second-secret"))?;
    }
    target.run("mirror alter altered --from-config altered --execute").map(drop)
}
