//! A node's environment: time, random numbers, disk, network, tasks, thread pools and fatal errors.
//!
//! Server code takes all of these from an [`Env`], so that a whole node runs either on real threads or on the single
//! thread of the simulator. Timers are those of `tokio::time`, which the simulator pauses and advances.
//!
//! An unbiased `select!` polls in random order, and `tokio::sync::watch` wakes several waiters in random order. The simulator
//! cannot seed either, so server code uses `biased;`, and `SetOnce` or `Notify` for events that several tasks wait for.

mod env;
mod fatal;
mod network;
mod simulated_pools;
mod task;
mod task_pool;
mod thread_pool;

pub use env::{Env, EnvRng, Resolver};
pub use fatal::{Fatal, FatalErrors, PanicGuard};
pub use network::{Accepting, Network, SimListener, SimStream};
pub use simulated_pools::SimulatedPools;
pub use task::{Shutdown, Task, block_on};
pub use task_pool::TaskPool;
pub use thread_pool::ThreadPool;
