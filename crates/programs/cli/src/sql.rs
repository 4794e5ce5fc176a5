//! `everspan sql`: runs a statement over live and archived runs.

mod load;
mod progress;
mod table;

use std::{
    io::{self, BufWriter, ErrorKind, IsTerminal, Write},
    path::PathBuf,
};

use clap::{Args, ValueEnum};
use everspan_client::{
    connect::{ConnectError, NodeArgs},
    terminal::{escape, is_unsafe},
};
use everspan_sql::{
    CsvWriter, Database, JsonWriter, ResultValue, RowWriter, SqlError, StatementPlan, TableRead,
};

pub(crate) use self::{load::request_page, progress::LoadProgress};
use crate::namespace::NamespaceFlag;
use table::TableWriter;

const EXAMPLE: &str = "Example:\n  everspan sql \"select type, count(*), avg(duration) from workflows where status = \
                       'Failed' group by 1\"";

/// Flags of `everspan sql`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct SqlArgs {
    /// A SELECT statement in SQLite's dialect, over the tables workflows, activities, children and timers
    #[arg(required_unless_present_any = ["file", "schema"], conflicts_with_all = ["file", "schema"])]
    statement: Option<String>,
    /// Read the statement from this file; - is standard input
    #[arg(short, long, value_name = "FILE", conflicts_with = "schema")]
    file: Option<PathBuf>,
    #[command(flatten)]
    namespace: NamespaceFlag,
    /// Read only the runs that match this list filter, in all tables
    #[arg(short, long, value_name = "FILTER")]
    query: Option<String>,
    /// Do not read the archive
    #[arg(long)]
    skip_archive: bool,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    output: ResultFormat,
    /// The same as --output json
    #[arg(long, conflicts_with = "output")]
    json: bool,
    /// Print the tables and their columns. Needs no server
    #[arg(long, conflicts_with = "explain")]
    schema: bool,
    /// Print what the statement would read: tables, columns and filters. Needs no server
    #[arg(long)]
    explain: bool,
    /// Which node to ask.
    #[command(flatten)]
    node: NodeArgs,
}

/// The formats of all commands, and CSV.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum ResultFormat {
    #[value(alias = "table")]
    Text,
    Json,
    Jsonl,
    None,
    Csv,
}

/// Why the command fails. The messages may quote users' texts.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SqlCommandError {
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("cannot read {}: {reason}", path.display())]
    File { path: PathBuf, reason: io::Error },
    #[error("{0}")]
    Node(String),
}

impl From<String> for SqlCommandError {
    fn from(message: String) -> Self {
        Self::Node(message)
    }
}

impl SqlArgs {
    fn statement(&self) -> Result<String, SqlCommandError> {
        let Some(path) = &self.file else { return Ok(self.statement.clone().unwrap_or_default()) };
        let text = match path.as_os_str() == "-" {
            true => crate::local_path::read_text(io::stdin()),
            false => std::fs::File::open(path).and_then(crate::local_path::read_text),
        };
        text.map_err(|reason| SqlCommandError::File { path: path.clone(), reason })
    }

    /// The list filter of a table: the user's, and the statement's.
    fn filter(&self, read: &TableRead) -> String {
        match self.query.as_deref().map(str::trim).filter(|query| !query.is_empty()) {
            None => read.filter.clone(),
            Some(query) if read.filter.is_empty() || may_close_parenthesis(query) => {
                query.to_owned()
            }
            Some(query) => format!("({query}\n) AND {}", read.filter),
        }
    }
}

/// True if a filter may close a parenthesis that it did not open. Parentheses around it would hide that from the server.
fn may_close_parenthesis(filter: &str) -> bool {
    let deeper = |depth: usize, letter: char| match letter {
        '(' => Some(depth + 1),
        ')' => depth.checked_sub(1),
        _ => Some(depth),
    };
    filter.chars().try_fold(0, deeper).is_none()
}

/// Runs the command.
pub(crate) fn run(args: &SqlArgs) -> Result<(), SqlCommandError> {
    let escape = io::stdout().is_terminal().then_some(escape as _);
    let out = &mut BufWriter::new(io::stdout().lock());
    exit_at_timeout(&args.node);
    let format = if args.json { ResultFormat::Json } else { args.output };
    let outcome = match format {
        ResultFormat::Text => command(args, &mut TableWriter::new(out)),
        ResultFormat::Csv => command(args, &mut CsvWriter { out, escape }),
        ResultFormat::Json => command(args, &mut JsonWriter::new(out, is_unsafe)),
        ResultFormat::Jsonl => command(args, &mut JsonWriter::lines(out, is_unsafe)),
        ResultFormat::None => command(args, &mut CsvWriter { out: &mut io::sink(), escape }),
    };
    match outcome {
        Err(SqlCommandError::Sql(SqlError::Output(e))) if e.kind() == ErrorKind::BrokenPipe => {
            Ok(())
        }
        outcome => outcome,
    }
}

/// Enforces `--command-timeout` from another thread, because SQLite blocks this one.
fn exit_at_timeout(node: &NodeArgs) {
    let (limit, message) = (node.command_timeout, node.timeout_message());
    if !limit.is_zero() {
        std::thread::spawn(move || {
            std::thread::sleep(limit);
            remark(&format!("everspan: {message}"));
            std::process::exit(1);
        });
    }
}

fn command(args: &SqlArgs, writer: &mut dyn RowWriter) -> Result<(), SqlCommandError> {
    if args.schema {
        let columns = ["table", "column", "type", "description"];
        return Ok(write_texts(writer, columns, &everspan_sql::schema())?);
    }
    let mut database = Database::open()?;
    let plan = database.checked_plan(&args.statement()?)?;
    if args.explain {
        return Ok(explain(args, &plan, writer)?);
    }
    let loaded = load::tables(args, &plan, &mut database)?;
    database.run(&plan, writer)?;
    if !loaded.missing_runs.is_empty() && !args.skip_archive {
        remark(&format!("note: {}", escape(&loaded.missing_runs)));
    }
    Ok(())
}

fn remark(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

fn explain(
    args: &SqlArgs,
    plan: &StatementPlan,
    writer: &mut dyn RowWriter,
) -> Result<(), SqlError> {
    let row = |read: &TableRead| {
        let columns: Vec<&str> = read.columns.iter().map(|column| column.name).collect();
        [read.table.name().to_owned(), columns.join(", "), args.filter(read).replace("\n)", ")")]
    };
    let rows: Vec<_> = plan.reads.iter().map(row).collect();
    write_texts(writer, ["table", "columns", "filter"], &rows)
}

fn write_texts<const N: usize>(
    writer: &mut dyn RowWriter,
    columns: [&str; N],
    rows: &[[impl AsRef<str>; N]],
) -> Result<(), SqlError> {
    writer.begin(&columns.map(str::to_owned))?;
    for row in rows {
        writer.row(&row.each_ref().map(|text| ResultValue::Text(text.as_ref().into())))?;
    }
    Ok(writer.end()?)
}
