//! Drives Kafka's Java client in one JVM, which runs `compat/security/SecureClient.java`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};
use milena_testkit::{cache, oracle};
use serde_json::{Value, json};

use super::node::Node;
use super::responses::{merge, text};
use super::sasl::password;
use crate::system;

/// `TicketLoginModule` builds tickets with the JDK's own Kerberos classes.
const EXPORTS: [&str; 2] = [
    "--add-exports=java.security.jgss/sun.security.krb5=ALL-UNNAMED",
    "--add-exports=java.security.jgss/sun.security.krb5.internal=ALL-UNNAMED",
];
const KRB5_CONF: &str =
    "[libdefaults]\ndefault_realm=SEC.TEST\ndns_lookup_kdc=false\ndns_canonicalize_hostname=false\n";
const PACKAGE: &str = "org.apache.kafka.common.security";

/// The JVM exits when its standard input ends.
pub(super) struct JavaClient {
    process: Mutex<Child>,
    dir: PathBuf,
}

impl JavaClient {
    /// Compiles the program with all warnings as errors, and starts it in the folder of the certificates.
    pub(super) fn start(libs: &Path, dir: &Path) -> Result<Self> {
        let jars = fs::read_dir(libs)?.flatten().filter(|jar| {
            ["kafka-clients-", "jackson-"].iter().any(|prefix| jar.file_name().to_string_lossy().starts_with(prefix))
        });
        let mut javac = Command::new("javac");
        javac.args(["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror"]).args(EXPORTS).arg("-d").arg(dir);
        // Using the classes of `EXPORTS` is deliberate, and would otherwise be a warning.
        javac.arg("-XDignore.symbol.file");
        javac.arg("-cp").arg(std::env::join_paths(jars.map(|jar| jar.path()))?);
        javac.args(["SecureClient.java", "TicketLoginModule.java"]);
        system::run(javac.current_dir(cache::repository().join("compat/security")))?;

        fs::write(dir.join("krb5.conf"), KRB5_CONF)?;
        let mut java = oracle::java(libs, 256);
        java.args(EXPORTS)
            .args(["-Djava.security.krb5.conf=krb5.conf", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]);
        java.arg(format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file:{}/token.jwt", dir.display()));
        java.arg("-cp").arg(format!("{}/*:.", libs.display())).arg("SecureClient").current_dir(dir);
        java.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(dir.join("java.log"))?);
        Ok(Self { process: Mutex::new(java.spawn()?), dir: dir.to_owned() })
    }

    /// Runs a command with a new client that has this login or certificate, and returns the result.
    pub(super) fn run(&self, node: &Node, login: &Value, mut command: Value) -> Result<Value> {
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        command["properties"] = merge(self.properties(node, login)?, &command["properties"]);
        self.exchange(&mut process, &command)
    }

    /// Runs a command that has all of its client's properties.
    pub(super) fn run_configured(&self, command: &Value) -> Result<Value> {
        self.exchange(&mut self.process.lock().unwrap_or_else(PoisonError::into_inner), command)
    }

    fn exchange(&self, process: &mut Child, command: &Value) -> Result<Value> {
        process.stdin.as_mut().context("the input is piped")?.write_all(format!("{command}\n").as_bytes())?;
        let mut line = String::new();
        BufReader::new(process.stdout.as_mut().context("the output is piped")?).read_line(&mut line)?;
        line.parse().with_context(|| fs::read_to_string(self.dir.join("java.log")).unwrap_or_default())
    }

    fn properties(&self, node: &Node, login: &Value) -> Result<Value> {
        let mut properties = json!({
            "bootstrap.servers": node.addr()?.to_string(), "security.protocol": node.protocol(login),
            "ssl.truststore.location": "trust.jks", "ssl.truststore.password": "store-secret",
        });
        if let Some(name) = login["certificate"].as_str() {
            properties["ssl.keystore.type"] = "PEM".into();
            properties["ssl.keystore.location"] = format!("{name}.pem").into();
        }
        let options = format!("required username={} password=\"{}\"", login["user"], password(login));
        let jaas = match text(&login["mechanism"]) {
            "" => return Ok(properties),
            "PLAIN" => format!("{PACKAGE}.plain.PlainLoginModule {options};"),
            "GSSAPI" => format!("TicketLoginModule {options} serviceName=kafka start=\"{}\";", login["start"]),
            "OAUTHBEARER" => {
                let file = self.dir.join("token.jwt");
                fs::write(&file, password(login))?;
                properties["sasl.oauthbearer.token.endpoint.url"] = format!("file:{}", file.display()).into();
                properties["sasl.login.callback.handler.class"] =
                    format!("{PACKAGE}.oauthbearer.OAuthBearerLoginCallbackHandler").into();
                format!("{PACKAGE}.oauthbearer.OAuthBearerLoginModule required;")
            }
            _ => format!("{PACKAGE}.scram.ScramLoginModule {options};"),
        };
        Ok(merge(properties, &json!({"sasl.mechanism": login["mechanism"], "sasl.jaas.config": jaas})))
    }
}
