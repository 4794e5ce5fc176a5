//! Asks before a command does what cannot be undone.

use std::io::{IsTerminal, Write};

use everspan_client::terminal::escape;

/// Prints a question to standard error. True if the user agrees.
pub(crate) fn confirm(question: &str) -> bool {
    let _ = write!(std::io::stderr(), "{} y/N ", escape(question));
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    // Only a terminal echoes the end of the line.
    if !std::io::stdin().is_terminal() || !answer.ends_with('\n') {
        let _ = writeln!(std::io::stderr());
    }
    ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str())
}
