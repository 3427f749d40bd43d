//! The halts that a week may cause, and their remedy: a missed tombstone or marker, and an unclean election.

use milena_config::mirror::key;
use milena_operations::mirror::{Report, TopicReport};
use milena_sim::LinkFault;

use super::application::LEDGER;
use super::{Harm, Role, SECOND, Stop, Week, snapshot};
use crate::cluster::cleanup::COMPACTED;
use crate::mirror::operator::Command;

/// Bytes per second. A fetch of 1 MiB then follows the previous one within `delete.retention.ms`.
const SLOW_RATE: &str = "300000";
const FAST_RATE: &str = "1000000000";
/// Their copy takes longer than the source keeps a marker.
const LARGE_ROWS: usize = 45;
const LARGE_ROW_BYTES: usize = 100_000;

impl Week<'_> {
    /// `describe --wait`, and the rejoins that its output asks for.
    pub(super) fn await_complete(&mut self) -> Result<(), Stop> {
        let link = self.link();
        if let Err(error) = self.step(|sim| link.spawn(sim, Command::AwaitComplete))? {
            self.check_halts(&error)?;
            self.rejoin()?;
            self.command(Command::AwaitComplete)?;
        }

        self.copy_missing_history().map(drop)
    }

    /// A topic may have deleted records while it was writable that the source retains. Returns whether the report says so.
    pub(super) fn copy_missing_history(&mut self) -> Result<bool, Stop> {
        let host = self.link().spawn_with(self.sim, async |[target, _], _| Ok(Report::read(target).await?));
        let report = self.sim.join(host).unwrap();
        let Some(text) = report.topics.values().find_map(TopicReport::missing_history) else { return Ok(false) };

        self.sim.record(format_args!("{text}"));
        self.rejoin()?;
        self.command(Command::AwaitComplete)?;
        Ok(true)
    }

    /// Only a halt that the manual announces may keep a copy from becoming complete.
    fn check_halts(&mut self, error: &str) -> Result<(), Stop> {
        let halts = self.link().halts(self.sim);
        self.sim.record(format_args!("halted: {halts:?}"));
        if halts.is_empty() {
            return Err(self.stop(Harm::FailedCommand, &format!("the copy does not become complete: {error}")));
        }
        halts.iter().find(|halt| !self.is_announced(halt)).map_or(Ok(()), |halt| Err(self.stop(Harm::Halt, halt)))
    }

    /// Whether the manual announces a halt. The text has its partition and its reason.
    pub(super) fn is_announced(&self, halt: &str) -> bool {
        let names = |topic: &str| halt.contains(&format!("{topic}-0"));
        let may_miss_marker = self.application.drops_tombstones_soon && names(COMPACTED) && halt.contains("marker");
        may_miss_marker || self.diverged.is_some_and(names)
    }

    /// The first copy gets the records of a transaction, and the source drops its abort marker meanwhile.
    pub(super) fn begin_with_slow_copy(&mut self) -> Result<(), Stop> {
        self.create_mirror()?;
        self.command(Command::Set(key::THROTTLE, SLOW_RATE))?;
        self.command(Command::Set(key::PAUSED, "true"))?;
        self.start_application();
        self.compact_eagerly();
        self.begin_transaction();
        self.write_large_rows(LARGE_ROWS, LARGE_ROW_BYTES);
        self.command(Command::Set(key::PAUSED, "false"))?;
        self.sim.run_for(SECOND);

        self.end_transaction_with(false);
        self.run_transaction(Role::Active);
        self.write_each_second(COMPACTED, 9);
        let site = self.standby.site;
        let node = self.sim.pick(site.nodes);
        self.restart(site, node)?;
        self.command(Command::Set(key::THROTTLE, FAST_RATE))
    }

    /// The source loses copied records, and gives their offsets to others. A single node is restarted instead.
    pub(super) fn elect_unclean_leader(&mut self) -> Result<(), Stop> {
        let source = self.active.site;
        let &[leader, follower, _] = source.nodes else { return self.restart_any_node() };
        let name = self.sim.pick(&[LEDGER, COMPACTED, COMPACTED]);
        self.end_transaction();
        self.set_config(Role::Active, name, "min.insync.replicas", "1");
        self.set_config(Role::Active, name, "unclean.leader.election.enable", "true");
        self.reassign(source, &[name], &[1, 2])?;

        let replicated = self.active.topics[name].clone();
        self.sim.stop_node(follower);
        self.absent = Some(follower);
        self.overwrite(name);
        self.await_complete()?;
        let copy = snapshot::read(self.sim, self.standby.site);
        self.keep_copy(name, &copy[name]);

        self.link().disturb(self.sim, LinkFault::Reject);
        self.sim.stop_node(leader);
        self.sim.start_node(follower);
        self.sim.await_running(follower);
        self.active.topics.insert(name, replicated);
        self.diverged = Some(name);
        self.has_unclean_election = true;
        self.overwrite(name);
        self.sim.start_node(leader);
        self.absent = None;
        self.await_full_isr(source)?;

        self.set_config(Role::Active, name, "unclean.leader.election.enable", "false");
        self.reassign(source, &[name], &[1, 2, 3])?;
        self.expect_halt(name)
    }

    /// Compaction and tiering remove the records that would show the divergence, and then the link returns.
    fn expect_halt(&mut self, name: &'static str) -> Result<(), Stop> {
        self.compact_eagerly();
        let seconds = self.sim.pick(&[0, 5]);
        self.write_each_second(name, seconds);
        self.sim.repair_links();

        let link = self.link();
        match self.step(|sim| link.spawn(sim, Command::AwaitComplete))? {
            // "Complete as of" leaves out the halted partitions.
            Ok(()) if link.halts(self.sim).is_empty() => Err(self.stop(Harm::MissedHalt, name)),
            _ => Ok(()),
        }
    }

    fn compact_eagerly(&mut self) {
        self.set_config(Role::Active, COMPACTED, "segment.ms", "500");
        self.set_config(Role::Active, COMPACTED, "min.cleanable.dirty.ratio", "0");
    }

    fn write_each_second(&mut self, name: &'static str, seconds: usize) {
        for _ in 0..seconds {
            self.sim.run_for(SECOND);
            self.overwrite(name);
        }
    }
}
