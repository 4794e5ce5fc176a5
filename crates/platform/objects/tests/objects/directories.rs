//! Stores in directories.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    time::{Duration, SystemTime},
};

use everspan_objects::{ObjectStore, StoreOptions};
use futures::future::join_all;

use crate::{body, invalid, unavailable};

fn open(path: &Path, creates_directory: bool) -> ObjectStore {
    let options = StoreOptions { creates_directory, ..Default::default() };
    ObjectStore::open(path.to_str().unwrap(), &options).unwrap()
}

#[tokio::test]
async fn root_directory_is_created_only_by_a_writer_and_not_recreated_after_removal() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("new/store");
    let (reader, writer) = (open(&root, false), open(&root, true));
    assert!(unavailable(reader.list("").await).ends_with("store: the directory does not exist"));
    unavailable(reader.get("a/b").await);
    writer.put("a/b", body("1")).await.unwrap();
    assert_eq!(reader.get("a/b").await.unwrap(), "1");
    for name in ["", "a", "a/b"] {
        assert_eq!(fs::metadata(root.join(name)).unwrap().permissions().mode() & 0o077, 0);
    }
    fs::remove_dir_all(&root).unwrap();
    unavailable(writer.list("").await);
    unavailable(writer.put("a/b", body("1")).await);
    assert!(!root.exists());
    fs::write(&root, "").unwrap();
    assert!(unavailable(open(&root, true).list("").await).ends_with("it is not a directory"));
}

#[tokio::test]
async fn staging_files_left_by_a_crash_are_not_listed_and_are_removed_when_old() {
    let dir = tempfile::tempdir().unwrap();
    let staging = dir.path().join(".staging");
    fs::create_dir(&staging).unwrap();
    fs::write(staging.join("new"), "half").unwrap();
    let yesterday = SystemTime::now() - Duration::from_secs(86_400);
    fs::File::create(staging.join("old")).unwrap().set_modified(yesterday).unwrap();
    let store = open(dir.path(), false);
    store.create("a", body("1")).await.unwrap();
    assert_eq!(store.list("").await.unwrap(), ["a"]);
    let left: Vec<_> =
        fs::read_dir(staging).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["new"]);
}

#[tokio::test]
async fn listing_removes_staging_files_older_than_five_minutes() {
    let dir = tempfile::tempdir().unwrap();
    let leftover = dir.path().join(".staging/old");
    fs::create_dir(dir.path().join(".staging")).unwrap();
    let crash = SystemTime::now() - Duration::from_secs(300);
    fs::File::create(&leftover).unwrap().set_modified(crash).unwrap();
    assert!(open(dir.path(), false).list("a").await.unwrap().is_empty());
    assert!(!leftover.exists());
}

#[tokio::test]
async fn writes_succeed_while_deletions_remove_their_folder() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), false);
    let churn = async |name: &str| {
        for _ in 0..100 {
            store.create(name, body("1")).await.unwrap();
            store.delete(vec![name.into()]).await.unwrap();
        }
    };
    join_all(["a/b/1", "a/b/2", "a/b/3"].map(churn)).await;
}

#[tokio::test]
async fn object_names_cannot_escape_store_directory() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("outside"), "").unwrap();
    let store = open(&dir.path().join("store"), true);
    for name in ["../outside", "/a", "a//b", ".staging/a", "a b", "ä"] {
        invalid(store.get(name).await);
        invalid(store.put(name, body("1")).await);
        invalid(store.list(name).await);
        invalid(store.delete(vec![name.into()]).await);
    }
    assert!(dir.path().join("outside").exists());
}
