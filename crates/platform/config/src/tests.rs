#![allow(clippy::unwrap_used)]

use std::{path::Path, time::Duration};

use super::*;

const NONE: [(String, String); 0] = [];

fn env(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

/// Loads a file with this text.
fn load(text: &str, environment: &[(&str, &str)]) -> Result<Config, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("e.toml");
    std::fs::write(&file, text).unwrap();
    Config::load(Some(&file), env(environment))
        .map_err(|e| e.to_string().replace(&file.display().to_string(), "e.toml"))
}

fn error(text: &str) -> String {
    load(text, &[]).unwrap_err()
}

#[test]
fn file_overrides_defaults_and_environment_overrides_file() {
    let text = "[grpc]\naddress = '0.0.0.0:1'\n[storage]\ncheckpoint_interval_ms = 500\n\
                cache_bytes = 2_000_000\n[limits]\nsignals_max = 5\n\
                [namespaces]\ncreate = ['a', 'b']\n";
    let environment = [
        ("EVERSPAN_STORAGE_CACHE_BYTES", "3000000"),
        ("EVERSPAN_SEARCH_ATTRIBUTES_CREATE", "A=Int, B=keywordlist"),
    ];
    let config = load(text, &environment).unwrap();
    assert_eq!(config.grpc.address.to_string(), "0.0.0.0:1");
    assert_eq!(config.storage.checkpoint_interval_ms, Duration::from_millis(500));
    assert_eq!(config.storage.cache_bytes, 3_000_000);
    assert_eq!(config.limits().signals_max, 5);
    let names: Vec<&str> = config.namespaces.create.iter().map(NamespaceName::as_str).collect();
    assert_eq!(names, ["a", "b"]);
    let attributes: Vec<String> =
        config.search_attributes.create.iter().map(ToString::to_string).collect();
    assert_eq!(attributes, ["A=Int", "B=KeywordList"]);
    assert_eq!(config.http, Http::default());
}

#[test]
fn errors_name_key_and_line() {
    let cases = [
        ("no_such = 1\n", "e.toml:1: unknown section or key `no_such`"),
        ("\n[storge]\n", "e.toml:2: unknown section or key `storge`; did you mean `storage`?"),
        (
            "[storage]\n# a comment\ncache_byte = 5\n",
            "e.toml:3: unknown key `storage.cache_byte`; did you mean `cache_bytes`?",
        ),
        (
            "[storage]\n\ncache_bytes = 'much'\n",
            "e.toml:3: `storage.cache_bytes`: expected a number of bytes or a size such as 64MiB, found \"much\"",
        ),
        (
            "[storage]\ncheckpoint_interval_ms = 0\n",
            "e.toml:2: `storage.checkpoint_interval_ms`: 0 is not between 10 and 3600000",
        ),
        (
            "grpc.address = 'localhost'\n",
            "e.toml:1: `grpc.address`: \"localhost\" is not an address such as 127.0.0.1:7233",
        ),
        ("[log]\nlevel = 'loud'\n", "e.toml:2: `log.level`: \"loud\" is not a level"),
        ("[log]\nformat = 'xml'\n", "e.toml:2: `log.format`: \"xml\" is not auto"),
        ("storage = 5\n", "e.toml:1: `storage` is a section"),
        ("[storage.cache_bytes]\n", "e.toml:1: `storage.cache_bytes` is a key"),
        (
            "[search_attributes]\ncreate = ['A=Nope']\n",
            "e.toml:2: `search_attributes.create`: type \"Nope\" is not one of Text",
        ),
        (
            "[grpc]\naddress = '127.0.0.1:9'\n[http]\naddress = '127.0.0.1:9'\n",
            "e.toml:4: http.address: 127.0.0.1:9 is also grpc.address",
        ),
    ];
    for (text, expected) in cases {
        let found = error(text);
        assert!(found.starts_with(expected), "{text:?}\n{found}\n{expected}");
    }
    assert!(error("[log]\n\nport = [\n").starts_with("e.toml:"));
    assert!(error("[grpc]\n[grpc]\n").starts_with("e.toml:2: "), "{}", error("[grpc]\n[grpc]\n"));
}

#[test]
fn missing_config_file_error_names_path() {
    let missing = Path::new("/nowhere/everspan.toml");
    let error = Config::load(Some(missing), NONE).unwrap_err().to_string();
    assert!(error.contains("/nowhere/everspan.toml"), "{error}");
}

#[test]
fn sizes_and_durations_may_have_units() {
    let pairs = [
        ("EVERSPAN_STORAGE_CACHE_BYTES", "1.5Gi"),
        ("EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS", "2 min"),
        ("EVERSPAN_GRPC_CONNECTION_AGE_MS_MAX", "unlimited"),
        ("EVERSPAN_LIMITS_STORED_BYTES_MAX", "off"),
    ];
    let config = Config::load(None, env(&pairs)).unwrap();
    assert_eq!((config.storage.cache_bytes, config.limits.stored_bytes_max), (3 << 29, 0));
    let times = [config.storage.checkpoint_interval_ms, config.grpc.connection_age_ms_max];
    assert_eq!(times.map(|time| time.as_secs()), [120, 0]);
    let no_reserve = [("EVERSPAN_STORAGE_RESERVE_BYTES", "unlimited")];
    assert!(Config::load(None, env(&no_reserve)).is_err(), "0 does not mean unlimited here");
}

#[test]
fn invalid_environment_variable_is_reported_and_unrelated_one_ignored() {
    let bad = |pairs: &[(&str, &str)]| Config::load(None, env(pairs)).unwrap_err().to_string();
    assert_eq!(
        bad(&[("EVERSPAN_STORAGE_CACHE_BYTES", "1,5 GB")]),
        "environment variable EVERSPAN_STORAGE_CACHE_BYTES: expected a number of bytes or a size such as \
         64MiB, found \"1,5 GB\""
    );
    assert_eq!(
        bad(&[("EVERSPAN_STORAGE_CASHE_BYTES", "1")]),
        "environment variable EVERSPAN_STORAGE_CASHE_BYTES: unknown setting; \
         did you mean `EVERSPAN_STORAGE_CACHE_BYTES`?"
    );
    assert_eq!(Config::load(None, env(&[("EVERSPAN_BIN", "x")])).unwrap(), Config::default());
}

#[test]
fn kubernetes_service_variables_are_ignored() {
    for service in ["EVERSPAN", "EVERSPAN_GRPC", "EVERSPAN_HTTP", "EVERSPAN_CLUSTER_PEERS"] {
        let name = |rest: &str| format!("{service}_{rest}");
        let variables = [
            (name("SERVICE_HOST"), "127.0.0.1"),
            (name("SERVICE_PORT"), "7233"),
            (name("SERVICE_PORT_GRPC_API"), "7233"),
            (name("PORT"), "tcp://127.0.0.1:7233"),
            (name("PORT_7233_TCP"), "tcp://127.0.0.1:7233"),
            (name("PORT_7233_TCP_PROTO"), "tcp"),
            (name("PORT_7233_TCP_PORT"), "7233"),
            (name("PORT_7233_TCP_ADDR"), "127.0.0.1"),
        ];
        let variables = variables.map(|(name, text)| (name, text.to_owned()));
        assert_eq!(Config::load(None, variables), Ok(Config::default()));
    }
    let mistaken = [("EVERSPAN_GRPC_PORT".to_owned(), "7234".to_owned())];
    assert!(Config::load(None, mistaken).is_err(), "somebody means the port of the address");
}

#[test]
fn every_setting_can_be_set_by_file_and_by_environment() {
    let defaults = Config::default();
    for setting in settings() {
        let value = (setting.get)(&defaults);
        let text = format!("[{}]\n{} = {value}\n", setting.section, setting.key);
        assert_eq!(load(&text, &[]), Ok(Config::default()), "{}", setting.name());
        let plain = match &value {
            toml_edit::Value::String(s) => s.value().clone(),
            toml_edit::Value::Array(items) => {
                items.iter().filter_map(|i| i.as_str()).collect::<Vec<_>>().join(",")
            }
            other => other.to_string().trim().to_owned(),
        };
        let variable = setting.variable();
        let set = Config::load(None, env(&[(variable.as_str(), plain.as_str())]));
        assert_eq!(set, Ok(Config::default()), "{variable}");
    }
}

#[test]
fn setting_names_include_units_and_numbers_have_bounds() {
    let defaults = Config::default();
    for setting in settings() {
        let doc = setting.doc.join(" ");
        let has = |unit: &str| setting.key.split('_').any(|word| word == unit);
        assert_eq!(doc.contains("milliseconds"), has("ms"), "{}", setting.name());
        assert_eq!(doc.to_lowercase().contains("bytes"), has("bytes"), "{}", setting.name());
        let is_number = (setting.get)(&defaults).is_integer();
        assert_eq!(is_number, setting.range.is_some(), "{} has no bounds", setting.name());
    }
}

#[test]
fn reference_config_is_valid_and_shows_defaults() {
    assert_eq!(load(&reference(), &[]), Ok(Config::default()));
    let uncommented: String = reference()
        .lines()
        .map(|line| match line.strip_prefix('#') {
            Some(rest) if !rest.starts_with(' ') && !rest.is_empty() => format!("{rest}\n"),
            _ => format!("{line}\n"),
        })
        .collect();
    assert_eq!(load(&uncommented, &[]), Ok(Config::default()));
    for setting in settings() {
        assert!(uncommented.contains(&format!("\n{} = ", setting.key)), "{}", setting.name());
    }
}

#[test]
fn local_example_configs_form_one_three_node_cluster() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../config/local");
    let nodes =
        [1, 2, 3].map(|n| Config::load(Some(&dir.join(format!("node-{n}.toml"))), NONE).unwrap());
    let ports = nodes.each_ref().map(|node| (node.grpc.address.port(), node.http.address.port()));
    assert_eq!(ports, [(7233, 7243), (7234, 7244), (7235, 7245)]);
    for (n, node) in (1..).zip(&nodes) {
        assert_eq!(node.cluster.node_id, n);
        assert_eq!(node.cluster.nodes, nodes[0].cluster.nodes);
        assert_eq!(node.shards.count, nodes[0].shards.count);
    }
}

#[test]
fn openid_settings_are_validated_together_and_hide_secret() {
    let load = |more: &str| load(&format!("[openid]\nissuer = 'https://idp.test'\n{more}"), &[]);
    let refused = |more: &str| load(more).unwrap_err();
    assert!(refused("").contains("e.toml:2: openid.issuer: openid.client_id must"));
    assert!(refused("client_id = 'page'").contains("auth.jwt_keys must have the provider's keys"));
    let keys = "\n[auth]\njwt_keys = ['https://idp.test/keys']\n";
    let secrets = "client_id = 'page'\nclient_secret = 'hidden'\nclient_secret_file = '/x'";
    assert!(refused(&format!("{secrets}{keys}")).contains("client_secret_file is also set"));
    assert!(refused("parameters = ['audience']").contains("is not NAME=VALUE"));
    let config = load(&format!("client_id = 'page'\nclient_secret = 'hidden'{keys}")).unwrap();
    let provider = config.openid.provider().unwrap().unwrap();
    assert!(!format!("{config:?}{provider:?}").contains("hidden"));
    let missing = load(&format!("client_id = 'page'\nclient_secret_file = '/no/file'{keys}"));
    let error = missing.unwrap().openid.provider().unwrap_err().to_string();
    assert!(error.starts_with("openid.client_secret_file: /no/file: "), "{error}");
}

#[test]
fn open_ports_lists_public_addresses_without_authentication() {
    let open = |environment: &[(&str, &str)]| {
        let config = load("", environment).unwrap();
        config.open_ports().iter().map(|port| port.what).collect::<Vec<_>>()
    };
    let grpc = ("EVERSPAN_GRPC_ADDRESS", "0.0.0.0:7233");
    let peers = [
        ("EVERSPAN_CLUSTER_NODE_ID", "1"),
        ("EVERSPAN_CLUSTER_NODES", "1=10.0.0.1:7253"),
        ("EVERSPAN_CLUSTER_ADDRESS", "10.0.0.1:7253"),
    ];
    let key = ("EVERSPAN_AUTH_ADMIN_KEY_FILE", "/key");
    assert!(open(&[]).is_empty() && open(&peers[2..]).is_empty());
    assert_eq!(open(&[grpc]), ["gRPC"]);
    assert_eq!(open(&[grpc, ("EVERSPAN_HTTP_ADDRESS", "[::]:1")]), ["gRPC", "HTTP"]);
    assert!(open(&[grpc, key]).is_empty());
    assert!(open(&[grpc, ("EVERSPAN_AUTH_ALLOW_ANONYMOUS", "true")]).is_empty());
    // Only certificates protect the port for other nodes.
    assert_eq!(open(&[&peers[..], &[grpc, key]].concat()), ["peers"]);
    assert!(open(&[&peers[..], &[("EVERSPAN_CLUSTER_TLS", "/tls")]].concat()).is_empty());
}

#[test]
fn exposed_port_needs_protection_or_consent_and_the_error_names_the_settings() {
    let peers = "[cluster]\nnode_id = 1\nnodes = ['1=a:7253']\naddress = '[::]:7253'\n";
    let (grpc, key) = ("[grpc]\naddress = '[::]:7233'\n", "[auth]\nadmin_key_file = '/key'\n");
    let (consent, tls) = ("[auth]\nallow_anonymous = true\n", "tls = '/tls'\n");
    let check = |parts: &[&str]| load(&parts.concat(), &[]).unwrap().check_exposure();
    for allowed in [
        &[][..],
        &[grpc, key],
        &[grpc, peers, consent],
        &[grpc, key, peers, tls],
        &[key, peers, tls, "tls_optional = true"],
    ] {
        assert_eq!(check(allowed), Ok(()), "{allowed:?}");
    }
    for (refused, setting, offers_consent) in [
        (&[grpc][..], "auth.admin_key_file", true),
        (&["[http]\naddress = '[::]:7243'"], "auth.admin_key_file", true),
        (&[peers], "cluster.tls", true),
        (&[key, peers], "cluster.tls", false),
    ] {
        let message = check(refused).unwrap_err().to_string();
        assert!(message.contains(setting), "{message}");
        assert_eq!(message.contains("auth.allow_anonymous = true"), offers_consent, "{message}");
    }
    assert!(error(&format!("{key}allow_anonymous = true")).contains("remove this setting"));
}

#[test]
fn token_keys_need_an_issuer_and_an_audience_which_default_to_those_of_openid() {
    let keys = "[auth]\njwt_keys = ['/keys']\n";
    assert!(error(&format!("{keys}jwt_issuers = ['i']")).contains("auth.jwt_audiences must"));
    assert!(error(&format!("{keys}jwt_audiences = ['a']")).contains("auth.jwt_issuers must"));
    let audiences = |text: &str| load(text, &[]).unwrap().token_audiences();
    assert_eq!(audiences("[auth]\njwt_keys = ['/keys -> i']\njwt_audiences = ['a']"), ["a"]);
    let openid = "[openid]\nissuer = 'https://idp.test'\nclient_id = 'page'\n";
    assert_eq!(audiences(&format!("{keys}{openid}")), ["page"]);
    assert_eq!(audiences(&format!("{keys}{openid}parameters = ['audience=api']")), ["api", "page"]);
    assert_eq!(audiences(&format!("{keys}jwt_audiences = ['a']\n{openid}")), ["a"]);
}

#[test]
fn shared_settings_omit_secrets_and_the_settings_of_one_node() {
    let text = "[grpc]\naddress = 'a:1'\n[cluster]\nreplicas = 5\nzone = 'z'\n\
        [auth]\nadmin_key_file = '/key'\njwt_keys = ['https://idp.test/keys?key=hidden']\n\
        [openid]\nissuer = 'https://idp.test'\nclient_id = 'page'\nclient_secret = 'hidden'\n";
    let shared = shared_settings(&load(text, &[]).unwrap());
    let expected = [
        "auth.admin_key_file = \"/key\"",
        "openid.issuer = \"https://idp.test/\"",
        "openid.client_id = \"page\"",
        "cluster.replicas = 5",
    ];
    assert_eq!(shared.lines, expected);
    assert_eq!(shared.secret_names, ["auth.jwt_keys", "openid.client_secret"]);
}

#[test]
fn standby_of_and_backup_to_must_name_same_storage() {
    let both = |of: &str| format!("[backup]\nto = 's3://b/p'\n[standby]\nof = '{of}'\n");
    assert_eq!(load(&both("s3://b/p/"), &[]).unwrap().store_url(), Some("s3://b/p"));
    assert!(error(&both("s3://b/q")).starts_with("e.toml:4: standby.of: backup.to names other"));
}

#[test]
fn backup_keep_requires_valid_duration_with_unit() {
    let config = load("backup.keep = '1d12h'", &[]).unwrap();
    assert_eq!(config.backup.keep.get(), Duration::from_secs(36 * 3_600));
    assert_eq!(to_toml(&config), "\n[backup]\nkeep = \"36h\"\n");
    for wrong in ["7", "'7'", "'0s'", "'-1h'", "'99999d'"] {
        assert!(error(&format!("backup.keep = {wrong}")).contains("`backup.keep`"), "{wrong}");
    }
}

#[test]
fn nearest_word_may_differ_in_case_or_by_swapped_letters() {
    let suggest = |word| crate::nearest(word, ["plain", "W"].into_iter());
    assert_eq!(suggest("plian"), "; did you mean `plain`?");
    assert_eq!(suggest("w"), "; did you mean `W`?");
    assert_eq!(suggest("orders"), "");
}
