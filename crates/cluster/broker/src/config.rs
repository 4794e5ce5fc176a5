//! The configuration of one queue, and its rate limits.

use std::{collections::BTreeMap, collections::HashMap, sync::Arc};

use everspan_proto::enums::RateLimitSource;
use everspan_types::{AllowedRate, Priority, QueueKey, RateLimiter, Time, weight_thousandths};

use crate::rate::BURST;

/// Most fairness keys with a limiter in memory. As in the Temporal server.
const KEYS_MAX: usize = 2_000;

/// What operators set for a queue (UpdateTaskQueueConfig).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueConfig {
    /// Tasks a second of the whole queue; 0 pauses it.
    pub rate: Option<f32>,
    /// Tasks a second of each fairness key with weight 1.
    pub fairness_key_rate: Option<f32>,
    /// Weights by fairness key. They override the weights in tasks.
    pub weights: BTreeMap<String, f32>,
}

/// Looks up the configuration of queues.
pub trait QueueConfigs: Send + Sync + 'static {
    /// The configuration of a queue.
    fn config(&self, queue: &QueueKey) -> Arc<QueueConfig>;
}

/// The rates of one queue.
#[derive(Debug)]
pub(crate) struct Limits {
    config: Arc<QueueConfig>,
    /// The rate that the last poll asked for.
    worker: Option<f64>,
    system: f64,
    /// This partition's share of the rates, from 0 to 1.
    share: f64,
    whole: AllowedRate,
    whole_used: RateLimiter,
    key: AllowedRate,
    keys_used: HashMap<Arc<str>, RateLimiter>,
}

impl Limits {
    pub(crate) fn new(config: Arc<QueueConfig>, system: f64) -> Self {
        let mut limits = Self {
            config,
            worker: None,
            system,
            share: 1.0,
            whole: AllowedRate::Unlimited,
            whole_used: RateLimiter::default(),
            key: AllowedRate::Unlimited,
            keys_used: HashMap::new(),
        };
        limits.apply(Time::ZERO);
        limits
    }

    pub(crate) fn configure(&mut self, config: Arc<QueueConfig>, now: Time) {
        self.config = config;
        self.apply(now);
    }

    /// Divides the queue's rates by the number of partitions.
    pub(crate) fn divide(&mut self, partitions: u32, now: Time) {
        self.share = 1.0 / f64::from(partitions.max(1));
        self.apply(now);
    }

    /// Records the rate that a worker requests. The last poll decides.
    pub(crate) fn record_worker_rate(&mut self, wish: Option<f64>, now: Time) {
        if self.worker != wish {
            self.worker = wish;
            self.apply(now);
        }
    }

    fn apply(&mut self, now: Time) {
        let whole = AllowedRate::of(Some(self.effective().0 * self.share));
        if whole != self.whole {
            self.whole = whole;
            self.whole_used.clip(whole, BURST, now);
        }
        let key =
            AllowedRate::of(self.config.fairness_key_rate.map(|rate| f64::from(rate) * self.share));
        if key != self.key {
            self.key = key;
            if key == AllowedRate::Unlimited {
                self.keys_used.clear();
            }
            for used in self.keys_used.values_mut() {
                used.clip(key, BURST, now);
            }
        }
    }

    /// The rate limit of the whole queue and its source. The API overrides workers; the system limit caps both.
    pub(crate) fn effective(&self) -> (f64, RateLimitSource) {
        let (rate, source) = match (self.config.rate, self.worker) {
            (Some(rate), _) => (f64::from(rate), RateLimitSource::Api),
            (None, Some(rate)) => (rate, RateLimitSource::Worker),
            (None, None) => (f64::INFINITY, RateLimitSource::System),
        };
        if rate < self.system { (rate, source) } else { (self.system, RateLimitSource::System) }
    }

    /// A task's weight in thousandths.
    pub(crate) fn weight(&self, priority: &Priority) -> u32 {
        match self.config.weights.get(&priority.fairness_key) {
            Some(weight) => weight_thousandths(*weight),
            None => priority.fairness_weight,
        }
    }

    /// When the queue's limit allows the next task.
    pub(crate) fn ready(&self) -> Time {
        self.whole_used.ready(self.whole)
    }

    /// When the key's limit allows its next task, regardless of the queue's limit.
    pub(crate) fn key_ready(&self, key: &str) -> Time {
        if self.key == AllowedRate::Unlimited {
            return Time::ZERO;
        }
        self.keys_used.get(key).copied().unwrap_or_default().ready(self.key)
    }

    pub(crate) fn take(&mut self, key: &Arc<str>, weight: u32, now: Time) {
        self.whole_used.take(self.whole, BURST, now);
        if self.key == AllowedRate::Unlimited {
            return;
        }
        if self.keys_used.len() >= KEYS_MAX && !self.keys_used.contains_key(key) {
            let limit = self.key;
            self.keys_used.retain(|_, used| used.ready(limit) > now);
        }
        if self.keys_used.len() < KEYS_MAX || self.keys_used.contains_key(key) {
            let limit = self.key.with_weight(weight);
            self.keys_used.entry(key.clone()).or_default().take(limit, BURST, now);
        }
    }

    pub(crate) fn give_back(&mut self, key: &str, weight: u32) {
        self.whole_used.give_back(self.whole);
        if let Some(used) = self.keys_used.get_mut(key) {
            used.give_back(self.key.with_weight(weight));
        }
    }
}
