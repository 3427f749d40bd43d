//! `milena cluster restore`. The segments stay where they are: the new cluster claims a topic and creates it with its old
//! id, and each leader continues from the objects as it does after losing its disk.

mod bucket;
mod configs;
mod execute;
mod extent;
mod plan;
mod reclaim;
mod report;
mod schemas;
mod settings;
mod tail;
mod target;

use std::process::ExitCode;

use anyhow::{Context, Result};
use milena_cli::commands::restore::Arguments;
use milena_cli::connect;
use milena_cli::failure::usage;
use milena_cli::output::{Format, Output};
use milena_remote::settings::Settings;

use self::bucket::Bucket;
use self::plan::Planner;
use self::target::Target;

/// Prints the plan, and applies it on request. The exit code is then 1 if a part of it has failed.
pub fn run(arguments: &Arguments, at: &connect::Arguments) -> Result<ExitCode> {
    let output = if arguments.json { Output::new(Format::Json) } else { at.output() };
    let overrides = arguments.overrides()?;
    if overrides.iter().any(|(key, _)| key == configs::REMOTE_STORAGE_ENABLE) {
        return Err(usage!("--set: a restored topic needs {}=true", configs::REMOTE_STORAGE_ENABLE));
    }
    let store = store_settings(arguments)?;
    let timeout = at.timeout()?;
    at.with_admin(async |admin| {
        let target = Target::read(admin, timeout).await?;
        let bucket = Bucket::read(&store, target.incarnation, timeout).await?;
        let mut plan = match reclaim::plan(arguments, &bucket, &target).await? {
            Some(plan) => plan,
            None => {
                let source = bucket.source(arguments.source.as_deref(), &arguments.topics)?;
                Planner { arguments, overrides: &overrides, bucket: &bucket, source, target: &target }.plan().await?
            }
        };
        report::print_plan(&plan, output);
        let executes = arguments.execute && plan.refusals.is_empty();
        if executes && plan.reclaims() {
            reclaim::execute(&mut plan, &bucket, output).await;
        } else if executes {
            execute::run(&mut plan, &bucket, &target, output).await;
        }
        report::finish(&plan, arguments.execute, executes, output)
    })
}

fn store_settings(arguments: &Arguments) -> Result<Settings> {
    if let Some(url) = &arguments.remote_storage {
        return Settings::from_url(url).map_err(|error| usage!("--remote-storage: {error}"));
    }
    let (_, config) =
        milena_cli::settings::Arguments { config: arguments.config.clone(), ..Default::default() }.load()?;
    Settings::from_config(&config)?.context("--config: the file does not enable tiered storage")
}
