//! Runs a simulation on a fresh thread, so that no thread-local state carries over from another run.

use std::panic;
use std::sync::{Arc, Once};

use milena_io::{Clock, SimClock};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::simulation::{PANICKED, Simulation};
use crate::trace::Trace;

/// The wall clock at the start of every run, in ms since 1970.
const START_MS: i64 = 1_800_000_000_000;

/// Runs `test` in a new simulation, and returns the trace. Logs are printed if `RUST_LOG` enables them.
///
/// # Panics
/// If the test or any task panics, or a node fails.
pub fn run(seed: u64, test: impl FnOnce(&mut Simulation) + Send) -> Trace {
    record_panics();
    let simulate = || {
        let clock = Arc::new(SimClock::new(START_MS));
        let filter = EnvFilter::builder().with_default_directive(LevelFilter::OFF.into()).from_env_lossy();
        let logger = tracing_subscriber::fmt().with_env_filter(filter).with_timer(SimulatedTime(Arc::clone(&clock)));
        let _logging = tracing::subscriber::set_default(logger.with_test_writer().finish());
        let mut simulation = Simulation::new(seed, clock);
        test(&mut simulation);
        simulation.finish()
    };
    std::thread::scope(|scope| scope.spawn(simulate).join()).unwrap_or_else(|panic| panic::resume_unwind(panic))
}

/// tokio and the reactors catch panics, so only a hook sees all of them.
fn record_panics() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            PANICKED.set(true);
            previous(info);
        }));
    });
}

struct SimulatedTime(Arc<SimClock>);

impl FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
        write!(writer, "{:>7} ms", self.0.monotonic().as_millis())
    }
}
