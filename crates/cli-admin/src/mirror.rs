//! `milena mirror`. The logic is in `milena_operations::mirror`.

mod allows;
mod alter;
mod create;
mod describe;
mod failback;
mod freeze;
mod options;
mod patterns;
mod promote;
mod rejoin;
mod resync;
mod source;
mod verify;

use std::process::ExitCode;

use anyhow::{Result, anyhow};
use milena_cli::connect;
use milena_cli::failure::{self, Multiple, NotFound};
use milena_cli::output::print_error;
use milena_client::{Admin, Error};
use milena_operations::mirror::MirrorError;

/// The exit code of a timeout.
const TIMED_OUT: u8 = 3;

/// Arguments of `milena mirror`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Box<Command>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Checks a source, and starts to copy its topics and group offsets into this cluster.
    Create(create::Create),
    /// Lists the mirrors with their state and lag.
    #[command(visible_alias = "ls")]
    List,
    /// Shows the topics of a mirror, their lag, and why anything is not copied.
    Describe(describe::Describe),
    /// Changes a mirror. A flag with patterns replaces all earlier ones of its kind, and '' removes them.
    Alter(alter::Alter),
    /// Stops reading from the source. The topics stay read-only.
    Pause(alter::Named),
    /// Continues a paused mirror.
    Resume(alter::Named),
    /// Deletes a mirror whose topics are all promoted. They stay.
    Delete(alter::Named),
    /// Compares the records of both clusters, and exits with 1 if they differ.
    Verify(verify::Verify),
    /// Waits until nothing is missing, ends the copying, and lets the topics take writes.
    Promote(promote::Promote),
    /// Makes existing or halted topics follow the source. Records that differ move to *.cut files.
    Rejoin(rejoin::Rejoin),
    /// Makes topics of this cluster read-only, before their mirror is promoted. Producers wait.
    Freeze(freeze::Freeze),
    /// Makes this cluster the source's standby again: creates the mirror if it is missing, rejoins all topics, and waits for the copy.
    Resync(resync::Resync),
    /// Switches to this cluster without a loss: freezes the topics at the source, promotes them here, and deletes the mirror.
    Failback(failback::Failback),
}

/// Runs the command.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let Arguments { at, command } = arguments;
    at.with_admin(async |admin| command.run(admin, at).await).or_else(|error| explain(error.downcast()?))
}

impl Command {
    async fn run(&self, admin: &Admin, at: &connect::Arguments) -> Result<ExitCode> {
        let output = at.output();
        match self {
            Self::Create(create) => create.run(admin, at).await,
            Self::List => describe::list(admin, output).await,
            Self::Describe(describe) => describe.run(admin, output).await,
            Self::Alter(alter) => alter.run(admin, at).await,
            Self::Pause(named) => named.set_paused(admin, output, true).await,
            Self::Resume(named) => named.set_paused(admin, output, false).await,
            Self::Delete(named) => named.delete(admin, output).await,
            Self::Verify(verify) => verify.run(admin, at).await,
            Self::Promote(promote) => promote.run(admin, output).await,
            Self::Rejoin(rejoin) => rejoin.run(admin, at).await,
            Self::Freeze(freeze) => freeze.run(admin, output).await,
            Self::Resync(resync) => Box::pin(resync.run(admin, at)).await,
            Self::Failback(failback) => Box::pin(failback.run(admin, at)).await,
        }?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Gives an error its exit code and its advice. The usual advice would point to the wrong cluster for the source's errors.
fn explain(error: MirrorError) -> Result<ExitCode> {
    let (code, headline, details) = match error {
        MirrorError::Target(Error::Partition { partition, cause, .. }) => {
            return Err(anyhow!(*cause).context(partition));
        }
        MirrorError::Target(error) => return Err(error.into()),
        MirrorError::NotFound(message) => return Err(NotFound(message).into()),
        MirrorError::Refused(obstacles) => return Err(Multiple(shortened(obstacles)).into()),
        MirrorError::Unsupported => return Err(error.into()),
        MirrorError::TimedOut { outcome, pending } => {
            (TIMED_OUT, format!("--wait has run out; {outcome}"), shortened(pending))
        }
        MirrorError::Source(ref cause) => {
            let cause = if let Error::Partition { cause, .. } = cause { cause } else { cause };
            (
                failure::client_error_code(cause),
                error.to_string(),
                Vec::from_iter(source::advice(cause).map(str::to_owned)),
            )
        }
    };
    let lines = [headline].into_iter().chain(details.iter().map(|detail| format!("  {detail}")));
    print_error(&failure::text(&Multiple(lines.collect()).into()));
    Ok(code.into())
}

fn shortened(mut lines: Vec<String>) -> Vec<String> {
    const MAX_LINES: usize = 20;
    if lines.len() > MAX_LINES {
        let rest = lines.split_off(MAX_LINES);
        lines.push(format!("and {} more", rest.len()));
    }
    lines
}
