//! Turns an SDK's error into a short reason, which the runs that break in the same way share.

use everspan_import::files::RunHistory;

pub(crate) fn reason_of(text: &str, _run: &RunHistory) -> String {
    text.to_owned()
}
