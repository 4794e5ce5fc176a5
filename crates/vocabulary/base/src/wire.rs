//! The encoding of messages between nodes. The API's messages inside them are protobuf bytes, because bincode
//! does not know their JSON form: use the modules below with `#[serde(with = …)]`.
//!
//! [`to_bytes`] encodes everything that nodes send each other. None of it is stored. Nodes of two releases work side by
//! side, so an encoding never changes: each crate that sends requests has a golden test for it. An optional field goes
//! into a [`Tagged`] member. Any other addition is a new variant at the end of an enumeration, or a new version of a
//! row. It raises [`PROTOCOL`], and nodes use it only once all of them speak that protocol: see
//! `everspan_peers::Peers::protocol`.
//!
//! | protocol | additions |
//! |---|---|
//! | 2 | the first that several releases speak |
//! | 3 | the meta group notes which protocol all nodes speak, [`RENEWALS`], and [`LOST_NODES`] |
//! | 4 | activities and Nexus operations without a workflow, [`ACTIVITIES`], [`OPERATIONS`]; versions of workers, [`VERSIONS`]; answers to workflow tasks in pages, [`COMPLETION_PAGES`]; counts of payloads that are elsewhere, [`EXTERNAL_PAYLOADS`]; requests to the outside, [`OUTBOUND`]; workflow rules, [`WORKFLOW_RULES`] |
//! | 5 | activities and Nexus operations without a workflow may have callbacks, [`STANDALONE_CALLBACKS`]; clocks of single runs, [`TIME_SKIPPING`] |
//! | 6 | API keys, [`API_KEYS`]; the server has an endpoint of its own, [`SYSTEM_ENDPOINT`]; batch operations trigger workflow rules, [`RULE_JOBS`] |
//! | 7 | limits of single namespaces, [`NAMESPACE_LIMITS`]; activities without a workflow note the SDK of their worker, [`WORKER_SDKS`] |
//! | 8 | callbacks wait by their whole target, [`CALLBACK_TARGETS`]; runs come over from other servers, [`IMPORTS`]; shards report what is stuck, [`STUCK_REPORTS`], and how much they have to do, [`SHARD_LOADS`]; nodes list task queues, [`QUEUE_LISTS`]; requests that attached to a run have rows, [`ATTACHED_REQUESTS`]; streams between nodes need no HTTP/2, [`PEER_CONNECTIONS`]; partitions of task queues go to the leaders of their shards, [`PARTITION_LAYOUTS`]; shards have sums of their lists, [`LIST_TOTALS`] |
//! | 9 | imports ask all shards for their run ID, [`UNIQUE_RUN_IDS`]; nodes tell shards that they repeat a call, [`ATTEMPTS`]; shards report the queues of all namespaces, and say what they cut off, [`QUEUE_REPORTS`]; the web UIs of nodes share renewals and cookies of sign-ins, [`SIGN_INS`]; tokens of readers say what they have seen, [`BOOKMARKS`]; shards index parents, roots and start times, [`EXTRA_INDEX`] |
//! | 10 | schedules come over from other servers with their state, [`SCHEDULE_IMPORTS`] |
//! | 11 | runs have rows for failures in a row, shards report long attempts and what holds up a single run, and nodes report the polls of workers, [`VERDICTS`] |
//! | 12 | rows of histories may be compressed, [`COMPRESSED_HISTORIES`]; a node merges the lists of its shards, [`MERGED_LISTS`]; nodes report the sizes of their shards, [`SHARD_SIZES`]; shards report the runs with several blockers, [`STUCK_OVERLAPS`]; idle nodes send heartbeats and usage to few others, [`RESTING_PEERS`]; shards hold their replies for a cut, and nodes ship their logs, [`CONTINUOUS_BACKUPS`]; a cluster may be frozen or a standby, [`CLUSTER_ROLES`] |
//! | 13 | concurrency limits; archives, [`ARCHIVES`]; soft deletions of namespaces; principals |
//! | 14 | owners of stores, [`STORE_OWNERS`]; [`STANDBY_CHECKS`]; grace periods and erasures, [`ERASURES`]; nodes return without their logs, [`INCARNATIONS`]; workers drop stale runs, [`CACHE_EVICTIONS`]; [`CROSS_NAMESPACE_COMMANDS`]; [`WORKER_COMMANDS`]; [`SCHEDULE_FILTERS`]; [`START_NOTES`]; [`RELAYS`]; [`NOTIFICATIONS`]; [`NAMESPACE_TURNS`]; [`FAILURE_RECORDS`]; [`PROVISIONAL_PERMITS`]; [`PERMIT_AUDITS`]; [`SLOW_NODES`]; runs check their waits, [`WAIT_CHECKS`]; the index of requests, [`REQUEST_INDEX`] |
//! | 15 | [`RATE_LIMITS`]; [`DEBOUNCE`]; [`SORTED_LISTS`]; [`COMPLETED_RETENTION`] |
//! | 16 | [`SUPERVISED_RUNS`]; [`TAGGED_OPTIONS`]; [`SEVERAL_RATES`]; [`KEPT_STARTS`]; [`REPLACED_RETENTION`]; [`CHAINED_HISTORIES`]; [`NAMESPACE_SIZES`]; [`ATTEMPT_ERRORS`]; [`EARLY_OFFERS`] |
//! | 17 | [`SEGMENTS`]; [`TRAFFIC`]; [`PAUSES`]; [`WORKER_INSTANCES`]; [`BATCH_UPDATES`]; [`STATISTICS`]; [`HISTORY_SKETCHES`]; [`RUN_SIZES`] |
//! | 18 | [`REQUIRED_AUTHENTICATION`]; [`RETENTION_DELAYS`]; [`CONFIRMED_TASKS`]; [`HELD_TIMEOUTS`]; [`WORKER_LOSSES`] |

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::{EnvelopeError, decode, encode};

/// The newest protocol that this release speaks.
pub const PROTOCOL: u8 = 18;
/// The oldest protocol that it speaks, so that nodes can be upgraded from earlier releases one by one.
pub const PROTOCOL_OLDEST: u8 = 2;
/// First protocol in which a shard can start again empty: see `everspan_types::Renewal`.
pub const RENEWALS: u8 = 3;
/// First protocol in which the meta group records lost nodes, and shards that have reached their nodes.
pub const LOST_NODES: u8 = 3;
/// First protocol with activities without a workflow.
pub const ACTIVITIES: u8 = 4;
/// First protocol with Nexus operations without a workflow.
pub const OPERATIONS: u8 = 4;
/// First protocol with versions of workers: see `everspan_types::Version`.
pub const VERSIONS: u8 = 4;
/// First protocol in which a worker may answer a workflow task in pages.
pub const COMPLETION_PAGES: u8 = 4;
/// First protocol in which a run may have a row that counts payloads which clients store elsewhere.
pub const EXTERNAL_PAYLOADS: u8 = 4;
/// First protocol with workflow rules in the meta group.
pub const WORKFLOW_RULES: u8 = 4;
/// First protocol in which callbacks and endpoints may be outside the cluster, and updates may have
/// callbacks.
pub const OUTBOUND: u8 = 4;
/// First protocol in which executions without a workflow may have completion callbacks.
pub const STANDALONE_CALLBACKS: u8 = 5;
/// First protocol in which a run's clock may be ahead of the node's.
pub const TIME_SKIPPING: u8 = 5;
/// First protocol with API keys in the meta group.
pub const API_KEYS: u8 = 6;
/// First protocol in which workflows may call operations of the server itself.
pub const SYSTEM_ENDPOINT: u8 = 6;
/// First protocol in which a batch operation may trigger a workflow rule.
pub const RULE_JOBS: u8 = 6;
/// First protocol with limits of single namespaces in the meta group, and totals for each namespace in shards.
pub const NAMESPACE_LIMITS: u8 = 7;
/// First protocol in which an activity without a workflow has a row for the SDK of its last worker.
pub const WORKER_SDKS: u8 = 7;
/// First protocol in which callbacks to the outside take turns by namespace, scheme, host and port, and not by
/// host alone. Their rows have other positions in the backlog than in older protocols.
pub const CALLBACK_TARGETS: u8 = 8;
/// First protocol in which a run may have a row that records its import from another server.
pub const IMPORTS: u8 = 8;
/// First protocol in which a shard can be asked which of its runs are stuck.
pub const STUCK_REPORTS: u8 = 8;
/// First protocol in which each request that attached to a run has a row. In older ones, the head row has them all.
pub const ATTACHED_REQUESTS: u8 = 8;
/// First protocol in which a node can be asked how much its shards have to do.
pub const SHARD_LOADS: u8 = 8;
/// First protocol in which brokers and shards can be asked for all task queues of a namespace.
pub const QUEUE_LISTS: u8 = 8;
/// First protocol with peer connections (`PeerConnection`) between nodes. Two nodes that may speak it use them,
/// whatever the others speak.
pub const PEER_CONNECTIONS: u8 = 8;
/// First protocol in which the plan of a task queue may name the shards and the node of each partition.
pub const PARTITION_LAYOUTS: u8 = 8;
/// First protocol in which shards have rows with the numbers of their runs by type and status.
pub const LIST_TOTALS: u8 = 8;
/// First protocol in which shards report whether a run ID is taken.
pub const UNIQUE_RUN_IDS: u8 = 9;
/// First protocol in which a call says whether an earlier attempt may have taken effect.
pub const ATTEMPTS: u8 = 9;
/// First protocol in which a shard can be asked for the queues of all namespaces, and says what its bounds cut off.
pub const QUEUE_REPORTS: u8 = 9;
/// First protocol in which one node renews a session of the web UI for all, and any node continues a handover of
/// cookies.
pub const SIGN_INS: u8 = 9;
/// First protocol in which tokens for pages of a history and for long polls record what their client has seen.
pub const BOOKMARKS: u8 = 9;
/// First protocol in which shards have an index of parents, roots and start times.
pub const EXTRA_INDEX: u8 = 9;
/// First protocol in which a schedule may have a row that records its import from another server, and may request a
/// workflow to report its end.
pub const SCHEDULE_IMPORTS: u8 = 10;
/// First protocol with all facts from which a node decides whether an execution is stuck: see [`crate::stuck`].
pub const VERDICTS: u8 = 11;
/// First protocol in which a row of a history may be compressed.
pub const COMPRESSED_HISTORIES: u8 = 12;
/// First protocol in which a node merges the lists of the shards that it leads.
pub const MERGED_LISTS: u8 = 12;
/// First protocol in which nodes report their cores, and the sizes of their shards.
pub const SHARD_SIZES: u8 = 12;
/// First protocol in which shards report which of their stuck runs count for several causes.
pub const STUCK_OVERLAPS: u8 = 12;
/// First protocol in which nodes report late nodes and changes of usage, so that others need not poll them.
pub const RESTING_PEERS: u8 = 12;
/// First protocol in which shards hold their replies during a cut, and nodes ship their logs to a store.
pub const CONTINUOUS_BACKUPS: u8 = 12;
/// First protocol in which shards may be frozen, and the meta group records the cluster's role.
pub const CLUSTER_ROLES: u8 = 12;
/// First protocol with limits on how many activities or workflows run at a time.
pub const CONCURRENCY_LIMITS: u8 = 13;
/// First protocol in which a namespace may have an archive, and shards keep closed runs until it has them.
pub const ARCHIVES: u8 = 13;
/// First protocol in which a namespace may be deleted so that it can be restored.
pub const SOFT_DELETIONS: u8 = 13;
/// First protocol in which a call names its authenticated caller, for the events that it causes.
pub const PRINCIPALS: u8 = 13;
/// First protocol in which a batch operation may act on Nexus operations without a workflow.
pub const OPERATION_BATCHES: u8 = 13;
/// First protocol in which filters may have `NOW()`, and counts may group by any keyword.
pub const GROUPED_COUNTS: u8 = 13;
/// First protocol in which the meta group records whether the cluster owns its stores.
pub const STORE_OWNERS: u8 = 14;
/// First protocol in which all nodes of a standby check their rows on request.
pub const STANDBY_CHECKS: u8 = 14;
/// First protocol that a cluster must speak to restore a one-time backup that was taken under it.
pub const VERSIONED_BACKUPS: u8 = 14;
/// First protocol in which a deletion from an archive has a grace period, and differs from an erasure.
pub const ERASURES: u8 = 14;
/// First protocol in which runs ask children and operations for their state, and shards set messages aside.
pub const WAIT_CHECKS: u8 = 14;
/// First protocol in which an open run may have the fields that rarely change in a row of their own.
pub const SPLIT_HEADS: u8 = 14;
/// First protocol in which shards index the requests of earlier runs, and batch operations follow chains.
pub const REQUEST_INDEX: u8 = 14;
/// First protocol in which failed runs have a record of their failure, and shards report stuck runs by error.
pub const FAILURE_RECORDS: u8 = 14;
/// First protocol in which a run records the updates that block others, and shards report it as stuck.
pub const BLOCKED_UPDATES: u8 = 14;
/// First protocol in which logs count their writes, and a node that lost its log returns as a new incarnation.
pub const INCARNATIONS: u8 = 14;
/// First protocol in which shards index task queues, and custom attributes that are numbers or times.
pub const VALUE_INDEX: u8 = 14;
/// First protocol in which workers are made to drop runs that they cached before the cluster went back in time.
pub const CACHE_EVICTIONS: u8 = 14;
/// First protocol in which permits can be yielded, are lent to descendants, and outlast their runs.
pub const PROVISIONAL_PERMITS: u8 = 14;
/// First protocol in which gates have runs check their permits, and reset runs ask for their ancestors.
pub const PERMIT_AUDITS: u8 = 14;
/// First protocol in which the start of a grandchild names its ancestors, and its runs store them.
pub const ANCESTRIES: u8 = 14;
/// First protocol in which shards export and import the rows of standalone executions.
pub const STANDALONE_IMPORTS: u8 = 14;
/// First protocol in which the rows of a closed run's history may be compressed together.
pub const SEALED_HISTORIES: u8 = 14;
/// First protocol in which runs have rows for their commands to other namespaces.
pub const CROSS_NAMESPACE_COMMANDS: u8 = 14;
/// First protocol in which polls and runs name the control queues of workers.
pub const WORKER_COMMANDS: u8 = 14;
/// First protocol in which shards check the attempt that a request to retry it names.
pub const LOST_ATTEMPTS: u8 = 14;
/// First protocol in which the list record of a schedule has its next action and its open workflows.
pub const SCHEDULE_FILTERS: u8 = 14;
/// First protocol in which the entry that starts a task may have a note for the node with the poll.
pub const START_NOTES: u8 = 14;
/// First protocol in which the rows of wake-ups name their namespace, and messages overtake those of other namespaces.
pub const NAMESPACE_TURNS: u8 = 14;
/// First protocol in which a node relays the connections between two others.
pub const RELAYS: u8 = 14;
/// First protocol with subscriptions in the meta group, and their events in shards.
pub const NOTIFICATIONS: u8 = 14;
/// First protocol in which a slow node gives up its leaders and brokers, and drills have faults of links and disks.
pub const SLOW_NODES: u8 = 14;
/// First protocol in which a concurrency limit may have a rate, or apply to an activity type.
pub const RATE_LIMITS: u8 = 15;
/// First protocol in which a concurrency limit may keep only the newest queued run of a key.
pub const DEBOUNCE: u8 = 15;
/// First protocol in which a list may have `ORDER BY`.
pub const SORTED_LISTS: u8 = 15;
/// First protocol in which a namespace may have a separate retention for completed runs.
pub const COMPLETED_RETENTION: u8 = 15;
/// First protocol in which shards report the runs whose decisions panic.
pub const SUPERVISED_RUNS: u8 = 16;
/// First protocol in which polls, task starts, calls, lists and stuck reports end in a [`Tagged`] member.
pub const TAGGED_OPTIONS: u8 = 16;
/// First protocol in which a limit may have several rates, and rates for single keys.
pub const SEVERAL_RATES: u8 = 16;
/// First protocol in which work that yields a permit may keep the start that a rate has reserved for it.
pub const KEPT_STARTS: u8 = 16;
/// First protocol in which a run that debounce has replaced records that, and has the retention of completed runs.
pub const REPLACED_RETENTION: u8 = 16;
/// First protocol in which a row of a history may be compressed against an earlier one.
pub const CHAINED_HISTORIES: u8 = 16;
/// First protocol in which a namespace may have its own limits on payloads and histories.
pub const NAMESPACE_SIZES: u8 = 16;
/// First protocol in which a run has rows for the errors of its activities' earlier attempts.
pub const ATTEMPT_ERRORS: u8 = 16;
/// First protocol in which a shard offers a task before the change that schedules it is committed.
pub const EARLY_OFFERS: u8 = 16;
/// First protocol in which a node's database may keep changes of random keys in sorted segments.
pub const SEGMENTS: u8 = 17;
/// First protocol in which a node can be asked for its heaviest namespaces, workflows and clients.
pub const TRAFFIC: u8 = 17;
/// First protocol in which a concurrency limit may be paused.
pub const PAUSES: u8 = 17;
/// First protocol in which nodes report the signs of life of worker instances, and a task queue may retry the
/// activities of lost ones.
pub const WORKER_INSTANCES: u8 = 17;
/// First protocol in which a running batch job can get another rate, and counts the runs that had already closed.
pub const BATCH_UPDATES: u8 = 17;
/// First protocol in which shards store the statistics of workflow and activity types.
pub const STATISTICS: u8 = 17;
/// First protocol in which a chained history row has a sketch of its content.
pub const HISTORY_SKETCHES: u8 = 17;
/// First protocol in which a shard reports all of a run's sizes that have a limit.
pub const RUN_SIZES: u8 = 17;
/// First protocol in which the metadata records that clients must authenticate.
pub const REQUIRED_AUTHENTICATION: u8 = 18;
/// First protocol in which a shorter retention waits for a day, unless its caller has confirmed it.
pub const RETENTION_DELAYS: u8 = 18;
/// First protocol in which a shard asks the node with a worker's call whether it has sent the tasks of its response.
pub const CONFIRMED_TASKS: u8 = 18;
/// First protocol in which the pause of a workflow or of a limit stops the timeouts of waiting activities.
pub const HELD_TIMEOUTS: u8 = 18;
/// First protocol in which shards report the runs that keep losing their workers.
pub const WORKER_LOSSES: u8 = 18;
/// Format version of the envelope, in every protocol.
const FORM: u8 = 2;

/// Encodes a message to another node.
#[must_use]
pub fn to_bytes<T: Serialize>(value: &T) -> Bytes {
    encode(FORM, value).into()
}

/// Decodes a message from another node.
///
/// # Errors
/// If [`to_bytes`] did not encode it.
pub fn from_bytes<T: DeserializeOwned>(raw: &[u8]) -> Result<T, EnvelopeError> {
    decode(FORM, raw)
}

/// Reads a field through which a type contains itself. Every such field needs this, because bincode recurses until the
/// stack overflows.
///
/// # Errors
/// If the field is within `DEPTH_MAX` others.
pub fn nested<
    'de,
    const DEPTH_MAX: u16,
    T: serde::Deserialize<'de>,
    D: serde::Deserializer<'de>,
>(
    from: D,
) -> Result<T, D::Error> {
    thread_local! {
        static DEPTH: std::cell::Cell<u16> = const { std::cell::Cell::new(0) };
    }
    let depth = DEPTH.get();
    if depth >= DEPTH_MAX {
        return Err(serde::de::Error::custom("nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let value = T::deserialize(from);
    DEPTH.set(depth);
    value
}

/// A member that is encoded as protobuf, so that it can gain fields without a new variant or version.
///
/// A node drops the fields that it does not know. So a field that the receiver must obey or store still waits for the
/// cluster's protocol. `Tagged<()>` reserves the place: replace `()` with a message to add the first field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
#[serde(bound = "M: prost::Message + Default")]
pub struct Tagged<M>(#[serde(with = "message")] pub M);

/// Serde functions for a message, also in a box.
pub mod message {
    use prost::Message;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    /// Serialises.
    ///
    /// # Errors
    /// The serialiser's.
    pub fn serialize<M: Message, S: Serializer>(value: &M, to: S) -> Result<S::Ok, S::Error> {
        bytes::Bytes::from(value.encode_to_vec()).serialize(to)
    }

    /// Reads back.
    ///
    /// # Errors
    /// If it is not such a message.
    pub fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(
        from: D,
    ) -> Result<M, D::Error> {
        M::decode(bytes::Bytes::deserialize(from)?).map_err(D::Error::custom)
    }
}

/// Serde functions for a message that may be missing, also in a box.
pub mod optional {
    use prost::Message;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    /// Serialises.
    ///
    /// # Errors
    /// The serialiser's.
    pub fn serialize<M: Message, S: Serializer>(
        value: &Option<M>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        value.as_ref().map(|m| bytes::Bytes::from(m.encode_to_vec())).serialize(to)
    }

    /// Reads back.
    ///
    /// # Errors
    /// If it is no such message.
    pub fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<M>, D::Error> {
        let raw = Option::<bytes::Bytes>::deserialize(from)?;
        raw.map(M::decode).transpose().map_err(D::Error::custom)
    }
}

/// Serde functions for an enumeration of the API.
pub mod enumeration {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    /// Serialises.
    ///
    /// # Errors
    /// The serialiser's.
    pub fn serialize<E: Copy + Into<i32>, S: Serializer>(
        value: &E,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        (*value).into().serialize(to)
    }

    /// Reads back.
    ///
    /// # Errors
    /// If the enumeration has no such value.
    pub fn deserialize<'de, E: TryFrom<i32>, D: Deserializer<'de>>(from: D) -> Result<E, D::Error> {
        let number = i32::deserialize(from)?;
        E::try_from(number).map_err(|_| D::Error::custom("not a value of the enumeration"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(PartialEq, prost::Message)]
    struct Newer {
        #[prost(string, tag = "1")]
        added: String,
    }

    #[test]
    fn adding_a_field_to_a_tagged_value_is_backward_and_forward_compatible() {
        let newer = to_bytes(&(Tagged(Newer { added: "text".into() }), 7_u8));
        assert_eq!(from_bytes(&newer).ok(), Some((Tagged(()), 7_u8)));
        let older = to_bytes(&(Tagged(()), 7_u8));
        assert_eq!(from_bytes(&older).ok(), Some((Tagged(Newer::default()), 7_u8)));
    }
}
