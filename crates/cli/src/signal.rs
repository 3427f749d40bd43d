//! Signals that end a command, or request its graceful shutdown.

use std::future::{pending, poll_fn};
use std::io::IsTerminal;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::Poll;
use std::time::{Duration, Instant};
use std::{io, process, thread};

use signal_hook::flag::register_conditional_shutdown;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::watch;

use crate::output::print_error;

/// A repeat of the same signal within this time is ignored, because `timeout` signals the program and then its process
/// group.
const REPEAT_WINDOW: Duration = Duration::from_millis(250);

/// Limit on a clean shutdown, which may wait for a broker that is gone. Docker and systemd send only one signal.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Ctrl-C and SIGTERM.
const SHUTDOWN: [Signal; 2] = [Signal::Interrupt, Signal::Terminate];

/// True until a command listens for signals itself.
static IS_UNHANDLED: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// A shutdown signal and its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// The terminal was closed.
    HangUp = 1,
    /// Ctrl-C.
    Interrupt = 2,
    /// Sent by `kill`, `timeout` and service managers.
    Terminate = 15,
}

impl Signal {
    /// Waits for the first Ctrl-C or SIGTERM since this was first called. The program ends at a second one, and at the
    /// latest five seconds after the first.
    pub fn shutdown_requested() -> impl Future<Output = Self> {
        static FIRST: OnceLock<watch::Receiver<Option<Signal>>> = OnceLock::new();
        let mut first = FIRST.get_or_init(spawn_listener).clone();
        async move {
            let signal = first.wait_for(Option::is_some).await.ok().and_then(|signal| *signal);
            match signal {
                Some(signal) => signal,
                // No handler could be installed, so the signal's default action applies.
                None => pending().await,
            }
        }
    }

    /// The exit code of a Java program killed by this signal: 128 plus the signal number.
    pub fn code(self) -> u8 {
        128 + self as u8
    }

    /// The signal's name, such as `SIGINT`.
    pub fn name(self) -> &'static str {
        match self {
            Self::HangUp => "SIGHUP",
            Self::Interrupt => "SIGINT",
            Self::Terminate => "SIGTERM",
        }
    }
}

/// Has Ctrl-C and SIGTERM end process 1, such as a container's command, as they end any other. The kernel discards a signal
/// for which that process has no handler. [`Signals::listen`] takes over from this.
pub fn end_process_one_by_default() {
    if process::id() == 1 {
        for signal in SHUTDOWN {
            exit_at(signal, signal.code(), Arc::clone(&IS_UNHANDLED));
        }
    }
}

/// Has Ctrl-C and SIGTERM end the program at once with code 0, for a service that has nothing to finish.
pub fn succeed_at_shutdown() {
    for signal in SHUTDOWN {
        exit_at(signal, 0, Arc::new(AtomicBool::new(true)));
    }
    IS_UNHANDLED.store(false, Ordering::SeqCst);
}

/// Exits from the signal's handler while `condition` is true, so it needs no thread and interrupts any wait.
fn exit_at(signal: Signal, code: u8, condition: Arc<AtomicBool>) {
    register_conditional_shutdown(signal as i32, code.into(), condition).expect("these signals can be handled");
}

/// Listens on a separate thread, because the command's thread may be blocked writing to standard output.
fn spawn_listener() -> watch::Receiver<Option<Signal>> {
    let (sender, receiver) = watch::channel(None);
    let Ok(mut signals) = Signals::listen(&SHUTDOWN) else { return receiver };
    thread::spawn(move || {
        let (first, received_at) = (signals.wait(), Instant::now());
        sender.send_replace(Some(first));

        let deadline = received_at + SHUTDOWN_TIMEOUT;
        while let Ok(next) = signals.wait_unless(async { tokio::time::sleep_until(deadline.into()).await }) {
            if next != first || received_at.elapsed() > REPEAT_WINDOW {
                process::exit(next.code().into());
            }
        }

        // Standard error may be blocked too.
        let message =
            format!("error: no clean shutdown after {}; the outcome of the last requests is unknown\n", first.name());
        thread::spawn(move || print_error(&message));
        thread::sleep(REPEAT_WINDOW);
        process::exit(first.code().into());
    });
    receiver
}

/// Whether SIGHUP is ignored. `sigaction` would need `unsafe`, so without `/proc` it guesses: `nohup` redirects
/// standard output away from the terminal.
fn ignores_hang_up() -> bool {
    let Ok(status) = std::fs::read("/proc/self/status") else { return !io::stdout().is_terminal() };
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // Bit 0 is signal 1.
    mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}

/// Installed signal handlers, which replace the default action of terminating the program.
pub struct Signals {
    runtime: Runtime,
    streams: Vec<(Signal, unix::Signal)>,
}

impl Signals {
    /// Installs the handlers; no later signal is missed. An ignored SIGHUP stays ignored, as `nohup` expects. An
    /// ignored SIGINT does not: a shell starts background jobs that way, and scripts stop them with `kill -INT`.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn listen(signals: &[Signal]) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let listen = |&signal: &Signal| {
            let _inside = runtime.enter();
            Ok((signal, unix::signal(SignalKind::from_raw(signal as i32))?))
        };
        let handled = signals.iter().filter(|&&signal| signal != Signal::HangUp || !ignores_hang_up());
        let streams = handled.map(listen).collect::<io::Result<_>>()?;

        // Only now, so that each signal has one of the two handlers.
        IS_UNHANDLED.store(false, Ordering::SeqCst);
        Ok(Self { runtime, streams })
    }

    fn wait(&mut self) -> Signal {
        let Ok(signal) = self.wait_unless(pending::<std::convert::Infallible>());
        signal
    }

    /// Blocks until the next signal arrives.
    ///
    /// # Errors
    /// The output of `failed`, if it completes first.
    pub fn wait_unless<E>(&mut self, failed: impl Future<Output = E>) -> Result<Signal, E> {
        self.block_on(async |next| {
            tokio::select! {
                signal = next => Ok(signal),
                error = failed => Err(error),
            }
        })
    }

    /// Runs `work`, which gets the next signal as a future. A signal that it does not wait for stays pending.
    pub fn block_on<T>(&mut self, work: impl AsyncFnOnce(Pin<&mut dyn Future<Output = Signal>>) -> T) -> T {
        let next = pin!(poll_fn(|cx| {
            let mut streams = self.streams.iter_mut();
            let received = streams.find_map(|(signal, stream)| stream.poll_recv(cx).is_ready().then_some(*signal));
            received.map_or(Poll::Pending, Poll::Ready)
        }));
        self.runtime.block_on(work(next))
    }
}
