//! Payloads from flags and files.

use std::{
    collections::{BTreeMap, HashMap},
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use clap::Args;
use everspan_proto::common::{Header, Payload, Payloads};
use serde_json::value::RawValue;

use super::{
    error::{ClientError, Result},
    flags::pair,
};

/// Largest input file. Servers take far less.
const FILE_BYTES_MAX: u64 = 128 << 20;
const ENCODING: &str = "encoding";
const JSON: &str = "json/plain";

// The arguments of a workflow, a signal or a query.
#[derive(Debug, Args)]
pub(crate) struct InputFlags {
    /// An argument, in JSON. Repeat it for more arguments
    #[arg(long, short = 'i', value_name = "JSON", allow_hyphen_values = true)]
    pub(crate) input: Vec<String>,
    /// A file with an argument. Repeat it for more arguments
    #[arg(long, value_name = "FILE", conflicts_with = "input")]
    pub(crate) input_file: Vec<PathBuf>,
    /// Metadata of the arguments, such as encoding=binary/plain. Repeat a key to give each argument its own value
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    pub(crate) input_meta: Vec<(String, String)>,
    /// Decode the arguments from base64
    #[arg(long)]
    pub(crate) input_base64: bool,
    /// A header for the interceptors of workers. Repeatable
    #[arg(long, value_name = "KEY=JSON", value_parser = json_pair)]
    pub(crate) headers: Vec<(String, Payload)>,
}

impl InputFlags {
    pub(crate) fn payloads(&self) -> Result<Option<Payloads>> {
        let typed = self.input.iter().map(|text| Ok(text.clone().into_bytes()));
        let inputs = typed.chain(self.input_file.iter().map(|path| read(path)));
        let inputs = inputs.collect::<Result<Vec<_>>>()?;
        let mut metadata: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (key, value) in &self.input_meta {
            let values = metadata.entry(key).or_default();
            values.push(value);
            if values.len() > inputs.len().max(1) {
                let mistake =
                    format!("--input-meta has more values for {key} than there are inputs");
                return Err(ClientError::Input(mistake));
            }
        }
        metadata.entry(ENCODING).or_insert_with(|| vec![JSON]);
        let mut payloads = Vec::new();
        for (at, data) in inputs.into_iter().enumerate() {
            let own =
                metadata.iter().map(|(key, values)| (*key, *values.get(at).unwrap_or(&values[0])));
            let payload = self.payload(data, &own.collect());
            payloads.push(
                payload.map_err(|why| ClientError::Input(format!("input {} {why}", at + 1)))?,
            );
        }
        Ok((!payloads.is_empty()).then_some(Payloads { payloads }))
    }

    fn payload(
        &self,
        mut data: Vec<u8>,
        metadata: &BTreeMap<&str, &str>,
    ) -> std::result::Result<Payload, String> {
        if self.input_base64 {
            data.retain(|byte| !byte.is_ascii_whitespace());
            data = BASE64_STANDARD.decode(data).map_err(|e| format!("is not valid base64: {e}"))?;
        }
        if metadata.get(ENCODING).is_some_and(|encoding| encoding.starts_with("json/")) {
            let text =
                everspan_types::text::read(&data).map_err(|e| format!("is not valid JSON: {e}"))?;
            check_json(&text).map_err(|why| format!("is {why}"))?;
            data = text.into_bytes();
        }
        let entry =
            |(key, value): (&&str, &&str)| ((*key).to_owned(), Bytes::from((*value).to_owned()));
        Ok(Payload {
            metadata: metadata.iter().map(entry).collect(),
            data: data.into(),
            ..Payload::default()
        })
    }

    pub(crate) fn header(&self) -> Option<Header> {
        fields(&self.headers).map(|fields| Header { fields })
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    let failed = |why: String| ClientError::Input(format!("cannot read {}: {why}", path.display()));
    let mut data = Vec::new();
    let size =
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut data));
    if size.map_err(|error| failed(error.to_string()))? as u64 > FILE_BYTES_MAX {
        return Err(failed(format!("it has more than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Ok(data)
}

fn check_json(text: &str) -> std::result::Result<(), String> {
    let parsed = serde_json::from_str::<&RawValue>(text);
    parsed.map(drop).map_err(|e| format!("not valid JSON: {e}{}", json_hint(text.trim())))
}

/// Advice for invalid JSON, if the text shows what was meant.
fn json_hint(text: &str) -> &'static str {
    match text {
        "" => ". It is empty",
        "True" | "False" | "None" | "TRUE" | "FALSE" | "NULL" => ". Write true, false or null",
        _ if text.starts_with(['{', '[', '"'])
            || text.contains('\n')
            || text.parse::<f64>().is_ok() =>
        {
            ""
        }
        _ => ". A string needs quotes, as in '\"text\"'",
    }
}

/// The payload of a JSON text, as SDKs encode it.
pub(crate) fn json_payload(json: &str) -> Payload {
    let (encoding, data) = match json.trim() {
        "null" => ("binary/null", ""),
        json => (JSON, json),
    };
    let metadata = HashMap::from([(ENCODING.to_owned(), Bytes::from(encoding))]);
    Payload { metadata, data: data.to_owned().into(), ..Payload::default() }
}

/// Parses the value of a flag.
pub(crate) fn json_value(json: &str) -> std::result::Result<Payload, String> {
    check_json(json).map_err(|why| format!("the value is {why}"))?;
    Ok(json_payload(json))
}

/// Parses `KEY=JSON`.
pub(crate) fn json_pair(text: &str) -> std::result::Result<(String, Payload), String> {
    let (key, json) = pair(text)?;
    Ok((key, json_value(&json)?))
}

/// `None` if there are no pairs.
pub(crate) fn fields(pairs: &[(String, Payload)]) -> Option<HashMap<String, Payload>> {
    (!pairs.is_empty()).then(|| pairs.iter().cloned().collect())
}
