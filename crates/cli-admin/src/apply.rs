//! `milena apply`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use milena_cli::connect::{self, Properties};
use milena_cli::failure::{self, Multiple, usage};
use milena_cli::input::text;
use milena_cli::output::{Output, counted, warn};
use milena_operations::abbreviate;
use serde_json::{Value, json};

use super::cluster::execute::parse_rate;
use super::schema::compare::print_line;
use super::state_file::plan::{Action, Kind, Plan, Target};
use super::state_file::source::{Line, MAX_PROBLEMS, Problem};
use super::state_file::{Cluster, StateFile, find_registry, requests, spare};
use super::{lockout, stranding};

/// The exit code of `--check` for a cluster that differs from the file.
const DIFFERS: u8 = 5;
/// How long the brokers get to learn of the changes from the controller.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `milena apply`.
#[derive(clap::Args)]
pub struct Arguments {
    /// YAML or JSON files as `milena export` writes them, folders of such files, or - for standard input; at most 128 MiB together.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Makes the changes. Without it, they are only validated and shown.
    #[arg(long)]
    execute: bool,
    /// Exits with 5 if the cluster differs from the file.
    #[arg(long, conflicts_with = "execute")]
    check: bool,
    /// Deletes what the file's sections do not list: everything but users, or these kinds.
    #[arg(long, value_name = "KINDS", num_args = 0..=1, require_equals = true, value_delimiter = ',')]
    #[arg(default_missing_value = Kind::WITHOUT_USERS)]
    prune: Vec<Kind>,
    #[command(flatten)]
    spare: spare::Arguments,
    /// Limits the bytes per second that each broker sends and receives for a higher replication factor.
    #[arg(long, value_name = "BYTES", value_parser = parse_rate, default_value = "50MiB")]
    throttle: i64,
    /// Applies only these parts of the file.
    #[arg(long, value_name = "KINDS", value_delimiter = ',', default_value = Kind::ALL, hide_default_value = true)]
    only: Vec<Kind>,
    /// Also writes the passwords and sensitive configs that are already set, which cannot be compared.
    #[arg(long, conflicts_with = "check")]
    rewrite_secrets: bool,
    /// Also writes this user's password, and not those of the others; can be repeated.
    #[arg(long, value_name = "USER", conflicts_with_all = ["check", "rewrite_secrets"])]
    rewrite_password: Vec<String>,
    #[command(flatten)]
    lockout: lockout::Arguments,
    #[command(flatten)]
    stranding: stranding::Arguments,
    #[command(flatten)]
    at: connect::Arguments,
}

/// Compares a cluster with a file, and makes the changes on request.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    let mut plan = Plan::new(&arguments.prune, arguments.rewrite_secrets, &arguments.rewrite_password);
    let outcome = arguments.apply(&mut plan);
    if !output.is_table() {
        let mut errors = Vec::from_iter(
            plan.problems.iter().map(|it| arguments.with_file(error_json(it.line, &it.message), it.line)),
        );
        errors.extend(
            outcome.as_ref().err().filter(|_| errors.is_empty()).map(|it| error_json(None, &failure::message(it))),
        );
        output.value(&json!({
            "executed": arguments.execute && outcome.is_ok(),
            "changes": Value::from_iter(plan.changes.iter().map(|it| arguments.with_file(it.to_json(), it.line))),
            "unlisted": plan.unlisted,
            "spared": plan.spared,
            "warnings": plan.warnings,
            "errors": errors,
        }));
    }
    outcome?;
    Ok(if arguments.check && !plan.changes.is_empty() { DIFFERS.into() } else { ExitCode::SUCCESS })
}

fn error_json(line: Option<Line>, message: &str) -> Value {
    json!({ "line": line.map(|line| line.number), "message": milena_config::secrets::redact(message) })
}

impl Arguments {
    fn apply(&self, plan: &mut Plan) -> Result<()> {
        let output = self.at.output();
        self.check_prune_value()?;
        let file = StateFile::read(&self.files, &self.only, &self.spare, &mut plan.problems)?;
        self.check_problems(plan)?;
        for user in self.rewrite_password.iter().filter(|user| !file.has_password(user)) {
            let message = format!("--rewrite-password: the selected sections have no password for user {user}");
            plan.problems.push(Problem { line: None, message });
        }
        self.check_problems(plan)?;
        if !self.prune.is_empty() && !file.skipped.is_empty() {
            let names = milena_operations::enumerate(file.skipped.iter().map(|path| path.display()));
            plan.warnings.push(format!(
                "skipped as hidden or not .yaml, .yml or .json, so --prune deletes anything that only they declare: {names}"
            ));
        }

        let connection = self.at.connection(Properties::new())?;
        let registry = find_registry(&connection, file.has_schemas())?;
        connect::run(&connection, async |admin| {
            let cluster = Cluster::new(admin, registry);
            file.compare(&cluster, plan).await?;
            requests::validate(&cluster, self.throttle, plan).await?;
            match self.lockout.objection(admin, &plan.access_change()).await? {
                Some(message) if self.execute => plan.problems.push(Problem { line: None, message }),
                objection => plan.warnings.extend(objection),
            }
            for objection in self.stranding.objections(admin, plan).await? {
                if self.execute {
                    plan.problems.push(objection);
                } else {
                    plan.warnings.push(objection.message);
                }
            }
            if self.execute {
                plan.problems.append(&mut plan.denials);
            } else if let Some(first) = plan.denials.first() {
                plan.warnings.push(format!("this user cannot validate or make all changes: {}", first.message));
            }
            self.check_problems(plan)?;
            if output.is_table() {
                show(output, plan);
            }
            plan.warnings.iter().for_each(|warning| warn(warning));
            milena_cli::acl_resources::note_wildcards(plan.changes.iter().filter_map(|change| match &change.target {
                Target::Acl(acl) if change.action == Action::Create => Some(acl),
                _ => None,
            }));
            if plan.changes.is_empty() {
                return Ok(());
            }
            if !self.execute {
                output.note("nothing was changed; pass --execute to make these changes");
                return Ok(());
            }
            requests::execute(&cluster, self.throttle, plan).await.map_err(|error| error.context(progress(plan)))?;
            self.check_problems(plan)?;
            self.wait_until_visible(&file, &cluster).await;
            output.note(&format!("{} made", counted(plan.changes.len() as u64, "change", "changes")));
            Ok(())
        })
    }

    /// In `FILE --prune topics`, the last word is a path, and all kinds would be pruned.
    fn check_prune_value(&self) -> Result<()> {
        let next = std::env::args_os().skip_while(|word| word != "--prune").nth(1).unwrap_or_default();
        let next = next.to_string_lossy();
        if self.files.len() > 1 && next.split(',').all(|word| Kind::ALL.split(',').any(|kind| kind == word)) {
            return Err(usage!("--prune {next}: write --prune={next}, or ./{next} for a file or a folder"));
        }
        Ok(())
    }

    /// Names the file of a change or an error, unless the command line has only one.
    fn with_file(&self, mut object: Value, line: Option<Line>) -> Value {
        if self.files.len() > 1 || self.files[0].is_dir() {
            object["file"] = json!(line.map(Line::file));
        }
        object
    }

    fn check_problems(&self, plan: &mut Plan) -> Result<()> {
        if plan.problems.is_empty() {
            return Ok(());
        }
        plan.problems.sort();
        plan.problems.dedup();
        plan.problems.truncate(MAX_PROBLEMS);
        let name = abbreviate(self.files.iter().map(|path| text::name(path)));
        let lines = plan.problems.iter().map(|problem| match problem.line {
            Some(line) => format!("{}, line {}: {}", line.file(), line.number, problem.message),
            None => format!("{name}: {}", problem.message),
        });
        let is_untouched = plan.changes.iter().all(|change| !change.is_done);
        let end = if is_untouched { "Nothing was changed".to_owned() } else { progress(plan) };
        Err(Multiple(lines.chain([format!("  {end}.")]).collect()).into())
    }

    /// The controller confirms a change before the brokers have it, and the next command reads from a broker.
    async fn wait_until_visible(&self, file: &StateFile, cluster: &Cluster<'_>) {
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        loop {
            let mut rest = Plan::new(&self.prune, false, &[]);
            if let Err(error) = file.compare(cluster, &mut rest).await {
                return warn(&format!("the result cannot be read back: {}", failure::message(&error)));
            }
            match rest.changes.first() {
                None => return,
                Some(change) if Instant::now() > deadline => {
                    return warn(&format!("the cluster does not show the change of {} yet", change.target.label()));
                }
                Some(_) => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
    }
}

fn progress(plan: &Plan) -> String {
    let done = plan.changes.iter().filter(|change| change.is_done).count();
    format!("{done} of {} changes were made; the same command continues with the rest", plan.changes.len())
}

fn show(output: Output, plan: &Plan) {
    for change in &plan.changes {
        print_line(output, "", &format!("{} {}", change.action.sign(), change.target.label()));
        for line in change.fields.iter().map(ToString::to_string).chain(change.diff.iter().cloned()) {
            print_line(output, "    ", &line);
        }
    }
    let counts = [Action::Create, Action::Update, Action::Delete].map(|action| {
        format!("{} to {}", plan.changes.iter().filter(|change| change.action == action).count(), action.name())
    });
    output.note(&if plan.changes.is_empty() { "no changes".to_owned() } else { counts.join(", ") });
    if plan.changes.iter().any(|it| it.action == Action::Delete && matches!(it.target, Target::Topic(_))) {
        output.note("a deleted topic loses all its records and its groups' offsets");
    }
    plan.notes.iter().for_each(|note| output.note(note));
    if !plan.spared.is_empty() {
        output.note(&format!("--prune excludes {}", abbreviate(&plan.spared)));
    }
    if plan.unlisted > 0 {
        let count = counted(plan.unlisted, "item is", "items are");
        output.note(&format!("{count} in the cluster but not in the file; --prune shows the deletions"));
    }
}
