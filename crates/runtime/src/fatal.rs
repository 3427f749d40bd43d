//! Errors that stop a node. The next start recovers.

use std::borrow::Cow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SetOnce;

/// An error that stops the node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The directory with the metadata log has failed.
    #[error("the metadata log's directory {} has failed, the broker is stopping", dir.display())]
    Metadata {
        /// The directory's path.
        dir: PathBuf,
    },
    /// No log directory is left.
    #[error("all log directories have failed, {} the last, the broker is stopping", last.display())]
    All {
        /// The directory that failed last.
        last: PathBuf,
    },
    /// A directory failure could not be reported to the controller in time, so its partitions still appear to be served
    /// here.
    #[error("a log directory failure was not reported to the controller within {} ms, the broker is stopping", timeout.as_millis())]
    LogDirFailureTimeout {
        /// `log.dir.failure.timeout.ms`.
        timeout: Duration,
    },
    /// The node cannot follow the metadata quorum.
    #[error("{reason}; the node is stopping")]
    Quorum {
        /// The cause.
        reason: String,
    },
    /// An essential thread has panicked.
    #[error("the thread {thread} has panicked, the broker is stopping; the next start recovers")]
    Panic {
        /// The thread's name.
        thread: Cow<'static, str>,
    },
}

/// Holds a node's first fatal error. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct FatalErrors(Arc<SetOnce<Fatal>>);

impl FatalErrors {
    /// Reports a fatal error. Only the first one is kept.
    pub fn report(&self, fatal: Fatal) {
        let _ = self.0.set(fatal);
    }

    /// # Errors
    /// The fatal error, if one was reported.
    pub fn check(&self) -> Result<(), Fatal> {
        self.0.get().cloned().map_or(Ok(()), Err)
    }

    /// Waits for a fatal error, which may never occur.
    pub fn wait(&self) -> impl Future<Output = Fatal> + use<> {
        let reported = Arc::clone(&self.0);
        async move { reported.wait().await.clone() }
    }

    /// Makes a panic on `thread` fatal for as long as the guard lives.
    pub fn guard(&self, thread: impl Into<Cow<'static, str>>) -> PanicGuard {
        PanicGuard { fatal: self.clone(), thread: thread.into() }
    }
}

/// Reports a fatal error if it is dropped during a panic.
pub struct PanicGuard {
    fatal: FatalErrors,
    thread: Cow<'static, str>,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(thread = %self.thread, "an essential thread has panicked");
            self.fatal.report(Fatal::Panic { thread: std::mem::take(&mut self.thread) });
        }
    }
}
