//! The commands of `milena mirror`, run against a link's target.

use std::time::Duration;

use milena_client::{Admin, Client};
use milena_config::mirror::key;
use milena_operations::mirror::failback::Failback;
use milena_operations::mirror::local_allows::Choice;
use milena_operations::mirror::rejoin::History;
use milena_operations::mirror::resync::Resync;
use milena_operations::mirror::{MirrorError, Report, Settings, Wait, change, create, freeze, promote, rejoin, verify};
use milena_sim::{ClientFactory, ClientHost, PORT, Simulation};

use super::TOPIC;
use super::link::Link;
use crate::topology::Node;
use crate::workload::SETTINGS;

pub(super) const TIMEOUT: Duration = Duration::from_secs(15);
/// A cut link does not retransmit, so an attempt to connect may last for `socket.connection.setup.timeout.max.ms`.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(45);

pub(super) type Pairs = &'static [(&'static str, &'static str)];
type Topics = &'static [&'static str];

#[derive(Debug, Clone, Copy)]
pub(super) enum Command {
    /// Unless the settings have an address, it is that of all nodes.
    Create(Pairs),
    Set(&'static str, &'static str),
    /// `describe --wait`.
    AwaitComplete,
    Promote,
    Force {
        gap: i64,
    },
    Rejoin(Topics),
    RejoinKeeping(Topics),
    RejoinDeleting(Topics),
    /// Creates a missing mirror with these settings, and does not wait for the copy. With an existing one, it may end a drill.
    Resync(Pairs, Choice),
    Failback,
    Freeze(Topics),
    Unfreeze(Topics),
    /// Fails at a difference.
    Verify,
    Delete,
}

impl Command {
    async fn run(self, [target, source]: &[Admin; 2], name: &str, nodes: &[Node]) -> Result<(), MirrorError> {
        let wait = &mut Wait::new(TIMEOUT);
        let names = |topics: Topics| Vec::from_iter(topics.iter().map(|topic| topic.to_string()));
        let setting = |(key, value): &(&str, &str)| (key.to_string(), Some(value.to_string()));
        let promotion =
            |is_forced, gap| promote::Promotion { mirror: name.into(), topics: Vec::new(), is_forced, gap: Some(gap) };
        let creation = async |pairs: Pairs| {
            let servers = Vec::from_iter(nodes.iter().map(|node| format!("{node}:{PORT}"))).join(",");
            let mut settings = Settings::from_iter(pairs.iter().map(setting));
            settings.entry(key::BOOTSTRAP_SERVERS.to_owned()).or_insert(Some(servers));
            create::plan(target, source, name, settings, false).await
        };
        match self {
            Self::Create(pairs) => create::execute(target, &creation(pairs).await?, wait).await.map(drop),
            Self::Resync(pairs, acls) => {
                let exists = Report::read(target).await?.mirrors.contains_key(name);
                let creation = if exists { None } else { Some(creation(pairs).await?) };
                let resync = Resync { mirror: name.into(), acls, is_after_drill: exists, ..Resync::default() };
                let plan = Box::pin(resync.plan(target, source, creation)).await?;
                Box::pin(resync.execute(target, source, &plan, wait)).await.map(drop)
            }
            Self::Failback => {
                let failback = Failback { mirror: name.into(), ..Failback::default() };
                let plan = Box::pin(failback.plan(target, source)).await?;
                Box::pin(failback.execute(target, source, &plan, wait)).await
            }
            Self::Set(key, value) => {
                change::alter(target, name, &[setting(&(key, value))].into(), false).await.map(drop)
            }
            Self::AwaitComplete => {
                promote::await_complete(target, name, &mut Wait::new(COMPLETION_TIMEOUT)).await.map(drop)
            }
            Self::Promote => promote::execute(target, &promotion(false, 0), wait).await.map(drop),
            Self::Force { gap } => promote::execute(target, &promotion(true, gap), wait).await.map(drop),
            Self::Rejoin(topics) | Self::RejoinKeeping(topics) | Self::RejoinDeleting(topics) => {
                let history = match self {
                    Self::RejoinKeeping(_) => History::Keep,
                    Self::RejoinDeleting(_) => History::Delete,
                    _ => History::Undecided,
                };
                rejoin::execute(target, source, name, &names(topics), history, wait).await.map(drop)
            }
            Self::Freeze(topics) => freeze::execute(target, &names(topics), false, wait).await.map(drop),
            Self::Unfreeze(topics) => freeze::execute(target, &names(topics), true, wait).await.map(drop),
            Self::Verify => {
                let verified = verify::run(target, source, name, &[], &|_, _| {}).await?;
                assert!(!verified.is_empty(), "mirror {name} has no partition");
                let differences =
                    verified.iter().filter_map(|it| Some(format!("{}: {}", it.partition, it.difference?)));
                MirrorError::check(&Vec::from_iter(differences))
            }
            Self::Delete => change::delete(target, name, false).await.map(drop),
        }
    }
}

fn admins(clients: &ClientFactory, domains: [&'static str; 2]) -> [Admin; 2] {
    domains.map(|it| clients.build_for(it, Client::builder().properties(SETTINGS).unwrap()).admin())
}

impl Link<'_> {
    pub(super) fn spawn(self, sim: &mut Simulation, command: Command) -> ClientHost<Result<(), String>> {
        let nodes = self.source.nodes;
        sim.record(format_args!("{command:?} on {}", self.target.domain));
        self.spawn_with(sim, async move |admins, name| command.run(admins, name, nodes).await)
    }

    /// Runs an operation with the clients of the target and the source, and the mirror's name.
    pub(super) fn spawn_with<T: 'static>(
        self,
        sim: &mut Simulation,
        operation: impl AsyncFnOnce(&[Admin; 2], &str) -> Result<T, MirrorError> + 'static,
    ) -> ClientHost<Result<T, String>> {
        let domains @ [_, name] = [self.target, self.source].map(|site| site.domain);
        self.target.spawn(sim, async move |clients| {
            operation(&admins(&clients, domains), name).await.map_err(|error| error.to_string())
        })
    }

    pub(super) fn try_run(self, sim: &mut Simulation, command: Command) -> Result<(), String> {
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

    /// Where the stranded records of a topic's first partition begin, according to the plan of a rejoin.
    pub(super) fn common_end(self, sim: &mut Simulation, topic: &'static str) -> i64 {
        let domains @ [_, name] = [self.target, self.source].map(|site| site.domain);
        self.target.block_on(sim, async move |clients| {
            let [target, source] = admins(&clients, domains);
            let plan = rejoin::plan(&target, &source, name, &[topic.to_owned()], History::Undecided).await;
            plan.unwrap().partitions[0].cut.common_end
        })
    }

    /// Creates [`TOPIC`] with these keys and a mirror with these settings, and waits for the copy.
    pub(super) fn follow(self, sim: &mut Simulation, words: &str, settings: Pairs) {
        self.source.create_topic(sim, TOPIC, &[]);
        self.source.write(sim, TOPIC, words);
        self.run(sim, Command::Create(settings));
        self.await_copy(sim, TOPIC);
    }
}
