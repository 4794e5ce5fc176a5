//! `everspan backup reencrypt`.

use everspan_backup::{Reencryption, reencrypt};
use everspan_client::terminal::escape;

use super::{list::ListArgs, progress::BackupProgress, source::Origin};
use crate::output::OutputFlags;
use crate::plural::{counted_as, pluralize};

pub(super) async fn run(args: &ListArgs, output: OutputFlags) -> Result<(), String> {
    let store = match Origin::of(args.from.as_deref(), &args.store)? {
        Origin::Store(store) => store,
        Origin::OneTime(path) => {
            return Err(format!("{} has no continuous backup", path.display()));
        }
    };
    let counts = |Reencryption { key, rewritten, unchanged, .. }: &Reencryption| {
        format!(
            "{} re-encrypted with key {key}, and {unchanged} already used it.",
            pluralize(rewritten, "object")
        )
    };
    let mut progress = BackupProgress::new(output.is_json());
    let done = reencrypt(&store, &mut |so_far| progress.print(|| counts(so_far))).await;
    let done = done.map_err(|error| error.to_string())?;
    output.show(&done, || counts(&done) + "\n")?;
    if let Some(first) = done.unreadable.first() {
        let objects = counted_as(done.unreadable.len(), "object is", "objects are");
        return Err(format!("{objects} unreadable: {}", escape(first)));
    }
    if done.late > 0 {
        return Err(
            "a node still encrypts with an older key: update its key file, and repeat the command"
                .into(),
        );
    }
    Ok(())
}
