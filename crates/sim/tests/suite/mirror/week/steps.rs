//! The operator's steps. Any node may be restarted before or during each of them.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::TopicPartition;
use milena_sim::{ClientHost, Simulation};

use super::{Harm, Stop, Week};
use crate::cluster::operations::await_completion;
use crate::load::pause;
use crate::mirror::link::Link;
use crate::mirror::operator::Command;
use crate::mirror::site::Site;
use crate::topology::Node;
use crate::workload::client;

const MAX_ISR_RETURN: Duration = Duration::from_secs(30);

impl<'a> Week<'a> {
    /// Runs a command on the standby. It must succeed.
    pub(super) fn command(&mut self, command: Command) -> Result<(), Stop> {
        self.command_on(self.link(), command)
    }

    pub(super) fn command_on(&mut self, link: Link<'_>, command: Command) -> Result<(), Stop> {
        let outcome = self.step(|sim| link.spawn(sim, command))?;
        outcome.map_err(|error| self.stop(Harm::FailedCommand, &format!("{command:?}: {error}")))
    }

    /// Returns the outcome of an operation. If it fails during a restart, it is run again, as the manual allows.
    pub(super) fn step<T>(
        &mut self,
        spawn: impl Fn(&mut Simulation) -> ClientHost<Result<T, String>>,
    ) -> Result<Result<T, String>, Stop> {
        if self.absent.is_none() && self.chance(self.restart_percent) {
            if self.chance(30) {
                self.restart_any_node()?;
            } else {
                let host = spawn(self.sim);
                let max_ms = self.sim.pick(&[30, 150, 1500]);
                pause(self.sim, max_ms);
                self.restart_any_node()?;
                match self.sim.join(host) {
                    Ok(output) => return Ok(Ok(output)),
                    Err(error) => self.sim.record(format_args!("the command is interrupted: {error}")),
                }
            }
        }

        let host = spawn(self.sim);
        Ok(self.sim.join(host))
    }

    /// Any node that runs. The standby's have more to remember, so they are chosen more often.
    pub(super) fn any_node(&mut self) -> (&'a Site, Node) {
        let is_lost = self.active.site.nodes.iter().all(|node| self.sim.is_down(node));
        let site = if is_lost || self.chance(65) { self.standby.site } else { self.active.site };
        (site, self.sim.pick(site.nodes))
    }

    pub(super) fn restart_any_node(&mut self) -> Result<(), Stop> {
        let (site, node) = self.any_node();
        self.restart(site, node)
    }

    pub(super) fn restart(&mut self, site: &Site, node: Node) -> Result<(), Stop> {
        self.sim.stop_node(node);
        self.sim.start_node(node);
        self.await_full_isr(site)
    }

    /// Runs `steps` while a node is stopped.
    pub(super) fn without(
        &mut self,
        site: &Site,
        node: Node,
        steps: impl FnOnce(&mut Self) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        self.sim.stop_node(node);
        self.absent = Some(node);
        steps(self)?;

        self.absent = None;
        self.sim.start_node(node);
        self.await_full_isr(site)
    }

    pub(super) fn reassign(&mut self, site: &Site, topics: &[&str], replicas: &[i32]) -> Result<(), Stop> {
        self.sim.record(format_args!("reassign {topics:?} to {replicas:?} on {}", site.domain));
        let targets = topics.iter().map(|topic| (TopicPartition::new(*topic, 0), Some(replicas.to_vec())));
        let targets = BTreeMap::from_iter(targets);
        let host = site.spawn(self.sim, async move |clients| {
            let admin = client(&clients).admin();
            for (_, outcome) in admin.alter_reassignments(&targets, true).await.unwrap() {
                outcome.unwrap();
            }
            await_completion(&admin).await;
        });

        if !self.sim.run_at_most(MAX_ISR_RETURN, |_| host.has_finished()) {
            return Err(self.stop(Harm::ReplicaNotBack, &format!("a reassignment on {} does not end", site.domain)));
        }
        self.await_full_isr(site)
    }

    pub(super) fn await_full_isr(&mut self, site: &Site) -> Result<(), Stop> {
        for node in site.nodes {
            self.sim.await_running(node);
        }

        site.watcher.set_resting(false);
        let outcome = site.watcher.try_await_full_isr(self.sim, MAX_ISR_RETURN);
        site.watcher.set_resting(true);
        outcome.map(drop).map_err(|error| self.stop(Harm::ReplicaNotBack, &error))
    }
}
