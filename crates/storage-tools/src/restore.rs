//! `milena cluster restore`. The segments stay where they are: the new cluster claims a topic and creates it with its old
//! id, and each leader continues from the objects as it does after losing its disk.

mod applications;
mod bucket;
mod choice;
mod configs;
mod execute;
mod extent;
mod history;
mod left_behind;
mod list;
mod offsets;
mod own;
mod plan;
mod reclaim;
mod report;
mod rights;
mod schemas;
mod settings;
mod tail;
mod target;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use milena_cli::commands::restore::Arguments;
use milena_cli::connect;
use milena_cli::failure::{NotFound, usage};
use milena_cli::output::{Format, Output};
use milena_client::Admin;
use milena_metadata::SCHEMAS_TOPIC;
use milena_remote::layout::SegmentStore;
use milena_remote::settings::Settings;
use milena_runtime::Env;
use serde_json::Value;

use self::bucket::{Bucket, LastCommits};
use self::choice::{Choice, Facts, OthersPlan};
use self::plan::{Plan, Planner};
use self::target::Target;

/// Prints the plan, and applies it on request. The exit code is then 1 if a part of it has failed.
pub fn run(arguments: &Arguments, at: &connect::Arguments) -> Result<ExitCode> {
    let output = if arguments.json { Output::new(Format::Json) } else { at.output() };
    let restore = Restore::new(arguments, Env::real(), at.timeout()?, output)?;
    if arguments.list {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { list::print(&restore.open_store()?, restore.timeout, output).await })?;
        return Ok(ExitCode::SUCCESS);
    }
    at.with_admin(async |admin| report::finish(&restore.run(admin).await?, arguments.execute, output))
}

/// The same with the clock and the store of a simulation. Returns what `--json` prints.
pub async fn run_in(env: Env, arguments: &Arguments, admin: &Admin, timeout: Duration) -> Result<Value> {
    let restore = Restore::new(arguments, env, timeout, Output::new(Format::Json))?;
    Ok(report::value(&restore.run(admin).await?))
}

/// One run of the command.
struct Restore<'a> {
    arguments: &'a Arguments,
    overrides: Vec<(String, String)>,
    settings: Settings,
    env: Env,
    timeout: Duration,
    output: Output,
}

impl<'a> Restore<'a> {
    fn new(arguments: &'a Arguments, env: Env, timeout: Duration, output: Output) -> Result<Self> {
        let overrides = arguments.overrides()?;
        if overrides.iter().any(|(key, _)| key == configs::REMOTE_STORAGE_ENABLE) {
            return Err(usage!("--set: a restored topic needs {}=true", configs::REMOTE_STORAGE_ENABLE));
        }
        Ok(Self { arguments, overrides, settings: store_settings(arguments)?, env, timeout, output })
    }

    fn open_store(&self) -> Result<SegmentStore> {
        let objects = self.env.object_store().cloned().map_or_else(|| self.settings.open(), Ok)?;
        Ok(SegmentStore::new(&self.env, objects, self.settings.layout.clone()))
    }

    async fn run(&self, admin: &Admin) -> Result<Plan> {
        let target = Target::read(admin, self.timeout).await?;
        let bucket = Bucket::read(self.env.clone(), self.open_store()?, target.incarnation, self.timeout).await?;
        let mut plan = self.plan(&bucket, &target).await?;
        applications::plan(&mut plan, self.arguments, &bucket, &target).await?;
        if plan.settings.lacks_authorizer && !self.arguments.allow_no_authorizer {
            let refusal = "the backup has ACLs, but this cluster has no authorizer, so every client could use the restored \
                           topics; set authorizer.class.name, or pass --allow-no-authorizer";
            plan.refusals.insert(refusal.to_owned());
        }
        report::print_plan(&plan, self.output);

        plan.is_executed = self.arguments.execute && plan.refusals.is_empty();
        if plan.is_executed && plan.reclaims() {
            reclaim::execute(&mut plan, &bucket, self.output).await;
        } else if plan.is_executed && plan.is_own {
            own::execute(&mut plan, self.arguments, &bucket, &target).await;
        } else if plan.is_executed {
            execute::run(&mut plan, &bucket, &target, self.output).await;
        }
        Ok(plan)
    }

    async fn plan(&self, bucket: &Bucket, target: &Target<'_>) -> Result<Plan> {
        let arguments = self.arguments;
        if let Some(plan) = reclaim::plan(arguments, bucket, target).await? {
            return Ok(plan);
        }

        if arguments.source.as_deref().is_some_and(|id| own::is_named_as_source(id, bucket)) {
            return own::plan(arguments, bucket, target).await;
        }

        // A restore adds the registry's topic to a backup that lacks it, so that name then chooses no source.
        let has_schemas = bucket.others.values().any(|backup| backup.topics.contains_key(SCHEMAS_TOPIC));
        let topics = Vec::from_iter(arguments.topics.iter().filter(|it| has_schemas || *it != SCHEMAS_TOPIC).cloned());
        let newest = bucket.source(arguments.source.as_deref(), &topics)?;
        let mut source = newest.cloned();
        let mut last_commits = LastCommits::default();
        if let Some(source) = &mut source {
            // The records are always the newest, so the decisions also hold with the offsets of an older backup.
            last_commits = bucket.add_last_commits(source).await?;
            if let Some(number) = arguments.backup.filter(|number| *number != source.number) {
                *source = bucket.older(source, number).await?;
            }
            schemas::add_topic(source, bucket, target).await?;
        } else if arguments.backup.is_some() {
            return own::plan(arguments, bucket, target).await;
        }
        let source = source.as_ref();
        let plan = Planner { arguments, overrides: &self.overrides, bucket, source, target }.plan(last_commits).await;

        let others = match &plan {
            Err(error) if source.is_none() && error.is::<NotFound>() => OthersPlan::NoBackup,
            Ok(plan) if plan.is_idle() => OthersPlan::Idle,
            _ => OthersPlan::Other,
        };
        let facts = Facts {
            is_source_named: arguments.source.is_some(),
            others,
            has_recorded_loss: bucket.own.latest_loss().is_some(),
            has_stale_offsets: bucket.own.has_stale_offsets,
        };
        let own = match facts.choice() {
            Choice::Others => None,
            Choice::Own => own::plan(arguments, bucket, target).await.ok(),
            Choice::OwnUnlessIdle => own::plan(arguments, bucket, target).await.ok().filter(|own| !own.is_idle()),
        };
        own.map_or(plan, Ok)
    }
}

fn store_settings(arguments: &Arguments) -> Result<Settings> {
    if let Some(url) = &arguments.remote_storage {
        return Settings::from_url(url).map_err(|error| usage!("--remote-storage: {error}"));
    }
    let (_, config) =
        milena_cli::settings::Arguments { config: arguments.config.clone(), ..Default::default() }.load()?;
    Settings::from_config(&config)?.context("--config: the file does not enable tiered storage")
}
