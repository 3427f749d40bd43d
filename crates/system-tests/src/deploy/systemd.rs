//! The commands of docs/start/install.md and docs/operate/systemd.md, on machines with Debian 12.

use anyhow::{Result, ensure};
use milena_testkit::system;

use crate::expect_failure;
use crate::packages::Arch;
use crate::sandbox::{Sandbox, archive};

const CONFIG: &str = "/etc/milena/server.properties";
const BROKERS: &str = "machine-1:9092,machine-2:9092,machine-3:9092";

struct Machine<'a> {
    sandbox: &'a Sandbox,
    number: u8,
}

impl<'a> Machine<'a> {
    fn boot(sandbox: &'a Sandbox, number: u8) -> Result<Self> {
        sandbox.run(&format!("machine boot {number} systemd"))?;
        Ok(Self { sandbox, number })
    }

    /// `how` is `shut_down` or `cut`.
    fn reboot(&self, how: &str) -> Result<()> {
        self.sandbox.run(&format!("machine {how} {}", self.number))?;
        Self::boot(self.sandbox, self.number).map(drop)
    }

    /// Runs a script as root in the repository. It ends at the first error.
    fn shell(&self, script: &str) -> Result<String> {
        let mut command = self.sandbox.command(&format!("machine run {} env -C /share/repository", self.number));
        let outcome = system::output(command.args(["bash", "-euxo", "pipefail", "-c", script]));
        if outcome.is_err() {
            self.sandbox.shell(&format!("machine run {0} journalctl >logs/journal-{0}.log", self.number))?;
        }
        outcome
    }

    /// Installs the package, with a listener that the sandbox can reach.
    fn install(&self) -> Result<()> {
        self.shell(&format!("apt install -y ./{}", deb()))?;
        self.edit(&format!("s/localhost:909/machine-{}:909/g", self.number))
    }

    /// Changes the node's settings with a script of sed.
    fn edit(&self, script: &str) -> Result<()> {
        self.shell(&format!("sed -Ei '{script}' {CONFIG}")).map(drop)
    }

    /// systemd allows only five starts in 10 s.
    fn restart(&self) -> Result<String> {
        self.shell("systemctl reset-failed milena; systemctl restart milena")
    }

    /// Checks that the node refuses to start with a change of its settings, and undoes that.
    fn refuses(&self, change: &str, cause: &str) -> Result<()> {
        self.shell(&format!("cp {CONFIG} /root/kept; journalctl --cursor-file /root/cursor"))?;
        self.edit(change)?;
        expect_failure(self.restart(), "failed")?;
        let log = self.shell("systemctl stop milena; journalctl --sync; journalctl --cursor-file /root/cursor")?;
        ensure!(log.contains(cause), "expected `{cause}` after `{change}` in: {log}");
        self.shell(&format!("cat /root/kept >{CONFIG}")).map(drop)
    }
}

fn deb() -> String {
    format!("target/archive/{}", Arch::HOST.deb())
}

/// One node keeps its records from the installation, through an upgrade and wrong settings, to a purge and back.
pub(super) fn package(sandbox: &Sandbox) -> Result<()> {
    let machine = Machine::boot(sandbox, 1)?;
    machine.install()?;
    machine.shell(&format!(
        "dpkg-deb --info {} md5sums | (cd / && md5sum --check --quiet)
        test -f /usr/share/man/man1/milena.1.gz -a -f /usr/share/doc/milena/deploy/alerts.yaml
        bash /usr/share/bash-completion/completions/milena
        grep '^ExecStart=/usr/bin/milena cluster heal ' /lib/systemd/system/milena-heal.service
        test \"$(systemctl is-enabled milena-heal)\" = disabled
        mkdir -m 700 /var/lib/milena/lost+found
        systemctl enable --now milena",
        deb()
    ))?;
    sandbox.connect_to("machine-1:9092")?;

    let count = sandbox.under_load(|| {
        machine.restart()?;
        machine.shell("systemctl kill --signal KILL milena")?;
        sandbox.await_output("machine run 1 systemctl show milena -p NRestarts -p SubState", "1\nSubState=running")?;
        upgrade(&machine)?;
        machine.reboot("shut_down")?;
        sandbox.milena("cluster health --wait 120").map(drop)
    })?;

    check_confinement(&machine)?;
    sandbox.check_load(count)?;

    machine.shell(
        "apt remove -y milena
        test ! -e /usr/bin/milena -a \"$(systemctl is-active milena)\" = inactive
        apt purge -y milena
        test ! -e /etc/milena",
    )?;
    machine.install()?;
    machine.shell("systemctl enable --now milena")?;
    sandbox.check_load(count)
}

/// A new package keeps the settings, and leaves the restart to the operator.
fn upgrade(machine: &Machine<'_>) -> Result<()> {
    machine.shell(&format!(
        "echo num.partitions=2 >>{CONFIG}
        process=$(systemctl show milena -p MainPID)
        dpkg-deb --raw-extract {} /root/next
        sed -i 's/^Version: .*/&+1/' /root/next/DEBIAN/control
        dpkg-deb -Znone --build /root/next /root/next.deb
        dpkg --install /root/next.deb
        grep num.partitions=2 {CONFIG}
        test $(systemctl show milena -p MainPID) = $process",
        deb()
    ))?;
    machine.restart().map(drop)
}

/// The unit allows the manual's audit log, and its limits neither erase data nor puzzle the operator.
fn check_confinement(machine: &Machine<'_>) -> Result<()> {
    machine.refuses("s#^log.dirs=.*#log.dirs=/tmp/kraft-combined-logs#", "PrivateTmp")?;
    machine.refuses("/^log.dirs=/d", "PrivateTmp")?;
    machine.shell("install -d -o milena /data")?;
    machine.refuses("s#^log.dirs=.*#log.dirs=/data#", "ReadWritePaths")?;
    machine.refuses("$a milena.audit.log=/data/audit.log", "ReadWritePaths")?;

    machine.edit("$a milena.audit.log=/var/log/milena/audit.log")?;
    machine.restart()?;
    machine.sandbox.milena("topic create audited")?;
    machine.sandbox.await_output("machine run 1 cat /var/log/milena/audit.log", "audited")
}

/// Three nodes from the package outlive a rolling restart, a reboot and a crash. A fourth machine has the units without it.
pub(super) fn cluster(sandbox: &Sandbox) -> Result<()> {
    let await_health = || sandbox.milena("cluster health --brokers 3 --voters 3 --wait 120").map(drop);
    let machines = [Machine::boot(sandbox, 1)?, Machine::boot(sandbox, 2)?, Machine::boot(sandbox, 3)?];
    for machine in &machines {
        machine.install()?;
        machine.edit(&format!(
            "s/^node.id=.*/node.id={}/; s/^(controller.quorum.bootstrap.servers)=.*/\\1={}/
            s/^#(default|min)/\\1/; /^(offsets|transaction|share)/d",
            machine.number,
            BROKERS.replace("9092", "9093")
        ))?;
        machine.shell("systemctl enable --now --no-block milena")?;
    }
    sandbox.connect_to(BROKERS)?;
    await_health()?;
    let other = install_by_hand(sandbox)?;

    sandbox.under_load(|| {
        for machine in &machines {
            sandbox
                .await_output(&format!("milena doctor -b {BROKERS} --can-stop {}", machine.number), "safe to stop")?;
            machine.restart()?;
            await_health()?;
        }
        machines[1].reboot("shut_down")?;
        await_health()?;
        machines[0].reboot("cut")?;
        await_health()
    })?;

    let results =
        other.shell("systemctl stop milena milena-heal; systemctl show milena milena-heal -p Result -p NRestarts")?;
    ensure!(results.matches("Result=success").count() == 2 && results.matches("NRestarts=0").count() == 2, "{results}");
    Ok(())
}

/// Starts a node of another cluster, and the healing of the first.
fn install_by_hand(sandbox: &Sandbox) -> Result<Machine<'_>> {
    let machine = Machine::boot(sandbox, 4)?;
    machine.shell(&format!(
        "tar -xf {} -C /root --strip-components=1
        install /root/milena /usr/local/bin
        mkdir /etc/milena
        sed 's#/var/lib/milena/data#/var/lib/milena#' deploy/debian/server.properties >{CONFIG}

        useradd --system milena
        install -d -o milena -m 750 /var/lib/milena
        runuser -u milena -- milena storage format --config {CONFIG} --standalone
        install -m 644 deploy/milena.service deploy/milena-heal.service /etc/systemd/system/
        systemctl enable --now milena
        milena cluster health

        install -D -g milena -m 640 /dev/null /etc/milena/heal.properties
        echo bootstrap.servers={BROKERS} >> /etc/milena/heal.properties
        runuser -u milena -- milena cluster heal --command-config /etc/milena/heal.properties
        systemctl enable --now milena-heal",
        archive()
    ))?;
    Ok(machine)
}
