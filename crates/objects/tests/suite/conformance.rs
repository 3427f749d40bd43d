//! What every store does.

use std::io::{self, ErrorKind};

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use milena_io::objects::{Body, ObjectStore};
use milena_io::{Disk, OpenMode, RealDisk};
use tokio::sync::oneshot;

use crate::{ALL, PART, body, pattern};

/// Characters that the library or a server might change.
pub(crate) const ODD: &str = "+a b~%2F#*&=é";

pub(crate) async fn check(store: &dyn ObjectStore) {
    milena_testkit::wait::arm_watchdog();

    milena_objects::probe(store, "+milena/probe").await.unwrap();
    assert_eq!(keys(store, "").await, [""; 0]);
    lists_and_deletes(store).await;
    reads_ranges(store).await;
    creates_once(store).await;
    keeps_transient_objects(store).await;
    holds_the_longest_topic_name(store).await;
    uploads_large_bodies_wholly_or_not_at_all(store).await;
}

pub(crate) async fn keys(store: &dyn ObjectStore, directory: &str) -> Vec<String> {
    let mut keys: Vec<_> = store.list(directory).map_ok(|object| object.key).try_collect().await.unwrap();
    keys.sort();
    keys
}

pub(crate) async fn keeps_transient_objects(store: &dyn ObjectStore) {
    store.put_transient("transient", vec!["ab".into(), "cd".into(), pattern(PART)]).await.unwrap();
    let download = store.get_transient("transient", 1..3).await.unwrap();
    assert_eq!((&*download.bytes, download.object_size), (&b"bc"[..], PART as u64 + 4));
    store.delete("transient").await.unwrap();
}

async fn lists_and_deletes(store: &dyn ObjectStore) {
    let odd = format!("a/{ODD}");
    let all = [&*odd, "a/b/c", "a/d", "ab"];
    for key in all {
        store.put(key, body("123")).await.unwrap();
    }
    assert_eq!(keys(store, "").await, all);
    assert_eq!(keys(store, "a/").await, all[..3]);
    assert_eq!(keys(store, "x/").await, [""; 0]);
    let listed = store.list("a/b/").try_next().await.unwrap().unwrap();
    assert!(listed.size == 3 && listed.modified_ms > 1_600_000_000_000, "{listed:?}");
    assert_eq!(store.get(&odd, ALL).await.unwrap().bytes, "123");
    store.delete(&odd).await.unwrap();
    store.delete("x/missing").await.unwrap();
    for range in [ALL, 0..0, 1..2] {
        assert_eq!(store.get(&odd, range).await.unwrap_err().kind(), ErrorKind::NotFound);
    }
}

pub(crate) async fn holds_the_longest_topic_name(store: &dyn ObjectStore) {
    let directory = format!("long/{}-oChXdsTWTSuN550JjHL2jQ/0/", "t".repeat(249));
    let key = format!("{directory}0.log");
    assert_eq!(keys(store, &directory).await, [""; 0]);
    store.put(&key, body("123")).await.unwrap();
    assert_eq!(store.get(&key, ALL).await.unwrap().bytes, "123");
    assert_eq!(keys(store, &directory).await, [&*key]);
    assert_eq!(keys(store, "long/").await, [&*key]);
    assert_eq!(store.abort_uploads(&directory, i64::MAX).await.unwrap(), 0);
    store.delete(&key).await.unwrap();
    assert_eq!(store.get(&key, ALL).await.unwrap_err().kind(), ErrorKind::NotFound);
}

async fn reads_ranges(store: &dyn ObjectStore) {
    for content in ["01234", ""] {
        store.put("range", body(content)).await.unwrap();
        for range in [ALL, 0..0, 0..9, 1..3, 3..9, 3..u64::MAX, 5..6, 7..u64::MAX, 7..7] {
            let download = store.get("range", range.clone()).await.unwrap();
            let clip = |position: u64| content.len().min(position as usize);
            assert_eq!(download.bytes, content[clip(range.start)..clip(range.end)], "{range:?}");
            assert_eq!(download.object_size, content.len() as u64);
        }
    }
}

pub(crate) async fn creates_once(store: &dyn ObjectStore) {
    let contents = ["0", "1", "2", "3"];
    let outcomes = join_all(contents.map(|content| store.create("once", content.into()))).await;
    let winner = store.get("once", ALL).await.unwrap().bytes;
    for (content, outcome) in contents.into_iter().zip(outcomes) {
        assert_eq!(outcome.err().map(|error| error.kind()), (winner != content).then_some(ErrorKind::AlreadyExists));
    }
}

async fn uploads_large_bodies_wholly_or_not_at_all(store: &dyn ObjectStore) {
    let content = pattern(2 * PART + 300_001);
    let temp = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&temp, &content).unwrap();
    let file = RealDisk::new().open(temp.path(), OpenMode::Read).unwrap();
    let pieces = [0..5, 5..5, 5..PART + 9].map(|range| Ok(content.slice(range)));
    for (body, len) in [
        (Body::File(file.clone(), 0), 0),
        (Body::Bytes(content.slice(..PART)), PART),
        (Body::Stream(stream::iter(pieces).boxed()), PART + 9),
        (Body::File(file.clone(), content.len() as u64 - 1), content.len() - 1),
    ] {
        store.put("large", body).await.unwrap();
        assert!(store.get("large", ALL).await.unwrap().bytes == content[..len], "{len}");
    }
    let content = &content;
    join_all((0..16).map(|index| async move {
        let start = index * 999_983;
        let download = store.get("large", start as u64..start as u64 + (1 << 20)).await.unwrap();
        assert!(download.bytes == content[start..][..1 << 20], "{start}");
    }))
    .await;
    let broken = stream::iter([Ok(content.slice(..PART)), Err(io::Error::other("broken"))]);
    assert_eq!(store.put("failed/a", Body::Stream(broken.boxed())).await.unwrap_err().to_string(), "broken");
    let short = store.put("failed/b", Body::File(file, 3 * PART as u64)).await;
    assert_eq!(short.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    assert_eq!(keys(store, "failed/").await, [""; 0]);
    assert_eq!(store.abort_uploads("", i64::MAX).await.unwrap(), 0);
}

/// Runs `meanwhile` while an upload has begun and does not go on. Then drops the upload.
pub(crate) async fn during_upload(store: &dyn ObjectStore, key: &str, meanwhile: impl Future<Output = ()>) {
    let (begun, has_begun) = oneshot::channel();
    let stuck = stream::once(async {
        begun.send(()).unwrap();
        std::future::pending().await
    });
    let pieces = stream::iter([PART, 1].map(|len| Ok(pattern(len)))).chain(stuck);
    tokio::select! {
        outcome = store.put(key, Body::Stream(pieces.boxed())) => panic!("{outcome:?}"),
        () = async { has_begun.await.unwrap(); meanwhile.await } => {}
    }
}

pub(crate) async fn aborts_only_old_uploads_of_the_directory(store: &dyn ObjectStore) {
    let aborts = async {
        assert!(keys(store, "").await.iter().all(|key| !key.contains("stuck")));
        assert_eq!(store.abort_uploads("up/", 1_600_000_000_000).await.unwrap(), 0);
        assert_eq!(store.abort_uploads("u/", i64::MAX).await.unwrap(), 0);
        assert_eq!(store.abort_uploads("up/", i64::MAX).await.unwrap(), 2);
    };
    during_upload(store, "up/stuck1", during_upload(store, "up/stuck2", aborts)).await;
}
