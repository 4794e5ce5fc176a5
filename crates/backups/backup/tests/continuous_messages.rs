//! Golden files of the continuous backup's messages between nodes.

use std::time::Duration;

use everspan_backup::{
    continuous::StoredRetention,
    ownership::Heartbeat,
    standby::{CheckRecord, CheckVerdict},
};
use everspan_meta::{BeatId, OtherCluster};
use everspan_types::{Time, golden::RecordKind};
use uuid::Uuid;

#[test]
fn golden_backup_peer_message_encoding_is_unchanged() {
    let (requests, answers) = everspan_backup::continuous::message_samples();
    requests.check(env!("CARGO_MANIFEST_DIR"), "backup-questions");
    answers.check(env!("CARGO_MANIFEST_DIR"), "backup-answers");
}

#[test]
fn golden_heartbeat_encoding_is_unchanged() {
    let beat = Heartbeat {
        cluster: OtherCluster {
            cluster_id: Uuid::from_u128(1),
            name: "east".into(),
            address: "east:7233".into(),
        },
        id: BeatId { number: 2, token: Uuid::from_u128(3) },
        origin: "boot-4-5".into(),
        written_at: Time::from_millis(6),
        period: Duration::from_secs(5),
        lease: Duration::from_secs(30),
        has_left: true,
    };
    let kind =
        RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name: "heartbeat", version: 1 };
    kind.check(&beat, &vec![(Vec::new(), beat.to_bytes())], |rows| {
        Heartbeat::from_bytes(&rows[0].1)
    });
}

#[test]
fn golden_retention_record_encoding_is_unchanged() {
    let (keep, setting) = (Duration::from_secs(30), Duration::from_secs(7));
    let record = StoredRetention { keep, owner: Uuid::from_u128(1), setting };
    let kind =
        RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name: "retention", version: 1 };
    kind.check(&record, &vec![(Vec::new(), record.to_bytes())], |rows| {
        StoredRetention::from_bytes(&rows[0].1)
    });
}

#[test]
fn golden_standby_check_record_encoding_is_unchanged() {
    let (id, requested_at) = (Uuid::from_u128(1), Time::from_millis(6));
    let verdicts = [
        None,
        Some(CheckVerdict::Passed),
        Some(CheckVerdict::Busy("why".into())),
        Some(CheckVerdict::Stalled("why".into())),
        Some(CheckVerdict::Failed("why".into())),
    ];
    let records = verdicts.map(|verdict| CheckRecord { id, requested_at, verdict }).to_vec();
    let rows: Vec<_> = records.iter().map(|record| (Vec::new(), record.to_bytes())).collect();
    let kind =
        RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name: "standby-check", version: 1 };
    kind.check(&records, &rows, |rows| {
        rows.iter().map(|row| CheckRecord::from_bytes(&row.1)).collect::<Result<Vec<_>, _>>()
    });
}
