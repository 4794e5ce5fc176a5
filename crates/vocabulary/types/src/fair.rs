//! Bounds on lists that hold items of several namespaces. No namespace can push another one out of such a list.

use std::collections::HashMap;

use crate::NamespaceId;

/// A list, divided at a bound. Both parts keep the order of the list.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "an answer has to say what was cut off"]
pub struct FairShare<T> {
    pub kept: Vec<T>,
    pub cut: Vec<T>,
}

impl<T> FairShare<T> {
    /// Keeps at most `limit` items: the first ones of each namespace. Namespaces get equal shares, and what one does not
    /// need goes to the others. Each keeps one item even if there are more namespaces than `limit`.
    pub fn of(items: Vec<T>, limit: usize, namespace: impl Fn(&T) -> NamespaceId) -> Self {
        if items.len() <= limit {
            return Self { kept: items, cut: Vec::new() };
        }
        let mut counts: HashMap<NamespaceId, usize> = HashMap::new();
        for item in &items {
            *counts.entry(namespace(item)).or_default() += 1;
        }
        let share = share(counts.drain().map(|(_, count)| count).collect(), limit);
        let (kept, cut) = items.into_iter().partition(|item| {
            let count = counts.entry(namespace(item)).or_default();
            *count += 1;
            *count <= share
        });
        Self { kept, cut }
    }
}

/// The most items that one namespace may keep.
fn share(mut sizes: Vec<usize>, mut room: usize) -> usize {
    sizes.sort_unstable();
    for (served, size) in sizes.iter().enumerate() {
        let share = room / (sizes.len() - served);
        if *size > share {
            return share.max(1);
        }
        room -= size;
    }
    usize::MAX
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn fair_share_drops_items_only_from_largest_namespaces() {
        let all_sizes = (0..7 * 7 * 7).map(|n: usize| [n % 7, n / 7 % 7, n / 49 * 3]);
        for (sizes, limit) in all_sizes.flat_map(|sizes| (1..12).map(move |limit| (sizes, limit))) {
            let items = (0..3).flat_map(|of| (0..sizes[of]).map(move |n| (of, n)));
            let namespace = |item: &(usize, usize)| NamespaceId(Uuid::from_u128(item.0 as u128));
            let FairShare { kept, cut } = FairShare::of(items.collect(), limit, namespace);
            let count = |of| kept.iter().filter(|item| item.0 == of).count();
            let case = format!("{sizes:?} within {limit}: {kept:?}");
            assert_eq!(kept.len() + cut.len(), sizes.iter().sum::<usize>(), "{case}");
            assert!(kept.len() <= limit || (0..3).all(|of| count(of) <= 1), "{case}");
            assert!(cut.is_empty() || kept.len() + 3 > limit, "{case}");
            for (of, n) in &cut {
                assert!(*n >= count(*of).max(1), "{case}");
                assert!((0..3).all(|other| count(other) <= count(*of)), "{case}");
            }
        }
    }
}
