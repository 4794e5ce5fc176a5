//! `everspan operator search-attribute`. Flags and JSON are those of `temporal`.

use std::collections::{BTreeMap, HashMap};

use clap::Subcommand;
use everspan_api_json::output::message_to_json;
use everspan_client::{
    connect::{Connection, message_of},
    output::{cells, table},
};
use everspan_proto::{
    enums::IndexedValueType,
    operatorservice::{self as api, operator_service_client::OperatorServiceClient},
};

use crate::{api_client::text::enum_name, namespace::not_blank, output::OutputFlags};

#[derive(Debug, Subcommand)]
pub(crate) enum SearchAttributeCommand {
    /// Add custom search attributes to a namespace
    Create {
        /// Name. Repeatable
        #[arg(long, value_name = "NAME", value_parser = not_blank, required = true)]
        name: Vec<String>,
        /// Keyword, KeywordList, Text, Int, Double, Bool or Datetime, once for each name
        #[arg(long = "type", value_name = "TYPE", value_parser = parse_type, required = true)]
        kind: Vec<i32>,
    },
    /// List a namespace's search attributes
    List,
}

/// Such as "KeywordList".
pub(crate) fn type_name(kind: i32) -> String {
    enum_name(
        IndexedValueType::try_from(kind).unwrap_or_default().as_str_name(),
        "INDEXED_VALUE_TYPE_",
    )
}

pub(crate) fn parse_type(text: &str) -> Result<i32, &'static str> {
    let mut all = (1..).take_while(|kind| IndexedValueType::try_from(*kind).is_ok());
    let found = all.find(|kind| type_name(*kind).eq_ignore_ascii_case(text));
    found.ok_or("the types are Keyword, KeywordList, Text, Int, Double, Bool and Datetime")
}

/// Runs the command.
pub(crate) async fn run(
    connection: Connection,
    namespace: String,
    command: &SearchAttributeCommand,
    output: OutputFlags,
) -> Result<(), String> {
    let mut client = OperatorServiceClient::new(connection);
    let list = api::ListSearchAttributesRequest { namespace: namespace.clone() };
    let found = client.list_search_attributes(list).await.map_err(|e| message_of(&e))?.into_inner();
    let SearchAttributeCommand::Create { name, kind } = command else {
        let json = message_to_json(&found, false).and_then(|json| serde_json::from_str(&json));
        let json: serde_json::Value =
            json.map_err(|error| format!("cannot write JSON: {error}"))?;
        return output.show(&json, || format_attributes(&found));
    };
    if name.len() != kind.len() {
        return Err("give one --type for each --name".into());
    }
    let mut search_attributes = HashMap::new();
    for (name, &kind) in name.iter().zip(kind) {
        match found.custom_attributes.get(name).or(search_attributes.get(name)) {
            Some(&old) if old != kind => {
                return Err(format!("the search attribute {name} has the type {}", type_name(old)));
            }
            Some(_) => {}
            None => _ = search_attributes.insert(name.clone(), kind),
        }
    }
    let mut created: Vec<String> = search_attributes.keys().cloned().collect();
    created.sort();
    if !created.is_empty() {
        let request = api::AddSearchAttributesRequest { search_attributes, namespace };
        client.add_search_attributes(request).await.map_err(|e| message_of(&e))?;
    }
    let row =
        |name: &String| cells([name, if created.contains(name) { "created" } else { "exists" }]);
    let rows: Vec<_> = name.iter().map(row).collect();
    output.show(&serde_json::json!({ "created": created }), || table(&rows))
}

fn format_attributes(found: &api::ListSearchAttributesResponse) -> String {
    let mut rows = vec![cells(["NAME", "TYPE", "KIND"])];
    for (kind, all) in [("custom", &found.custom_attributes), ("system", &found.system_attributes)]
    {
        let sorted: BTreeMap<_, _> = all.iter().collect();
        rows.extend(sorted.into_iter().map(|(name, of)| cells([name, &type_name(*of), kind])));
    }
    table(&rows)
}
