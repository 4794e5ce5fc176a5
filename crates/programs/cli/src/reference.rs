//! Writes docs/reference/commands.md from the flags. `cargo xtask golden` runs it.

#![allow(clippy::unwrap_used)]

use std::{fs, path::Path};

use clap::{Arg, Command, CommandFactory};

use crate::command_line::Cli;

const HEAD: &str = "# Commands

This page is generated from the program's flags, which `everspan COMMAND --help` also prints. Each subcommand except
`server start-dev` also takes the flags of its parent commands.

A duration has the units `ms`, `s`, `m`, `h` and `d`, as in `1h30m` or `1.5h`. A number without a unit is in seconds,
except in `--expires-in`, `--retention` and `--retention-completed`, which need a unit.
";

/// Sets of flags that are described once: a title, a command that has them, and its first and last flag of the set.
const SHARED: &[(&str, &str, &str, &str)] = &[
    ("Connection flags", "cluster", "address", "client-connect-timeout"),
    ("Output flags", "cluster", "output", "json"),
    ("Backup storage flags", "backup list", "config", "allow-metadata-address"),
    ("Restore point flags", "backup verify", "scratch-dir", "at"),
    ("Workflow selection flags", "workflow terminate", "workflow-id", "yes"),
    ("New workflow flags", "workflow start", "type", "fairness-weight"),
    ("Workflow start flags", "workflow start", "fail-existing", "cron"),
    ("Namespace flag", "workflow", "namespace", "namespace"),
    ("Client flags", "workflow", "identity", "time-format"),
    ("Codec flags", "workflow", "codec-endpoint", "codec-header"),
    ("Request ID flag", "workflow signal", "request-id", "request-id"),
    ("Run selection flags", "workflow result", "workflow-id", "run-id"),
    ("Namespace settings", "namespace create", "retention", "visibility-uri"),
    ("Schedule flags", "schedule update", "schedule-id", "remaining-actions"),
    ("Activity selection flags", "activity fail", "activity-id", "run-id"),
    ("Input flags", "workflow signal", "input", "headers"),
    ("Limit selection flags", "limits concurrency remove", "task-queue", "limit"),
    ("Fault injection flags", "dev", "faults", "faults-fail-fast"),
];

/// Escapes text so that Markdown shows it unchanged, on one line.
fn plain(text: &str) -> String {
    let part = |(at, part): (usize, &str)| match at % 2 {
        0 => part.replace('<', "&lt;").replace('*', "\\*"),
        _ => part.to_owned(),
    };
    let parts: Vec<String> = text.split('`').enumerate().map(part).collect();
    parts.join("`").replace('\n', " ")
}

fn item(arg: &Arg) -> String {
    let takes_value = arg.get_action().takes_values();
    let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
    let values: Vec<String> = values.map(|value| value.get_name().to_owned()).collect();
    let value = match arg.get_value_names() {
        _ if !values.is_empty() => values.join("|"),
        Some([name, ..]) => name.to_string(),
        _ => arg.get_id().as_str().to_uppercase(),
    };
    let short = arg.get_short().map(|short| format!("-{short},"));
    let long = arg.get_long().map(|long| format!("--{long}"));
    let (long, value) = match long {
        Some(long) if arg.is_require_equals_set() => (Some(format!("{long}[={value}]")), None),
        long => (long, takes_value.then_some(value)),
    };
    let name: Vec<String> = short.into_iter().chain(long).chain(value).collect();

    let mut sentences = Vec::from_iter(arg.get_help().map(ToString::to_string));
    let default = arg.get_default_values().first().filter(|one| takes_value && !one.is_empty());
    sentences.extend(default.map(|value| format!("Default: `{}`", value.display())));
    sentences.extend(arg.get_env().map(|name| format!("Variable: `{}`", name.display())));
    let aliases = arg.get_visible_aliases().unwrap_or_default();
    sentences.extend(aliases.iter().map(|alias| format!("Alias: `--{alias}`")));
    if arg.is_required_set() {
        sentences.push("Required".into());
    }
    format!("- `{}`: {}.\n", name.join(" "), plain(&sentences.join(". ")))
}

fn visible_args(command: &Command) -> Vec<&Arg> {
    command.get_arguments().filter(|arg| !arg.is_hide_set()).collect()
}

/// The title and the list items of each set in `SHARED`.
fn shared_flags(root: &Command) -> Vec<(&'static str, Vec<String>)> {
    let mut sets = Vec::new();
    for &(title, path, first, last) in SHARED {
        let mut command = root;
        for name in path.split(' ') {
            command = command.find_subcommand(name).unwrap();
        }
        let args = visible_args(command);
        let index = |long: &str| args.iter().position(|arg| arg.get_long() == Some(long)).unwrap();
        let items: Vec<String> =
            args[index(first)..=index(last)].iter().copied().map(item).collect();
        sets.push((title, items));
    }
    sets
}

fn describe(command: &Command, path: &str, shared: &[(&str, Vec<String>)], page: &mut String) {
    for command in command.get_subcommands().filter(|command| !command.is_hide_set()) {
        let path = format!("{path} {}", command.get_name());
        let level = if path.split(' ').count() == 2 { "##" } else { "###" };
        let about = command.get_about().unwrap_or_else(|| panic!("{path} has no help"));
        // A group within a group, without flags, needs no section.
        if level == "###"
            && command.is_subcommand_required_set()
            && visible_args(command).is_empty()
        {
            describe(command, &path, shared, page);
            continue;
        }
        *page += &format!("\n{level} {path}\n\n{}.\n", plain(&about.to_string()));
        let mut items: Vec<String> = visible_args(command).into_iter().map(item).collect();
        let mut links = Vec::new();
        for (title, flags) in shared {
            if flags.iter().all(|flag| items.contains(flag)) {
                items.retain(|flag| !flags.contains(flag));
                let anchor = title.to_lowercase().replace(' ', "-");
                links.push(format!("[{title}](#{anchor})"));
            }
        }
        items.extend((!links.is_empty()).then(|| format!("- {}\n", links.join(", "))));
        if !items.is_empty() {
            page.push('\n');
            page.push_str(&items.concat());
        }
        describe(command, &path, shared, page);
    }
}

#[test]
fn golden_command_reference_matches_command_line_definition() {
    let mut page = HEAD.to_owned();
    let root = Cli::command();
    let shared = shared_flags(&root);
    describe(&root, "everspan", &shared, &mut page);
    page.push_str("\n## Shared flags\n");
    for (title, flags) in &shared {
        page += &format!("\n### {title}\n\n{}", flags.concat());
    }
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/commands.md");
    if std::env::var("EVERSPAN_GOLDEN").is_ok_and(|what| what == "write") {
        fs::write(&file, &page).unwrap();
    }
    let is_current = fs::read_to_string(file).is_ok_and(|found| found == page);
    assert!(
        is_current,
        "docs/reference/commands.md has other flags than the code: cargo xtask golden"
    );
}
