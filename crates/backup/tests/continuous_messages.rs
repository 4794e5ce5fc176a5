//! Golden files of the continuous backup's messages between nodes.

#[test]
fn golden_messages() {
    let (questions, answers) = everspan_backup::continuous::message_samples();
    questions.check(env!("CARGO_MANIFEST_DIR"), "backup-questions");
    answers.check(env!("CARGO_MANIFEST_DIR"), "backup-answers");
}
