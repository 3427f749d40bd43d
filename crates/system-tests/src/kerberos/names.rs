//! Host names, service names and mapping rules, compared with Java's.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::system;
use milena_testkit::{cache, oracle};

use super::{KERBEROS, REALMS, Suite};

const HOSTS: &str = "127.0.0.1 node1.main.test node1 balancer alias other localhost\n";
/// Runs its arguments with the hosts file of the directory `$0`, and without DNS.
pub(crate) const WITH_HOSTS: &str =
    r#"for f in hosts nsswitch.conf; do mount --bind "$0/$f" /etc/$f || exit; done; exec "$@""#;
const CANONICAL: &str = "client.dns.lookup=resolve_canonical_bootstrap_servers_only";

/// The bootstrap host, the client's principal, a further setting, and whether the login succeeds.
const LOGINS: [(&str, &str, &str, bool); 8] = [
    ("NODE1", "dave", "", true),
    ("127.0.0.1", "dave", "", true),
    ("balancer", "dave", "", true),
    ("alias", "dave", "", false),
    ("alias", "dave", CANONICAL, true),
    ("other", "dave", "", false),
    ("node1", "DAVE", "sasl.kerberos.service.name=KAFKA", true),
    ("node1", "chris@PARTNER.TEST", "", true),
];

impl Suite<'_> {
    /// Milena's tool and Kafka's log in, or fail to, under the same names.
    pub(super) fn names(&self) -> Result<()> {
        std::fs::write(self.kdc.path("hosts"), HOSTS)?;
        std::fs::write(self.kdc.path("nsswitch.conf"), "hosts: files\npasswd: files\n")?;
        self.kdc.add_account(&["KAFKA/node1.main.test", "kafka/node1.main.test", "kafka/balancer"])?;
        self.kdc.add_account(&["dave", "DAVE"])?;
        // Java offers only the encryption types of its keytab, and an earlier check leaves the KDC with another one.
        self.kdc.rotate("krbtgt/MAIN.TEST", "aes256-sha1")?;
        // Its key is in the node's keytab, but belongs to another account.
        self.kdc.add_account(&["kafka/other"])?;
        self.kdc.add("chris", REALMS[1])?;
        let dir = self.kdc.path("");
        let config = format!("JAVA_TOOL_OPTIONS=-Djava.security.krb5.conf='{dir}/tcp.conf'");
        let wrapper = ["unshare", "-Urm", "sh", "-c", WITH_HOSTS, &dir, "env", &config];
        let server = self.node_as("kafka/node1.main.test")?.under(&wrapper).start()?;
        let mut java = oracle::java(&self.libs, 128);
        java.arg("org.apache.kafka.tools.TopicCommand");
        let mut milena = Command::new(self.binary);
        milena.arg("kafka-topics");
        for (host, principal, setting, succeeds) in LOGINS {
            let settings = format!(
                "security.protocol=SASL_PLAINTEXT\nsasl.kerberos.service.name=kafka\n{setting}\n\
                 sasl.jaas.config={KERBEROS} useKeyTab=true keyTab=keytab principal=\"{principal}\";"
            );
            std::fs::write(self.kdc.path("client"), settings)?;
            for tool in [&java, &milena] {
                let mut command = Command::new(wrapper[0]);
                command.current_dir(&dir).args(&wrapper[1..]).arg(tool.get_program()).args(tool.get_args());
                command.args(["--list", "--command-config", "client", "--bootstrap-server"]);
                let outcome = system::output(command.arg(format!("{host}:{}", server.addr().port())));
                ensure!(outcome.is_ok() == succeeds, "{tool:?} at {host} as {principal} {setting}: {outcome:?}");
            }
        }
        Ok(())
    }

    /// Kafka still gives the results that the tests of `milena-security` expect.
    pub(super) fn mapping_rules(&self) -> Result<()> {
        let mut jars = std::fs::read_dir(&self.libs)?.flatten();
        let jar = jars.find(|jar| jar.file_name().to_string_lossy().starts_with("kafka-clients-"));
        let dir = self.kdc.path("");
        let classes = format!("{}:{dir}", jar.context("no kafka-clients jar")?.path().display());
        let mut javac = Command::new("javac");
        javac.args(["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror", "-cp", &classes, "-d", &dir]);
        system::run(javac.arg(cache::repository().join("compat/security/MappingRules.java")))?;
        for kind in ["ssl", "kerberos"] {
            let path = cache::repository().join(format!("crates/security/tests/rules/{kind}.tsv"));
            let results =
                system::output(Command::new("java").args(["-cp", &classes, "MappingRules", kind]).arg(&path))?;
            let recorded = std::fs::read_to_string(&path)?;
            let changed: Vec<_> = results.lines().filter(|line| !recorded.contains(line)).collect();
            ensure!(results == recorded.trim(), "Kafka differs from {kind}.tsv:\n{}", changed.join("\n"));
        }
        Ok(())
    }
}
