//! Lets the tests of the whole server plant a panic or a hang.
//!
//! The variable `TEST_EVERSPAN_FAILPOINTS` names a file with lines such as `panic timer order-7` or `hang timer order-7`.
//! A hang lasts until its line is removed.

use std::{env, fs, thread, time::Duration};

use everspan_types::panics::FAILPOINT_HOOK;

const VARIABLE: &str = "TEST_EVERSPAN_FAILPOINTS";
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn install() {
    if env::var_os(VARIABLE).is_some() {
        let _ = FAILPOINT_HOOK.set(trigger);
    }
}

fn trigger(name: &str, subject: &str) {
    let is_planted = |action: &str| {
        let text = fs::read_to_string(env::var_os(VARIABLE).unwrap_or_default());
        text.unwrap_or_default().lines().any(|line| line == format!("{action} {name} {subject}"))
    };
    assert!(!is_planted("panic"), "planted at {name}");
    while is_planted("hang") {
        thread::sleep(CHECK_INTERVAL);
    }
}
