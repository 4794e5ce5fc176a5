//! The context of a call: its deadline, its caller and its client.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use ::http::{HeaderMap, HeaderValue, header::USER_AGENT};
use everspan_clock::now;
use everspan_rpcs::{CallerIdentity, TIMEOUT, parse_timeout};
use everspan_shard::TaskResponse;
use everspan_types::{Principal, ResponseId, Sdk, Time};

use crate::{connections::CallSource, flooding::FloodGuard, memory::CallMemory};

/// Timeout of a call without a deadline.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(60);
/// Time before the deadline at which a call is answered, so that the client receives the server's reason.
const ANSWER_MARGIN: Duration = Duration::from_millis(10);
/// Longest name and version of an SDK, in bytes.
const SDK_TEXT_MAX: usize = 100;
/// Feature of clients that follow the next run after any closing event that names one.
pub(crate) const FOLLOWS_NEXT_RUN: &str = "follows-next-run-id";

/// SDKs that always use the Rust core. Their names identify it even behind a proxy that replaces the user agent.
const CORE_SDKS: [&str; 4] =
    ["temporal-python", "temporal-dotnet", "temporal-ruby", "temporal-rust"];

/// Context of a call: everything about it except the message.
#[derive(Clone, Debug)]
pub(crate) struct CallContext {
    /// Time at which the caller stops waiting.
    pub(crate) deadline: Time,
    /// Timeout that the caller sent, if any.
    pub(crate) timeout: Option<Duration>,
    /// Arrival time of the call.
    pub(crate) now: Time,
    /// The same on a clock that never skips time.
    pub(super) arrived: Instant,
    pub(crate) who: CallerIdentity,
    /// For a call of the server's own: the caller that started its job.
    pub(crate) job_creator: Option<Arc<Principal>>,
    /// The client's name, version and features.
    pub(crate) client: ClientInfo,
    pub(crate) source: CallSource,
    pub(crate) memory: Arc<CallMemory>,
    /// How long the call has waited for memory.
    pub(crate) memory_wait: Duration,
    /// That of the call's gRPC connection, if it has one.
    pub(super) flood_guard: Option<Arc<FloodGuard>>,
    /// Set if the call's response may take tasks to a worker, and the node tracks whether it is sent.
    pub(super) response: Option<Arc<TaskResponse>>,
}

/// The client's name, version and features, from the call's metadata.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientInfo {
    name: Option<HeaderValue>,
    version: Option<HeaderValue>,
    features: Option<HeaderValue>,
    user_agent: Option<HeaderValue>,
    /// Where the connection comes from. None for calls over HTTP, and from within the process.
    pub(super) address: Option<IpAddr>,
}

impl ClientInfo {
    fn of(metadata: &HeaderMap) -> Self {
        let value = |name| metadata.get(name).cloned();
        Self {
            name: value("client-name"),
            version: value("client-version"),
            features: value("supported-features"),
            user_agent: metadata.get(USER_AGENT).cloned(),
            address: None,
        }
    }

    /// True if an SDK sends the call through Temporal's Rust core, whose gRPC library is tonic. The TypeScript SDK does
    /// so only on a `NativeConnection`.
    pub(crate) fn uses_rust_core(&self) -> bool {
        let agent = self.user_agent.as_ref().and_then(|value| value.to_str().ok());
        (self.is_sdk() && agent.is_some_and(|agent| agent.contains("tonic/")))
            || CORE_SDKS.iter().any(|name| self.is_named(name))
    }

    /// True for Temporal's SDKs and tools.
    pub(super) fn is_sdk(&self) -> bool {
        self.name.as_ref().is_some_and(|name| name.as_bytes().starts_with(b"temporal-"))
    }

    /// Describes the sender of a request that has no identity.
    pub(super) fn description(&self) -> String {
        let name = self.name.as_ref().and_then(|value| value.to_str().ok());
        let name = name.unwrap_or("unnamed client");
        self.address.map_or_else(|| name.to_owned(), |address| format!("{name} at {address}"))
    }

    /// True if the client supports a feature.
    pub(crate) fn has(&self, feature: &str) -> bool {
        let features = self.features.as_ref().and_then(|value| value.to_str().ok());
        features.is_some_and(|all| all.split(',').any(|one| one.trim() == feature))
    }

    /// True if the client calls itself so.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        self.name.as_ref().is_some_and(|own| own == name)
    }

    /// The client's name and version, if it sent both.
    pub(crate) fn release(&self) -> Option<(&str, &str)> {
        let (name, version) = (self.name.as_ref()?, self.version.as_ref()?);
        Some((name.to_str().ok()?, version.to_str().ok()?))
    }

    /// The worker's SDK, for storage. Overlong names and versions are left out.
    pub(crate) fn sdk(&self) -> Sdk {
        let text = |value: &Option<HeaderValue>| {
            let text = value.as_ref().and_then(|value| value.to_str().ok()).unwrap_or_default();
            if text.len() > SDK_TEXT_MAX { String::new() } else { text.to_owned() }
        };
        Sdk { name: text(&self.name), version: text(&self.version) }
    }
}

impl CallContext {
    /// Time that is left until the call must be answered.
    pub(crate) fn wait(&self) -> Duration {
        let all = self.deadline.since(self.now);
        (all - ANSWER_MARGIN.min(all / 4)).saturating_sub(self.arrived.elapsed())
    }

    /// Identifies the call's response to the shards that start tasks for it.
    pub(super) fn response_id(&self) -> Option<ResponseId> {
        self.response.as_deref().map(TaskResponse::id)
    }

    /// Records a task of the call's response. A handler must do so for each, or the task is offered again.
    pub(super) fn add_task(&self, token: &[u8]) {
        if let Some(response) = &self.response {
            response.add_task(token);
        }
    }

    /// The context of a call within the process.
    pub(crate) fn new(metadata: &HeaderMap, who: CallerIdentity) -> Self {
        Self::with_memory(metadata, who, Arc::new(CallMemory::without_connection()))
    }

    pub(crate) fn with_memory(
        metadata: &HeaderMap,
        who: CallerIdentity,
        memory: Arc<CallMemory>,
    ) -> Self {
        let (now, arrived) = (now(), Instant::now());
        let timeout = metadata.get(TIMEOUT).and_then(|v| v.to_str().ok()).and_then(parse_timeout);
        let deadline = now + timeout.unwrap_or(DEADLINE_DEFAULT);
        Self {
            deadline,
            timeout,
            now,
            arrived,
            who,
            job_creator: None,
            client: ClientInfo::of(metadata),
            source: CallSource::default(),
            memory,
            memory_wait: Duration::ZERO,
            flood_guard: None,
            response: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rust_core_is_recognised_by_its_user_agent_whatever_the_sdk() {
        for (name, agent, expected) in [
            ("temporal-typescript", "tonic/0.14.2", true),
            ("temporal-swift", "my-app tonic/0.14.2", true),
            ("temporal-typescript", "grpc-node-js/1.13.4", false),
            ("temporal-python", "grpc-go/1.72.0", true),
            ("everspan", "tonic/0.14.2", false),
        ] {
            let mut metadata = HeaderMap::new();
            metadata.insert("client-name", HeaderValue::from_static(name));
            metadata.insert(USER_AGENT, HeaderValue::from_static(agent));
            assert_eq!(ClientInfo::of(&metadata).uses_rust_core(), expected, "{name}, {agent}");
        }
    }
}
