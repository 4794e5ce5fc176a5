//! Suggests the intended name for a mistyped one.

/// Longest name that is compared, in characters.
const LENGTH_MAX: usize = 100;
/// Most names that one is compared with.
const CANDIDATES_MAX: usize = 500;
/// Length from which a name may have two mistakes.
const LONG: usize = 10;

/// The known name that is closest to `typed`, if one is close enough.
pub(super) fn similar<'a>(typed: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let words = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "");
    let (ours, our_words) = (typed.to_lowercase(), words(typed));
    let length = ours.chars().count();
    let mistakes_max = match length {
        length if length > LENGTH_MAX => return None,
        0..3 => 0,
        3..LONG => 1,
        _ => 2,
    };
    let fits = |name: &&str| name.chars().count().abs_diff(length) <= mistakes_max;
    // Names that differ only in their numbers, such as "host-1" and "host-2", are both meant.
    let candidates = known.filter(fits).take(CANDIDATES_MAX).filter(|n| words(n) != our_words);
    let scored = candidates.map(|name| (strsim::osa_distance(&ours, &name.to_lowercase()), name));
    scored.filter(|(mistakes, _)| *mistakes <= mistakes_max).min().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_names_are_suggested_for_typo() {
        let known = ["shop", "host-1", "order-fulfilment", "a"];
        for (typed, expected) in [
            ("shpo", Some("shop")),
            ("Shop", Some("shop")),
            ("shops", Some("shop")),
            ("order_fulfillment", Some("order-fulfilment")),
            ("host-2", None),
            ("mail", None),
            ("b", None),
        ] {
            assert_eq!(similar(typed, known.into_iter()), expected, "{typed}");
        }
    }
}
