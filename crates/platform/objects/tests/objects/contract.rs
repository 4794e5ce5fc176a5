//! Contract tests that every storage backend must pass.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use bytes::Bytes;
use everspan_objects::{ObjectStore, StoreError, StoreOptions};
use futures::{StreamExt, future::join_all, stream};

use crate::{
    body,
    mock::{AZURE_KEY, Mock, S3_KEYS},
};

/// Checks an empty store, and returns the result of its probe.
async fn check(store: &ObjectStore) -> bool {
    let missing = Err(StoreError::Missing { name: "a/one".into() });
    assert_eq!((store.list("").await, store.get("a/one").await), (Ok(vec![]), missing.clone()));
    store.put("a/one", body("old")).await.unwrap();
    let large = Bytes::from_iter((0..100_000).flat_map(|_| uuid::Uuid::new_v4().into_bytes()));
    assert!(store.put("a/one", large.clone()).await.unwrap() > 1_500_000);
    assert!(store.get("a/one").await.unwrap() == large);
    let size = store.create("a/b/two", Bytes::new()).await.unwrap();
    assert_eq!(store.create("a/b/two", Bytes::new()).await, Ok(size));
    assert_eq!(store.get("a/b/two").await.unwrap(), "");
    assert_eq!(store.list("").await.unwrap(), ["a"]);
    assert_eq!(store.list("a").await.unwrap(), ["a/b", "a/one"]);
    assert_eq!(store.list("nothing/here").await, Ok(vec![]));

    let mut names: Vec<String> = (0..1_050).map(|n| format!("many/{n:04}")).collect();
    let puts = stream::iter(&names).map(|name| store.put(name, body("x"))).buffer_unordered(8);
    puts.for_each(|put| async move { assert!(put.is_ok(), "{put:?}") }).await;
    assert_eq!(store.list("many").await.unwrap(), names);
    names.extend(["a/one", "a/b/two", "never/there"].map(String::from));
    store.delete(names).await.unwrap();
    store.delete(vec![]).await.unwrap();
    assert_eq!((store.list("many").await, store.get("a/one").await), (Ok(vec![]), missing));

    let honours = store.honours_conditions().await.unwrap();
    assert_eq!(store.list("probes").await, Ok(vec![]));
    for race in (0..10).filter(|_| honours) {
        let name = format!("races/{race}");
        let results = join_all((0..8).map(|n| store.create(&name, vec![n].into()))).await;
        let winner = usize::from(store.get(&name).await.unwrap()[0]);
        for (n, result) in results.into_iter().enumerate() {
            assert_eq!(
                result.err(),
                (n != winner).then(|| StoreError::Exists { name: name.clone() })
            );
        }
        store.delete(vec![name]).await.unwrap();
    }
    honours
}

#[tokio::test]
async fn directory_backend_passes_object_store_conformance_checks() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("file://{}", dir.path().display());
    let store = ObjectStore::open(&url, &StoreOptions::default()).unwrap();
    assert!(check(&store).await);
    assert_eq!(store.list("").await, Ok(vec![]), "no empty folder stays");
}

/// With `EVERSPAN_TEST_STORE=URL` and the cloud's variables, this checks an empty prefix of a real store instead.
#[tokio::test]
async fn s3_backend_passes_object_store_conformance_checks() {
    if let Ok(url) = std::env::var("EVERSPAN_TEST_STORE") {
        let options = StoreOptions { variables: std::env::vars().collect(), ..Default::default() };
        let honours = check(&ObjectStore::open(&url, &options).unwrap()).await;
        println!("{url} honours conditions: {honours}");
        return;
    }
    let mock = Mock::start().await;
    assert!(check(&mock.open("s3://bucket/some/prefix/", &S3_KEYS)).await);
    let state = mock.state();
    assert!(state.requests.iter().all(|request| request.contains("Credential=the-key/")));
    assert!(state.connections < 50, "{} connections", state.connections);
}

#[tokio::test]
async fn google_backend_passes_object_store_conformance_checks() {
    let mock = Mock::start().await;
    let account =
        r#"{"disable_oauth": true, "private_key": "", "private_key_id": "", "client_email": ""}"#;
    assert!(check(&mock.open("gs://bucket/p", &[("GOOGLE_SERVICE_ACCOUNT_KEY", account)])).await);
}

#[tokio::test]
async fn azure_backend_passes_object_store_conformance_checks() {
    let mock = Mock::start().await;
    assert!(check(&mock.open("abfss://bucket@account.dfs.core.windows.net", &[AZURE_KEY])).await);
    assert!(mock.state().requests.iter().all(|request| request.contains("SharedKey account:")));
}

/// Microsoft's emulator checks signatures and headers, which the mock does not. Outside CI, Node.js may be missing.
#[tokio::test]
async fn azurite_emulator_passes_object_store_conformance_checks() {
    let script = "../../../tests/azurite/serve.mjs";
    let server =
        Command::new("node").arg(script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    if server.is_err() && std::env::var_os("CI").is_none() {
        return eprintln!("skipped: node is not installed");
    }
    let mut server = server.unwrap();
    let line = BufReader::new(server.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let variables: BTreeMap<String, String> = serde_json::from_str(&line).unwrap();
    let options = StoreOptions { variables: variables.into_iter().collect(), ..Default::default() };
    assert!(check(&ObjectStore::open("az://backups/p", &options).unwrap()).await);
    server.wait().unwrap();
}
