//! Decides the order of the steps that move a family: workflows that are parents and children of each other.
//!
//! The migration checks all runs, copies them, and checks them again. Then it terminates them on the old server,
//! parents first, because a parent would react to the end of its child. Once all have ended, it copies the rest of
//! their histories, and they begin on this server.

/// The status of a run on the old server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceStatus {
    Open,
    /// The migration ended it, or its parent's end did.
    Ended,
    /// It closed by itself.
    Closed,
    /// Another run follows it.
    Continued,
}

/// The status of a run on this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetStatus {
    Missing,
    /// It is inactive, and its history may be incomplete.
    Arriving,
    /// It is inactive, and its history is complete.
    Ready,
    /// It has begun, or it is closed.
    Begun,
}

/// The status of a run on both servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveStatus {
    pub on_target: TargetStatus,
    pub on_source: SourceStatus,
}

/// Which checks a family has passed since it last changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Checks {
    None,
    Admitted,
    Confirmed,
}

/// The next step, with the index of the run in its family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Check that nothing keeps the family from moving.
    Admit,
    /// Check that the family has not changed since it was copied.
    Confirm,
    /// Delete the copies: all runs have closed by themselves.
    Discard,
    /// Copy the history so far.
    Copy(usize),
    /// Replace the run by the one that follows it.
    Follow(usize),
    /// End the run on the old server.
    End(usize),
    /// Copy the rest of the history, and the run's description on the old server.
    Complete(usize),
    /// Let the run begin here.
    Begin(usize),
    /// Nothing is left to do.
    Done,
}

/// Decides the next step of a family, whose parents come before their children.
#[must_use]
pub fn next_step(family: &[MoveStatus], checks: Checks) -> Step {
    let find = |is_match: &dyn Fn(&MoveStatus) -> bool| family.iter().position(is_match);
    let is_pending =
        |run: &MoveStatus| matches!(run.on_target, TargetStatus::Arriving | TargetStatus::Ready);
    // A run that began here, closed and was deleted is missing, too. It must not begin again.
    let has_begun = find(&|run| run.on_target == TargetStatus::Begun).is_some()
        || find(&is_pending).is_none()
            && find(&|run| run.on_source == SourceStatus::Open).is_none();
    let is_lacking = |run: &MoveStatus| {
        run.on_target == TargetStatus::Missing
            && match run.on_source {
                SourceStatus::Open => true,
                // Its parent may not know of its end.
                SourceStatus::Ended | SourceStatus::Closed => !has_begun,
                SourceStatus::Continued => false,
            }
    };
    if let Some(run) = find(&|run| {
        run.on_source == SourceStatus::Continued && run.on_target != TargetStatus::Begun
    }) {
        return Step::Follow(run);
    }
    // Once a run has ended, the only way leads forward.
    let can_stay = find(&|run| run.on_source == SourceStatus::Ended).is_none();
    let open =
        find(&|run| run.on_source == SourceStatus::Open && run.on_target != TargetStatus::Begun);
    if can_stay && open.is_none() {
        return if find(&is_pending).is_some() { Step::Discard } else { Step::Done };
    }
    if can_stay && checks < Checks::Admitted {
        return Step::Admit;
    }
    if let Some(run) = find(&is_lacking) {
        return Step::Copy(run);
    }
    if can_stay && checks < Checks::Confirmed {
        return Step::Confirm;
    }
    if let Some(run) = open {
        return Step::End(run);
    }
    if let Some(run) = find(&|run| run.on_target == TargetStatus::Arriving) {
        return Step::Complete(run);
    }
    if let Some(run) = find(&|run| run.on_target == TargetStatus::Ready) {
        return Step::Begin(run);
    }
    Step::Done
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies a step as the servers would. Returns false if there was nothing to do.
    fn walk(family: &mut [MoveStatus], checks: &mut Checks) -> bool {
        match next_step(family, *checks) {
            Step::Admit => *checks = Checks::Admitted,
            Step::Confirm => *checks = Checks::Confirmed,
            Step::Discard => {
                family.iter_mut().for_each(|run| run.on_target = TargetStatus::Missing)
            }
            Step::Copy(n) => family[n].on_target = TargetStatus::Arriving,
            Step::Follow(n) => {
                family[n] =
                    MoveStatus { on_target: TargetStatus::Missing, on_source: SourceStatus::Open }
            }
            Step::End(n) => family[n].on_source = SourceStatus::Ended,
            Step::Complete(n) => family[n].on_target = TargetStatus::Ready,
            Step::Begin(n) => family[n].on_target = TargetStatus::Begun,
            Step::Done => return false,
        }
        true
    }

    fn check(family: &[MoveStatus]) {
        let begun = family.iter().any(|run| run.on_target == TargetStatus::Begun);
        let open = family.iter().any(|run| run.on_source == SourceStatus::Open);
        assert!(!(begun && open), "alive on both servers: {family:?}");
    }

    #[test]
    fn parent_and_child_workflows_migrate_fully_and_never_run_on_both_servers() {
        let new = MoveStatus { on_target: TargetStatus::Missing, on_source: SourceStatus::Open };
        for size in 1..5 {
            let mut family = vec![new; size];
            let (mut steps, mut checks) = (0, Checks::None);
            while walk(&mut family, &mut checks) {
                if family.iter().any(|run| run.on_source == SourceStatus::Ended) {
                    assert_eq!(checks, Checks::Confirmed);
                    assert!(
                        family.iter().all(|run| run.on_target != TargetStatus::Missing),
                        "{family:?}"
                    );
                }
                check(&family);
                steps += 1;
                assert!(steps <= 4 * size + 2, "it never ends: {family:?}");
            }
            assert!(family.iter().all(|run| run.on_target == TargetStatus::Begun), "{family:?}");
        }
    }

    #[test]
    fn child_that_closes_or_continues_during_migration_does_not_block_related_runs() {
        let new = MoveStatus { on_target: TargetStatus::Missing, on_source: SourceStatus::Open };
        for change in [SourceStatus::Closed, SourceStatus::Continued, SourceStatus::Ended] {
            for at in 0..8 {
                let (mut family, mut checks) = (vec![new; 3], Checks::None);
                for step in 0..40 {
                    if step == at && family[2].on_source == SourceStatus::Open {
                        family[2].on_source = change;
                    }
                    if !walk(&mut family, &mut checks) {
                        break;
                    }
                    check(&family);
                }
                assert_eq!(
                    next_step(&family, checks),
                    Step::Done,
                    "{change:?} at {at}: {family:?}"
                );
                assert!(
                    family[..2].iter().all(|run| run.on_target == TargetStatus::Begun),
                    "{family:?}"
                );
            }
        }
    }

    #[test]
    fn run_ended_on_source_is_copied_only_while_its_parent_is_migrating() {
        let gone = MoveStatus { on_target: TargetStatus::Missing, on_source: SourceStatus::Ended };
        assert_eq!(next_step(&[gone], Checks::None), Step::Done);
        let begun = MoveStatus { on_target: TargetStatus::Begun, on_source: SourceStatus::Ended };
        assert_eq!(next_step(&[begun, gone], Checks::None), Step::Done);
        // A child that the copy missed, and that its parent's end terminated.
        let parent =
            MoveStatus { on_target: TargetStatus::Arriving, on_source: SourceStatus::Ended };
        assert_eq!(next_step(&[parent, gone], Checks::None), Step::Copy(1));
    }
}
