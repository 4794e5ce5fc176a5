//! Limits the effect of a panic to one request or one run.
//!
//! A panic ends the process, unless it happens inside [`contain`]. Contained code may call code whose state others
//! share. That code holds a [`FatalSection`], in which a panic ends the process again.

use std::{
    cell::Cell,
    marker::PhantomData,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::Pin,
    sync::OnceLock,
    task::{Context, Poll},
};

thread_local! {
    static SCOPE: Cell<Option<PanicScope>> = const { Cell::new(None) };
    static IS_ACCEPTED: Cell<bool> = const { Cell::new(false) };
    static SHARED_CHANGES: Cell<u64> = const { Cell::new(0) };
}

/// What a contained panic fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PanicScope {
    Request,
    Run,
}

impl PanicScope {
    /// The label in metrics and logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Run => "run",
        }
    }
}

/// A panic that was caught. Its message is only in the log, because it may quote another tenant's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("internal error: this is a bug in the server, whose log has the details")]
pub struct ContainedPanic {
    /// True if the work had completed a [`FatalSection::enter_for_change`] before.
    pub has_changed_shared_state: bool,
}

/// For the panic hook: lets [`contain`] catch the current panic. Returns `None` if the process must end instead.
#[must_use]
pub fn accept() -> Option<PanicScope> {
    IS_ACCEPTED.set(SCOPE.get().is_some());
    SCOPE.get()
}

/// Runs `work`. The caller must discard whatever a failed `work` could change.
///
/// # Errors
/// If it panics, and the hook calls [`accept`]. Tests and the simulator have no such hook, so their panics propagate.
#[inline]
pub fn contain<T>(scope: PanicScope, work: impl FnOnce() -> T) -> Result<T, ContainedPanic> {
    let (outer, changes) = (SCOPE.replace(Some(scope)), SHARED_CHANGES.get());
    let result = catch_unwind(AssertUnwindSafe(work));
    SCOPE.set(outer);
    result.map_err(|payload| {
        if !IS_ACCEPTED.take() {
            resume_unwind(payload);
        }
        ContainedPanic { has_changed_shared_state: SHARED_CHANGES.get() != changes }
    })
}

/// A request's future, which is polled inside [`contain`].
#[derive(Debug)]
pub struct Contained<F>(pub F);

impl<F: Future + Unpin> Future for Contained<F> {
    type Output = Result<F::Output, ContainedPanic>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        contain(PanicScope::Request, || Pin::new(&mut self.0).poll(cx))?.map(Ok)
    }
}

/// While this exists, a panic on its thread ends the process. Never hold it across an `await`.
#[derive(Debug)]
#[must_use]
pub struct FatalSection(Option<PanicScope>, PhantomData<*const ()>);

impl FatalSection {
    /// For code that leaves shared state consistent when it returns.
    #[inline]
    pub fn enter() -> Self {
        Self(SCOPE.take(), PhantomData)
    }

    /// For a change of shared state that is only valid if the contained work completes.
    #[inline]
    pub fn enter_for_change() -> Self {
        SHARED_CHANGES.set(SHARED_CHANGES.get().wrapping_add(1));
        Self::enter()
    }
}

impl Drop for FatalSection {
    #[inline]
    fn drop(&mut self) {
        SCOPE.set(self.0);
    }
}

/// What [`failpoint`] calls. Only the tests of the whole server make a node set it.
pub static FAILPOINT_HOOK: OnceLock<fn(&str, &str)> = OnceLock::new();

/// A place at which a test can plant a panic or a hang for one subject, such as a workflow ID.
#[inline]
pub fn failpoint(name: &str, subject: &str) {
    if let Some(hook) = FAILPOINT_HOOK.get() {
        hook(name, subject);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn panic_with_hook() {
        let _ = accept();
        resume_unwind(Box::new(()));
    }

    #[test]
    fn caught_panic_reports_whether_shared_state_was_changed_before_it() {
        for has_changed_shared_state in [false, true, false] {
            let result = contain(PanicScope::Run, || {
                drop(FatalSection::enter());
                drop(has_changed_shared_state.then(FatalSection::enter_for_change));
                panic_with_hook();
            });
            assert_eq!(result, Err(ContainedPanic { has_changed_shared_state }));
            assert_eq!(accept(), None);
        }
    }

    #[test]
    fn panic_is_not_caught_inside_a_fatal_section_or_without_the_panic_hook() {
        let in_section = || {
            let _fatal = FatalSection::enter();
            panic_with_hook();
        };
        assert!(catch_unwind(|| contain(PanicScope::Run, in_section)).is_err());
        assert!(catch_unwind(|| contain(PanicScope::Run, || panic!("no hook"))).is_err());
    }
}
