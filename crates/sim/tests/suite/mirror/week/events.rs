//! The event of a day.

use milena_client::admin::{ConfigChange, ConfigResource};
use milena_config::mirror::key;
use milena_sim::{LinkFault, Simulation};

use super::application::LEDGER;
use super::{Harm, Role, SECOND, Stop, Week};
use crate::cluster::cleanup::COMPACTED;
use crate::load::pause;
use crate::mirror::operator::Command;

pub(super) struct Event {
    pub(super) name: &'static str,
    /// Its share of the days.
    weight: usize,
    pub(super) run: fn(&mut Week<'_>) -> Result<(), Stop>,
}

/// It takes over a minute, so only the few weeks with a short retention of offsets have it.
pub(super) const HANGING_TRANSACTION: Event =
    Event { name: "a hanging transaction", weight: 0, run: hanging_transaction };

pub(super) const ALL: &[Event] = &[
    Event { name: "a pause of the mirror", weight: 3, run: paused_mirror },
    Event { name: "a cut link", weight: 2, run: cut_link },
    Event { name: "a stopped node", weight: 4, run: stopped_node },
    Event { name: "new replicas", weight: 2, run: new_replicas },
    Event { name: "a config change on the copy", weight: 1, run: config_change_on_copy },
    Event { name: "an unclean election", weight: 2, run: |week| week.elect_unclean_leader() },
    Event { name: "a drill", weight: 3, run: |week| week.drill() },
    Event { name: "a failover", weight: 4, run: |week| week.fail_over() },
    Event { name: "a planned switch", weight: 3, run: |week| week.switch_over() },
    Event { name: "two failovers, each with its way back", weight: 1, run: there_and_back_twice },
];

pub(super) fn choose(sim: &mut Simulation) -> &'static Event {
    sim.pick(&Vec::from_iter(ALL.iter().flat_map(|event| std::iter::repeat_n(event, event.weight))))
}

impl Week<'_> {
    /// Often long enough for segments to roll, and for retention, compaction and tiering to remove them.
    pub(super) fn work_for_a_while(&mut self) {
        self.work(Role::Active);
        for _ in 0..self.sim.pick(&[0, 1, 2, 3]) {
            self.sim.run_for(3 * SECOND);
            self.write(Role::Active);
        }
        self.move_group(Role::Active);
    }

    /// The work while the standby copies nothing.
    fn work_alone(&mut self) {
        if self.chance(40) {
            self.lengthen_retention();
        }
        if self.chance(50) {
            self.end_transaction();
        }
        self.work_for_a_while();
    }
}

fn paused_mirror(week: &mut Week<'_>) -> Result<(), Stop> {
    week.command(Command::Set(key::PAUSED, "true"))?;
    week.work_alone();
    week.command(Command::Set(key::PAUSED, "false"))
}

fn cut_link(week: &mut Week<'_>) -> Result<(), Stop> {
    let fault = week.sim.pick(&[LinkFault::Reject, LinkFault::Hold]);
    week.link().disturb(week.sim, fault);
    week.work_alone();
    if week.chance(30) {
        week.restart_any_node()?;
    }
    week.sim.repair_links();
    Ok(())
}

fn stopped_node(week: &mut Week<'_>) -> Result<(), Stop> {
    let source = week.active.site;
    let target = week.standby.site;
    if source.nodes.len() > 1 && week.chance(50) {
        // The mirror's settings have only this broker's address.
        return week.without(source, source.nodes[0], |week| {
            let node = week.sim.pick(target.nodes);
            week.restart(target, node)?;
            week.work(Role::Active);
            week.end_transaction();
            week.check_evening()
        });
    }

    let (site, node) = week.any_node();
    week.without(site, node, |week| {
        if source.nodes == [node] {
            pause(week.sim, 3000);
        } else {
            week.work_alone();
        }
        Ok(())
    })
}

/// Removes a replica of two topics, and adds it again as the preferred leader. A single node is restarted instead.
fn new_replicas(week: &mut Week<'_>) -> Result<(), Stop> {
    let Some(site) = [week.standby.site, week.active.site].into_iter().find(|site| site.nodes.len() > 1) else {
        return week.restart_any_node();
    };
    week.work_for_a_while();

    let mut replicas = vec![1, 2, 3];
    replicas.rotate_left(week.sim.random_below(3) as usize);
    week.reassign(site, &[LEDGER, COMPACTED], &replicas[1..])?;
    week.reassign(site, &[LEDGER, COMPACTED], &replicas)
}

/// The change must be refused, or last.
fn config_change_on_copy(week: &mut Week<'_>) -> Result<(), Stop> {
    const KEY: &str = "max.message.bytes";
    const VALUE: &str = "2000000";
    let site = week.standby.site;
    let changes = vec![(ConfigResource::topic(LEDGER), vec![ConfigChange::Set(KEY.into(), VALUE.into())])];
    let outcome = site.admin(week.sim, async |admin| admin.alter_configs(changes, false).await).unwrap().remove(0).1;

    if outcome.is_ok() {
        week.sim.run_for(3 * SECOND);
        let value = site.config(week.sim, LEDGER, KEY);
        if value != VALUE {
            week.report(Harm::UndoneConfig, &format!("{KEY} is {value} again"));
        }
    }
    Ok(())
}

fn there_and_back_twice(week: &mut Week<'_>) -> Result<(), Stop> {
    for _ in 0..2 {
        week.fail_over()?;
        week.check_evening()?;
        week.switch_over()?;
        week.check_evening()?;
        week.begin_day();
    }
    Ok(())
}

/// The mirror commits no new offset for longer than `offsets.retention.minutes`, and then the source fails.
fn hanging_transaction(week: &mut Week<'_>) -> Result<(), Stop> {
    week.begin_transaction();
    for _ in 0..3 {
        week.sim.run_for(22 * SECOND);
        week.renew_offsets();
    }
    week.fail_over()
}
