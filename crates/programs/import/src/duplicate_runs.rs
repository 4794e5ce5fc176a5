//! Decides what to do with a duplicate run: a run on the old server whose workflow ID is in use on this server.
//!
//! Terminating a run frees its workflow ID on the old server. If a client then retries a start there, or sends a
//! signal-with-start, it starts a second run instead of reaching the first. Histories do not record the client's ID
//! policy. So the command acts only where the usual policies agree, and otherwise leaves the choice to the user.

use everspan_types::Time;

/// How the user wants duplicate runs to be treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DuplicateRunPolicy {
    #[default]
    Unspecified,
    /// They are retries of a start.
    End,
    /// They are new runs, if the workflow has closed here.
    Run,
    /// They are new runs that terminate an open one.
    Replace,
}

/// A run on the old server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DuplicateRun {
    pub(crate) start_time: Time,
    /// True if a worker has completed one of its tasks.
    pub(crate) has_run: bool,
    /// True if it has the type and the input of the workflow here.
    pub(crate) is_same_start: bool,
    pub(crate) messages: Messages,
}

/// The signals and the cancel request that a duplicate run received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Messages {
    None,
    /// The first came with the start.
    WithStart,
    Later,
}

/// The latest run of the workflow ID here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Original {
    Open,
    Completed(Time),
    /// It failed, timed out, or was cancelled or terminated.
    Failed(Time),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DuplicateRunAction {
    /// It moves like any run.
    Move,
    /// Its messages go to the workflow here, and it ends.
    Merge,
    /// It ends.
    Drop,
    /// The workflow here is terminated, and the duplicate run moves.
    Replace,
    /// It stays, for this reason.
    Refuse(&'static str),
}

/// Decides about the duplicate run of a workflow that came from the old server.
pub(crate) fn decide(
    policy: DuplicateRunPolicy,
    duplicate_run: DuplicateRun,
    original: Original,
) -> DuplicateRunAction {
    match (policy, original) {
        (DuplicateRunPolicy::End, Original::Open) => DuplicateRunAction::Merge,
        (DuplicateRunPolicy::End, _) => DuplicateRunAction::Drop,
        (DuplicateRunPolicy::Replace, Original::Open) => DuplicateRunAction::Replace,
        (_, Original::Open) if duplicate_run.has_run => DuplicateRunAction::Refuse(
            "this duplicate run started on the old server after its workflow was migrated, and a worker has run \
             it: `--twins end` terminates the duplicate, and `--twins replace` terminates the migrated run",
        ),
        (_, Original::Open)
            if duplicate_run.is_same_start || duplicate_run.messages == Messages::WithStart =>
        {
            DuplicateRunAction::Merge
        }
        (_, Original::Open) => DuplicateRunAction::Refuse(
            "this duplicate run started on the old server with another type or input after its workflow was \
             migrated: `--twins end` terminates the duplicate, and `--twins replace` terminates the migrated run",
        ),
        (DuplicateRunPolicy::Run | DuplicateRunPolicy::Replace, _) => DuplicateRunAction::Move,
        (_, Original::Completed(at) | Original::Failed(at)) if duplicate_run.start_time <= at => {
            match duplicate_run.is_same_start
                && duplicate_run.messages == Messages::None
                && !duplicate_run.has_run
            {
                true => DuplicateRunAction::Drop,
                false => DuplicateRunAction::Refuse(
                    "this duplicate run started on the old server while the migrated run was open, and the \
                     migrated run closed before they could be merged: --twins run migrates it as a new run, \
                     --twins end terminates it",
                ),
            }
        }
        (_, Original::Failed(_)) => DuplicateRunAction::Move,
        (_, Original::Completed(_)) => DuplicateRunAction::Refuse(
            "this duplicate run started on the old server after the migrated run had completed, and may repeat \
             its work: --twins run migrates it as a new run, --twins end terminates it",
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn cases() -> Vec<(DuplicateRun, Original)> {
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        let mut cases = Vec::new();
        for bits in 0..8 {
            for messages in [Messages::None, Messages::WithStart, Messages::Later] {
                let (has_run, is_same_start) = (bits & 1 > 0, bits & 2 > 0);
                let start_time = at(if bits & 4 > 0 { 1 } else { 3 });
                let duplicate_run = DuplicateRun { start_time, has_run, is_same_start, messages };
                let originals =
                    [Original::Open, Original::Completed(at(2)), Original::Failed(at(2))];
                cases.extend(originals.map(|original| (duplicate_run, original)));
            }
        }
        cases
    }

    #[test]
    fn default_duplicate_run_policy_never_loses_or_repeats_work() {
        for (duplicate_run, original) in cases() {
            let is_right = match decide(DuplicateRunPolicy::Unspecified, duplicate_run, original) {
                DuplicateRunAction::Move => {
                    matches!(original, Original::Failed(at) if at < duplicate_run.start_time)
                }
                DuplicateRunAction::Merge => original == Original::Open && !duplicate_run.has_run,
                DuplicateRunAction::Drop => {
                    duplicate_run.messages == Messages::None && duplicate_run.is_same_start
                }
                DuplicateRunAction::Replace => false,
                DuplicateRunAction::Refuse(why) => why.contains("--twins"),
            };
            assert!(is_right, "{duplicate_run:?}, {original:?}");
        }
    }

    #[test]
    fn each_flag_suggested_in_duplicate_run_error_resolves_the_conflict() {
        let flags = [
            ("--twins end", DuplicateRunPolicy::End),
            ("--twins run", DuplicateRunPolicy::Run),
            ("--twins replace", DuplicateRunPolicy::Replace),
        ];
        for (duplicate_run, original) in cases() {
            let DuplicateRunAction::Refuse(why) =
                decide(DuplicateRunPolicy::Unspecified, duplicate_run, original)
            else {
                continue;
            };
            for (_, policy) in flags.iter().filter(|(flag, _)| why.contains(flag)) {
                let action = decide(*policy, duplicate_run, original);
                assert!(
                    !matches!(action, DuplicateRunAction::Refuse(_)),
                    "{duplicate_run:?}, {original:?}"
                );
            }
        }
    }
}
