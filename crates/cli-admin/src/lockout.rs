//! The flag that confirms a change which would lock its user, or all administrators, out.

use anyhow::{Context, Result, bail};
use milena_client::Admin;
use milena_operations::lockout::AccessChange;

/// The flag of the commands that change users or ACLs.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Confirms a change that removes your own login, your permission to change ACLs, or the last administrator.
    #[arg(long)]
    allow_lockout: bool,
}

impl Arguments {
    /// The message for a change that needs the flag and lacks it.
    pub(crate) async fn objection(&self, admin: &Admin, change: &AccessChange) -> Result<Option<String>> {
        if self.allow_lockout {
            return Ok(None);
        }
        let lockout = change.lockout(admin).await.context("reading the administrators, which --allow-lockout skips")?;
        Ok(lockout.map(|lockout| format!("{lockout}; to confirm that, pass --allow-lockout")))
    }

    /// Fails for such a change.
    pub(crate) async fn check(&self, admin: &Admin, change: &AccessChange) -> Result<()> {
        match self.objection(admin, change).await? {
            Some(objection) => bail!("nothing was changed: {objection}"),
            None => Ok(()),
        }
    }
}
