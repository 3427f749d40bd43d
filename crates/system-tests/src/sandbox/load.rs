//! A producer that runs through the changes of a deployment, and the check of its records.

use std::fs::File;
use std::io::Write;
use std::process::Stdio;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_testkit::server::process::Process;

use super::Sandbox;

const RECORD_INTERVAL: Duration = Duration::from_millis(10);

impl Sandbox {
    /// Writes to the new topic `load` with acks=all during `changes`, and returns the number of records. No write may fail, and
    /// each record must be there once afterwards.
    pub(crate) fn under_load(&self, changes: impl FnOnce() -> Result<()>) -> Result<usize> {
        self.milena("topic create load -p 6")?;
        let mut command = self.command("milena produce load -k : -X acks=all --command-config client.properties");
        let log = File::create(self.path("logs/producer.log"))?;
        let mut producer = Process::spawn(command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log))?;
        let mut input = producer.child().stdin.take().context("no pipe")?;
        let (running, stop) = mpsc::channel::<()>();
        let writer = std::thread::spawn(move || {
            let numbers =
                (0_usize..).take_while(|_| stop.recv_timeout(RECORD_INTERVAL) == Err(RecvTimeoutError::Timeout));
            numbers.map_while(|number| writeln!(input, "{number}:{number}").ok()).count()
        });

        // So even the first change has acknowledged records to lose.
        self.await_output("milena consume load --from beginning -e --command-config client.properties", "0")?;
        changes()?;

        drop(running);
        let count = writer.join().expect("the writer has panicked");
        ensure!(producer.wait()?.success(), "a write has failed");
        self.check_load(count)?;
        Ok(count)
    }

    /// Checks that the topic has exactly the records of [`under_load`](Self::under_load).
    pub(crate) fn check_load(&self, count: usize) -> Result<()> {
        let records = self.milena("consume load --from beginning -e")?;
        let mut numbers = records.lines().map(str::parse).collect::<Result<Vec<usize>, _>>()?;
        numbers.sort_unstable();
        ensure!(numbers.iter().copied().eq(0..count), "wrote {count} records, read {}", numbers.len());
        Ok(())
    }
}
