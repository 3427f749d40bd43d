//! `milena topic copy`, `dump` and `load`.

mod schemas;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow};
use indicatif::HumanCount;
use milena_cli::connect::{self, Connection, Properties};
use milena_cli::failure::{self, usage};
use milena_cli::input::text;
use milena_cli::output::{Output, Progress, print_error, warn};
use milena_cli::signal::Signal;
use milena_cli::{commands, registry};
use milena_client::admin::NewTopic;
use milena_client::{Admin, Target};
use milena_operations::copy::{
    self, CHECKPOINT_BYTES, CopyError, Job, Partitioner, Sample, Selection, Source, Transfer,
};
use milena_operations::position::Position;
use serde_json::json;

use self::schemas::{Catalog, Parts, Registrar};

const MAX_EXCEPT_BYTES: usize = 256 << 20;
const CONTINUE: &str = "run the same command to continue\n";

#[derive(clap::Args)]
#[group(skip)]
struct ReadFlags {
    /// Starts at this position in each partition: an offset, a time or an age such as 1h [default: beginning]
    #[arg(long, value_name = "WHERE")]
    from: Option<String>,
    /// Stops before this position, which has the forms of --from [default: end]
    #[arg(long, value_name = "WHERE")]
    until: Option<String>,
    /// Leaves out the records in this file, which has lines of TOPIC:PARTITION:OFFSET.
    #[arg(long, value_name = "FILE")]
    except: Option<PathBuf>,
    /// The parts that have schema ids: key, value, key,value or none [default: those with a subject]
    #[arg(long, value_name = "PARTS")]
    schemas: Option<Parts>,
}

#[derive(clap::Args)]
#[group(skip)]
struct WriteFlags {
    /// Partitions of the new topic [default: the source's]
    #[arg(long, short, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Replicas per partition [default: the source's, up to the number of brokers]
    #[arg(long, short)]
    replication_factor: Option<i16>,
    /// A topic config in place of the source's, such as retention.ms=7d; can be repeated.
    #[arg(long, short, value_name = "NAME=VALUE")]
    config: Vec<String>,
    /// The producers' hash of keys: murmur2 (Java), crc32 (librdkafka) or fnv1a (Sarama) [default: the one that fits]
    #[arg(long, value_name = "NAME")]
    partitioner: Option<Partitioner>,
    /// A stopped consumer group that continues in the new topic; can be repeated.
    #[arg(long, short)]
    group: Vec<String>,
    /// Checks the copy without changing anything.
    #[arg(long)]
    dry_run: bool,
}

#[derive(clap::Args)]
pub(super) struct CopyTopic {
    /// The topic that is read.
    topic: String,
    /// The topic that is written. It is created if needed.
    target: String,
    /// The profile of the target's cluster [default: the same cluster]
    #[arg(long, value_name = "NAME")]
    to_profile: Option<String>,
    #[command(flatten)]
    read: ReadFlags,
    #[command(flatten)]
    write: WriteFlags,
}

#[derive(clap::Args)]
pub(super) struct Dump {
    /// The topic that is read.
    topic: String,
    /// The new file.
    file: PathBuf,
    #[command(flatten)]
    read: ReadFlags,
    /// A stopped consumer group whose offsets the dump keeps; can be repeated.
    #[arg(long, short)]
    group: Vec<String>,
}

#[derive(clap::Args)]
pub(super) struct Load {
    /// A file of `milena topic dump`.
    file: PathBuf,
    /// The topic that is written. It is created if needed [default: the name in the dump]
    topic: Option<String>,
    #[command(flatten)]
    write: WriteFlags,
}

impl CopyTopic {
    pub(super) async fn run(&self, admin: &Admin, at: &connect::Arguments) -> Result<ExitCode> {
        let selection = self.read.selection(&self.topic, &self.write.group)?;
        let job = self.write.job(&self.target)?;
        let from = at.connection(Properties::new())?;
        let other = self.to_profile.as_deref().map(|name| at.other_connection(name)).transpose()?;
        let to = other.as_ref().unwrap_or(&from);

        run_resumable(async {
            let mut source = Source::topic(admin, &self.topic, selection).await?;
            let sample = source.sample().await?;
            let catalog = self.read.catalog(&from, &mut source, &sample)?;

            let client = to.builder().build()?;
            client.connection(Target::Any).await.context("the target's cluster")?;
            let target = Destination { connection: to, admin: client.admin(), job, dry_run: self.write.dry_run };
            target.write(&source, &sample, catalog, at.output()).await
        })
        .await
    }
}

impl Dump {
    pub(super) async fn run(&self, admin: &Admin, at: &connect::Arguments) -> Result<ExitCode> {
        let selection = self.read.selection(&self.topic, &self.group)?;
        let connection = at.connection(Properties::new())?;

        run_resumable(async {
            let mut source = Source::topic(admin, &self.topic, selection).await?;
            let sample = source.sample().await?;
            let mut catalog = self.read.catalog(&connection, &mut source, &sample)?;

            let mut progress = Progress::new(source.origin.offsets(), "offsets");
            let dumped = copy::dump(
                &source,
                &self.file,
                catalog.to_json(),
                &mut |part, id| Ok(catalog.find(part, id).map(|_| catalog.to_json())?),
                &mut |more| progress.add(more),
            )
            .await?;
            progress.end();

            let output = at.output();
            let partitions = source.origin.partitions();
            output.note(&format!(
                "{}, {}, {} written to {}",
                counted(dumped.records, "record"),
                counted(partitions as u64, "partition"),
                counted(dumped.schemas as u64, "schema"),
                self.file.display()
            ));
            if dumped.remaining > 0 {
                warn(&format!("topic {} has {} after those dumped", self.topic, counted(dumped.remaining, "offset")));
            }
            if !output.is_table() {
                output
                    .value(&json!({ "records": dumped.records, "partitions": partitions, "schemas": dumped.schemas }));
            }
            Ok(())
        })
        .await
    }
}

impl Load {
    pub(super) async fn run(&self, admin: &Admin, at: &connect::Arguments) -> Result<ExitCode> {
        let connection = at.connection(Properties::new())?;
        let mut progress = Progress::new(self.file.metadata().map_or(0, |it| it.len()), "bytes checked");
        let source = Source::dump(&self.file, &mut |more| progress.add(more))?;
        progress.end();

        let catalog = Catalog::of_dump(&source)?;
        let job = self.write.job(self.topic.as_ref().unwrap_or(&source.origin.topic))?;
        run_resumable(async {
            let target =
                Destination { connection: &connection, admin: admin.clone(), job, dry_run: self.write.dry_run };
            target.write(&source, &source.sample().await?, catalog, at.output()).await
        })
        .await
    }
}

/// Runs `work` until a signal, and says if the same command continues it.
async fn run_resumable(work: impl Future<Output = Result<()>>) -> Result<ExitCode> {
    let outcome = tokio::select! {
        biased;
        signal = Signal::shutdown_requested() => {
            print_error(CONTINUE);
            return Ok(signal.code().into());
        }
        outcome = Box::pin(work) => outcome,
    };
    // A client retries for a missing topic, but here that is usually a typo.
    let can_continue =
        |error: &anyhow::Error| error.downcast_ref().is_some_and(CopyError::is_transient) && failure::code(error) != 4;
    match outcome {
        Err(error) if can_continue(&error) => {
            print_error(&(failure::text(&error) + CONTINUE));
            Ok(failure::code(&error).into())
        }
        outcome => outcome.map(|()| ExitCode::SUCCESS),
    }
}

/// The search for a registry has a runtime of its own, so it needs another thread.
fn find_registry(connection: &Connection) -> Result<milena_schema::RegistryClient> {
    let found = std::thread::scope(|scope| scope.spawn(|| registry::client(connection)).join());
    found.map_err(|_| anyhow!("the search for the schema registry has failed"))?
}

fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", HumanCount(count), if count == 1 { "" } else { "s" })
}

impl ReadFlags {
    fn selection(&self, topic: &str, groups: &[String]) -> Result<Selection> {
        let parse = |flag, text: &Option<String>| {
            text.as_deref().map(str::parse::<Position>).transpose().map_err(|error| usage!("{flag} {error}"))
        };
        let except = self.except.as_deref().map(|path| read_except(path, topic).context("--except"));
        Ok(Selection {
            from: parse("--from", &self.from)?,
            until: parse("--until", &self.until)?,
            text: [&self.from, &self.until].map(|text| text.as_deref().unwrap_or_default()).join(".."),
            except: except.transpose()?.unwrap_or_default(),
            groups: groups.to_vec(),
        })
    }

    /// Loads the topic's schemas, and tells the source which parts have ids.
    fn catalog(&self, connection: &Connection, source: &mut Source, sample: &Sample) -> Result<Catalog> {
        let catalog =
            Catalog::of_topic(|| find_registry(connection), &source.origin.topic, self.schemas.as_ref(), sample)?;
        source.origin.schema_parts.clone_from(&catalog.parts);
        Ok(catalog)
    }
}

/// The partitions and offsets of `topic` in a file.
fn read_except(path: &Path, topic: &str) -> Result<BTreeSet<(i32, i64)>> {
    let bytes = text::read_bytes(path, MAX_EXCEPT_BYTES).with_context(|| path.display().to_string())?;
    let text = String::from_utf8(text::decode(&bytes)?)?;

    let mut except = BTreeSet::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let parse = |(at, offset): (&str, &str)| Some((commands::partition(at).ok()?, offset.parse().ok()?));
        let Some((at, offset)) = line.rsplit_once(':').and_then(parse) else {
            return Err(usage!("`{line}`: expected topic:partition:offset, such as {topic}:0:1000"));
        };
        if &*at.topic == topic {
            except.insert((at.partition, offset));
        }
    }

    // A misspelled topic would copy the very records that must stay behind.
    if except.is_empty() && !text.trim().is_empty() {
        return Err(usage!("{} has no line for topic {topic}", path.display()));
    }
    Ok(except)
}

impl WriteFlags {
    fn job(&self, target: &str) -> Result<Job> {
        let topic = NewTopic {
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            configs: connect::without_units(commands::assignments(&self.config)?)?,
            ..NewTopic::named(target)
        };
        Ok(Job { topic, partitioner: self.partitioner, groups: self.group.clone(), checkpoint_bytes: CHECKPOINT_BYTES })
    }
}

/// The topic that `copy` or `load` writes.
struct Destination<'a> {
    connection: &'a Connection,
    admin: Admin,
    job: Job,
    dry_run: bool,
}

impl Destination<'_> {
    async fn write(&self, source: &Source, sample: &Sample, catalog: Catalog, output: Output) -> Result<()> {
        let name = &self.job.topic.name;
        let transfer = Transfer::prepare(source, sample, &self.admin, &self.job).await?;
        let registry = (!catalog.parts.is_empty()).then(|| find_registry(self.connection)).transpose();
        let registry = registry.context("the records have schemas, which the target's cluster needs too")?;

        let creates = transfer.creates_topic();
        let partitions = transfer.partitions();
        let size = counted(partitions as u64, "partition");
        if self.dry_run {
            let offsets = transfer.offsets();
            let state = if creates { "can be created" } else { "exists" };
            output.note(&format!("topic {name} {state}: {size}"));
            output.note(&format!("nothing was changed; {} would be read", counted(offsets, "offset")));
            if !output.is_table() {
                output
                    .value(&json!({ "topic": name, "exists": !creates, "partitions": partitions, "offsets": offsets }));
            }
            return Ok(());
        }

        let mut registrar = Registrar::new(catalog, registry, name)?;
        let mut progress = Progress::new(transfer.offsets(), "offsets");
        let outcome =
            transfer.run(&mut |part, id| Ok(registrar.translate(part, id)?), &mut |more| progress.add(more)).await?;
        progress.end();
        let remaining = source.remaining().await?;

        let ids = registrar.changed_ids();
        if creates {
            output.note(&format!("topic {name} created: {size}"));
        }
        if !ids.is_empty() {
            let changes = ids.iter().map(|(old, new)| format!("{old}→{new}"));
            output.note(&format!("schema ids {}", milena_operations::abbreviate(changes)));
        }
        let in_all = format!(", {} in all", HumanCount(outcome.total));
        let in_all = if outcome.total == outcome.copied { "" } else { &in_all };
        output.note(&format!("{} copied{in_all}", counted(outcome.copied, "record")));
        for (group, repeats) in &outcome.repeats {
            output.note(&format!("group {group} continues in {name}, and repeats {}", counted(*repeats, "record")));
        }
        if remaining > 0 {
            warn(&format!("topic {} has {} after those copied", source.origin.topic, counted(remaining, "offset")));
        }

        if !output.is_table() {
            let groups = outcome.repeats.iter().map(|(group, repeats)| json!({ "group": group, "repeats": repeats }));
            output.value(&json!({
                "topic": name,
                "partitions": partitions,
                "copied": outcome.copied,
                "total": outcome.total,
                "remaining_offsets": remaining,
                "schema_ids": ids,
                "groups": Vec::from_iter(groups),
            }));
        }
        Ok(())
    }
}
