//! Every setting, in one table: its section, key, type, bounds, default and description.
//!
//! To add a setting, add an entry to [`settings!`] below. The file, the environment, the reference and the
//! checks follow from it.

use std::{net::Ipv4Addr, ops::RangeInclusive, path::PathBuf, time::Duration};

use everspan_access::Grant;
use everspan_access::KeySource;
use everspan_listen::Address;
use everspan_outbound::AddressRule;
use everspan_types::{Limits, REPLICAS, amount, wire::PROTOCOL};
use toml_edit::Value as Toml;

use super::backup_values::{GracePeriod, StoreUrl, TextDuration};
use super::value::{
    ClusterName, ClusterNode, HostPort, LogFormat, LogLevel, NamespaceName, OptionalPath,
    OptionalPattern, QueryParameter, SearchAttribute, SecretText, StorageEngine, Value, WebUrl,
    Zone, check_range,
};

/// The raw value of a setting.
pub(crate) enum RawSetting<'a> {
    /// From the file.
    Toml(&'a Toml),
    /// From the environment.
    Env(&'a str),
}

/// A setting: its section, key, documentation, range and accessors.
pub(crate) struct Setting {
    pub(crate) section: &'static str,
    pub(crate) key: &'static str,
    /// Lines of the documentation.
    pub(crate) doc: &'static [&'static str],
    pub(crate) range: Option<RangeInclusive<i128>>,
    pub(crate) get: fn(&Config) -> Toml,
    pub(crate) set:
        fn(&mut Config, RawSetting<'_>, Option<&RangeInclusive<i128>>) -> Result<(), String>,
}

impl Setting {
    /// `section.key`.
    pub(crate) fn name(&self) -> String {
        format!("{}.{}", self.section, self.key)
    }

    /// Name of the environment variable.
    pub(crate) fn variable(&self) -> String {
        format!("EVERSPAN_{}_{}", self.section, self.key).to_ascii_uppercase()
    }

    pub(crate) fn apply(&self, config: &mut Config, given: RawSetting<'_>) -> Result<(), String> {
        let text = match given {
            RawSetting::Toml(value) => value.as_str(),
            RawSetting::Env(text) => Some(text),
        };
        let number = text.map(|text| self.number_in(text)).transpose()?.flatten();
        let number = number.map(|number| number.to_string());
        (self.set)(config, number.as_deref().map_or(given, RawSetting::Env), self.range.as_ref())
    }

    /// The number that a size or a word such as "unlimited" stands for, if this setting takes one.
    fn number_in(&self, text: &str) -> Result<Option<u64>, String> {
        if amount::is_unlimited(text) && self.doc.concat().contains("0: no limit") {
            return Ok(Some(0));
        }
        if !self.key.split('_').any(|word| word == "bytes") {
            return Ok(None);
        }
        let invalid =
            || format!("expected a number of bytes or a size such as 64MiB, found {text:?}");
        amount::size(text).map(Some).ok_or_else(invalid)
    }
}

/// A section's name and documentation.
pub(crate) type Section = (&'static str, &'static [&'static str]);

macro_rules! range {
    () => {
        None
    };
    ($range:expr) => {
        Some($range)
    };
}

macro_rules! settings {
    ($(
        $(#[doc = $section_doc:literal])*
        $section:ident: $Section:ident {
            $(
                $(#[doc = $doc:literal])*
                $key:ident: $type:ty = $default:expr $(, in $range:expr)?;
            )*
        }
    )*) => {
        $(
            $(#[doc = $section_doc])*
            #[derive(Clone, Debug, PartialEq)]
            pub struct $Section { $(
                $(#[doc = $doc])*
                pub $key: $type,
            )* }

            impl Default for $Section {
                fn default() -> Self {
                    Self { $($key: $default,)* }
                }
            }
        )*

        /// The settings of a node.
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct Config { $(
            $(#[doc = $section_doc])*
            pub $section: $Section,
        )* }

        /// All sections, in the order of the reference.
        pub(crate) fn sections() -> Vec<Section> {
            vec![$((stringify!($section), &[$($section_doc),*])),*]
        }

        /// All settings, in the order of the reference.
        pub(crate) fn settings() -> Vec<Setting> {
            vec![$($(Setting {
                section: stringify!($section),
                key: stringify!($key),
                doc: &[$($doc),*],
                range: range!($($range)?),
                get: |config| config.$section.$key.to_toml(),
                set: |config, given, range| {
                    let value = match given {
                        RawSetting::Toml(toml) => <$type>::from_toml(toml)?,
                        RawSetting::Env(text) => <$type>::from_env(text)?,
                    };
                    check_range(&value, range)?;
                    config.$section.$key = value;
                    Ok(())
                },
            },)*)*]
        }
    };
}

const KIB: i128 = 1 << 10;
const MIB: i128 = 1 << 20;
const GIB: i128 = 1 << 30;
const HOUR_MS: i128 = 3_600_000;

fn loopback(port: u16) -> Address {
    (Ipv4Addr::LOCALHOST, port).into()
}

settings! {
    /// General settings of this node.
    node: Node {
        /// Data directory. It must be on a local disk. Only one process can use it at a time.
        data_dir: PathBuf = PathBuf::from("everspan-data");
        /// How long a stopping node waits for calls in progress, in milliseconds.
        shutdown_timeout_ms: Duration = Duration::from_secs(10), in 0..=HOUR_MS;
        /// The node's memory budget, in bytes; 134217728 or more. 0: three quarters of the limit of its container
        /// (cgroup), or of the machine. When memory runs short, the node evicts runs and queues, then slows down the
        /// clients with the most traffic, then rejects new work. See docs/operations/setup.md.
        memory_bytes: usize = 0, in 0..=16_384 * GIB;
    }

    /// The gRPC API. Another address than loopback needs authentication ([auth] or tls.client_authority), or
    /// auth.allow_anonymous.
    grpc: Grpc {
        /// Address to listen on: a host name or an IP address, and a port. The node resolves a name when it
        /// starts, and listens on all its IPv4 and IPv6 addresses. "[::]" means every address of the machine.
        address: Address = Address::localhost(7233);
        /// Address at which clients reach this cluster, as "HOST:PORT". A standby includes it in the error when it
        /// rejects a request. Empty: grpc.address.
        public_address: HostPort = HostPort::default();
        /// Maximum age of a connection, in milliseconds. The server then asks the client to reconnect, so that
        /// clients also find new nodes. The actual age varies by a tenth, so that clients do not all reconnect
        /// at once. 0: no limit.
        connection_age_ms_max: Duration = Duration::from_secs(300), in 0..=24 * HOUR_MS;
        /// How long calls in progress on a connection that has reached its maximum age may still take, in
        /// milliseconds. Make it longer than queues.poll_ms_max.
        connection_grace_ms: Duration = Duration::from_secs(70), in 0..=HOUR_MS;
        /// Largest message that the server accepts, in bytes. A payload limit above 2 MiB raises it to twice that limit.
        message_bytes_max: usize = 4 << 20, in 64 * KIB..=128 * MIB;
    }

    /// The web UI, the HTTP/JSON form of the API, `/metrics`, `/healthz` and `/readyz`.
    http: Http {
        /// Address to listen on; see grpc.address.
        address: Address = Address::localhost(7243);
        /// Allowed values of the Host header, such as "temporal.example.com" or "*.example.com:7243". Others get 403,
        /// except for health checks and metrics. Empty: any host if the node has authentication or TLS, and otherwise
        /// only the names that no other web site can have; see docs/operations/security.md.
        allowed_hosts: Vec<String> = Vec::new();
        /// How long a connection may be idle, in milliseconds, before the server closes it. A proxy in front must
        /// close idle connections earlier. Otherwise it may send a call on a connection that is just closing.
        idle_ms_max: Duration = Duration::from_secs(120), in 1_000..=HOUR_MS;
        /// Largest request body that the server accepts, in bytes. It grows like grpc.message_bytes_max.
        body_bytes_max: usize = 4 << 20, in 64 * KIB..=128 * MIB;
        /// Whether to serve the web UI; see docs/guides/web-ui.md.
        page: bool = true;
        /// URL of a codec server, such as "https://codec.example.com". The web UI calls it from the browser to decode
        /// payloads that the server cannot read, and to encode user input. It must allow the web UI's origin (CORS).
        codec_url: WebUrl = WebUrl::default();
        /// Whether browsers send the codec server the user's token or API key, in the header `Authorization`. The
        /// codec server can then act as that user.
        codec_pass_token: bool = false;
        /// Whether browsers send the codec server their cookies for its address. It must then allow credentials (CORS).
        codec_include_credentials: bool = false;
        /// URL at which browsers reach this port, such as "https://example.com/temporal", if a proxy adds a path or
        /// does not pass on the host. The proxy must strip the path prefix.
        public_url: WebUrl = WebUrl::default();
    }

    /// TLS for clients, on the gRPC port and on the HTTP port. The node reloads changed files without a restart.
    /// docs/operations/security.md has examples.
    tls: Tls {
        /// File with the certificate that the node presents to clients, in PEM. Intermediate certificates follow it.
        /// Without this setting, clients connect without TLS.
        certificate: OptionalPath = OptionalPath::default();
        /// File with the key of that certificate, in PEM and without a password.
        key: OptionalPath = OptionalPath::default();
        /// PEM file with the CA certificates for verifying clients (mutual TLS). The node then accepts only client
        /// certificates that these CAs signed, or that are in the file itself. `/healthz` and `/readyz` need none.
        client_authority: OptionalPath = OptionalPath::default();
        /// Whether clients without a certificate are rejected. If false, they must present a token or an API key; see
        /// [auth].
        client_certificate_required: bool = true;
    }

    /// Authentication and authorization. The node checks callers as soon as jwt_keys, certificates or admin_key_file
    /// is set. Use the same value on all nodes. docs/operations/security.md has examples.
    auth: Auth {
        /// Sources of the keys that verify tokens (JWT): files, or URLs such as
        /// "https://idp.example.com/.well-known/jwks.json". Each is a JSON Web Key Set. The node fetches HTTPS URLs
        /// through the proxy in HTTPS_PROXY, if there is one and NO_PROXY does not exclude them.
        /// "FILE_OR_ADDRESS -> ISSUER" restricts those keys to tokens from that issuer.
        jwt_keys: Vec<KeySource> = Vec::new();
        /// How often the node refreshes keys from URLs, in milliseconds. A token with an unknown key also triggers a
        /// refresh. Changed files are reloaded within seconds.
        jwt_keys_refresh_ms: Duration = Duration::from_secs(300), in 1_000..=24 * HOUR_MS;
        /// Audiences of the tokens that the node accepts. Empty: openid.client_id, and the audience in
        /// openid.parameters. jwt_keys needs an audience.
        jwt_audiences: Vec<String> = Vec::new();
        /// Accepted token issuers, in addition to openid.issuer and those in jwt_keys. jwt_keys needs an issuer.
        jwt_issuers: Vec<String> = Vec::new();
        /// Claim that contains the permissions, as a list or a space-separated string. For a nested claim, give its
        /// path, such as "resource_access.temporal.roles".
        jwt_permissions_claim: String = "permissions".into();
        /// Regular expression for permissions of another form than "NAMESPACE:ROLE", with the groups "namespace" and
        /// "role", such as "^temporal/(?P<namespace>[^/]+)/(?P<role>.+)$".
        jwt_permissions_pattern: OptionalPattern = OptionalPattern::default();
        /// Roles granted to client certificates by subject, such as "/O=Acme/CN=worker -> payments:worker". A subject
        /// needs all attributes that an entry names. "O = Acme, CN = worker", as openssl prints it, means the same,
        /// except in an environment variable. Needs tls.client_authority.
        certificates: Vec<Grant> = Vec::new();
        /// File with an administrator key of at least 32 characters, which has all permissions. Use it to issue the
        /// first API keys. The node reloads the file without a restart, and then rejects the previous key.
        admin_key_file: OptionalPath = OptionalPath::default();
        /// Whether `/metrics` needs no credentials. Otherwise it needs the role "system:read".
        open_metrics: bool = false;
        /// Whether gRPC reflection needs no credentials.
        open_reflection: bool = false;
        /// Whether a node without authentication may listen on other addresses than loopback. Anyone who reaches it
        /// can then do anything.
        allow_anonymous: bool = false;
    }

    /// Single sign-on to the web UI with OpenID Connect. auth.jwt_keys needs the provider's keys, and the other
    /// settings there say what a token allows. Use the same value on all nodes. docs/operations/security.md has
    /// examples.
    openid: OpenId {
        /// The provider's issuer URL, such as "https://idp.example.com/realms/acme". The node discovers its endpoints
        /// at "/.well-known/openid-configuration". Without this setting, users sign in with keys and tokens.
        issuer: WebUrl = WebUrl::default();
        /// Client ID of the web UI at the provider. Its redirect URI is "/ui/sign-in-callback", and "/ui/sign-in"
        /// after a sign-out.
        client_id: String = String::new();
        /// The client's secret, unless it is a public client.
        client_secret: SecretText = SecretText::default();
        /// File that contains the client secret, as an alternative to client_secret. Reloaded without a restart.
        client_secret_file: OptionalPath = OptionalPath::default();
        /// Scopes that the web UI requests. Many providers renew sessions only with "offline_access".
        scopes: Vec<String> = vec!["openid".into()];
        /// More parameters for the provider's sign-in page, as "NAME=VALUE", such as "audience=temporal".
        parameters: Vec<QueryParameter> = Vec::new();
    }

    /// The audit log: who did what to which execution, and with which outcome, as JSON lines. It never has payloads or
    /// credentials.
    audit: Audit {
        /// File for the log. Each node has its own. If a tool such as logrotate moves it, the node begins a new one.
        file: OptionalPath = OptionalPath::default();
        /// Size at which the node rotates the file, in bytes. The full one is renamed: audit.log becomes audit.log.1.
        file_bytes_max: u64 = 100 << 20, in 64 * KIB..=64 * GIB;
        /// Number of rotated files to keep.
        files_max: u32 = 10, in 0..=10_000;
        /// Whether the lines also go to the node's log, with the target "everspan_audit".
        log: bool = false;
        /// Whether to also log read-only requests and workers' requests. Rejected requests are always logged.
        all: bool = false;
        /// How long requests wait for an unresponsive audit log disk, in milliseconds. After that, requests continue
        /// and their audit records are lost until the disk recovers. The node's log and a metric report the loss.
        wait_ms_max: Duration = Duration::from_secs(1), in 0..=HOUR_MS;
    }

    /// The node's cluster. Without these settings, the node works alone, and its data directory
    /// permanently belongs to a single node.
    cluster: Cluster {
        /// This node's ID, unique in the cluster. 0: a single node without a cluster.
        node_id: u64 = 0, in 0..=1_000_000;
        /// Name of the cluster. A node rejects peers that have a different cluster name.
        name: ClusterName = ClusterName::default();
        /// Address on which the node listens for other nodes; see grpc.address. Without cluster.tls, anyone who
        /// reaches it can do anything, so another address than loopback needs cluster.tls or auth.allow_anonymous.
        address: Address = loopback(7253);
        /// Address at which other nodes reach a joining node, as "HOST:PORT", if cluster.address does not work for
        /// them, for example because the node is in a container. The initial members' addresses are in cluster.nodes
        /// instead.
        advertised_address: HostPort = HostPort::default();
        /// The cluster's initial members, as "NODE_ID=HOST:PORT". All nodes must list the same IDs permanently; the
        /// addresses may change. Use three or five: the cluster acknowledges a call once a majority of a shard's
        /// replicas have it. A node that is not in the list joins the existing cluster.
        nodes: Vec<ClusterNode> = Vec::new();
        /// Additional current members, in the same form, that a joining node contacts. Required once all initial
        /// members have been removed.
        seeds: Vec<ClusterNode> = Vec::new();
        /// Directory with the node's certificate for other nodes: tls.crt, tls.key and ca.crt, in PEM. Nodes then use
        /// TLS, and accept only nodes with a certificate signed by the CA in ca.crt. Set this on all nodes or on
        /// none. The certificate must name the host or address at which the other nodes reach this one, and must be
        /// valid for servers and for clients.
        tls: OptionalPath = OptionalPath::default();
        /// Whether a node with cluster.tls also talks to nodes without it. Set this only while you switch TLS on or
        /// off, one node at a time: meanwhile, anyone who reaches cluster.address can do anything.
        tls_optional: bool = false;
        /// The node's failure domain, such as its rack or availability zone. If there are enough zones, the cluster
        /// places each replica of a shard in a zone of its own.
        zone: Zone = Zone::default();
        /// Replication factor: the number of replicas of each shard, which must be odd. A shard needs a majority, so
        /// 3 replicas tolerate one failure and 5 tolerate two. 5 needs five nodes, and writes each change to two more
        /// nodes. Use the same value on all nodes. You may change it later.
        replicas: usize = REPLICAS, in 3..=7;
        /// Memory for changes that offline or slow replicas have not received, in bytes, for all shards together.
        /// Older changes move to disk. Capped at 1/24 of node.memory_bytes.
        lag_bytes_max: usize = 256 << 20, in MIB..=64 * GIB;
        /// Disk space for those older changes, in bytes. A replica that falls further behind copies its whole shard.
        /// Capped at a tenth of the disk, and at half of the free space above its reserve. 0 uses no disk.
        lag_disk_bytes_max: u64 = 64 << 30, in 0..=1024 * GIB;
        /// How long a node may be offline, in milliseconds, before the cluster copies its replicas to other nodes, if
        /// there are enough.
        replace_after_ms: Duration = Duration::from_secs(600), in 1_000..=24 * HOUR_MS;
        /// How long a node delays its shutdown after SIGTERM or SIGINT, in milliseconds, while shards would lose
        /// their quorum without it. Its supervisor must wait this long plus node.shutdown_timeout_ms. 0: no delay.
        stop_wait_ms_max: Duration = Duration::from_secs(30), in 0..=HOUR_MS;
        /// Newest protocol that the node speaks with other nodes. 0: the newest that this release knows. All nodes
        /// use the newest protocol that every node speaks. From then on, no node can be downgraded to a release
        /// without it. To be able to roll back during a trial of a new release, set the protocol that
        /// `everspan cluster status` shows. The minimum is 17.
        protocol_max: u8 = 0, in 0..=i128::from(PROTOCOL);
        /// How long a shard must be idle, in milliseconds, before it sleeps. The replicas of a sleeping shard
        /// send nothing, and the next call wakes it. 0: shards never sleep.
        sleep_after_ms: Duration = Duration::from_secs(2), in 0..=HOUR_MS;
        /// Disk, CPU or network latency, in milliseconds, at which this node hands its shard leadership and task
        /// queues to other nodes, if they are five times as fast. 0: never.
        slow_delay_ms: Duration = Duration::from_millis(100), in 0..=HOUR_MS;
    }

    /// Continuous backup to a bucket or a directory. Use the same value on all nodes. docs/operations/backup.md has
    /// examples.
    backup: BackupSettings {
        /// Backup storage: "s3://BUCKET/PREFIX", "gs://BUCKET/PREFIX", "az://CONTAINER/PREFIX", or a directory that
        /// all nodes share. Without it, there is no continuous backup.
        to: StoreUrl = StoreUrl::default();
        /// How far back a restore can go, such as "7d" or "36h". The cluster deletes older objects. A cluster that
        /// takes over a backup keeps the previous owner's retention if that is longer, until you change this setting.
        keep: TextDuration = TextDuration::days(7);
        /// Time between restore points of a busy cluster, in milliseconds.
        interval_ms: Duration = Duration::from_secs(5), in 50..=HOUR_MS;
        /// How long a primary accepts writes after it last renewed its lease in the backup storage, in milliseconds;
        /// 0 or at least 5000. A promotion waits this long, so two clusters never accept writes at the same time.
        /// However, a storage outage then stops the primary. 0: no lease.
        lease_ms: Duration = Duration::ZERO, in 0..=60_000;
        /// Memory for changes that are waiting for upload, in bytes. Capped at 1/6 of node.memory_bytes. Above that,
        /// the node drops pending uploads, and the affected shards upload new snapshots when the storage is
        /// available.
        log_bytes_max: u64 = 1 << 30, in 64 * KIB..=1024 * GIB;
        /// File with the keys that encrypt objects, one on each line. The first encrypts, and all decrypt.
        /// `everspan backup new-key` generates a key. The node reloads the file without a restart.
        key_file: OptionalPath = OptionalPath::default();
        /// Whether a node with keys also reads objects that are not encrypted. Set it if you add a key to an existing
        /// backup without changing its location.
        allow_unencrypted: bool = false;
        /// Whether a new cluster starts frozen (read-only), so that clients cannot write to it before
        /// `everspan cluster restore`. `everspan cluster promote` unfreezes it. A cluster that has been used ignores
        /// this.
        start_frozen: bool = false;
        /// Warn in the health report if this data once had a continuous backup, and `backup.to` is not set.
        warn_if_ended: bool = true;
        /// File with the bucket's credentials, as lines such as "AWS_ACCESS_KEY_ID=…". The node reloads it without a
        /// restart. Without this setting, the node reads the same AWS_*, GOOGLE_* or AZURE_* variables from its
        /// environment.
        credentials_file: OptionalPath = OptionalPath::default();
        /// Custom object storage endpoint, such as "https://s3.example.com".
        endpoint: WebUrl = WebUrl::default();
        /// Region of an S3 bucket. Empty: AWS_REGION, or else "us-east-1".
        region: String = String::new();
        /// PEM file with CA certificates for the endpoint, in addition to the system's.
        authority_file: OptionalPath = OptionalPath::default();
        /// Whether a node without other credentials gets them from the cloud's instance metadata service, as needed
        /// for an instance or container role.
        allow_metadata_address: bool = false;
    }

    /// Disaster recovery with a standby, a second cluster that follows the backup of another.
    /// docs/operations/standby.md describes it.
    standby: StandbySettings {
        /// The primary's backup.to. The other settings of [backup] configure access to it. This sets only a new
        /// cluster's initial role: after a promotion, the cluster writes its own backup there.
        of: StoreUrl = StoreUrl::default();
    }

    /// Archives, which keep closed workflows beyond their retention. docs/operations/archive.md describes them.
    archive: ArchiveSettings {
        /// Allowed archive locations: "s3://BUCKET/PREFIX", "gs://…", "az://…", or directories that all nodes share.
        /// The first is the default. The settings of [backup] configure access to them, unless this section overrides
        /// those. Archives are not encrypted. Use the same value on all nodes.
        stores: Vec<StoreUrl> = Vec::new();
        /// Time after which closed runs go to the archive, in milliseconds. A shorter time makes more files.
        interval_ms: Duration = Duration::from_secs(60), in 50..=HOUR_MS;
        /// How long the archive storage keeps deleted and expired runs, and the archive of a deleted namespace. You
        /// can restore them in that time. With "0", they are removed immediately. Use the same value on all nodes,
        /// and on a standby.
        grace_period: GracePeriod = GracePeriod(Some(TextDuration::days(7)));
        /// File with the credentials for the archive storage. Empty: backup.credentials_file.
        credentials_file: OptionalPath = OptionalPath::default();
        /// Custom object storage endpoint for archives. Empty: backup.endpoint.
        endpoint: WebUrl = WebUrl::default();
        /// Region of the archives' S3 buckets. Empty: backup.region.
        region: String = String::new();
    }

    /// Drills, in which nodes of a running cluster fail on purpose. docs/guides/chaos.md describes them.
    drills: DrillSettings {
        /// Whether `everspan cluster drill` may inject failures. Use the same value on all nodes.
        enabled: bool = false;
    }

    /// Log lines, on standard error.
    log: Log {
        /// "pretty" for people, "json" for programs, or "auto": pretty on a terminal, JSON elsewhere.
        format: LogFormat = LogFormat::Auto;
        /// Log level (error, warn, info, debug, trace), or a filter such as
        /// "info,everspan_shard=debug".
        level: LogLevel = LogLevel::default();
    }

    /// Traces of calls, for OpenTelemetry. docs/operations/monitoring.md says what is in them.
    traces: Traces {
        /// URL of a collector that takes OTLP over HTTP, such as "http://127.0.0.1:4318". Without it, there are no traces.
        otlp_url: WebUrl = WebUrl::default();
        /// Sampling rate: one in this many requests and runs without a trace context is traced. 0: none. Those with a
        /// trace context follow the caller's sampling decision.
        sampled_one_in: u32 = 100, in 0..=1_000_000_000;
        /// Traces every run without a trace context. `sampled_one_in` then applies only to requests.
        all_runs: bool = false;
    }

    /// Numbers of threads.
    threads: Threads {
        /// Number of CPU cores for this node. It sets the default numbers of threads. 0: the cores that its container
        /// (cgroup) or the machine allows, but at most 32, and one for each 128 MiB of the node's memory.
        cores: usize = 0, in 0..=1_024;
        /// Threads that serve gRPC. 0: one for every two cores. With one core, the shard thread serves gRPC.
        grpc: usize = 0, in 0..=1_024;
        /// Threads that serve HTTP. 0: one for each core.
        http: usize = 1, in 0..=1_024;
        /// Threads that run shards and task queues. 0: one for each core.
        shards: usize = 0, in 0..=1_024;
    }

    /// The shards, among which the server divides all executions.
    shards: Shards {
        /// Number of shards at the first start; never change it. 0: the number of an existing directory. A new single
        /// server gets two for each core, from 4 to 32. A cluster starts with 4, and splits until it has two for each
        /// core. With another number, it splits only as cores are added.
        count: u32 = 0, in 0..=16_384;
        /// Whether a cluster splits shards automatically, one at a time. A single node without a cluster never does.
        /// Set this and the next three the same on all nodes.
        auto_split: bool = true;
        /// Least history, in bytes, that a shard needs to be split for more cores. The most is 1 GiB, or twice this
        /// value if that is larger.
        bytes_min: u64 = 64 << 20, in KIB..=1_024 * GIB;
        /// Bytes of history above which a shard is split. That can take days: `everspan cluster split` has an estimate.
        bytes_max: u64 = 64 << 30, in KIB..=1_024 * 1_024 * GIB;
        /// How long all nodes must be online, with no replicas or slots moving, before each automatic split, in
        /// milliseconds.
        split_after_ms: Duration = Duration::from_secs(60), in 0..=24 * HOUR_MS;
    }

    /// Task queues. The server divides a busy queue into partitions on several nodes and threads, and merges them
    /// when the load drops.
    queues: Queues {
        /// Maximum number of partitions of a task queue, which also has at most one for each shard. 1: the server
        /// never divides queues.
        partitions_max: u32 = 8, in 1..=64;
        /// Tasks per second of one partition. After some seconds above that, the queue gets more partitions.
        partition_tasks_per_second: u32 = 2_000, in 1..=10_000_000;
        /// How long a worker's poll waits for a task, in milliseconds. Then the worker polls again. Proxies must allow
        /// calls more time; many end them after a minute.
        poll_ms_max: Duration = Duration::from_secs(50), in 1_000..=HOUR_MS;
        /// How often the server checks whether a draining worker deployment version still has open pinned workflows,
        /// in milliseconds. Draining takes at least this long.
        drainage_interval_ms: Duration = Duration::from_secs(180), in 100..=24 * HOUR_MS;
        /// Whether the server tells workers to cancel activities that are no longer wanted, so that those without
        /// heartbeats stop too. Workers learn of it when they start. Use the same value on all nodes.
        worker_commands: bool = true;
    }

    /// The database, the log, and the memory that they use.
    storage: Storage {
        /// Database engine: "sqlite", "sled" or "auto". "auto" and "sqlite" irreversibly convert an old data
        /// directory from sled to SQLite at the next start. Sled can lose data in a power failure.
        engine: StorageEngine = StorageEngine(None);
        /// Size of the database's cache in memory, in bytes. Capped at 1/12 of node.memory_bytes.
        cache_bytes: u64 = 256 << 20, in MIB..=1024 * GIB;
        /// Longest time between two checkpoints of a shard with changes, in milliseconds. A follower may take
        /// four times as long. After a restart, the node applies the log entries since the last checkpoint
        /// again. A shard that has 4 MiB of changes, or gets no more, writes its checkpoint sooner.
        checkpoint_interval_ms: Duration = Duration::from_secs(30), in 10..=HOUR_MS;
        /// Size of a shard's changes in memory, in bytes, that starts an early checkpoint.
        checkpoint_bytes: usize = 16 << 20, in 64 * KIB..=64 * GIB;
        /// Size of a shard's changes in memory, in bytes, at which it rejects calls with RESOURCE_EXHAUSTED until a
        /// checkpoint has written enough of them. It rejects requests of 16 KiB or more sooner: when large changes
        /// take half of this size, or twice `checkpoint_bytes` if that is more.
        table_bytes_max: usize = 128 << 20, in MIB..=64 * GIB;
        /// Size of one file of the log, in bytes. Capped at 1/32 of the disk.
        log_file_bytes: u64 = 64 << 20, in MIB..=4 * GIB;
        /// Total size of the log's files, in bytes, above which the node deletes old ones. Capped at 1/8 of the disk.
        log_purge_bytes: u64 = 256 << 20, in MIB..=1024 * GIB;
        /// Free disk space, in bytes, below which new starts are rejected, so that running workflows, deletions and
        /// retention can continue. Capped at 1/4 of the disk. 0: no reserve, and no warning.
        reserve_bytes: u64 = 1 << 30, in 0..=1024 * GIB;
        /// Interval between secure deletion passes, in milliseconds; 0 disables them. Each pass removes deleted data
        /// from the log and the database, and reads the whole database twice.
        scrub_interval_ms: Duration = Duration::from_secs(12 * 3_600), in 0..=720 * HOUR_MS;
        /// Interval between integrity checks, in milliseconds; 0 disables them. Each check slowly reads all of the
        /// node's data, to find corruption while other replicas can still repair it.
        patrol_interval_ms: Duration = Duration::from_secs(24 * 3_600), in 0..=720 * HOUR_MS;
    }

    /// Namespaces that the node registers and protects.
    namespaces: Namespaces {
        /// Namespaces that the node registers when it starts, if they do not exist.
        create: Vec<NamespaceName> =
            NamespaceName::parse("default").into_iter().collect();
        /// How long these namespaces keep closed workflows, such as "7d" or "36h"; at least "1h". A namespace that
        /// exists keeps its retention.
        retention: TextDuration = TextDuration::days(1);
        /// Namespaces that nobody can delete or soft-delete. Use the same value on all nodes, and on a standby.
        protected: Vec<NamespaceName> = Vec::new();
        /// Whether workflows may signal, cancel and start workflows of other namespaces. Their worker needs the role
        /// `write` there. Use the same value on all nodes.
        cross_commands: bool = false;
    }

    /// Search attributes that the node adds to the namespaces above when it starts.
    search_attributes: SearchAttributes {
        /// "NAME=TYPE", with the types Text, Keyword, Int, Double, Bool, Datetime and KeywordList.
        create: Vec<SearchAttribute> = Vec::new();
    }

    /// Concurrency limits that the node creates in the namespaces above when it starts, unless they exist.
    concurrency_limits: ConcurrencyLimitSettings {
        /// Each has the flags of `everspan limits concurrency set` without dashes, such as
        /// "task-queue=mail by-fairness-key permits=3" or "workflow-type=Order by-attribute=Customer rate=100/1m".
        create: Vec<crate::concurrency::DeclaredLimit> = Vec::new();
    }

    /// Nexus operations and completion callbacks outside the cluster, over HTTP.
    nexus: Nexus {
        /// Addresses outside the cluster that the server may call, for notifications, callbacks and endpoints with an
        /// external target. None by default. An entry is "HOST" or "HOST:PORT"; "*" in it stands for any characters.
        /// Calls use TLS; "http://HOST:PORT" allows plain HTTP as well. Host names may resolve only to public
        /// addresses. Others, such as private and loopback ones, must be named by address or range: "10.0.0.0/8:443",
        /// "http://[::1]:*". "localhost" names the machine itself.
        allowed_addresses: Vec<AddressRule> = Vec::new();
        /// URL at which endpoints outside the cluster reach the HTTP port, such as "https://temporal.example.com".
        /// The results of asynchronous operations come back there. Without it, such operations fail. That port has no
        /// authentication: let a proxy pass only paths that end in /nexus/callback.
        public_url: WebUrl = WebUrl::default();
        /// Whether handlers on workers get the callback URL "temporal://system", which only this cluster can call.
        /// Otherwise they get one under public_url, which they can pass to another system. For operations that start a
        /// workflow, allowed_addresses must then include that URL.
        use_system_callback_url: bool = true;
    }

    /// Webhooks and Slack messages; see docs/guides/notify.md.
    notifications: Notifications {
        /// Maximum number of undelivered events for one subscription in one shard. The server drops further ones, and
        /// reports the gap.
        backlog_max: u64 = 10_000, in 1..=10_000_000;
    }

    /// Limits on executions and calls. Most defaults are the same as Temporal's; docs/reference/compatibility.md
    /// lists the others.
    limits: LimitSettings {
        /// Longest workflow ID, activity ID, timer ID, queue name …, in bytes.
        id_bytes_max: usize = Limits::default().id_length_max, in 1..=64 * KIB;
        /// Largest payload set of a call or command, in bytes. `everspan limits set` overrides this and the limits on
        /// histories for one namespace.
        blob_bytes_max: usize = Limits::default().blob_size_max, in KIB..=128 * MIB;
        /// Payload size at which the server logs a warning, in bytes.
        blob_bytes_warn: usize = Limits::default().blob_size_warn, in KIB..=128 * MIB;
        /// Largest memo, in bytes.
        memo_bytes_max: usize = Limits::default().memo_size_max, in KIB..=128 * MIB;
        /// Memo size at which the server logs a warning, in bytes.
        memo_bytes_warn: usize = Limits::default().memo_size_warn, in 16..=128 * MIB;
        /// Event count of a run at which the server logs a warning.
        history_events_warn: i64 = Limits::default().history_events_warn, in 1..=100_000_000;
        /// Size of a run's history at which the server logs a warning, in bytes.
        history_bytes_warn: i64 = Limits::default().history_bytes_warn, in 1..=64 * GIB;
        /// Maximum number of events of a run; at this count the server terminates it.
        history_events_max: i64 = Limits::default().history_events_max, in 16..=100_000_000;
        /// Maximum size of a run's history, in bytes; at this size the server terminates it.
        history_bytes_max: i64 = Limits::default().history_bytes_max, in KIB..=64 * GIB;
        /// Largest state of a run, in bytes: its memo and pending work, with heartbeat details. The
        /// server terminates a run that grows beyond it. A run that is larger already continues.
        state_bytes_max: usize = Limits::default().state_bytes_max, in KIB..=64 * GIB;
        /// How many times a workflow may skip time, unless the request sets a limit.
        time_skips_default: i64 = Limits::default().time_skips_default, in 1..=1_000_000;
        /// Event count at which the server suggests continue-as-new to workers.
        suggest_continue_as_new_events: i64 =
            Limits::default().suggest_continue_as_new_events, in 1..=100_000_000;
        /// History size, in bytes, at which the server suggests continue-as-new to workers.
        suggest_continue_as_new_bytes: i64 =
            Limits::default().suggest_continue_as_new_bytes, in KIB..=64 * GIB;
        /// Maximum number of pending activities of a run.
        pending_activities_max: usize = Limits::default().pending_activities_max, in 1..=1_000_000;
        /// Maximum number of pending child workflows of a run.
        pending_children_max: usize = Limits::default().pending_children_max, in 1..=1_000_000;
        /// Maximum number of pending Nexus operations of a run.
        pending_nexus_operations_max: usize =
            Limits::default().pending_nexus_operations_max, in 1..=1_000_000;
        /// Maximum number of pending signals of a run to other workflows.
        pending_external_signals_max: usize =
            Limits::default().pending_external_signals_max, in 1..=1_000_000;
        /// Maximum number of pending cancel requests of a run to other workflows.
        pending_external_cancels_max: usize =
            Limits::default().pending_external_cancels_max, in 1..=1_000_000;
        /// Maximum number of signals that a run accepts.
        signals_max: i64 = Limits::default().signals_max, in 1..=100_000_000;
        /// Maximum number of incomplete updates of a run at a time.
        updates_in_flight_max: usize = Limits::default().updates_in_flight_max, in 1..=100_000;
        /// Largest total size of a run's updates that are not accepted yet, in bytes.
        updates_in_flight_bytes_max: usize =
            Limits::default().updates_in_flight_bytes_max, in KIB..=GIB;
        /// Maximum number of updates that a run accepts.
        updates_max: usize = Limits::default().updates_max, in 1..=100_000;
        /// Update count at which the server suggests continue-as-new to workers.
        suggest_continue_as_new_updates: usize =
            Limits::default().suggest_continue_as_new_updates, in 1..=100_000;
        /// Maximum number of events that a run buffers while a worker has its workflow task.
        buffered_events_max: usize = Limits::default().buffered_events_max, in 1..=1_000_000;
        /// Largest total size of buffered events, in bytes.
        buffered_bytes_max: usize = Limits::default().buffered_bytes_max, in KIB..=128 * MIB;
        /// Largest failure of an activity attempt that the server keeps for the next one, in bytes. It
        /// truncates longer ones.
        activity_failure_bytes_max: usize =
            Limits::default().activity_failure_bytes_max, in 256..=MIB;
        /// Workflow task timeout if the start request sets none, in milliseconds.
        workflow_task_timeout_ms_default: Duration =
            Limits::default().workflow_task_timeout_default, in 1..=HOUR_MS;
        /// Longest workflow task timeout that the server accepts, in milliseconds.
        workflow_task_timeout_ms_max: Duration =
            Limits::default().workflow_task_timeout_max, in 1..=HOUR_MS;
        /// How long heartbeats may keep a workflow task alive, in milliseconds.
        workflow_task_heartbeat_ms_max: Duration =
            Limits::default().workflow_task_heartbeat_max, in 1..=24 * HOUR_MS;
        /// Largest response of a worker to a workflow task, in bytes, when it sends the response in pages. The server
        /// terminates a run whose worker sends more.
        workflow_task_completion_bytes_max: usize =
            Limits::default().workflow_task_completion_bytes_max, in MIB..=60 * MIB;
        /// Largest summary in user metadata, in bytes.
        user_metadata_summary_bytes_max: usize =
            Limits::default().user_metadata_summary_max, in 1..=MIB;
        /// Largest details in user metadata, in bytes.
        user_metadata_details_bytes_max: usize =
            Limits::default().user_metadata_details_max, in 1..=16 * MIB;
        /// Events in a page of history if the caller sets no page size.
        history_page_events_default: usize =
            Limits::default().history_page_default, in 1..=10_000;
        /// Maximum number of executions in a page of a list.
        visibility_page_executions_max: usize =
            Limits::default().visibility_page_max, in 1..=100_000;
        /// Maximum number of namespaces, including those that are being deleted. The server rejects more.
        namespaces_max: usize = Limits::default().namespaces_max, in 1..=1_000_000;
        /// Requests per second of each namespace on each node, except lists and counts. A burst may have twice as
        /// many. The server rejects more with RESOURCE_EXHAUSTED. 0: no limit. `everspan limits` sets this and the
        /// next five for individual namespaces, while the server runs.
        requests_per_second_max: usize =
            Limits::default().requests_per_second_max, in 0..=100_000_000;
        /// List and count requests per second of each namespace on each node. 0: no limit.
        visibility_requests_per_second_max: usize =
            Limits::default().visibility_requests_per_second_max, in 0..=100_000_000;
        /// Concurrent long-running requests, such as polls and queries, per method, namespace and node. 0: no limit.
        long_polls_max: usize = Limits::default().long_polls_max, in 0..=100_000_000;
        /// Executions that clients start per second, in each namespace. A burst may have twice as many. The server
        /// rejects more with RESOURCE_EXHAUSTED. 0: no limit.
        starts_per_second_max: usize = Limits::default().starts_per_second_max, in 0..=100_000_000;
        /// Number of open executions in a namespace at which clients' starts are rejected. 0: no limit.
        open_executions_max: u64 = Limits::default().open_executions_max, in 0..=1_000_000_000_000;
        /// Size of all histories of each namespace, in bytes. At this size, clients can start no more executions.
        /// 0: no limit.
        stored_bytes_max: u64 = Limits::default().stored_bytes_max, in 0..=1_000_000 * GIB;
        /// Concurrent requests that each namespace may have at a node's shards before fair queuing applies. A higher
        /// value increases a busy namespace's throughput and a quiet one's latency. 0: two per shard thread, and at
        /// least four; all namespaces together may then have twelve times as many.
        calls_without_turn: usize = 0, in 0..=1_000_000;
        /// Tasks per second of one task queue. A queue's own limit can only be lower.
        queue_tasks_per_second_max: usize =
            Limits::default().queue_tasks_per_second_max, in 1..=100_000_000;
        /// How long a task may wait in a queue that no worker polls, in milliseconds. After that, `everspan stuck`
        /// shows its execution. The same limit applies to a running activity whose worker has disconnected.
        unpolled_task_wait_ms_max: Duration =
            Limits::default().unpolled_task_wait_max, in 0..=24 * HOUR_MS;
        /// How long a concurrency limit may have queued work without starting any, in milliseconds. After that,
        /// `everspan stuck` shows the queued executions. Set it above the longest time for which your work holds a
        /// permit.
        line_stall_ms_max: Duration = Limits::default().queue_stall_max, in 0..=365 * 24 * HOUR_MS;
        /// Batch operations of each namespace that run at the same time. The server rejects more with
        /// RESOURCE_EXHAUSTED.
        batch_operations_max: usize = Limits::default().batches_max, in 1..=1_000;
        /// Executions per second of one batch operation. A request can set a lower rate. 0: no limit; an operation
        /// without a rate then slows down to 50 while its node is overloaded.
        batch_executions_per_second_max: usize =
            Limits::default().batch_executions_per_second_max, in 0..=100_000;
        /// Executions that one batch operation processes at the same time.
        batch_executions_at_once_max: usize =
            Limits::default().batch_executions_at_once_max, in 1..=1_000;
    }
}
