//! A node's environment: time, random numbers, disk, tasks, thread pools and fatal errors.
//!
//! Server code takes all of these from an [`Env`], so that a whole node runs either on real threads or on the single
//! thread of the simulator. Timers are those of `tokio::time`, which the simulator pauses and advances.

mod env;
mod fatal;
mod task;
mod thread_pool;

pub use env::{Env, EnvRng};
pub use fatal::{Fatal, FatalErrors, PanicGuard};
pub use task::{Shutdown, Task, block_on};
pub use thread_pool::ThreadPool;
