//! MIT's KDC on the loopback interface, with two realms and all its files in a temporary directory.

use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use anyhow::Result;
use milena_testkit::ports;
use milena_testkit::system;
use milena_testkit::wait::wait_for;
use tempfile::TempDir;

/// The realm of the services, and one whose users it trusts.
pub(crate) const REALMS: [&str; 2] = ["MAIN.TEST", "PARTNER.TEST"];

/// Dropping it ends the process.
pub(crate) struct Kdc {
    dir: TempDir,
    process: Option<Child>,
}

impl Kdc {
    pub(crate) fn start() -> Result<Self> {
        let mut kdc = Self { dir: TempDir::new()?, process: None };
        let [main, partner] = REALMS;
        let [tcp, udp] = [(); 2].map(|()| format!("127.0.0.1:{}", ports::free()));
        // The second realm is reached only with UDP.
        let realms = [(main, &tcp), (partner, &udp)].map(|(realm, address)| {
            let path = kdc.path(realm);
            format!("{realm} = {{\nkdc = {address}\ndatabase_name = {path}\nkey_stash_file = {path}.key\nmax_renewable_life = 1d\n}}\n")
        });
        let config = format!(
            "[libdefaults]\ndefault_realm = {main}\ndns_lookup_kdc = false\ndns_lookup_realm = false\n\
             udp_preference_limit = 1\n[kdcdefaults]\nkdc_listen = {udp}\nkdc_tcp_listen = {tcp}\n\
             [domain_realm]\nlocalhost = {main}\n[logging]\nkdc = FILE:{}\n[realms]\n{}",
            kdc.path("kdc.log"),
            realms.concat()
        );
        // Java does not fall back from TCP to UDP.
        std::fs::write(kdc.path("tcp.conf"), config.replace(&udp, &tcp))?;
        std::fs::write(kdc.path("krb5.conf"), config)?;
        for realm in REALMS {
            kdc.run("kdb5_util", &format!("-r {realm} create -s -P master"))?;
            kdc.run("kadmin.local", &format!("-r {realm} addprinc -pw trust krbtgt/{main}@{partner}"))?;
        }
        let mut command = system::command("krb5kdc");
        kdc.process =
            Some(kdc.configure(&mut command).args(["-n", "-r", main, "-r", partner]).stderr(Stdio::null()).spawn()?);
        wait_for("the KDC", || TcpStream::connect(&tcp).map_err(|error| anyhow::anyhow!("{error}: {}", kdc.log())))?;
        Ok(kdc)
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(self.path("kdc.log")).unwrap_or_default()
    }

    /// Lets a program use this KDC, and its directory for relative paths.
    pub(super) fn configure<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        let config = self.path("krb5.conf");
        command.current_dir(&self.dir).env("KRB5_CONFIG", &config).env("KRB5_KDC_PROFILE", &config);
        command.env("KRB5CCNAME", format!("FILE:{}", self.path("cache")))
    }

    pub(super) fn run(&self, program: &str, arguments: &str) -> Result<()> {
        system::run(self.configure(&mut system::command(program)).args(arguments.split(' ')))
    }

    /// Creates a principal that needs pre-authentication, with its keys in the file `keytab`.
    pub(crate) fn add(&self, name: &str, realm: &str) -> Result<()> {
        self.run("kadmin.local", &format!("-r {realm} addprinc -randkey +requires_preauth {name}@{realm}"))?;
        self.run("kadmin.local", &format!("-r {realm} ktadd -k keytab {name}@{realm}"))
    }

    /// Creates principals that share a key, like the names of an Active Directory account. `keytab` gets only the first.
    pub(super) fn add_account(&self, names: &[&str]) -> Result<()> {
        for name in names {
            self.run(
                "kadmin.local",
                &format!("addprinc -e aes256-sha1:onlyrealm -pw {} +requires_preauth {name}", names[0]),
            )?;
        }
        self.run("kadmin.local", &format!("ktadd -norandkey -k keytab {}", names[0]))
    }

    /// Gives a principal of the first realm a new key of this type, which its session keys then have too.
    pub(super) fn rotate(&self, name: &str, encryption: &str) -> Result<()> {
        self.run("kadmin.local", &format!("setstr {name} session_enctypes {encryption}"))?;
        self.run("kadmin.local", &format!("ktadd -k keytab -e {encryption}:normal {name}"))
    }
}

impl Drop for Kdc {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            _ = (process.kill(), process.wait());
        }
    }
}
