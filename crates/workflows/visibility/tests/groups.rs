//! Counts by keywords, and Keyword attributes with several values.

use std::collections::BTreeMap;

use everspan_types::{RunId, Time};
use everspan_visibility::{
    AttributeType, CountCursor, CountGroup, Counts, GROUPS_MAX, Query, Record, Value, count,
    count_part, merge_counts,
};
use uuid::Uuid;

use crate::table::{NAMESPACE, Table, search};

fn parse(text: &str) -> Query {
    let custom = |name: &str| (name == "Customer").then_some(AttributeType::Keyword);
    Query::parse_count(text, &custom, Time::ZERO).unwrap()
}

fn record(number: usize, customer: Option<Value>) -> Record {
    Record {
        namespace: NAMESPACE,
        run_id: RunId(Uuid::from_u128(number as u128)),
        status: 1,
        search_attributes: customer.map(|value| ("Customer".into(), value)).into_iter().collect(),
        ..Record::default()
    }
}

/// Counts the customers over three shards, in short steps.
fn by_customer(customers: &[String]) -> Counts {
    let query = parse("GROUP BY Customer");
    let of_shard = |shard| {
        let own = customers.iter().enumerate().filter(|(n, _)| n % 3 == shard);
        let own: Vec<_> = own.map(|(n, c)| record(n, Some(Value::Keyword(c.clone())))).collect();
        let (table, mut counts) = (Table::of(&own), Counts::new());
        let mut from = Some(CountCursor::default());
        while let Some(at) = from {
            from = count_part(search(&table, &query), (at, 400), &mut counts).unwrap();
            assert!(counts.len() <= GROUPS_MAX + 1);
        }
        counts
    };
    merge_counts((0..3).map(of_shard).collect())
}

#[test]
fn grouped_count_is_exact_up_to_group_limit_and_merges_the_rest() {
    // The second set exceeds the limit of bytes first, with short values after long ones.
    for (padding, groups) in [(0, GROUPS_MAX), (1996, 131)] {
        let name = |n: usize| format!("{n:04}{}", "x".repeat(padding * (n % 2)));
        let customers: Vec<_> = (0..7000).map(|n| name(n * 7919 % 4001)).collect();
        let mut all = BTreeMap::<String, i64>::new();
        customers.iter().for_each(|customer| *all.entry(customer.clone()).or_default() += 1);
        let first_cut = all.keys().nth(groups).unwrap().clone();
        let rest = all.split_off(&first_cut).values().sum();
        let expected = all.into_iter().map(|(value, n)| (Some(CountGroup::Keyword(value)), n));
        let expected: Counts =
            expected.chain([(Some(CountGroup::Rest(first_cut)), rest)]).collect();
        assert!(by_customer(&customers) == expected, "with a padding of {padding}");
    }
}

#[test]
fn run_with_several_keywords_counts_in_each_group_but_once_overall() {
    let several = Value::KeywordList(vec!["ab".into(), "ac".into(), "ab".into()]);
    let values = [Some(several), Some(Value::Keyword("ab".into())), None];
    let records: Vec<_> = values.into_iter().enumerate().map(|(n, v)| record(n, v)).collect();
    let table = Table::of(&records);
    let counts = |text| count(search(&table, &parse(text))).unwrap();
    let grouped = counts("GROUP BY Customer");
    let shown = grouped.iter().filter_map(|(group, n)| Some(format!("{}={n}", group.as_ref()?)));
    assert_eq!(shown.collect::<Vec<_>>(), ["=1", "ab=2", "ac=1"]);
    for (filter, runs) in [
        ("GROUP BY Customer", 3),
        ("Customer = 'ac'", 1),
        ("Customer != 'ac'", 1),
        ("Customer IN ('ab', 'ac')", 2),
        ("Customer STARTS_WITH 'a'", 2),
        ("Customer > 'ab'", 1),
        ("Customer IS NULL", 1),
    ] {
        assert_eq!(counts(filter).values().sum::<i64>(), runs, "{filter}");
    }
}

#[test]
fn group_by_keyword_is_only_for_counts_and_is_precomputed_only_for_workflow_type() {
    assert!(parse("ExecutionStatus = 'Failed' GROUP BY WorkflowType").has_totals());
    assert!(!parse("GROUP BY TaskQueue").has_totals());
    assert!(!parse("GROUP BY ExecutionStatus").groups_by_keyword());
    assert!(Query::parse_at("GROUP BY WorkflowType", &|_| None, Time::ZERO).is_err());
    for field in ["StartTime", "HistoryLength", "EverspanWaitsInQueue"] {
        assert!(Query::parse_count(&format!("GROUP BY {field}"), &|_| None, Time::ZERO).is_err());
    }
}
