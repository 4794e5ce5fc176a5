//! Measurements of the server and of its storage, for developers to run at any time.
//!
//! What lives here: a client that drives the real binary, in a new process with its own directory for each
//! measurement; the resource use that the operating system reports for that process; small loops over the
//! storage crates. What may not: limits of time. A slow machine is no failure, so CI only runs `instructions`
//! and `steady`. Tests elsewhere check what must hold.
//!
//! ```text
//! main ─▶ server: starts `everspan dev`, reads /proc/PID and /metrics
//!   │
//!   ├─▶ load: echo, timer, signal, bare ─▶ report ─▶ one line each
//!   ├─▶ updates: updates to one workflow
//!   ├─▶ ratios: ratios between several of these runs
//!   ├─▶ nodes: one node and three, in turn
//!   ├─▶ scale: three, five and nine nodes, with work and idle
//!   ├─▶ hot: one task queue, with one partition and with several
//!   ├─▶ failover: the longest calls while nodes of a cluster are killed
//!   ├─▶ grow: calls while a node joins a cluster
//!   ├─▶ split: calls while shards split and merge
//!   ├─▶ idle: idle shards, asleep and awake
//!   ├─▶ waiting: the cost of each caller that waits for a result
//!   ├─▶ concurrency: time from a permit's release to the next start; very many waiting keys
//!   ├─▶ memory: the peak memory of a node with a budget
//!   ├─▶ lists: lists, counts and the web UI over many executions; the cost of indexes
//!   ├─▶ list_shards: the first page of a list, with few shards and with many
//!   ├─▶ neighbour: starts of a quiet namespace beside floods of another
//!   ├─▶ crowd: many open workflows with random keys; a neighbour's timers behind theirs
//!   ├─▶ sql: `everspan sql` over many runs
//!   ├─▶ moving: workflows that `everspan import` moves
//!   ├─▶ backup: echo with a continuous backup and without, in turn
//!   ├─▶ restore: a restore of many workflows, and a standby's first fill
//!   ├─▶ archiving: echo with an archive and without, in turn
//!   ├─▶ archive: lookups and lists in a large archive; no server
//!   ├─▶ churn: echo for minutes, disk and memory over time
//!   ├─▶ instructions: instructions of the server, for CI
//!   ├─▶ steady: echo on a server that a test breaks, and its responses (tests/chaos)
//!   └─▶ storage: checkpoints to the database, writes of the log; no server
//! ```

mod archive;
mod archiving;
mod backup;
mod churn;
mod concurrency;
mod connection;
mod crowd;
mod failover;
mod grow;
mod hot;
mod idle;
mod instructions;
mod list_shards;
mod lists;
mod load;
mod memory;
mod moving;
mod neighbour;
mod nodes;
mod ratios;
mod report;
mod restore;
mod scale;
mod server;
mod split;
mod sql;
mod steady;
mod storage;
mod updates;
mod waiting;
mod web_ui_latency;
mod whole;

use std::{
    num::{NonZeroU16, NonZeroU32},
    process::ExitCode,
};

use clap::{Args, Parser, Subcommand};

use crate::{
    load::{Load, Scenario},
    server::{DataLocation, Server},
};

/// The server shares the machine with these clients, so they should cost little.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The reason why a measurement failed.
type Error = Box<dyn std::error::Error + Send + Sync>;
type Result<T = (), E = Error> = std::result::Result<T, E>;

#[derive(Debug, Parser)]
#[command(about, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Workflows of one activity: start, task, activity, task, close
    Echo(Run),
    /// Workflows that start a timer of a day and stay open
    Timer(Run),
    /// Signals to a few workflows, which the server delivers in batches
    Signal(Run),
    /// Updates to one workflow, each until it is complete
    Updates(updates::Updates),
    /// Calls that involve no workflow (GetSystemInfo)
    Bare(Run),
    /// Echo, timer and signal, each on a new server
    All(Run),
    /// The cost of the same work with and without a disk, with one shard and many, and relative to a bare
    /// call
    Ratios(Run),
    /// Echo on one node and on three in turn, to compare their total processor time
    Nodes(nodes::Nodes),
    /// Echo on three, five and nine nodes: processor time, messages and bytes, also when idle
    Scale(scale::Scale),
    /// Echo on one task queue, with one partition and with several, and their processor time
    Hot(Run),
    /// The longest call while the busiest of three nodes is killed again and again
    Failover(failover::Failover),
    /// Calls while a fourth node joins three nodes and gets its share of replicas
    Grow(grow::Grow),
    /// Calls while all shards of three nodes split and merge again
    Split(split::Split),
    /// A run by its ID, and the first page of a day, in a large archive
    Archive(archive::Archive),
    /// The cost of idle shards on three nodes
    Idle(idle::Idle),
    /// The cost of callers that wait for results
    Waiting(waiting::Waiting),
    /// The time from a freed place of a concurrency limit to the next start, and the memory of waiting keys
    Concurrency(concurrency::Concurrency),
    /// The peak memory of a node with a budget, under loads that ask for more; fails above the budget
    Memory(memory::Memory),
    /// Lists, counts and the web page over many executions, and starts with indexed attributes
    Lists(lists::Lists),
    /// The first page of a list, with few shards and with many
    ListShards(list_shards::ListShards),
    /// Starts of a quiet namespace, while another floods the server with starts, lists or counts
    Neighbour(neighbour::Neighbour),
    /// Many open workflows with random keys, and a neighbour's timers when they all time out
    Crowd(crowd::Crowd),
    /// `everspan sql` over many runs, live and archived
    Sql(sql::Sql),
    /// Time and memory of `everspan import`
    Moving(moving::Moving),
    /// Echo with a continuous backup and without in turn: processor time, p99, and what the store gets
    Backup(backup::Backup),
    /// Echo with an archive and without in turn: processor time or instructions, and what the store gets
    Archiving(archiving::Archiving),
    /// Time and memory of a restore from a continuous backup, and of a standby's first fill
    Restore(restore::Restore),
    /// Echo for some minutes, with the server's disk and memory over time
    Churn(churn::Churn),
    /// Echo on running nodes that may fail, until standard input ends; prints the outcome of each start
    Steady(steady::Steady),
    /// Instructions that the server executes for an echo and for a signal; fails above a limit
    Instructions(instructions::Instructions),
    /// Checkpoints to the database and writes of the log, without a server
    Storage(storage::Storage),
}

impl Command {
    /// True if it runs nothing but loads, one after the other. One thread makes their calls with the least effort.
    fn is_plain_load(&self) -> bool {
        use Command::{All, Backup, Bare, Echo, Hot, Nodes, Ratios, Scale, Signal, Timer};
        matches!(
            self,
            Echo(_)
                | Timer(_)
                | Signal(_)
                | Bare(_)
                | All(_)
                | Ratios(_)
                | Nodes(_)
                | Backup(_)
                | Command::Archiving(_)
                | Scale(_)
                | Hot(_)
        )
    }
}

/// The size of a run, and its server.
#[derive(Clone, Debug, Args)]
struct Run {
    /// Number of workflows, signals or calls
    #[arg(short, default_value_t = 10_000)]
    n: u64,
    /// Number of concurrent starters; for `signal`, number of workflows
    #[arg(short, default_value_t = 64)]
    c: usize,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    server: server::Options,
}

/// Options of the load.
#[derive(Clone, Debug, Args)]
struct LoadArgs {
    /// Number of polls for workflow tasks, and also for activities
    #[arg(long, default_value_t = 32)]
    pollers: usize,
    /// Size of each payload, in bytes
    #[arg(long, default_value_t = 100)]
    size: usize,
    /// Starts, signals or calls in a second [default: as many as the server takes]
    #[arg(long)]
    rate: Option<NonZeroU32>,
    /// Most workflows between their start and the end of their scenario [default: starters do not wait for ends]
    #[arg(long, value_name = "N")]
    unfinished: Option<NonZeroU16>,
    /// Number of nodes to start; all calls go to the first
    #[arg(long, default_value_t = 1)]
    nodes: u16,
}

impl Run {
    fn load(&self, scenario: Scenario) -> Load {
        Load {
            n: self.n,
            starters: self.c,
            pollers: self.load.pollers,
            size: self.load.size,
            rate: self.load.rate,
            unfinished_max: self.load.unfinished,
            ..Load::of(scenario)
        }
    }

    /// Runs one scenario on a new server, or on the given one, and prints the result.
    async fn one(&self, scenario: Scenario) -> Result {
        let shards = self.server.shards;
        let server = match self.load.nodes {
            1 => Server::start(&self.server, DataLocation::Disk, shards)?,
            nodes => Server::start_nodes(&self.server, DataLocation::Disk, shards, nodes)?,
        };
        println!("{}", self.load(scenario).run(&server).await?);
        Ok(())
    }
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let mut runtime = if cli.command.is_plain_load() {
        tokio::runtime::Builder::new_current_thread()
    } else {
        tokio::runtime::Builder::new_multi_thread()
    };
    let runtime = match runtime.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("no runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(run(cli.command)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command) -> Result {
    if cfg!(debug_assertions) && !matches!(command, Command::Steady(_) | Command::Instructions(_)) {
        eprintln!("this is a build without --release: the figures mean nothing");
    }
    match command {
        Command::Echo(run) => run.one(Scenario::Echo).await,
        Command::Timer(run) => run.one(Scenario::Timer).await,
        Command::Signal(run) => run.one(Scenario::Signal).await,
        Command::Updates(updates) => updates.run().await,
        Command::Bare(run) => run.one(Scenario::Bare).await,
        Command::All(run) => {
            for scenario in [Scenario::Echo, Scenario::Timer, Scenario::Signal] {
                run.one(scenario).await?;
            }
            Ok(())
        }
        Command::Ratios(run) => ratios::print(&run).await,
        Command::Nodes(nodes) => nodes.print().await,
        Command::Scale(scale) => scale.print().await,
        Command::Hot(run) => hot::print(&run).await,
        Command::Failover(failover) => failover.run().await,
        Command::Grow(grow) => grow.run().await,
        Command::Split(split) => split.run().await,
        Command::Idle(idle) => idle.run().await,
        Command::Archive(archive) => archive.run().await,
        Command::Waiting(waiting) => waiting.run().await,
        Command::Concurrency(concurrency) => concurrency.run().await,
        Command::Memory(memory) => memory.run().await,
        Command::Lists(lists) => lists.run().await,
        Command::ListShards(lists) => lists.run().await,
        Command::Neighbour(neighbour) => neighbour.run().await,
        Command::Crowd(crowd) => crowd.run().await,
        Command::Sql(sql) => sql.run().await,
        Command::Moving(moving) => moving.run().await,
        Command::Backup(backup) => backup.print().await,
        Command::Archiving(archiving) => archiving.print().await,
        Command::Restore(restore) => restore.run().await,
        Command::Churn(churn) => churn.run().await,
        Command::Instructions(instructions) => instructions.run().await,
        Command::Steady(steady) => steady.run().await,
        Command::Storage(storage) => storage.run(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// CI has no time for `cargo xtask train`, which runs these.
    #[test]
    fn every_benchmark_command_line_in_training_file_parses() {
        for line in include_str!("../training.txt").lines() {
            let words = ["benches"].into_iter().chain(line.split(' ')).chain(["--stop-gently"]);
            assert_eq!(Cli::try_parse_from(words).err().map(|e| e.to_string()), None, "{line}");
        }
    }
}
