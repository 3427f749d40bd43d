//! A temporary folder of keys, certificates and stores, and the server settings that refer to it.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::server::Options;

use super::{data, jwt};
use crate::system;

const AUTHORITY: &str = "basicConstraints=critical,CA:true";
const SERVER: &str = "subjectAltName=DNS:localhost,IP:127.0.0.1";
const CLIENT: &str = "extendedKeyUsage=clientAuth";

/// Name, key, issuer, subject and extension. Each becomes `NAME.crt`, and with its key `NAME.pem`.
const CERTIFICATES: &[[&str; 5]] = &[
    ["expired", "ec", "ca", "/CN=expired", CLIENT],
    ["intermediate", "intermediate", "ca", "/CN=intermediate", AUTHORITY],
    ["chained", "ec", "intermediate", "/CN=broker", SERVER],
    ["rsa", "rsa", "ca", "/CN=broker", SERVER],
    ["ec", "ec", "ca", "/CN=broker", SERVER],
    ["renewed", "ec", "ca", "/CN=broker", SERVER],
    ["moresan", "ec", "ca", "/CN=broker", "subjectAltName=DNS:localhost,IP:127.0.0.1,DNS:broker.test"],
    ["other", "ec", "ca", "/CN=other", SERVER],
    ["carol", "ec", "ca", "/C=DE/O=Acme/OU=Dev/CN=carol", CLIENT],
    ["stranger", "ec", "second-ca", "/C=DE/O=Acme/OU=Dev/CN=carol", CLIENT],
    ["serveronly", "ec", "ca", "/CN=serveronly", "extendedKeyUsage=serverAuth"],
    ["rsaclient", "rsa", "ca", "/CN=rsaclient", CLIENT],
    // Without extensions, OpenSSL before 3.2 writes X.509 version 1.
    ["v1", "ec", "ca", "/CN=old", ""],
    ["comma", "ec", "ca", "/O=Acme, Inc./CN=erin", CLIENT],
    ["utf8", "ec", "ca", "/DC=test/DC=example/UID=7/CN=Jürgen", CLIENT],
    ["multi", "ec", "ca", "/O=Acme/CN=gina+OU=Dev", CLIENT],
    ["ops", "ec", "ca", "/O=Acme/OU=Ops/CN=dave", CLIENT],
    ["service", "ec", "ca", "/O=Acme/OU=Service/CN=Billing", CLIENT],
];

/// The folder. Dropping it removes it.
pub struct Fixtures(tempfile::TempDir);

impl Fixtures {
    /// A folder with only the keytab, which needs no OpenSSL.
    pub(super) fn without_keys() -> Result<Self> {
        let fixtures = Self(tempfile::Builder::new().prefix("milena-keys-").tempdir()?);
        fs::write(fixtures.dir().join("kafka.keytab"), keytab())?;
        Ok(fixtures)
    }

    /// Generates the keys, certificates and stores.
    pub fn create() -> Result<Self> {
        let fixtures = Self::without_keys()?;
        fixtures.openssl("genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048 -out rsa.key")?;
        for key in ["ca", "second-ca", "intermediate", "ec"] {
            fixtures.openssl(&format!("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out {key}.key"))?;
        }
        for name in ["ca", "second-ca"] {
            fixtures.openssl(&format!("req -x509 -subj /CN={name} -key {name}.key -out {name}.crt"))?;
        }
        CERTIFICATES.iter().try_for_each(|certificate| fixtures.issue(certificate))?;
        fixtures.add_stores()?;
        fs::write(fixtures.dir().join("jwks.json"), jwt::key_set(fixtures.dir())?.to_string())?;
        Ok(fixtures)
    }

    /// The path of the folder.
    pub fn dir(&self) -> &Path {
        self.0.path()
    }

    fn issue(&self, [name, key, issuer, subject, extension]: &[&str; 5]) -> Result<()> {
        let request = format!("req -new -utf8 -key {key}.key -out request.csr -subj");
        system::run(self.command("openssl", &request).arg(subject))?;
        fs::write(self.dir().join("extension"), extension)?;
        let extension = if extension.is_empty() { "" } else { "-extfile extension" };
        let days = if *name == "expired" { 0 } else { 30 };
        let issuer = format!("-CA {issuer}.crt -CAkey {issuer}.key");
        self.openssl(&format!("x509 -req -in request.csr {issuer} -days {days} {extension} -out {name}.crt"))?;
        self.concatenate(&format!("{name}.pem"), [&format!("{key}.key"), &format!("{name}.crt")])
    }

    fn add_stores(&self) -> Result<()> {
        let export = "pkcs12 -export -name key -passout pass:store-secret";
        for name in ["ec", "renewed", "moresan", "other"] {
            self.openssl(&format!("{export} -in {name}.pem -out {name}.p12"))?;
        }
        self.openssl(&format!("{export} -in ec.pem -out in-place.p12"))?;
        self.openssl(&format!(
            "{export} -in rsa.pem -out rsa.p12 -keypbe PBE-SHA1-3DES -certpbe PBE-SHA1-3DES -macalg sha1"
        ))?;
        self.openssl("pkcs8 -topk8 -passout pass:key-secret -in rsa.key -v1 PBE-SHA1-3DES -out encrypted.key")?;
        self.openssl("pkcs8 -topk8 -passout pass:key-secret -in ec.key -out pbes2.key")?;
        self.concatenate("encrypted.pem", ["encrypted.key", "rsa.crt"])?;
        self.concatenate("chained.pem", ["chained.pem", "intermediate.crt"])?;
        self.concatenate("both-cas.crt", ["ca.crt", "second-ca.crt"])
    }

    /// Adds `rsa.jks` and `trust.jks`.
    pub(super) fn add_java_stores(&self) -> Result<()> {
        let imports = [
            "-importkeystore -srckeystore rsa.p12 -srcstorepass store-secret -srcalias key -destkeystore rsa.jks \
             -deststoretype JKS -deststorepass store-secret -destkeypass key-secret",
            "-importcert -noprompt -file ca.crt -keystore trust.jks -storetype JKS -storepass store-secret",
        ];
        imports.iter().try_for_each(|args| system::run(self.command("keytool", args).arg("-J-XX:TieredStopAtLevel=1")))
    }

    /// A command that runs in the folder.
    pub(super) fn command(&self, program: &str, args: &str) -> Command {
        let mut command = Command::new(program);
        command.args(args.split_whitespace()).current_dir(self.dir());
        command
    }

    fn openssl(&self, args: &str) -> Result<()> {
        system::run(&mut self.command("openssl", args))
    }

    fn concatenate(&self, name: &str, [first, second]: [&str; 2]) -> Result<()> {
        Ok(fs::write(self.dir().join(name), self.read(first)? + &self.read(second)?)?)
    }

    pub(super) fn read(&self, name: &str) -> Result<String> {
        fs::read_to_string(self.dir().join(name)).with_context(|| name.to_owned())
    }

    /// Resolves `$DIR` and `$(FILE)` in the value of a setting.
    pub(super) fn resolve(&self, value: &str) -> Result<String> {
        match value.strip_prefix("$(") {
            Some(name) => self.read(name.trim_end_matches(')')),
            None => Ok(value.replace("$DIR", &self.dir().display().to_string())),
        }
    }

    /// Applies these space-separated sections of `settings.txt`.
    pub fn configure(&self, mut options: Options, sections: &str, plain_users: &[String]) -> Result<Options> {
        let all = fs::read_to_string(data("settings.txt"))?;
        let users: Vec<_> = plain_users.iter().map(|user| format!("user_{user}=\"{user}-pw\"")).collect();
        for section in sections.split_whitespace() {
            let mut lines = all.lines().skip_while(|line| *line != format!("[{section}]"));
            ensure!(lines.next().is_some(), "settings.txt has no section {section}");
            for (key, value) in lines.map_while(|line| line.split_once('=')) {
                options =
                    options.set(key, &self.resolve(value)?.replace("$USERS", &users.join(" ")).replace('\n', "\\n"));
            }
        }
        Ok(options)
    }
}

/// A keytab of version 2 with one AES-128 key for `kafka/localhost@SEC.TEST`: `service-pw`, padded with zeros.
fn keytab() -> Vec<u8> {
    let counted = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes()[..], bytes].concat();
    let name = [vec![0, 2], counted(b"SEC.TEST"), counted(b"kafka"), counted(b"localhost"), vec![0, 0, 0, 1]].concat();
    let (timestamp, key_version, key_type) = (vec![0; 4], vec![1], vec![0, 17]);
    let entry = [name, timestamp, key_version, key_type, counted(b"service-pw\0\0\0\0\0\0")].concat();
    [vec![5, 2], milena_testkit::wire::framed(&entry)].concat()
}
