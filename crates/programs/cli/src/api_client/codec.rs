//! Calls a codec server, which encrypts or otherwise encodes payloads as the user's workers do.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use everspan_api_json::{
    input::message_from_json, output::message_to_json, visit::MessagePayloads,
};
use everspan_outbound::ServiceClient;
use everspan_proto::common::{Payload, Payloads};
use prost::{Message, Name};

use super::error::{ClientError, Result};

/// Longest wait for a part of a response.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 512 << 20;
/// Most bytes of payloads in one request, unless it has only one. In JSON, that stays below the 100 kB that Express
/// accepts by default.
const BATCH_BYTES_MAX: usize = 48 << 10;
/// What JSON adds to each payload, roughly.
const PAYLOAD_OVERHEAD: usize = 32;
/// So much of a refusal is quoted, in characters.
const QUOTED_MAX: usize = 200;

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct CodecFlags {
    /// URL of a codec server for payloads
    #[arg(long, value_name = "URL", env = "TEMPORAL_CODEC_ENDPOINT", global = true)]
    codec_endpoint: Option<String>,
    /// Its Authorization header
    #[arg(
        long,
        value_name = "TEXT",
        env = "TEMPORAL_CODEC_AUTH",
        hide_env_values = true,
        global = true
    )]
    codec_auth: Option<String>,
    /// Another header for it. Repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = everspan_client::connect::pair, global = true)]
    codec_header: Vec<(String, String)>,
}

type CodecResult<T> = std::result::Result<T, Box<dyn std::error::Error>>;

pub(crate) struct Codec {
    client: ServiceClient,
    endpoint: String,
    headers: Vec<(String, String)>,
}

impl CodecFlags {
    /// None without an endpoint.
    pub(crate) fn codec(&self, namespace: &str) -> Result<Option<Codec>> {
        let Some(url) = self.codec_endpoint.as_deref().filter(|url| !url.is_empty()) else {
            return Ok(None);
        };
        if !url.starts_with("http://") && !url.starts_with("https://") {
            return Err(ClientError::Input(
                "--codec-endpoint must begin with http:// or https://".into(),
            ));
        }
        let own = [("content-type", "application/json"), ("x-namespace", namespace)];
        let own =
            own.into_iter().chain(self.codec_auth.as_deref().map(|auth| ("authorization", auth)));
        let own = own.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Ok(Some(Codec {
            client: ServiceClient::new(None)
                .map_err(|error| ClientError::Input(error.to_string()))?,
            endpoint: url.trim_end_matches('/').replace("{namespace}", namespace),
            headers: own.chain(self.codec_header.iter().cloned()).collect(),
        }))
    }
}

impl Codec {
    /// Converts the payloads in an encoded message of the type `M`. `operation` is `encode` or `decode`.
    pub(crate) async fn convert<M: Name>(&self, operation: &str, message: Bytes) -> Result<Bytes> {
        let converted = async {
            let mut parsed = MessagePayloads::of::<M>(&message)?;
            let payloads = parsed.payloads()?;
            if payloads.is_empty() {
                return Ok(message);
            }
            Ok(parsed.replace(self.post_in_batches(operation, &payloads).await?)?.into())
        };
        converted.await.map_err(|error: Box<dyn std::error::Error>| {
            ClientError::Outcome(format!(
                "the codec server could not {operation} the payloads: {error}"
            ))
        })
    }

    /// Halves a batch that the server finds too large.
    async fn post_in_batches(
        &self,
        operation: &str,
        mut payloads: &[Payload],
    ) -> CodecResult<Vec<Payload>> {
        let (mut converted, mut count_max) = (Vec::with_capacity(payloads.len()), usize::MAX);
        while !payloads.is_empty() {
            let (batch, rest) = payloads.split_at(batch_len(payloads).min(count_max));
            match self.post(operation, batch.to_vec()).await? {
                Some(batch) => {
                    converted.extend(batch);
                    payloads = rest;
                }
                None => count_max = batch.len() / 2,
            }
        }
        Ok(converted)
    }

    /// None if there are several payloads, and the server rejects their size.
    async fn post(
        &self,
        operation: &str,
        payloads: Vec<Payload>,
    ) -> CodecResult<Option<Vec<Payload>>> {
        let sent = payloads.len();
        let mut request = http::Request::post(format!("{}/{operation}", self.endpoint));
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        let request = request.body(message_to_json(&Payloads { payloads }, false)?.into())?;
        let response = self.client.send(request, RESPONSE_BYTES_MAX, READ_TIMEOUT).await?;
        if response.status() == http::StatusCode::PAYLOAD_TOO_LARGE && sent > 1 {
            return Ok(None);
        }
        if !response.status().is_success() {
            let text: String =
                String::from_utf8_lossy(response.body()).chars().take(QUOTED_MAX).collect();
            return Err(format!("{} {}", response.status(), text.trim()).into());
        }
        let Payloads { payloads } = message_from_json(response.body())?;
        if payloads.len() != sent {
            return Err(format!("it returned {} payloads for {sent}", payloads.len()).into());
        }
        Ok(Some(payloads))
    }
}

/// How many of the first payloads fit into one request; at least one.
fn batch_len(payloads: &[Payload]) -> usize {
    let totals = payloads.iter().scan(0, |bytes, payload| {
        *bytes += payload.encoded_len() + PAYLOAD_OVERHEAD;
        Some(*bytes)
    });
    totals.take_while(|bytes| *bytes <= BATCH_BYTES_MAX).count().max(1)
}
