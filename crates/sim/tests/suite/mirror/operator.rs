//! The commands of `milena mirror`, run against a link's target.

use std::time::Duration;

use milena_client::{Admin, Client};
use milena_config::mirror::key;
use milena_operations::mirror::{MirrorError, Settings, Wait, change, create, freeze, promote, rejoin, verify};
use milena_sim::{ClientHost, PORT, Simulation};

use super::TOPIC;
use super::link::Link;
use crate::topology::Node;
use crate::workload::SETTINGS;

const TIMEOUT: Duration = Duration::from_secs(15);

type Pairs = &'static [(&'static str, &'static str)];
type Topics = &'static [&'static str];

#[derive(Debug, Clone, Copy)]
pub(super) enum Command {
    Create(Pairs),
    Set(&'static str, &'static str),
    Promote,
    Force {
        gap: i64,
    },
    Rejoin(Topics),
    Freeze(Topics),
    Unfreeze(Topics),
    /// Panics on a difference.
    Verify,
    Delete,
}

impl Command {
    async fn run(self, [target, source]: &[Admin; 2], name: &str, nodes: &[Node]) -> Result<(), MirrorError> {
        let wait = &mut Wait::new(TIMEOUT);
        let names = |topics: Topics| Vec::from_iter(topics.iter().map(|topic| topic.to_string()));
        let setting = |(key, value): &(&str, &str)| (key.to_string(), Some(value.to_string()));
        let promotion = |is_forced, gap| promote::Promotion { mirror: name.into(), topics: Vec::new(), is_forced, gap };
        match self {
            Self::Create(pairs) => {
                let servers = Vec::from_iter(nodes.iter().map(|node| format!("{node}:{PORT}"))).join(",");
                let mut settings = Settings::from_iter(pairs.iter().map(setting));
                settings.insert(key::BOOTSTRAP_SERVERS.to_owned(), Some(servers));
                let plan = create::plan(target, source, name, settings, false).await?;
                create::execute(target, &plan, wait).await.map(drop)
            }
            Self::Set(key, value) => {
                change::alter(target, name, &[setting(&(key, value))].into(), false).await.map(drop)
            }
            Self::Promote => promote::execute(target, &promotion(false, 0), wait).await.map(drop),
            Self::Force { gap } => promote::execute(target, &promotion(true, gap), wait).await.map(drop),
            Self::Rejoin(topics) => rejoin::execute(target, source, name, &names(topics), wait).await.map(drop),
            Self::Freeze(topics) => freeze::execute(target, &names(topics), false, wait).await.map(drop),
            Self::Unfreeze(topics) => freeze::execute(target, &names(topics), true, wait).await.map(drop),
            Self::Verify => {
                let verified = verify::run(target, source, name, &[], &|_, _| {}).await?;
                assert!(!verified.is_empty() && verified.iter().all(|it| it.difference.is_none()), "{verified:?}");
                Ok(())
            }
            Self::Delete => change::delete(target, name, false).await.map(drop),
        }
    }
}

impl Link<'_> {
    pub(super) fn spawn(self, sim: &mut Simulation, command: Command) -> ClientHost<Result<(), String>> {
        let domains @ [target, name] = [self.target, self.source].map(|site| site.domain);
        let nodes = self.source.nodes;
        sim.record(format_args!("{command:?} on {target}"));
        self.target.spawn(sim, async move |clients| {
            let admins =
                domains.map(|it| clients.build_for(it, Client::builder().properties(SETTINGS).unwrap()).admin());
            command.run(&admins, name, nodes).await.map_err(|error| error.to_string())
        })
    }

    fn try_run(self, sim: &mut Simulation, command: Command) -> Result<(), String> {
        let host = self.spawn(sim, command);
        sim.join(host)
    }

    #[track_caller]
    pub(super) fn run(self, sim: &mut Simulation, command: Command) {
        if let Err(error) = self.try_run(sim, command) {
            panic!("{command:?} has failed: {error}\n{:?}", self.reports(sim));
        }
    }

    #[track_caller]
    pub(super) fn expect_error(self, sim: &mut Simulation, command: Command, text: &str) {
        let error = self.try_run(sim, command).unwrap_err();
        assert!(error.contains(text), "{error}");
    }

    /// Creates [`TOPIC`] with these keys and a mirror with these settings, and waits for the copy.
    pub(super) fn follow(self, sim: &mut Simulation, words: &str, settings: Pairs) {
        self.source.create_topic(sim, TOPIC, &[]);
        self.source.write(sim, TOPIC, words);
        self.run(sim, Command::Create(settings));
        self.await_copy(sim, TOPIC);
    }
}
