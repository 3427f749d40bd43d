//! A directory as the store.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use futures_util::{FutureExt, TryStreamExt};
use milena_io::objects::ObjectStore;
use milena_objects::{Directory, Location, Variables};

use crate::{ALL, assert_probe_names, body, conformance, open};

/// The store `dir/root` of a node.
fn of_node(dir: &Path) -> Arc<dyn ObjectStore> {
    milena_testkit::wait::arm_watchdog();

    let directory = Directory { root: dir.join("root"), witness: Some(dir.join("witness")) };
    Location::Directory(directory).open(&Variables::default()).unwrap()
}

#[tokio::test]
async fn it_conforms() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(&format!("file://{}/new/root", temp.path().display()), &[]);
    assert_eq!(store.get("a", ALL).await.unwrap_err().kind(), ErrorKind::NotConnected);
    conformance::check(&*store).await;
    conformance::aborts_only_old_uploads_of_the_directory(&*store).await;
    assert!(!temp.path().join("new/root/up").exists(), "a temporary file was beside the objects");
    assert_eq!(store.put("../outside", body("")).await.unwrap_err().kind(), ErrorKind::InvalidInput);
}

#[tokio::test]
async fn an_unmounted_root_is_neither_a_missing_object_nor_a_new_store() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("root");
    let store = of_node(temp.path());
    assert_eq!(store.get("a", ALL).await.unwrap_err().kind(), ErrorKind::NotFound);
    store.put("a", body("1")).await.unwrap();
    fs::rename(&root, temp.path().join("away")).unwrap();
    for has_mount_point in [false, true] {
        if has_mount_point {
            fs::create_dir(&root).unwrap();
        }
        for store in [&store, &of_node(temp.path())] {
            assert_eq!(store.get("a", ALL).await.unwrap_err().kind(), ErrorKind::NotConnected);
            assert!(store.delete("a").await.is_err() && store.list("").try_next().await.is_err());
            assert_probe_names(&**store, "is missing or empty").await;
        }
    }
    fs::rename(temp.path().join("away"), root).unwrap();
    assert_eq!(store.get("a", ALL).await.unwrap().bytes, "1");
}

#[tokio::test]
async fn a_listing_has_all_files_of_a_large_directory() {
    let temp = tempfile::tempdir().unwrap();
    (0..2001).for_each(|name| fs::write(temp.path().join(name.to_string()), "").unwrap());
    assert_eq!(conformance::keys(&*open(&format!("file://{}", temp.path().display()), &[]), "").await.len(), 2001);
}

#[tokio::test]
async fn hung_reads_block_neither_writes_nor_the_end_of_the_store() {
    let temp = tempfile::tempdir().unwrap();
    let store = of_node(temp.path());
    store.put("a", body("")).await.unwrap();
    // Opening a FIFO blocks like a hung mount.
    assert!(Command::new("mkfifo").arg(temp.path().join("root/hung")).status().unwrap().success());
    let mut reads = Vec::from_iter((0..100).map(|_| store.get("hung", ALL)));
    assert!(reads.iter_mut().all(|read| tokio::task::unconstrained(read).now_or_never().is_none()));
    store.put("b", body("")).await.unwrap();
    drop(reads);
    drop(store);
}

#[tokio::test]
async fn the_uploads_of_long_names_with_the_same_start_are_told_apart() {
    let temp = tempfile::tempdir().unwrap();
    let store = of_node(temp.path());
    let [old, new] = ["old", "new"].map(|id| format!("{}-{id:x>22}/0/", "t".repeat(249)));
    let aborts = async {
        assert_eq!(store.abort_uploads(&old, i64::MAX).await.unwrap(), 0);
        assert_eq!(store.abort_uploads(&new, i64::MAX).await.unwrap(), 1);
    };
    conformance::during_upload(&*store, &format!("{new}0.log"), aborts).await;
}
