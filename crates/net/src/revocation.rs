//! Closes a connection when its login is revoked. A task of its own waits for that, so that no turn has to check.

use std::rc::Rc;

use milena_security::sasl::Revocation;
use tokio::task::JoinHandle;

/// Ends its task when it is dropped.
pub(crate) struct RevocationWatch {
    pub(crate) revocation: Revocation,
    task: JoinHandle<()>,
}

impl RevocationWatch {
    /// Calls `on_revoked` on the current reactor, if `owner` still exists then.
    pub(crate) fn spawn<T: 'static>(revocation: Revocation, owner: &Rc<T>, on_revoked: fn(&T)) -> Self {
        let signal = revocation.clone();
        let owner = Rc::downgrade(owner);
        let task = tokio::task::spawn_local(async move {
            signal.wait().await;
            if let Some(owner) = owner.upgrade() {
                on_revoked(&owner);
            }
        });
        Self { revocation, task }
    }
}

impl Drop for RevocationWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}
