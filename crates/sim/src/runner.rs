//! Runs a simulation on a fresh thread, so that no thread-local state carries over from another run.

use std::panic;
use std::rc::Rc;
use std::sync::{Once, OnceLock};

use tokio::runtime::Builder;
use tokio::time::Instant;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::fmt::writer::{MakeWriterExt, TestWriter};
use tracing_subscriber::layer::{Layer, SubscriberExt};

use crate::cleanings::{self, Cleanings};
use crate::simulation::{PANIC, Simulation};
use crate::trace::Trace;
use crate::warnings::Warnings;

/// Runs `test` in a new simulation. Logs are printed if `RUST_LOG` enables them, and the faults if the run fails.
///
/// # Panics
/// If the test or any task panics, or a node fails.
pub fn run(seed: u64, test: impl FnOnce(&mut Simulation) + Send) {
    run_on_thread(seed, false, Box::new(test));
}

/// As [`run`], and returns a trace of every network write and disk operation.
pub fn run_traced(seed: u64, test: impl FnOnce(&mut Simulation) + Send) -> Trace {
    run_on_thread(seed, true, Box::new(test))
}

/// The test is boxed, or each one would compile the runtime, the thread and the logger again.
fn run_on_thread(seed: u64, traces_io: bool, test: Box<dyn FnOnce(&mut Simulation) + Send + '_>) -> Trace {
    record_panics();
    let trace = OnceLock::new();
    let simulate = || {
        // A task that never yields would stop the simulated clock, and with it every timeout.
        milena_testkit::wait::arm_watchdog();

        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = Rc::new(runtime.expect("only the I/O driver can fail to start"));
        let _context = runtime.enter();
        let filter = EnvFilter::builder().with_default_directive(LevelFilter::OFF.into()).from_env_lossy();
        // Every task logs an error when a failed check drops it.
        let writer = TestWriter::new().with_filter(|_| !std::thread::panicking());
        let logger = tracing_subscriber::fmt::layer().with_timer(SimulatedTime(Instant::now())).with_writer(writer);
        let cleanings = Cleanings.with_filter(Targets::new().with_target(cleanings::TARGET, LevelFilter::INFO));
        let warnings = Warnings.with_filter(LevelFilter::WARN);
        let subscriber = tracing_subscriber::registry().with(logger.with_filter(filter)).with(cleanings).with(warnings);
        let _logging = tracing::subscriber::set_default(subscriber);
        let trace = trace.get_or_init(|| Trace::new(Instant::now(), traces_io));
        let mut simulation = Simulation::new(seed, Rc::clone(&runtime), trace.clone());
        test(&mut simulation);
        simulation.finish()
    };

    let name = format!("{} with seed {seed}", std::thread::current().name().unwrap_or("of the simulator"));
    let thread = std::thread::Builder::new().name(name);
    std::thread::scope(|scope| thread.spawn_scoped(scope, simulate).expect("a thread can start").join()).unwrap_or_else(
        |panic| {
            if let Some(faults) = trace.get().filter(|_| !traces_io) {
                println!("{}", faults.text());
            }
            println!("MILENA_SEED={seed} repeats this failure");
            panic::resume_unwind(panic)
        },
    )
}

/// tokio and the reactors catch panics, so only a hook sees all of them.
fn record_panics() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            PANIC.with_borrow_mut(|first| {
                first.get_or_insert_with(|| info.payload_as_str().unwrap_or_default().to_owned());
            });
            previous(info);
        }));
    });
}

struct SimulatedTime(Instant);

impl FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
        write!(writer, "{:>7} ms", self.0.elapsed().as_millis())
    }
}
