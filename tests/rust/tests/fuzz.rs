//! Runs the fuzz targets' functions in CI, with random and with damaged bytes. `fuzz/README.md` says how to
//! run them for longer.

#![allow(clippy::unwrap_used)]

use std::{fs, time::Duration};

use everspan_tests::{
    clients, fuzz, fuzz_text,
    strangers::{self, Port},
};
use proptest::{prelude::*, sample::select, test_runner::RngSeed};

/// A change to some bytes.
#[derive(Clone, Debug)]
enum Damage {
    Flip(usize, u8),
    Put(usize, u8),
    Remove(usize, usize),
    Insert(usize, Vec<u8>),
    Repeat(usize, usize),
    Cut(usize),
}

impl Damage {
    fn to(&self, bytes: &mut Vec<u8>) {
        let position = |at: usize, bytes: &[u8]| at % (bytes.len() + 1);
        match self {
            Damage::Flip(at, bit) => {
                if let Some(n) = at.checked_rem(bytes.len()) {
                    bytes[n] ^= 1 << bit;
                }
            }
            Damage::Put(at, byte) => {
                if let Some(n) = at.checked_rem(bytes.len()) {
                    bytes[n] = *byte;
                }
            }
            Damage::Remove(at, length) => {
                let at = position(*at, bytes);
                let end = (at + length % 16).min(bytes.len());
                bytes.drain(at..end);
            }
            Damage::Insert(at, new) => {
                let at = position(*at, bytes);
                bytes.splice(at..at, new.iter().copied());
            }
            Damage::Repeat(at, length) => {
                let at = position(*at, bytes);
                let end = (at + length % 64).min(bytes.len());
                let copy = bytes[at..end].to_vec();
                bytes.splice(at..at, copy);
            }
            Damage::Cut(at) => bytes.truncate(position(*at, bytes)),
        }
    }
}

fn damage() -> impl Strategy<Value = Damage> {
    // These bytes make lengths and numbers large or negative.
    let byte = prop_oneof![any::<u8>(), select(&[0u8, 1, 0x7F, 0x80, 250, 251, 252, 253, 255][..])];
    prop_oneof![
        (any::<usize>(), 0u8..8).prop_map(|(at, bit)| Damage::Flip(at, bit)),
        (any::<usize>(), byte).prop_map(|(at, byte)| Damage::Put(at, byte)),
        (any::<usize>(), any::<usize>()).prop_map(|(at, n)| Damage::Remove(at, n)),
        (any::<usize>(), prop::collection::vec(any::<u8>(), 1..12))
            .prop_map(|(at, new)| Damage::Insert(at, new)),
        (any::<usize>(), any::<usize>()).prop_map(|(at, n)| Damage::Repeat(at, n)),
        any::<usize>().prop_map(Damage::Cut),
    ]
}

/// Random bytes, or one of `seeds`, damaged or not.
fn bytes(seeds: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let damaged =
        (select(seeds), prop::collection::vec(damage(), 0..6)).prop_map(|(mut seed, all)| {
            all.iter().for_each(|one| one.to(&mut seed));
            seed
        });
    prop_oneof![1 => any::<Vec<u8>>(), 6 => damaged]
}

/// The values in all golden files, with and without their headers.
fn golden() -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for folder in everspan_tests::layout::crates().values() {
        let Ok(files) = fs::read_dir(folder.join("tests/golden")) else { continue };
        for file in files {
            let Ok(text) = fs::read_to_string(file.unwrap().path()) else { continue };
            for (_, value) in text.lines().filter_map(|line| line.split_once(' ')) {
                let digits = value.as_bytes().chunks(2);
                let pair = |p: &[u8]| u8::from_str_radix(std::str::from_utf8(p).ok()?, 16).ok();
                // Whole logs are too long.
                let Some(raw) = digits.map(pair).collect::<Option<Vec<u8>>>() else { continue };
                if raw.len() < 4_096 {
                    all.push(raw.get(5..).unwrap_or_default().to_vec());
                    all.push(raw);
                }
            }
        }
    }
    assert!(all.len() > 10, "there are golden files");
    all
}

fn lines(text: &str) -> Vec<Vec<u8>> {
    text.lines().filter(|line| !line.is_empty()).map(|line| line.as_bytes().to_vec()).collect()
}

const QUERIES: &str = r#"
WorkflowType = 'Order' AND ExecutionStatus = 'Running'
StartTime BETWEEN '2024-01-01T00:00:00Z' AND '2024-02-01T00:00:00Z' OR Int > -7
Keyword IN ('red', 'green') AND NOT (Bool = true) AND Double >= 0.5e3
WorkflowId STARTS_WITH 'ord' AND List = "a" AND Text = 'words'
CloseTime IS NULL AND ExecutionDuration > '1h' AND `Keyword` != 'x' ORDER BY StartTime DESC
ExecutionStatus = 'Running' GROUP BY ExecutionStatus
Datetime < 1700000000000000000 and RunId is not null
"#;

const SCHEDULES: &str = "
*/5 1-3 * Jan Sun
CRON_TZ=Europe/Oslo 30 2 29 2 * 2028-2040 # leap days
1 2 3 * * */7 *
@every 90m/15m
@yearly
1h/15m
";

const AMOUNTS: &str = "
1h30m15.5s
400d
0.000000001s
9223372036854775807
1.5GiB
500/min
2/10s, 100000/day
";

const NEXUS_HEADERS: &str = r#"
<temporal:///namespaces/a/workflows/b%2F/c/history?referenceType=EventReference&eventID=1&eventType=WorkflowExecutionStarted>; type="temporal.api.common.v1.Link.WorkflowEvent", <http://h/x>; type=t
1500.5ms
Tue, 05 Jan 2027 09:00:00 GMT
application/json; format=protobuf; message-type="a.B"
"#;

/// `|` marks the end of the first line.
const REQUESTS: &str = r#"
POST /api/v1/namespaces/default/workflows/w application/json 5S|{"workflowType":{"name":"W"},"taskQueue":{"name":"q"},"input":["x",{"a":[1,2.5e3,null]}],"workflowRunTimeout":"1.5s"}
POST /namespaces/n/workflows/a%2Fb/signal/s application/json+no-payload-shorthand|{"input":{"payloads":[{"metadata":{"encoding":"anNvbi9wbGFpbg=="},"data":"IjEi"}]}}
GET /api/v1/namespaces/default/workflows?query=WorkflowType%3D%27x%27&pageSize=3&nextPageToken=AAEC
GET /namespaces/n/workflows/w/history?execution.runId=1&waitNewEvent=true&pretty
POST /cluster/namespaces|{"namespace":"n","workflowExecutionRetentionPeriod":"86400s","data":{"k":"v"}}
POST /namespaces/n/workflows/w/query/q|{"query":{"queryArgs":[{"_protoMessageType":"temporal.api.common.v1.WorkflowType","name":"x"}]}}
"#;

const CERTIFICATE: &[u8] = include_bytes!("../src/client.der");

/// Valid credentials, to be damaged.
fn credentials() -> Vec<Vec<u8>> {
    use everspan_tests::credentials::{GRANT, KEY_SET, TOKEN};
    let key = format!("esk_{}_{}", "0".repeat(16), "f".repeat(64));
    let texts = [GRANT, KEY_SET, TOKEN, &key].map(|text| text.as_bytes().to_vec());
    texts.into_iter().chain([CERTIFICATE.to_vec()]).collect()
}

fn requests() -> Vec<Vec<u8>> {
    lines(REQUESTS)
        .into_iter()
        .map(|line| line.iter().map(|b| if *b == b'|' { b'\n' } else { *b }).collect())
        .collect()
}

proptest! {
    #[test]
    fn fuzzed_tokens_cause_no_panic_or_server_error(raw in bytes(golden())) {
        fuzz::tokens(&raw);
    }

    #[test]
    fn fuzzed_credentials_are_rejected(raw in bytes(credentials())) {
        everspan_tests::credentials::credentials(&raw);
    }

    #[test]
    fn fuzzed_rows_and_log_entries_cause_no_panic(raw in bytes(golden())) {
        fuzz::stored_bytes(&raw);
    }

    #[test]
    fn fuzzed_list_queries_cause_no_panic(raw in bytes(lines(QUERIES))) {
        fuzz::query(&raw);
    }

    #[test]
    fn fuzzed_http_requests_cause_no_panic(raw in bytes(requests())) {
        fuzz::http(&raw);
    }
}

/// Uses the same cases each time. A failure may depend on timing, and must be reproducible.
fn fixed_seed_config() -> ProptestConfig {
    ProptestConfig { rng_seed: RngSeed::Fixed(21), ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(fixed_seed_config())]

    #[test]
    fn fuzzed_schedule_specs_have_only_future_times(raw in bytes(lines(SCHEDULES))) {
        fuzz_text::schedule(&raw);
    }

    #[test]
    fn fuzzed_durations_sizes_and_rates_read_back_as_written(raw in bytes(lines(AMOUNTS))) {
        fuzz_text::amounts(&raw);
    }

    #[test]
    fn fuzzed_nexus_headers_cause_no_panic(raw in bytes(lines(NEXUS_HEADERS))) {
        fuzz_text::nexus_header(&raw);
    }

    #[test]
    fn node_survives_fuzzed_tls_handshakes(raw in bytes(clients::hellos())) {
        strangers::tls(&raw);
    }

    #[test]
    fn node_survives_fuzzed_client_certificates(raw in bytes(vec![CERTIFICATE.to_vec()])) {
        strangers::certificate(&raw);
    }

    #[test]
    fn node_survives_fuzzed_http2_frames(raw in bytes(clients::frames())) {
        strangers::http2(&raw);
    }

    #[test]
    fn node_survives_fuzzed_http1_requests(raw in bytes(clients::requests())) {
        strangers::http1(&raw);
    }
}

#[test]
fn unmodified_fuzz_seed_requests_get_responses() {
    let is_answered = |port, raw: &[u8]| {
        let answered = strangers::speak(port, raw, Duration::from_secs(30));
        assert!(answered >= strangers::ANSWER, "{}", String::from_utf8_lossy(raw));
    };
    for frames in clients::frames() {
        is_answered(Port::Grpc, &[strangers::PREFACE, &frames].concat());
    }
    for request in clients::requests() {
        is_answered(Port::Http, &request);
    }
}

#[test]
fn deeply_nested_filter_or_json_body_does_not_overflow_stack() {
    for depth in [100, 10_000, 300_000] {
        fuzz::query(format!("{}Int = 1{}", "(".repeat(depth), ")".repeat(depth)).as_bytes());
        fuzz::query("NOT ".repeat(depth).as_bytes());
        fuzz::query(format!("Int = 1{}", " AND Int = 1".repeat(depth / 2)).as_bytes());
        let path = "POST /namespaces/n/workflows/w\n";
        fuzz::http(format!("{path}{{\"input\":{}", "[".repeat(depth)).as_bytes());
        fuzz::http(format!("{path}{}", "{\"memo\":".repeat(depth)).as_bytes());
    }
}
