//! GSSAPI with a real KDC, and the delegation tokens and unsigned OAuth tokens that Milena and Kafka exchange.

pub(crate) mod kdc;
pub(crate) mod names;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::Cluster;
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::system;
use milena_testkit::tool::Tool;
use milena_testkit::wait::poll;

use crate::Part::{self, Compatibility, Default};
use crate::Test;
use crate::storage::binary;
use kdc::{Kdc, REALMS};

const SERVICE: &str = "kafka/localhost";
const KERBEROS: &str = "com.sun.security.auth.module.Krb5LoginModule required";
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";
const OAUTH: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
const ENCRYPTION_TYPES: [&str; 4] = ["aes128-sha1", "aes128-sha2", "aes256-sha1", "aes256-sha2"];
const CREATE: &str = "--create --max-life-time-period -1 --renewer-principal User:bob";

pub(crate) fn tests() -> Vec<Test> {
    vec![
        test("credentials", Default, &[], |suite| suite.credentials()),
        test("cluster", Default, &[], |suite| suite.cluster()),
        test("mapping-rules", Default, &[], |suite| suite.mapping_rules()),
        test("handover", Compatibility, &[], |suite| suite.handover()),
        test("librdkafka", Compatibility, &[Tool::Kcat, Tool::GssapiForKcat], |suite| suite.librdkafka()),
        test("names", Compatibility, &[Tool::UserNamespaces], |suite| suite.names()),
    ]
}

fn test(name: &str, part: Part, tools: &[Tool], check: fn(&Suite<'_>) -> Result<()>) -> Test {
    Test::new(format!("kerberos/{name}"), part, &[&[Tool::Kerberos, Tool::Kafka], tools].concat(), move |milena| {
        let suite = Suite { libs: oracle::jars()?, kdc: Kdc::start()?, binary: binary(milena)? };
        for (name, realm) in [(SERVICE, 0), ("alice", 0), ("carol", 1)] {
            suite.kdc.add(name, REALMS[realm])?;
        }
        check(&suite)
    })
}

/// A mechanism and a JAAS entry.
type Login = (&'static str, String);

fn keytab(principal: &str) -> Login {
    ("GSSAPI", format!("{KERBEROS} useKeyTab=true keyTab=keytab principal=\"{principal}\";"))
}

fn unsigned(user: &str) -> Login {
    ("OAUTHBEARER", format!("{OAUTH} unsecuredLoginStringClaim_sub={user};"))
}

struct Token {
    id: String,
    hmac: String,
}

impl Token {
    /// The last token in the tool's output.
    fn parse(output: &str) -> Result<Self> {
        let mut cells = output.trim_end().lines().last().unwrap_or_default().split_whitespace().map(str::to_owned);
        cells.next().zip(cells.next()).map(|(id, hmac)| Self { id, hmac }).context("the output has no token")
    }

    fn login(&self) -> Login {
        ("SCRAM-SHA-512", format!("{SCRAM} username=\"{}\" password=\"{}\" tokenauth=true;", self.id, self.hmac))
    }
}

struct Suite<'a> {
    kdc: Kdc,
    libs: PathBuf,
    binary: &'a Path,
}

impl Suite<'_> {
    /// A node whose listeners all have SASL, and that uses GSSAPI towards other nodes by Kafka's default.
    fn node(&self) -> Result<Options> {
        self.node_as(SERVICE)
    }

    fn node_as(&self, service: &str) -> Result<Options> {
        let (config, keytab) = (self.kdc.path("krb5.conf"), self.kdc.path("keytab"));
        let jaas = format!("{KERBEROS} useKeyTab=true storeKey=true keyTab=\"{keytab}\" principal=\"{service}\";");
        let java = format!("JAVA_TOOL_OPTIONS=-Djava.security.krb5.conf={config}");
        let settings = [
            ("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT"),
            ("inter.broker.listener.name", "PLAINTEXT"),
            ("listener.name.controller.gssapi.sasl.jaas.config", &jaas),
            ("listener.name.plaintext.sasl.enabled.mechanisms", "GSSAPI,SCRAM-SHA-512,OAUTHBEARER"),
            ("listener.name.plaintext.gssapi.sasl.jaas.config", &jaas),
            ("listener.name.plaintext.scram-sha-512.sasl.jaas.config", &format!("{SCRAM};")),
            ("listener.name.plaintext.oauthbearer.sasl.jaas.config", &unsigned("kafka").1),
            ("sasl.kerberos.service.name", "kafka"),
            ("sasl.kerberos.principal.to.local.rules", "RULE:[1:$1@$0](c.*@PARTNER.TEST)s/@.*/-partner/,DEFAULT"),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:kafka;User:alice"),
            ("delegation.token.secret.key", "secret"),
            ("delegation.token.expiry.check.interval.ms", "200"),
            // A hand-over then finds the tokens in a snapshot.
            ("metadata.log.max.record.bytes.between.snapshots", "1"),
        ];
        let options = Options::new(Kind::Milena(self.binary.to_owned())).under(&["env", &java]);
        Ok(settings.into_iter().fold(options, |options, (key, value)| options.set(key, value)))
    }

    fn connect<'c>(
        &self,
        tool: &'c mut Command,
        server: &Server,
        (mechanism, jaas): &Login,
    ) -> Result<&'c mut Command> {
        let shared = "security.protocol=SASL_PLAINTEXT\nsasl.kerberos.service.name=kafka";
        std::fs::write(
            self.kdc.path("client"),
            format!("{shared}\nsasl.mechanism={mechanism}\nsasl.jaas.config={jaas}"),
        )?;
        let options = ["--command-config", "client", "--bootstrap-server", &server.addr().to_string()];
        Ok(self.kdc.configure(tool).env("TZ", "UTC").args(options))
    }

    /// Runs Kafka's `kafka-delegation-tokens`.
    fn java(&self, server: &Server, login: &Login, arguments: &str) -> Result<String> {
        let mut tool = oracle::java(&self.libs, 128);
        tool.args(["-Djava.security.krb5.conf=krb5.conf", "org.apache.kafka.tools.DelegationTokenCommand"]);
        system::output(self.connect(tool.args(arguments.split(' ')), server, login)?)
    }

    /// Runs one of Milena's tools, by default `kafka-delegation-tokens`. Its output must have `expected`.
    fn expect(&self, server: &Server, login: &Login, line: &str, expected: &str) -> Result<String> {
        let text = self.output(server, login, line)?;
        let name = server.kind().name();
        ensure!(
            text.contains(expected),
            "{name}, {login:?}, {line}: no `{expected}` in {text}\n{}",
            server.log_tail(5)
        );
        Ok(text)
    }

    /// Repeats a read-only tool until its output has `expected`. New keys and metadata reach a server with a delay.
    fn await_output(&self, server: &Server, login: &Login, line: &str, expected: &str) -> Result<String> {
        poll(&format!("`{expected}` from {line}"), || self.output(server, login, line), |text| text.contains(expected))
    }

    fn output(&self, server: &Server, login: &Login, line: &str) -> Result<String> {
        let mut tool = Command::new(self.binary);
        tool.args(line.starts_with('-').then_some("kafka-delegation-tokens")).args(line.split(' '));
        let output = self.connect(&mut tool, server, login)?.output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(!text.contains("panicked"), "{line}: {text}");
        Ok(text.trim().to_owned())
    }

    /// Keytabs of each encryption type, a ticket cache, and another realm.
    fn credentials(&self) -> Result<()> {
        let (server, cache) = (self.node()?.start()?, ("GSSAPI", format!("{KERBEROS} useTicketCache=true;")));
        ensure!(server.log().contains("OAUTHBEARER accepts unsigned tokens"), "no warning in {}", server.log());
        self.expect(&server, &keytab("carol@PARTNER.TEST"), CREATE, "User:carol-partner")?;
        self.expect(&server, &keytab("nobody"), CREATE, "no AES key for nobody@MAIN.TEST")?;
        self.expect(&server, &cache, CREATE, "No such file")?;
        self.kdc.run("kinit", "-k -t keytab -l 1h -r 1d alice")?;
        self.expect(&server, &cache, CREATE, "User:alice")?;
        let renewing =
            (cache.0, cache.1 + "\nsasl.kerberos.ticket.renew.window.factor=0\nsasl.kerberos.ticket.renew.jitter=0");
        self.expect(&server, &renewing, CREATE, "User:alice")?;
        let is_renewal =
            |line: &str| ["TGS_REQ", "ISSUE", "alice@MAIN.TEST for krbtgt"].iter().all(|it| line.contains(it));
        ensure!(self.kdc.log().lines().any(is_renewal), "no ticket was renewed: {}", self.kdc.log());
        for encryption in ENCRYPTION_TYPES {
            [SERVICE, "alice", "krbtgt/MAIN.TEST"].iter().try_for_each(|name| self.kdc.rotate(name, encryption))?;
            self.await_output(&server, &keytab("alice"), "--describe", "Total")?;
            self.expect(&server, &keytab("alice"), CREATE, "User:alice")?;
        }
        self.java(&server, &keytab("alice"), CREATE)?;
        self.kdc.run("kadmin.local", "-r PARTNER.TEST cpw -randkey carol@PARTNER.TEST")?;
        self.expect(&server, &keytab("carol@PARTNER.TEST"), CREATE, "the key is wrong or out of date").map(drop)
    }

    /// Unlike Java, MIT's library asks the server to prove its identity.
    fn librdkafka(&self) -> Result<()> {
        let server = self.node()?.start()?;
        let list = |principal: &str, seconds: u32| {
            self.kdc.run("kinit", &format!("-k -t keytab {principal}"))?;
            let settings = "-X security.protocol=SASL_PLAINTEXT -X sasl.kerberos.min.time.before.relogin=0";
            self.kdc.run(
                "kcat",
                &format!(
                    "-L -m {seconds} -b localhost:{} -X broker.address.family=v4 {settings}",
                    server.addr().port()
                ),
            )
        };
        list("alice", 60)?;
        self.kdc.add("a/b/c", REALMS[0])?;
        ensure!(list("a/b/c", 15).is_err(), "a principal without a user name has logged in");
        ensure!(server.log().contains("gives no user for a/b/c@MAIN.TEST"), "it is not logged: {}", server.log_tail(5));
        Ok(())
    }

    /// Two brokers reach their controller and each other, and share a token.
    fn cluster(&self) -> Result<()> {
        let cluster = Cluster::start(self.node()?, Vec::new())?;
        let mut brokers = [cluster.create_broker(1, self.node()?)?, cluster.create_broker(2, self.node()?)?];
        brokers.iter_mut().try_for_each(Server::start)?;
        let token = Token::parse(&self.expect(&brokers[0], &keytab("alice"), CREATE, "User:alice")?)?;
        self.await_output(&brokers[1], &keytab("alice"), "--describe --owner-principal User:alice", &token.hmac)?;
        let create = "kafka-topics --create --topic t --replication-factor 2 --config min.insync.replicas=2";
        self.expect(&brokers[1], &token.login(), create, "Created topic")?;
        for broker in &brokers {
            self.await_output(broker, &keytab("alice"), "kafka-get-offsets --topic t", "t:0:0")?;
        }
        let produce = "kafka-verifiable-producer --topic t --max-messages 1 --acks -1";
        self.expect(&brokers[0], &keytab("alice"), produce, "producer_send_success").map(drop)
    }

    /// Milena, Kafka and Milena again run on one directory. Each uses the token of the one before.
    fn handover(&self) -> Result<()> {
        [SERVICE, "alice"].iter().try_for_each(|name| self.kdc.rotate(name, "aes256-sha1"))?;
        let mut server = self.node()?.start()?;
        let mut token = Token::parse(&self.java(&server, &keytab("alice"), CREATE)?)?;
        for arguments in ["--describe --owner-principal User:alice", "--describe"] {
            let java = self.java(&server, &unsigned("bob"), arguments)?;
            let own = self.expect(&server, &unsigned("bob"), arguments, "Total")?;
            ensure!(java == own, "the tools differ:\n{java}\n{own}");
        }
        for kind in [Kind::Kafka(self.libs.clone()), server.kind().clone()] {
            server.stop()?;
            server.set_kind(kind);
            server.start()?;
            self.token_rules(&server, &token)?;
            token = Token::parse(&self.expect(&server, &keytab("alice"), CREATE, "User:alice")?)?;
        }
        Ok(())
    }

    /// Uses up the only token, which `alice` owns and `bob` may renew.
    fn token_rules(&self, server: &Server, token: &Token) -> Result<()> {
        let (Token { id, hmac }, describe) = (token, "--describe --owner-principal User:alice");
        let renew = &*format!("--renew --hmac {hmac} --renew-time-period -1");
        let allow = format!("kafka-acls --add --allow-principal User:eve --operation Describe --delegation-token {id}");
        let steps: [(Login, &str, &str); _] = [
            (unsigned("bob"), describe, hmac),
            (unsigned("eve"), describe, "tokens : 0"),
            (token.login(), &allow, "Adding ACLs"),
            (unsigned("eve"), describe, hmac),
            (unsigned("eve"), "--describe", "tokens : 0"),
            (unsigned("eve"), &format!("{CREATE} --owner-principal User:alice"), "DelegationTokenAuthorization"),
            (unsigned("eve"), &format!("{CREATE} --renewer-principal Group:g"), "InvalidPrincipalType"),
            (token.login(), CREATE, "UnsupportedByAuthentication"),
            (token.login(), renew, "UnsupportedByAuthentication"),
            (unsigned("kafka"), renew, "OwnerMismatch"),
            (unsigned("bob"), renew, "Completed renew"),
            (unsigned("bob"), &format!("--expire --hmac {hmac} --expiry-time-period 0"), "Completed expire"),
            (unsigned("bob"), describe, "tokens : 0"),
            (unsigned("bob"), renew, "DelegationTokenNotFound"),
            (token.login(), describe, "invalid credentials"),
        ];
        for (login, line, expected) in &steps {
            // Eve must not see the token even for a moment.
            let is_denied = *login == unsigned("eve") && *expected == "tokens : 0";
            let run = if line.starts_with("--describe") && !is_denied { Self::await_output } else { Self::expect };
            run(self, server, login, line, expected)?;
        }
        Ok(())
    }
}
