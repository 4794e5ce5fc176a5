//! A statement gives the same result over the rows that its plan requests as over whole tables.

use std::{io, sync::LazyLock};

use everspan_admin_api::{TableColumn, TablePage};
use everspan_archive_format::{Cell, Row, Table, workflow_row};
use everspan_sql::{Database, ResultValue, RowWriter, TableRead};
use everspan_types::{RunId, Time};
use everspan_visibility::{Query, Record};
use proptest::{prelude::*, sample::select};
use uuid::Uuid;

const TYPES: [&str; 5] = ["Order", "order", "it's", "a\\b", "Orders"];
/// 2026-12-01 00:00:00 in microseconds, and the distances of runs' times from it.
const MIDNIGHT: i64 = 1_796_083_200_000_000;
const OFFSETS: [i64; 7] = [-86_400_000_000, -1, 0, 1, 500_000, 36_000_000_000, 86_400_000_000];

static RUNS: LazyLock<Vec<Record>> = LazyLock::new(|| (0..42).map(run).collect());

fn run(n: usize) -> Record {
    let time = |at: usize| Time::from_nanos((MIDNIGHT + OFFSETS[at]).cast_unsigned() * 1_000 + 999);
    let (start, status) = (n % 7, [1, 2, 3, 3, 7, 8][n % 6]);
    Record {
        workflow_id: format!("w{}", n % 11),
        run_id: RunId(Uuid::from_u128(n as u128)),
        workflow_type: TYPES[n % 5].into(),
        task_queue: ["q", "Q", "1", ""][n % 4].into(),
        status,
        start_time: time(start),
        execution_time: time(start),
        close_time: (!matches!(status, 1 | 8)).then(|| time((start + n % 3).min(6))),
        parent_workflow_id: n.is_multiple_of(3).then(|| format!("w{}", n % 4)),
        ..Record::default()
    }
}

/// The rows of a run. Its activities have other types and statuses than it has.
fn rows(table: Table, run: &Record) -> Vec<Row> {
    let (workflow, n) = (workflow_row(run, None, None), run.run_id.0.as_u128() as usize);
    let of_run =
        |name| Table::Workflows.position(name).map_or(Cell::Null, |at| workflow[at].clone());
    let cell = |name, step: usize| match name {
        "workflow_id" | "run_id" => of_run(name),
        "workflow_type" => of_run("type"),
        "workflow_close_time" => of_run("close_time"),
        "type" => Cell::Text(TYPES[(n + step + 1) % 5].into()),
        "status" => Cell::Text(["Failed", "Completed"][step % 2].into()),
        "close_time" | "start_time" => Cell::Time(MIDNIGHT + OFFSETS[(n * 3 + step) % 7]),
        _ => Cell::Null,
    };
    let step = |step| table.columns().iter().map(|column| cell(column.name, step)).collect();
    if table == Table::Workflows { vec![workflow.clone()] } else { (0..n % 3).map(step).collect() }
}

/// The page that a server would send.
fn page(read: &TableRead) -> TablePage {
    let query = Query::parse(&read.filter, &|_| None).expect(&read.filter);
    let mut columns = vec![TableColumn::default(); read.columns.len()];
    let mut page = TablePage::default();
    let runs = RUNS.iter().filter(|run| query.matches(run));
    let all = runs.flat_map(|run| rows(read.table, run).into_iter().map(move |row| (run, row)));
    for (run, row) in all.take(read.rows_max.unwrap_or(usize::MAX)) {
        page.run_ids.extend(run.run_id.0.as_bytes());
        for (column, values) in read.columns.iter().zip(&mut columns) {
            let cell = &row[read.table.position(column.name).expect("a column")];
            values.is_null.push(*cell == Cell::Null);
            values.texts.push(cell.as_text().unwrap_or_default().into());
            values.integers.push(cell.as_int().or(cell.as_time()).unwrap_or_default());
            values.doubles.push(cell.as_double().unwrap_or_default());
        }
    }
    page.encode_columns(&columns);
    page
}

#[derive(Default)]
struct SortedRows(Vec<String>);

impl RowWriter for SortedRows {
    fn begin(&mut self, _: &[String]) -> io::Result<()> {
        Ok(())
    }

    fn row(&mut self, values: &[ResultValue<'_>]) -> io::Result<()> {
        self.0.push(format!("{values:?}"));
        Ok(())
    }

    fn end(&mut self) -> io::Result<()> {
        self.0.sort_unstable();
        Ok(())
    }
}

/// The result over what the plan requests, or over whole tables and with the statement as it was written.
fn result(statement: &str, pushes: bool) -> Vec<String> {
    let mut database = Database::open().expect("a database");
    let mut plan = database.plan(statement).expect(statement);
    if !pushes {
        plan.statement = statement.into();
        plan.reads = database.plan("select * from workflows, activities").expect("a plan").reads;
    }
    for read in &plan.reads {
        let page = page(read);
        database.insert(read, &page, &Vec::from_iter(0..page.rows())).expect("rows");
    }
    let mut rows = SortedRows::default();
    database.run(&plan, &mut rows).expect(statement);
    rows.0
}

/// A test of one column. `@` stands before each column.
fn predicate(table: Table) -> impl Strategy<Value = String> {
    let (texts, times): (&[&str], &[&str]) = match table {
        Table::Workflows => (
            &["@type", "@STATUS", "@\"task_queue\"", "@workflow_id", "@[parent_workflow_id]"],
            &["@start_time", "@close_time", "date(@close_time)", "@execution_time"],
        ),
        _ => (
            &["@type", "@status", "@workflow_type", "@workflow_id"],
            &["@workflow_close_time", "@close_time", "date(@workflow_close_time)"],
        ),
    };
    let words: &[&str] = &[
        "'Order'",
        "'order'",
        "'it''s'",
        "'a\\b'",
        "'Failed'",
        "'failed'",
        "'Running'",
        "'w1'",
        "'w3'",
        "'q'",
        "''",
        "1",
        "null",
        "'Ord*'",
        "'[O]*'",
        "upper('q')",
        "'Fai' || 'led'",
        "'ORDER' collate nocase",
        "@type",
        "'WORKFLOW_EXECUTION_STATUS_FAILED'",
    ];
    let time_values: &[&str] = &[
        "'2026-12-01'",
        "'2026-11-30'",
        "'2026-12'",
        "'2026-1'",
        "'2026-12-01 00:00:00'",
        "'2026-12-01 1'",
        "'2026-12-01 00:00:00.000000'",
        "'2026-12-01 00:00:00.000001'",
        "'2026-12-01 00:00:00.5'",
        "'2026-12-01T00:00:00Z'",
        "'2026-11-30 23:59:60'",
        "'2026-11-31'",
        "2026",
        "null",
        "'soon'",
        "datetime('2026-12-02', '-14 hours')",
        "date('2026-12-01T23:00:00-05:00')",
        "@start_time",
    ];
    let operators = ["=", "==", "!=", "<>", "<", "<=", ">", ">=", "is", "is not", "glob", "like"];
    let tests = move |columns: &'static [&str], values: &'static [&str]| {
        let parts = (select(columns), select(operators.to_vec()), select(values), select(values));
        (parts, 0..14).prop_map(|((column, operator, a, b), form)| match form {
            0 => format!("{column} in ({a}, {b})"),
            1 => format!("{column} not in ({a})"),
            2 => format!("{column} between {a} and {b}"),
            3 => format!("{column} not between {a} and {b}"),
            4 => format!("{column} is null"),
            5 => format!("{column} is not null"),
            6 => format!("{column} {operator} {a} is not true"),
            7 | 8 => format!("{a} {operator} {column}"),
            9 | 10 => format!("{column} = {a}"),
            _ => format!("{column} {operator} {a}"),
        })
    };
    prop_oneof![tests(texts, words), tests(times, time_values)]
}

fn condition(leaf: impl Strategy<Value = String> + 'static) -> impl Strategy<Value = String> {
    leaf.prop_recursive(3, 8, 2, |inner| {
        (inner.clone(), inner, 0..12).prop_map(|(a, b, form)| match form {
            0 | 1 => format!("{a} or {b}"),
            2 => format!("not {a}"),
            3 => format!("not ({a})"),
            4 => format!("({a} OR {b})"),
            5 => format!("case when 1 and {a} and 1 then 0 else 1 end and {b}"),
            6 => format!("({a}) = 0 /* and */"),
            7 => format!("0 between 0 and {a}"),
            _ => format!("{a} and {b}"),
        })
    })
}

fn of(table: Table, alias: &'static str) -> impl Strategy<Value = String> {
    predicate(table).prop_map(move |text| text.replace('@', alias))
}

fn statement() -> impl Strategy<Value = String> {
    use Table::{Activities, Workflows};
    let plain = || condition(of(Workflows, ""));
    let join = || select(&["join", "left join", "right join", "full join"][..]);
    let pair = |other| condition(prop_oneof![of(Workflows, "w."), of(other, "o.")]);
    let inner = (plain(), plain(), 0..9).prop_map(|(a, b, form)| {
        let (all, ids) = ("select run_id from workflows", "select workflow_id from workflows");
        match form {
            0 => format!("{all} where {a} union all {all} where {b}"),
            1 => format!("{all} where {a} and workflow_id not in ({ids} where {b})"),
            2 => {
                format!("select (select count(*) from workflows), run_id from workflows where {a}")
            }
            3 => format!(
                "with w as (select * from workflows where {a}) select run_id from w where {b}"
            ),
            4 => format!("{all} where {a} and exists (select 1 from 'workflows' o where {b})"),
            5 => {
                format!("select count(*) filter (where {a}) from workflows where {b} group by type")
            }
            6 => {
                format!("select * from (select * from workflows order by run_id limit 9) where {a}")
            }
            7 => format!("{all} where {a} except select run_id from main.workflows where {b}"),
            _ => format!("select status as type from WORKFLOWS -- where 0\n where {a}"),
        }
    });
    prop_oneof![
        plain().prop_map(|c| format!("select run_id from workflows where {c}")),
        condition(of(Activities, "")).prop_map(|c| format!("select * from activities where {c}")),
        inner,
        (join(), pair(Activities)).prop_map(|(join, c)| {
            format!("select w.type, o.type from workflows w {join} activities as o using (run_id) where {c}")
        }),
        (join(), pair(Workflows), pair(Workflows)).prop_map(|(join, on, c)| {
            let on = format!("w.workflow_id = o.parent_workflow_id and ({on})");
            format!("select w.run_id, o.run_id from workflows w {join} workflows o on {on} where {c}")
        }),
        (pair(Activities), of(Workflows, "w.")).prop_map(|(c, outer)| {
            let inner = format!("select 1 from activities o where o.run_id = w.run_id and {c}");
            format!("select w.run_id from workflows w where {outer} and not exists ({inner})")
        }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..Default::default() })]

    #[test]
    fn filter_pushdown_never_changes_query_result(statement in statement()) {
        prop_assert_eq!(result(&statement, true), result(&statement, false));
    }
}

#[test]
fn filter_pushdown_preserves_results_of_unusual_statements() {
    for statement in [
        "select count(*) from workflows join activities using (run_id)",
        "select count(*) from workflows natural left join activities",
        "select 1 from workflows w full join activities using (type) where type = 'Order'",
        "select 1 from activities left join workflows w using (run_id) where w.close_time is null",
        "select 1 as end from workflows where case when 1 then 1 end or end and status = 'Failed'",
        "select 1 as window from workflows where status = 'Failed' and window or 1",
        "with workflows as (select 'x' type from main.workflows) select 1 from workflows where type = 'x'",
        "select 1 from (workflows a, workflows b), workflows c where c.type = 'Order' and c.status = 'Failed'",
        "select 1 from workflows where exists (select 1 from workflows o where workflows.type = 'Order')",
        "select type is distinct from 'a' from workflows where 'type' = 'type'",
        "select count(*) from workflows limit 1",
        "select distinct status from workflows limit 9",
        "select 1 from workflows limit 3",
        "select count(*) from (select 1 from workflows union all select 1 from activities)",
        "select count(*) from workflows where exists (select 1 from activities)",
        "select exists (select 1 from activities)",
        "with w as materialized (select 1 from workflows) select count(*) from w",
        "with activities as (select * from workflows) select count(*) from activities where status = 'Failed'",
    ] {
        let whole = result(statement, false);
        assert!(!whole.is_empty(), "{statement}");
        assert_eq!(result(statement, true), whole, "{statement}");
    }
}

#[test]
fn common_conditions_are_pushed_down_to_server() {
    let filters = |statement: &str| {
        let reads = Database::open().and_then(|mut d| d.plan(statement)).expect(statement).reads;
        reads.into_iter().map(|read| read.filter).collect::<Vec<_>>()
    };
    for (condition, filter) in [
        ("status = 'Failed' and duration > 3", "ExecutionStatus = 'Failed'"),
        (
            "not (type = 'a' or type in ('b'))",
            "(WorkflowType != 'a' AND WorkflowType NOT IN ('b'))",
        ),
        (
            "datetime('2026-12-08', '-7 days') < close_time",
            "CloseTime >= '2026-12-01T00:00:00.000000Z'",
        ),
        ("workflow_id glob 'order-*'", "WorkflowId STARTS_WITH 'order-'"),
        ("close_time is null", "CloseTime IS NULL"),
        ("type = 'a' or duration > 3", ""),
    ] {
        assert_eq!(filters(&format!("select 1 from workflows where {condition}")), [filter]);
    }
    let join = "select 1 from workflows w join activities a using (run_id) where w.type = 'a' and workflow_type = 'b'";
    assert_eq!(filters(join), ["WorkflowType = 'a'", "WorkflowType = 'b'"]);
}
