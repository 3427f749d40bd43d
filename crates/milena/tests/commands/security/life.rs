//! A secured cluster through the manual's steps, under load. Afterwards, no output and no file that other users can read may
//! have a secret or a record.

use std::cell::RefCell;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use milena_testkit::scrape::get;

use super::machines::{Machines, admin, forms_of};
use super::*;
use crate::nodes::outcome;

const RECORD: &str = "salary-of-carol";
const PASSWORDS: [&str; 4] = ["first-of-shop", "second-of-shop", "later-of-admin", "dynamic-of-broker"];
/// A password in the place of a user's name. Only the audit log has the names that clients claim.
const TYPED_AS_NAME: &str = "third-of-shop";

/// The cluster, and all that its nodes and commands have printed.
struct Life {
    machines: Machines,
    server: Server,
    printed: RefCell<String>,
}

impl Life {
    #[track_caller]
    fn run(&self, line: &str, code: i32) -> String {
        let (actual, printed) = outcome(&self.server, line);
        assert_eq!(actual, code, "{line}: {printed}");
        self.printed.borrow_mut().push_str(&printed);
        printed
    }

    #[track_caller]
    fn as_admin(&self, line: &str) -> String {
        self.run(&format!("{line} {}", admin(&self.machines.dir(1))), 0)
    }

    fn read(&self, id: u16, name: &str) -> String {
        fs::read_to_string(self.machines.dir(id).join(name)).unwrap()
    }

    /// The option of a client that logs in with SCRAM.
    fn login(&self, user: &str, password: &str) -> String {
        let jaas = format!("sasl.jaas.config={{scram}} username={user} password={password};");
        self.machines.files.client(&format!("{user}-{password}"), &(self.read(1, "admin.properties") + &jaas))
    }

    fn add_service(&self, user: &str, password: &str) -> String {
        self.as_admin(&format!("user set {user} --password-file {}", self.machines.files.write("password", password)));
        self.as_admin(&format!("acl add User:{user} read write --topic salaries"));
        let login = self.login(user, password);
        for id in 1..=3 {
            await_output(&at(&self.machines.address(id, 0)), &format!("offsets salaries {login}"), 0, "");
        }
        login
    }

    /// Opens new connections to every node.
    fn write(&self, login: &str) {
        for partition in 0..3 {
            produce(&self.server, &format!("salaries -p {partition} {login}"), &format!("{RECORD}\n"));
        }
    }
}

#[test]
fn a_secured_cluster_leaks_nothing_in_its_whole_life() {
    let machines = Machines::new();
    let life = Life { server: at(&machines.address(1, 0)), machines, printed: RefCell::default() };
    let machines = &life.machines;
    let root = machines.files.0.path();
    let metrics = [(); 3].map(|()| format!("127.0.0.1:{}", ports::free()));
    let start = |id: u16, options: &str| {
        // The user's own directory, which hides nothing.
        fs::create_dir_all(machines.dir(id)).unwrap();
        let line = format!(
            "--secure --node-id {id} --data-dir {id} --listen {} {options} --remote-storage file://{}/store \
             --override milena.metrics.listener={} --override milena.audit.log={id}/audit.log \
             --override remote.log.metadata.manager.listener.name=BROKER",
            machines.address(id, 0),
            root.display(),
            metrics[usize::from(id) - 1],
        );
        Process::spawn_with(root, &line, &[("MILENA_LOG", "debug")]).ready()
    };
    let join = format!("--join {} --join-secret-file 1/ca.key", machines.address(1, 1));
    let mut nodes = vec![start(1, ""), start(2, &join), start(3, &join)];
    machines.wait_until_healthy(3, 3);

    let mut secrets = Vec::from_iter(PASSWORDS.into_iter().chain([RECORD]).map(str::to_owned));
    secrets.extend(forms_of(&machines.secret()));
    secrets.push(life.read(1, "admin.properties").rsplit('"').nth(1).unwrap().to_owned());
    secrets.extend((1..=3).map(|id| life.read(id, "node.pem").lines().nth(2).unwrap().to_owned()));

    life.as_admin("topic create salaries -p 3 -c remote.storage.enable=true");
    life.as_admin(&format!("config set broker 1 listener.name.spare.ssl.key.password={}", PASSWORDS[3]));
    let old_login = life.add_service("shop-1", PASSWORDS[0]);
    let consume =
        |login: &str| Process::of(&mut command(&life.server, &format!("consume salaries --from beginning {login}")));
    let await_records =
        |reader: &Process, count| wait_until("the records", || reader.log().matches(RECORD).count() == count);
    let old_reader = consume(&old_login);
    life.write(&old_login);
    await_records(&old_reader, 3);

    // The service moves to a second user, and its first is deleted.
    let login = life.add_service("shop-2", PASSWORDS[1]);
    let reader = consume(&login);
    life.write(&login);
    await_records(&old_reader, 6);
    life.as_admin("user delete shop-1");
    old_reader.exits(1, "uthentication");
    life.run(&format!("topic list {}", life.login("shop-2", PASSWORDS[0])), 1);
    life.run(&format!("topic list {}", life.login(TYPED_AS_NAME, "shop-2")), 1);
    assert!(life.as_admin("client list --failing").contains("shop-2"));

    secrets.extend(forms_of(&replace_authority(&life, &nodes, &login)));
    await_records(&reader, 15);

    // A node that restarts connects to the others with the new certificates alone.
    life.printed.borrow_mut().push_str(&nodes[2].log());
    nodes.pop().unwrap().stop();
    nodes.push(start(3, &join));
    machines.wait_until_healthy(3, 3);

    for line in ["doctor", "export", "user list", "config describe broker 1", "client list"] {
        life.as_admin(line);
    }
    life.run(&format!("doctor --config {}/server.properties", machines.dir(1).display()), 0);
    let segment = machines.dir(1).join(format!("data/__cluster_metadata-0/{:020}.log", 0));
    let dump = life.run(&format!("kafka-dump-log --cluster-metadata-decoder --files {}", segment.display()), 0);
    assert!(dump.contains("listener.name.spare.ssl.key.password"));
    restore_admin(&life);

    let mut printed = life.printed.take();
    printed.extend(metrics.iter().map(|address| get(address, "/metrics").unwrap().1));
    printed.extend(nodes.iter().map(Process::log));
    assert!(!printed.contains(TYPED_AS_NAME));
    printed.extend((1..=3).map(|id| life.read(id, "audit.log")));
    let mut files = 0;
    for name in ["1", "2", "3", "store", "new-ca"] {
        files += add_readable_files(&root.join(name), &mut printed);
    }
    assert!(files > 30);
    for secret in secrets {
        assert_eq!(printed.lines().find(|line| line.contains(&secret)), None);
    }
}

/// Follows "Replace the CA", with writes over new connections after each step. Returns the new join secret.
fn replace_authority(life: &Life, nodes: &[Process], login: &str) -> String {
    let new = life.machines.files.0.path().join("new-ca");
    life.run(&format!("certificate new-ca {}", new.display()), 0);
    let [certificate, key] = ["ca.crt", "ca.key"].map(|name| fs::read_to_string(new.join(name)).unwrap());

    let on_each_node = |change: &dyn Fn(u16, &Path)| {
        let reloads = |node: &Process| node.log().matches("reloaded the TLS stores listener=").count();
        let before = Vec::from_iter(nodes.iter().map(reloads));
        (1..=3).for_each(|id| change(id, &life.machines.dir(id)));
        wait_until("the reloads", || nodes.iter().zip(&before).all(|(node, before)| reloads(node) >= before + 3));
        life.write(login);
    };
    let replace = |dir: &Path, name: &str, text: &str| {
        let file = tempfile::NamedTempFile::new_in(dir).unwrap();
        fs::write(&file, text).unwrap();
        file.persist(dir.join(name)).unwrap();
    };

    on_each_node(&|id, dir| replace(dir, "ca.crt", &(life.read(id, "ca.crt") + &certificate)));
    on_each_node(&|_, dir| {
        replace(dir, "ca.key", &key);
        life.run(&format!("certificate renew --data-dir {}", dir.display()), 0);
    });
    on_each_node(&|_, dir| replace(dir, "ca.crt", &certificate));
    key
}

/// Follows "Get back in".
fn restore_admin(life: &Life) {
    let dir = life.machines.dir(1);
    life.as_admin("kafka-configs {at} --user admin --alter --delete-config SCRAM-SHA-512");
    await_output(&life.server, &format!("user list {}", admin(&dir)), 1, "invalid credentials");

    let password = life.machines.files.write("password", PASSWORDS[2]);
    let stores = format!("ssl.keystore.location={0}/node.pem\nssl.truststore.location={0}/ca.crt", dir.display());
    let as_node = format!("-b {} {}", life.machines.address(1, 2), life.machines.files.client("node", &stores));
    life.run(&format!("user set admin --password-file {password} {as_node}"), 0);
    await_output(&life.server, &format!("user list {}", life.login("admin", PASSWORDS[2])), 0, "shop-2");
}

/// Appends the text of each file that others may read, whatever its directory allows. Returns the number of all files.
fn add_readable_files(path: &Path, text: &mut String) -> usize {
    // A running node deletes files.
    let Ok(metadata) = fs::metadata(path) else { return 0 };
    if metadata.is_dir() {
        return fs::read_dir(path).into_iter().flatten().flatten().map(|it| add_readable_files(&it.path(), text)).sum();
    }
    if metadata.permissions().mode() & 0o004 != 0 {
        text.push_str(&String::from_utf8_lossy(&fs::read(path).unwrap_or_default()));
    }
    1
}
