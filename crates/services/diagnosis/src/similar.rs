//! Suggests the intended name for a mistyped one.

/// Longest name that is compared, in characters.
const LENGTH_MAX: usize = 100;
/// Most names that one is compared with.
const CANDIDATES_MAX: usize = 500;
/// Length from which a name may have two mistakes.
const LONG: usize = 10;

/// The known name that is closest to `typed`, if one is close enough.
pub(super) fn similar<'a>(typed: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let letters = |name: &str| name.to_lowercase().chars().collect::<Vec<char>>();
    let words = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "");
    let (ours, our_words) = (letters(typed), words(typed));
    let mistakes_max = match ours.len() {
        length if length > LENGTH_MAX => return None,
        0..3 => 0,
        3..LONG => 1,
        _ => 2,
    };
    let fits = |name: &&str| name.chars().count().abs_diff(ours.len()) <= mistakes_max;
    // Names that differ only in their numbers, such as "host-1" and "host-2", are both meant.
    let candidates = known.filter(fits).take(CANDIDATES_MAX).filter(|n| words(n) != our_words);
    let scored = candidates.map(|name| (distance(&ours, &letters(name)), name));
    scored.filter(|(mistakes, _)| *mistakes <= mistakes_max).min().map(|(_, name)| name)
}

/// How many letters must be added, removed, replaced, or swapped with their neighbour.
fn distance(a: &[char], b: &[char]) -> usize {
    let mut older = Vec::new();
    let mut last: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, y) in b.iter().enumerate() {
            let mut best = (last[j] + usize::from(x != y)).min(last[j + 1] + 1).min(row[j] + 1);
            if i > 0 && j > 0 && *x == b[j - 1] && a[i - 1] == *y {
                best = best.min(older[j - 1] + 1);
            }
            row.push(best);
        }
        older = std::mem::replace(&mut last, row);
    }
    last[b.len()]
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
