//! Mirrors between simulated clusters. `moves` has the runs under random faults, and `week` those of an operator's
//! routine. The other tests have one case each.

mod application;
mod checks;
mod deposed;
mod faults;
mod groups;
mod halts;
mod history;
mod link;
mod logs;
mod moves;
mod network;
mod observer;
mod operator;
mod producers;
mod rejoin;
mod remote_cuts;
mod restarts;
mod site;
mod topics;
mod way_back;
mod week;

use std::fmt::Debug;
use std::time::Duration;

use milena_sim::{Simulation, run};

use link::Link;
use site::Site;

/// The topic of the tests that need only one.
const TOPIC: &str = "t";
/// Several rounds of copying topics and offsets.
const A_WHILE: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a test with a source of one node and a target of three. There is no topic and no mirror yet.
fn with_link(test: impl FnOnce(&mut Simulation, Link<'_>) + Send) {
    with_sites([1, 3], |sim, [source, target]| test(sim, Link { source, target }));
}

/// Runs a test with clusters of these sizes.
fn with_sites<const N: usize>(sizes: [usize; N], test: impl FnOnce(&mut Simulation, &[Site; N]) + Send) {
    run(crate::fixed_seeds(1).next().unwrap(), |sim| {
        let sites = std::array::from_fn(|index| Site::start(sim, index, sizes[index], ""));
        test(sim, &sites);
    });
}

/// Repeats `read` until its result meets the condition.
#[track_caller]
fn await_value<T: Debug>(
    sim: &mut Simulation,
    mut read: impl FnMut(&mut Simulation) -> T,
    condition: impl Fn(&T) -> bool,
) -> T {
    let deadline = sim.elapsed() + WAIT_TIMEOUT;
    loop {
        let value = read(sim);
        if condition(&value) {
            return value;
        }
        assert!(sim.elapsed() < deadline, "after {WAIT_TIMEOUT:?}, still {value:?}");
        sim.run_for(POLL_INTERVAL);
    }
}
