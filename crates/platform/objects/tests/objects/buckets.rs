//! Credentials, and buckets that fail.

use std::{
    fs,
    time::{Duration, Instant},
};

use everspan_objects::{ObjectStore, StoreError, StoreOptions, new_key_line};
use ring::rand::{SecureRandom, SystemRandom};

use crate::{
    body, invalid,
    mock::{AZURE_KEY, Conditions, Fault, Mock, S3_KEYS, error},
    unavailable,
};

const URL: &str = "s3://bucket";
const AZURE_ACCOUNT: (&str, &str) = ("AZURE_STORAGE_ACCOUNT", "account");

#[tokio::test]
async fn a_store_without_credentials_does_not_open() {
    let mock = Mock::start().await;
    let own = mock.url.as_str();
    let cases: [(&str, &[(&str, &str)]); 6] = [
        (URL, &[("AWS_METADATA_ENDPOINT", own), ("AWS_ACCESS_KEY_ID", "")]),
        (URL, &[("AWS_METADATA_ENDPOINT", own), ("AWS_ROLE_ARN", "role")]),
        (URL, &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", own)]),
        ("gs://bucket", &S3_KEYS),
        ("az://bucket", &[AZURE_ACCOUNT, ("IDENTITY_ENDPOINT", own), ("AZURE_CLIENT_ID", "id")]),
        ("az://bucket", &[("MSI_ENDPOINT", own), ("AZURE_CREDENTIAL_TYPE", "managed_identity")]),
    ];
    for (url, variables) in cases {
        let message = invalid(ObjectStore::open(url, &mock.options(variables)));
        assert!(message.contains("backup.allow_metadata_address"), "{url}: {message}");
    }
    assert_eq!(mock.state().connections, 0);
}

#[tokio::test]
async fn invalid_credential_variables_are_rejected_without_leaking_values() {
    let mock = Mock::start().await;
    for (url, name, value) in [
        (URL, "AWS_ACCESS_KEY_ID", "hidden\nkey"),
        (URL, "AWS_SESSION_TOKEN", "hidden\u{7f}"),
        (URL, "AWS_REGION", "hidden region"),
        (URL, "AWS_DEFAULT_REGION", "hidden/region"),
        (URL, "AWS_ENDPOINT_URL_STS", "http://me:hidden@127.0.0.1"),
        ("gs://bucket", "GOOGLE_APPLICATION_CREDENTIALS", "{\"private_key\": \"hidden\"}"),
        ("gs://bucket", "GOOGLE_SERVICE_ACCOUNT_KEY", "hidden, and no JSON"),
        ("az://bucket", "AZURE_STORAGE_KEY", "hidden, and no Base64"),
    ] {
        let options = mock.options(&[S3_KEYS[0], S3_KEYS[1], AZURE_ACCOUNT, (name, value)]);
        let message = invalid(ObjectStore::open(url, &options));
        assert!(!format!("{message}{options:?}").contains("hidden"), "{message}");
    }
}

#[tokio::test]
async fn a_web_identity_token_is_exchanged_for_keys() {
    let (mock, sts, dir) = (Mock::start().await, Mock::start().await, tempfile::tempdir().unwrap());
    let token = dir.path().join("token");
    fs::write(&token, "hidden-token").unwrap();
    let variables = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.to_str().unwrap()),
        ("AWS_ROLE_ARN", "role"),
        ("AWS_ENDPOINT_URL_STS", sts.url.as_str()),
        ("AWS_METADATA_ENDPOINT", sts.url.as_str()),
    ];
    let store = mock.open(URL, &variables);
    let granted = "<R><AssumeRoleWithWebIdentityResult><Credentials><SessionToken>session</SessionToken>\
        <SecretAccessKey>s</SecretAccessKey><AccessKeyId>temporary</AccessKeyId>\
        <Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></R>";
    sts.state().faults =
        [Fault::Reply(400, error("ExpiredToken")), Fault::Reply(200, granted.into())].into();
    let message = unavailable(store.put("a", body("1")).await);
    assert!(message.contains("ExpiredToken") && !message.contains("hidden"), "{message}");
    store.put("a", body("1")).await.unwrap();
    store.get("a").await.unwrap();
    assert_eq!(sts.state().requests.len(), 2);
    assert!(sts.state().requests[1].contains("WebIdentityToken=hidden-token"));
    assert!(mock.state().requests[1].contains("Credential=temporary/"));
}

#[tokio::test]
async fn changed_credentials_file_takes_effect_immediately() {
    let (mock, dir) = (Mock::start().await, tempfile::tempdir().unwrap());
    let file = dir.path().join("credentials");
    let options = StoreOptions { credentials_file: Some(file.clone()), ..mock.options(&S3_KEYS) };
    assert!(invalid(ObjectStore::open(URL, &options)).contains("the credentials file"));
    fs::write(&file, "[default]\naws_access_key_id = one\naws_secret_access_key = s\n").unwrap();
    let store = ObjectStore::open(URL, &options).unwrap();
    store.list("").await.unwrap();
    fs::write(&file, "# new\nexport AWS_ACCESS_KEY_ID='two'\nAWS_SECRET_ACCESS_KEY=s").unwrap();
    store.list("").await.unwrap();
    fs::write(&file, "\nhidden").unwrap();
    assert!(unavailable(store.list("").await).ends_with("credentials: line 2 is not NAME=VALUE"));
    fs::write(&file, "").unwrap();
    assert!(unavailable(store.list("").await).contains("needs credentials"));
    let requests = &mock.state().requests;
    assert!(requests[0].contains("Credential=one/") && requests[1].contains("Credential=two/"));
}

#[tokio::test]
async fn missing_bucket_is_reported_as_unavailable() {
    let mock = Mock::start().await;
    let azure = mock.open("az://other", &[AZURE_ACCOUNT, AZURE_KEY]);
    for (store, code) in
        [(mock.open("s3://other", &S3_KEYS), "NoSuchBucket"), (azure, "ContainerNotFound")]
    {
        assert!(unavailable(store.get("a").await).ends_with(code));
        assert!(unavailable(store.list("a").await).ends_with(code));
        assert!(unavailable(store.create("a", body("1")).await).ends_with(code));
        assert!(unavailable(store.delete(vec!["a".into()]).await).ends_with(code));
    }
    mock.state().faults.push_back(Fault::Reply(404, "<html>a web server</html>".into()));
    assert!(unavailable(mock.open(URL, &S3_KEYS).get("a").await).ends_with("404 Not Found"));
}

#[tokio::test]
async fn storage_error_messages_do_not_leak_credentials() {
    let mock = Mock::start().await;
    let reply = "<Error><Code>Denied</Code><Message>not \x1b hidden-secret</Message><Sent>hidden</Sent></Error>";
    mock.state().faults =
        [Fault::Reply(403, reply.into()), Fault::Reply(403, error("Denied"))].into();
    let store = mock.open(URL, &S3_KEYS);
    assert_eq!(
        unavailable(store.get("a").await),
        "cannot read a in s3://bucket: 403 Forbidden: Denied: not   $AWS_SECRET_ACCESS_KEY"
    );
    let azure =
        mock.open("az://bucket", &[AZURE_ACCOUNT, ("AZURE_STORAGE_SAS_TOKEN", "sig=hidden")]);
    let message = unavailable(azure.list("a").await);
    assert!(mock.state().requests[1].contains("sig=hidden"));
    assert!(!format!("{message}{store:?}{azure:?}").contains("hidden"));
}

#[tokio::test]
async fn create_recognises_its_own_object_after_lost_replies() {
    let (mock, dir) = (Mock::start().await, tempfile::tempdir().unwrap());
    let file = dir.path().join("keys");
    fs::write(&file, new_key_line().unwrap()).unwrap();
    let options = StoreOptions { key_file: Some(file), ..mock.options(&S3_KEYS) };
    let store = ObjectStore::open(URL, &options).unwrap();
    mock.state().faults.push_back(Fault::LoseReply);
    store.create("a", body("1")).await.unwrap();
    mock.state().faults = vec![Fault::LoseReply; 3].into();
    unavailable(store.create("b", body("2")).await);
    // This call encrypts with another salt.
    store.create("b", body("2")).await.unwrap();
    assert_eq!(store.create("b", body("3")).await, Err(StoreError::Exists { name: "b".into() }));
    mock.state().faults.push_back(Fault::Reply(409, error("ConditionalRequestConflict")));
    store.create("c", body("4")).await.unwrap();
    assert_eq!(store.get("c").await.unwrap(), "4");
}

#[tokio::test]
async fn bucket_without_conditional_writes_is_detected_and_still_accepts_objects() {
    for conditions in [Conditions::Ignored, Conditions::Rejected] {
        let mock = Mock::start().await;
        mock.state().conditions = conditions;
        let store = mock.open(URL, &S3_KEYS);
        assert_eq!(store.honours_conditions().await, Ok(false));
        store.create("a", body("1")).await.unwrap();
        assert_eq!(store.get("a").await.unwrap(), "1");
        assert_eq!(mock.state().objects.len(), 1);
        let is_refused = store.create("a", body("2")).await.is_err();
        assert_eq!(is_refused, conditions == Conditions::Rejected);
    }
}

#[tokio::test]
async fn create_never_falls_back_to_plain_write_once_conditional_writes_are_confirmed() {
    let mock = Mock::start().await;
    let store = mock.open(URL, &S3_KEYS);
    mock.state().faults.push_back(Fault::LoseReply);
    assert_eq!(store.honours_conditions().await, Ok(true));
    mock.state().conditions = Conditions::Rejected;
    unavailable(store.create("a", body("1")).await);
    assert!(mock.state().objects.is_empty());
}

#[tokio::test]
async fn failing_bucket_request_is_attempted_three_times() {
    let mock = Mock::start().await;
    let store = mock.open(URL, &S3_KEYS);
    mock.state().faults = vec![Fault::Reply(500, error("InternalError")); 5].into();
    assert!(unavailable(store.put("a", body("1")).await).ends_with("InternalError"));
    assert_eq!(mock.state().requests.len(), 3);
    store.put("a", body("1")).await.unwrap();
    mock.state().faults.push_back(Fault::Announce(1 << 40));
    let reason = "it is too large".into();
    assert_eq!(store.get("a").await, Err(StoreError::Damaged { name: "a".into(), reason }));
}

#[tokio::test]
async fn hung_request_times_out_but_slow_upload_succeeds() {
    let began = Instant::now();
    let hang = async |fault: Fault| {
        let mock = Mock::start().await;
        mock.state().faults = vec![fault; 5].into();
        assert!(unavailable(mock.open(URL, &S3_KEYS).get("a").await).contains("no answer within"));
    };
    let hung = async {
        tokio::join!(hang(Fault::Hang), hang(Fault::Announce(10)));
        assert!(began.elapsed() < Duration::from_secs(20));
    };
    // Buffers take the whole body at once, and the reply comes 8 s later, as on a link with 64 kB/s.
    let slow = async {
        let mock = Mock::start().await;
        mock.state().pause_per_mebibyte = Some(Duration::from_secs(8));
        let mut noise = vec![0; 512 << 10];
        SystemRandom::new().fill(&mut noise).unwrap();
        mock.open(URL, &S3_KEYS).put("a", noise.into()).await.unwrap();
        assert_eq!(mock.state().connections, 1);
    };
    tokio::join!(hung, slow);
}

#[tokio::test]
async fn objects_copied_from_bucket_are_readable_from_directory() {
    let (mock, dir) = (Mock::start().await, tempfile::tempdir().unwrap());
    mock.open("s3://bucket/a=b/c+d", &S3_KEYS).put("a", body("1")).await.unwrap();
    let (_, stored) = mock.state().objects.pop_first().unwrap();
    fs::write(dir.path().join("a"), stored).unwrap();
    let copy = ObjectStore::open(dir.path().to_str().unwrap(), &StoreOptions::default()).unwrap();
    assert_eq!(copy.get("a").await.unwrap(), "1");
}

#[tokio::test]
async fn slow_down_responses_are_retried_for_several_seconds() {
    let (mock, began) = (Mock::start().await, Instant::now());
    let store = mock.open(URL, &S3_KEYS);
    mock.state().faults = vec![Fault::Reply(503, error("SlowDown")); 12].into();
    assert!(unavailable(store.put("a", body("1")).await).ends_with("SlowDown"));
    assert!(began.elapsed() >= Duration::from_secs(5));
    mock.state().faults = vec![Fault::Reply(503, error("SlowDown")); 4].into();
    store.put("a", body("1")).await.unwrap();
}

#[tokio::test]
async fn conditional_create_works_on_bucket_limited_to_one_write_per_second_per_object() {
    let mock = Mock::start().await;
    mock.state().written_at = Some([].into());
    let store = mock.open(URL, &S3_KEYS);
    assert_eq!(store.honours_conditions().await, Ok(true));
    store.create("a", body("1")).await.unwrap();
    assert_eq!(store.create("a", body("2")).await, Err(StoreError::Exists { name: "a".into() }));
}

#[tokio::test]
async fn bucket_with_object_lock_gets_checksums_and_is_probed_only_once() {
    let mock = Mock::start().await;
    let store = mock.open(URL, &S3_KEYS);
    store.put("a", body("1")).await.unwrap();
    assert!(!mock.state().requests[0].contains("checksum"));
    mock.state().has_object_lock = true;
    assert_eq!(store.honours_conditions().await, Ok(true));
    mock.state().requests.clear();
    assert_eq!(store.honours_conditions().await, Ok(true));
    store.create("b", body("2")).await.unwrap();
    assert_eq!(mock.state().requests.len(), 1);
}
