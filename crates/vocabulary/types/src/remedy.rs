//! The commands that the CLI and the web UI suggest for stuck workflows.

use crate::concurrency::ConcurrencyScope;

/// The commands for one workflow or one filter, quoted for a POSIX shell.
#[derive(Clone, Debug)]
pub struct RemedyCommands {
    flags: String,
}

impl RemedyCommands {
    /// Selects the latest run of a workflow ID.
    #[must_use]
    pub fn for_workflow(namespace: &str, workflow_id: &str) -> Self {
        Self::new(namespace, &flag("-w", workflow_id))
    }

    /// Selects the runs that match a list filter.
    #[must_use]
    pub fn for_filter(namespace: &str, filter: &str) -> Self {
        Self::new(namespace, &flag("--query", filter))
    }

    fn new(namespace: &str, target: &str) -> Self {
        Self { flags: format!("{} {target}", namespace_flag(namespace)) }
    }

    /// Appends flags that select the server. Each begins with a space.
    #[must_use]
    pub fn with_server_flags(self, flags: &str) -> Self {
        Self { flags: self.flags + flags }
    }

    /// Tests a fix of the workflow code. The user replaces `WORKER`.
    #[must_use]
    pub fn replay(&self) -> String {
        format!("everspan replay{} -- WORKER", self.flags)
    }

    /// Retries after the fix is deployed.
    #[must_use]
    pub fn retry(&self) -> String {
        format!("everspan workflow retry --now{}", self.flags)
    }

    /// Holds one activity of a workflow. The user replaces `ACTIVITY`.
    #[must_use]
    pub fn pause_activity(&self) -> String {
        format!("everspan activity pause{} --activity-id ACTIVITY", self.flags)
    }

    /// Gives an activity of a workflow its attempts again. The user replaces `ACTIVITY`.
    #[must_use]
    pub fn reset_activity(&self) -> String {
        format!("temporal activity reset{} --activity-id ACTIVITY", self.flags)
    }

    /// Ends and retries the running attempts of a worker.
    #[must_use]
    pub fn retry_attempts_of(&self, worker: &str) -> String {
        format!("{} {}", self.retry(), flag("--worker", worker))
    }
}

/// The command `pause` or `resume` for a scope. None if the scope has keys.
#[must_use]
pub fn pause_command(verb: &str, namespace: &str, scope: &ConcurrencyScope) -> Option<String> {
    let (name, value) = scope.pause_flag()?;
    Some(format!("everspan {verb}{} {}", namespace_flag(namespace), flag(name, value)))
}

/// The command that makes a task queue retry the activities of lost workers.
#[must_use]
pub fn retry_lost_command(namespace: &str, task_queue: &str) -> String {
    let (namespace, queue) = (namespace_flag(namespace), flag("--task-queue", task_queue));
    format!("everspan task-queue update{namespace} {queue} --retry-lost-activities")
}

/// What a suggested command must append to select a namespace. Empty for `default`.
#[must_use]
pub fn namespace_flag(namespace: &str) -> String {
    match namespace {
        "default" => String::new(),
        _ => format!(" {}", flag("-n", namespace)),
    }
}

/// A flag with its value. Filters contain single quotes, so they read best in double quotes.
#[must_use]
pub fn flag(name: &str, value: &str) -> String {
    let start = format!("{name}{}", if value.starts_with('-') { '=' } else { ' ' });
    if value.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:".contains(c)) {
        format!("{start}{value}")
    } else if value.contains(['"', '$', '`', '\\', '!']) {
        format!("{start}'{}'", value.replace('\'', r"'\''"))
    } else {
        format!("{start}\"{value}\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_command_flags_are_quoted_for_shell() {
        assert_eq!(flag("-w", "order-7"), "-w order-7");
        assert_eq!(flag("-w", "-7"), "-w=-7");
        assert_eq!(flag("--query", "A = 'b'"), r#"--query "A = 'b'""#);
        assert_eq!(flag("-w", "it's $5"), r"-w 'it'\''s $5'");
    }
}
