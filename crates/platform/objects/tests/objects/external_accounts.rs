//! Google's workload identity federation. One mock plays all services for tokens.

use std::fs;

use everspan_objects::{ObjectStore, StoreError, StoreOptions};
use serde_json::{Value, json};

use crate::{
    invalid,
    mock::{Fault, Mock},
    unavailable,
};

struct Federation {
    bucket: Mock,
    tokens: Mock,
    dir: tempfile::TempDir,
    account: Value,
}

impl Federation {
    async fn start() -> Self {
        let (tokens, dir) = (Mock::start().await, tempfile::tempdir().unwrap());
        fs::write(dir.path().join("token"), "hidden-1\n").unwrap();
        let account = json!({
            "type": "external_account",
            "audience": "//pool",
            "subject_token_type": "jwt",
            "token_url": format!("{}exchange", tokens.url),
            "credential_source": { "file": dir.path().join("token") },
        });
        Self { bucket: Mock::start().await, tokens, dir, account }
    }

    fn open(&self, allows_metadata_address: bool) -> Result<ObjectStore, StoreError> {
        let file = self.dir.path().join("account.json");
        fs::write(&file, self.account.to_string()).unwrap();
        let variable = ("GOOGLE_APPLICATION_CREDENTIALS", file.to_str().unwrap());
        let options = StoreOptions { allows_metadata_address, ..self.bucket.options(&[variable]) };
        ObjectStore::open("gs://bucket", &options)
    }

    fn reply(&self, status: u16, body: &str) {
        self.tokens.state().faults.push_back(Fault::Reply(status, body.into()));
    }
}

#[tokio::test]
async fn file_token_is_exchanged_cached_and_renewed() {
    let google = Federation::start().await;
    google.reply(200, r#"{"access_token": "short", "expires_in": 0}"#);
    google.reply(200, r#"{"access_token": "long", "expires_in": 3600}"#);
    let store = google.open(false).unwrap();
    for bearer in ["Bearer short", "Bearer long", "Bearer long"] {
        store.list("").await.unwrap();
        assert!(google.bucket.state().requests.pop().unwrap().contains(bearer));
        fs::write(google.dir.path().join("token"), "hidden-2").unwrap();
    }
    let [first, second] = &google.tokens.state().requests.clone()[..] else { panic!() };
    assert!(first.starts_with("POST /exchange ") && first.contains("&audience=%2F%2Fpool&"));
    assert!(first.ends_with("subject_token=hidden-1") && second.ends_with("=hidden-2"));
}

#[tokio::test]
async fn url_token_source_needs_opt_in_and_supports_impersonation() {
    let mut google = Federation::start().await;
    google.account["credential_source"] = json!({
        "url": format!("{}source?a=b", google.tokens.url),
        "headers": { "Flavor": "own" },
        "format": { "type": "json", "subject_token_field_name": "value" },
    });
    google.account["service_account_impersonation_url"] = google.tokens.url.as_str().into();
    google.account["service_account_impersonation"] = json!({ "token_lifetime_seconds": 600 });
    assert!(invalid(google.open(false)).contains("backup.allow_metadata_address"));
    assert_eq!(google.tokens.state().connections, 0);
    google.reply(200, r#"{"value": "subject"}"#);
    google.reply(200, r#"{"access_token": "federated"}"#);
    google.reply(200, r#"{"accessToken": "impersonated"}"#);
    google.open(true).unwrap().list("").await.unwrap();
    let [source, exchange, last] = &google.tokens.state().requests.clone()[..] else { panic!() };
    assert!(source.starts_with("GET /source?a=b ") && source.contains("flavor: own"));
    assert!(exchange.ends_with("subject_token=subject"));
    assert!(last.contains("Bearer federated") && last.contains(r#""lifetime":"600s""#));
    assert!(google.bucket.state().requests[0].contains("Bearer impersonated"));
}

#[tokio::test]
async fn token_exchange_errors_name_cause_without_secrets() {
    let mut google = Federation::start().await;
    for (status, reply, cause) in [
        (400, r#"{"error": "invalid_grant", "error_description": "hidden-1"}"#, "invalid_grant"),
        (403, r#"{"error": {"code": 403, "status": "PERMISSION_DENIED"}}"#, "PERMISSION_DENIED"),
        (200, r#"{"access_token": "hidden\n"}"#, "no token"),
        (200, "hidden", "no token"),
    ] {
        google.reply(status, reply);
        let message = unavailable(google.open(false).unwrap().list("").await);
        assert!(message.contains(cause) && !message.contains("hidden"), "{message}");
    }
    let aws = json!({ "environment_id": "aws1", "url": google.tokens.url.as_str() });
    for source in [aws, json!({ "executable": { "command": "hidden" } }), json!("hidden")] {
        google.account["credential_source"] = source;
        let message = invalid(google.open(true));
        assert!(message.contains("credential_source") && !message.contains("hidden"), "{message}");
    }
    assert_eq!(google.bucket.state().connections, 0);
}
