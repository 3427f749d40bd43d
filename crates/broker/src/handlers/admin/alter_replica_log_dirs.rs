//! AlterReplicaLogDirs. v2: flexible. Responds once the moves have started. A move ends when the whole log is copied.

use std::borrow::Cow;
use std::sync::Arc;

use indexmap::IndexMap;
use milena_protocol::messages::AlterReplicaLogDirsRequest;
use milena_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsResponse,
};
use milena_protocol::{ApiKey, ErrorCode};

use crate::publisher::PublisherHandle;
use milena_api::OwnedRequest;
use milena_api::frame;
use milena_api::{Access, ListenerKind, Operation};
use milena_api::{Api, Cost, Handler, HandlerFuture};
use milena_replica::storage::MoveRequest;

/// Moves replicas between this broker's log directories.
pub(in crate::handlers) const API: Api<PublisherHandle> = Api::new(
    ApiKey::ALTER_REPLICA_LOG_DIRS,
    1..=2,
    ListenerKind::Broker,
    Access::Cluster(Operation::Alter),
    Cost::Admin,
    Handler::Later(handle),
);

fn handle(request: OwnedRequest, publisher: PublisherHandle) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let moves: Arc<[MoveRequest]> = requested(&call.request()?).into();
        let errors = publisher.alter_directories(Arc::clone(&moves)).await;
        let errors = errors.unwrap_or_else(|| vec![ErrorCode::KAFKA_STORAGE_ERROR; moves.len()]);
        frame(|out| call.respond(out, &response(&moves, &errors)))
    })
}

/// One move per partition, grouped by topic. The last directory named for a partition wins. Names can be long, so each
/// is copied once and shared by its partitions.
fn requested(request: &AlterReplicaLogDirsRequest<'_>) -> Vec<MoveRequest> {
    let mut requested: IndexMap<&str, IndexMap<i32, Arc<str>>> = IndexMap::new();
    for named in &request.dirs {
        let directory: Arc<str> = (*named.path).into();
        for topic in &named.topics {
            let directories = topic.partitions.iter().map(|index| (*index, Arc::clone(&directory)));
            requested.entry(&*topic.name).or_default().extend(directories);
        }
    }
    let moves = requested.into_iter().flat_map(|(topic, directories)| {
        let topic: Arc<str> = topic.into();
        directories.into_iter().map(move |(index, directory)| MoveRequest {
            topic: Arc::clone(&topic),
            index,
            directory,
        })
    });
    moves.collect()
}

/// One entry per topic. Moves of the same topic share one `Arc` of its name.
fn response<'m>(moves: &'m [MoveRequest], errors: &[ErrorCode]) -> AlterReplicaLogDirsResponse<'m> {
    let mut errors = errors.iter();
    let topics = moves.chunk_by(|one, next| Arc::ptr_eq(&one.topic, &next.topic));
    let results = topics.map(|moves| {
        let partitions = moves
            .iter()
            .zip(&mut errors)
            .map(|(one, error)| AlterReplicaLogDirPartitionResult { partition_index: one.index, error_code: error.0 });
        AlterReplicaLogDirTopicResult { topic_name: Cow::Borrowed(&moves[0].topic), partitions: partitions.collect() }
    });
    AlterReplicaLogDirsResponse { results: results.collect(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};

    use super::*;

    fn directory(path: &str, topic: &str, partitions: Vec<i32>) -> AlterReplicaLogDir<'static> {
        let topic = AlterReplicaLogDirTopic { name: topic.to_owned().into(), partitions: partitions.into() };
        AlterReplicaLogDir { path: path.to_owned().into(), topics: vec![topic] }
    }

    #[test]
    fn each_partition_moves_once_to_the_directory_that_is_named_last() {
        let dirs =
            vec![directory("/a", "t", vec![0, 1, 0]), directory("/b", "u", vec![0]), directory("/b", "t", vec![1])];
        let moves = requested(&AlterReplicaLogDirsRequest { dirs });
        let named = |one: &MoveRequest| (one.topic.to_string(), one.index, one.directory.to_string());
        let expected = [("t", 0, "/a"), ("t", 1, "/b"), ("u", 0, "/b")];
        assert_eq!(moves.iter().map(named).collect::<Vec<_>>(), expected.map(|(t, i, d)| (t.into(), i, d.into())));
        let responded = response(&moves, &[ErrorCode(1), ErrorCode(2), ErrorCode(3)]);
        let listed = |topic: &AlterReplicaLogDirTopicResult<'_>| {
            let partitions = topic.partitions.iter().map(|listed| (listed.partition_index, listed.error_code));
            (topic.topic_name.to_string(), partitions.collect())
        };
        let expected = [("t".to_owned(), vec![(0, 1), (1, 2)]), ("u".to_owned(), vec![(0, 3)])];
        assert_eq!(responded.results.iter().map(listed).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn long_names_are_kept_once_for_all_their_partitions() {
        let long = "n".repeat(32_000);
        let moves = requested(&AlterReplicaLogDirsRequest { dirs: vec![directory(&long, &long, (0..1000).collect())] });
        assert_eq!(moves.len(), 1000);
        assert!(moves.iter().all(|one| Arc::ptr_eq(&one.topic, &moves[0].topic)));
        assert!(moves.iter().all(|one| Arc::ptr_eq(&one.directory, &moves[0].directory)));
    }
}
