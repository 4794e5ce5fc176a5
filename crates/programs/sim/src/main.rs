//! Runs seeds, and prints which of them fail.

use std::{
    panic::resume_unwind,
    process::ExitCode,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use clap::Parser;
use everspan_sim::{CHECKS, Counts, MUTATIONS, Mutation, Report, ScaleReport, measure_scale, run};

/// Simulates a cluster for each seed, and checks the outcome
#[derive(Debug, Parser)]
#[command(name = "everspan-sim")]
struct Arguments {
    /// Number of seeds
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Only seed to run
    #[arg(long)]
    seed: Option<u64>,
    /// Seconds after which no new seed starts
    #[arg(long)]
    seconds: Option<u64>,
    /// Print each event as a line
    #[arg(long)]
    trace: bool,
    /// Number of threads [default: one for each core]
    #[arg(long)]
    threads: Option<usize>,
    /// Name of a bug to plant, to test that the checker finds it
    #[arg(long, value_parser = mutation)]
    mutation: Option<Mutation>,
    /// Run no seeds, but count the messages in clusters of these sizes, such as 3,9,30,100
    #[arg(long, value_name = "NODES", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(3..=1_000))]
    scale: Vec<u32>,
}

fn mutation(name: &str) -> Result<Mutation, String> {
    let names = || MUTATIONS.iter().map(|m| format!("{m:?}")).collect::<Vec<_>>().join(", ");
    MUTATIONS
        .iter()
        .copied()
        .find(|m| format!("{m:?}") == name)
        .ok_or_else(|| format!("none of {}", names()))
}

fn print_report(report: &Report, arguments: &Arguments) {
    for line in &report.lines {
        println!("{line}");
    }
    if report.violations.is_empty() {
        return;
    }
    println!("seed {} fails:", report.seed);
    for check in CHECKS {
        for violation in report.violations.iter().filter(|v| v.check == *check).take(3) {
            println!("    {violation}");
        }
    }
    let mutation = arguments.mutation.map_or_else(String::new, |m| format!(" --mutation {m:?}"));
    println!("    replay: cargo run -p everspan-sim -- --seed {}{mutation} --trace", report.seed);
}

fn print_scale(sizes: &[u32]) -> ExitCode {
    match sizes.iter().copied().map(measure_scale).collect::<Result<Vec<_>, _>>() {
        Ok(reports) => {
            print!("{}", ScaleReport::table(&reports));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if !arguments.scale.is_empty() {
        return print_scale(&arguments.scale);
    }
    let (first, count) = match arguments.seed {
        Some(seed) => (seed, 1),
        None => (arguments.first, arguments.seeds),
    };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = arguments.threads.unwrap_or(cores).max(1);
    let limit = arguments.seconds.map(Duration::from_secs);
    let (next, began) = (AtomicU64::new(0), Instant::now());
    let work = || {
        let (mut failed, mut done, mut counts) = (0u64, 0u64, Counts::default());
        loop {
            let n = next.fetch_add(1, Ordering::Relaxed);
            if n >= count || limit.is_some_and(|limit| began.elapsed() >= limit) {
                return (failed, done, counts);
            }
            let report = run(first + n, arguments.mutation, arguments.trace);
            print_report(&report, &arguments);
            done += 1;
            failed += u64::from(!report.violations.is_empty());
            counts.add(&report.counts);
        }
    };
    let results: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().map(|w| w.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
    });
    let (mut failed, mut done, mut counts) = (0, 0, Counts::default());
    for (f, d, c) in results {
        failed += f;
        done += d;
        counts.add(&c);
    }
    let seconds = began.elapsed().as_secs_f64();
    println!(
        "{done} seeds in {seconds:.1} s, {:.1} a second: {} workflow runs, {} calls ({} \
         acknowledged), {} activity attempts, {} crashes, {} cuts, {} restores, \
         {} starts at a full limit; {failed} seeds failed",
        done as f64 / seconds,
        counts.runs,
        counts.calls,
        counts.acknowledged,
        counts.activities,
        counts.crashes,
        counts.cuts,
        counts.restores,
        counts.last_permits
    );
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
