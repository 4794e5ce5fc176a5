//! Shows what is new in a large text since a similar earlier one, and folds the rest. An agent's model call repeats the
//! whole conversation, so only its end differs from the call before.

use std::{collections::HashMap, ops::Range};

use maud::{Html, html};

use super::text;

/// Shortest repeated passage that is folded, in bytes.
const FOLDED_MIN: usize = 256;
/// The earlier text is indexed in blocks of this many bytes.
const BLOCK: usize = 64;
/// A new passage grows to whole lines if that adds at most this many bytes at each end.
const CONTEXT_MAX: usize = 120;
/// Most bytes shown of all new passages, of one of them, and of a folded one.
const NEW_TOTAL_MAX: usize = 48 << 10;
const NEW_MAX: usize = 16 << 10;
const FOLDED_MAX: usize = 2 << 10;
/// Most new passages that are shown. The last ones are preferred.
const PASSAGES_MAX: usize = 12;
/// Number of places at which [`similarity`] compares two texts.
pub(crate) const SAMPLES: usize = 16;

fn common_length<'b>(a: impl Iterator<Item = &'b u8>, b: impl Iterator<Item = &'b u8>) -> usize {
    a.zip(b).take_while(|(a, b)| a == b).count()
}

/// How many of [`SAMPLES`] evenly spaced passages of `old` occur in `new`. The last sample is near its end.
pub(crate) fn similarity(old: &str, new: &str) -> usize {
    let sample = |n: usize| {
        let end = (old.len() * n / SAMPLES).saturating_sub(FOLDED_MIN / 2);
        text::tail(text::head(old, end), BLOCK)
    };
    (1..=SAMPLES).map(sample).filter(|sample| !sample.is_empty() && new.contains(sample)).count()
}

/// The passages of `new` that `old` has in the same order. A message that is sent a second time is therefore new.
fn repeated(old: &str, new: &str) -> Vec<Range<usize>> {
    let (old_bytes, bytes) = (old.as_bytes(), new.as_bytes());
    let mut blocks: HashMap<&[u8], Vec<usize>> = HashMap::new();
    for (n, block) in old_bytes.as_chunks::<BLOCK>().0.iter().enumerate() {
        blocks.entry(block).or_default().push(n * BLOCK);
    }
    let (mut found, mut at, mut used, mut old_used) = (Vec::new(), 0, 0, 0);
    while let Some(block) = bytes.get(at..at + BLOCK) {
        let places = blocks.get(block).map_or(&[][..], Vec::as_slice);
        if let Some(&place) = places.get(places.partition_point(|place| *place < old_used)) {
            let after = common_length(old_bytes[place..].iter(), bytes[at..].iter());
            let before = common_length(
                old_bytes[old_used..place].iter().rev(),
                bytes[used..at].iter().rev(),
            );
            if before + after >= FOLDED_MIN {
                found.push(within_lines(new, at - before..at + after));
                (at, used, old_used) = (at + after, at + after, place + after);
                continue;
            }
        }
        at += 1;
    }
    found
}

/// Shrinks a passage to whole lines if it loses little, and otherwise to whole characters.
fn within_lines(text: &str, Range { mut start, mut end }: Range<usize>) -> Range<usize> {
    let bytes = text.as_bytes();
    if start > 0 {
        start += bytes[start - 1..][..CONTEXT_MAX].iter().position(|b| *b == b'\n').unwrap_or(0);
    }
    if end < text.len() {
        end -= bytes[..end].iter().rev().take(CONTEXT_MAX).position(|b| *b == b'\n').unwrap_or(0);
    }
    while !text.is_char_boundary(start) {
        start += 1;
    }
    start..text::head(text, end).len()
}

/// A text, divided into new passages and those that repeat an earlier text.
#[derive(Debug)]
pub(crate) struct TextChanges {
    passages: Vec<Passage>,
    /// The size of all new passages, in bytes.
    pub(crate) new_bytes: usize,
}

#[derive(Debug, PartialEq)]
struct Passage {
    is_new: bool,
    bytes: usize,
    /// The text, without its middle if it is long.
    shown: String,
}

impl TextChanges {
    /// Compares two texts. None if `new` repeats less than a quarter of its length.
    pub(crate) fn between(old: &str, new: &str) -> Option<Self> {
        let folded = repeated(old, new);
        let new_bytes = new.len() - folded.iter().map(Range::len).sum::<usize>();
        if new_bytes > new.len() - new.len() / 4 {
            return None;
        }
        let (mut parts, mut at) = (Vec::new(), 0);
        for range in folded {
            parts.extend([(true, at..range.start), (false, range.clone())]);
            at = range.end;
        }
        parts.push((true, at..new.len()));
        parts.retain(|(_, range)| !range.is_empty());
        // One shortened passage stands for all that exceed the limit. It has something new, so it is not folded.
        if let Some(excess) = parts.len().checked_sub(2 * PASSAGES_MAX) {
            let end = parts[excess].1.end;
            parts.splice(..=excess, [(true, 0..end)]);
        }
        let mut room = NEW_TOTAL_MAX;
        let passage = |(is_new, range): (bool, Range<usize>)| {
            let max = if is_new { room.clamp(FOLDED_MAX, NEW_MAX) } else { FOLDED_MAX };
            room = room.saturating_sub(if is_new { range.len().min(max) } else { 0 });
            Passage { is_new, bytes: range.len(), shown: text::without_middle(&new[range], max) }
        };
        let mut passages: Vec<_> = parts.into_iter().rev().map(passage).collect();
        passages.reverse();
        Some(Self { passages, new_bytes })
    }

    pub(crate) fn draw(&self) -> Html {
        html! {
            div."data changes" {
                @for passage in &self.passages {
                    @if passage.is_new {
                        pre { (passage.shown) }
                    } @else {
                        details {
                            summary { (text::size(passage.bytes)) " unchanged" }
                            pre { (passage.shown) }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fmt::Write;

    use everspan_types::splitmix::mix;

    use super::*;

    fn messages(numbers: Range<u64>, separator: &str) -> String {
        let mut text = String::new();
        for n in numbers {
            write!(text, "<message {n}>").unwrap();
            (0..20).for_each(|word| write!(text, " ü{:x}", mix(n * 20 + word)).unwrap());
            text += separator;
        }
        text
    }

    fn new_text(old: &str, new: &str) -> String {
        let changes = TextChanges::between(old, new).unwrap();
        assert_eq!(changes.passages.iter().map(|passage| passage.bytes).sum::<usize>(), new.len());
        changes.passages.into_iter().filter(|p| p.is_new).map(|passage| passage.shown).collect()
    }

    #[test]
    fn only_added_messages_are_new_in_growing_or_sliding_conversation() {
        for separator in ["\n", " "] {
            for first in [0, 3] {
                let found =
                    new_text(&messages(0..200, separator), &messages(first..202, separator));
                assert_eq!(found, messages(200..202, separator), "{separator:?} {first}");
            }
        }
    }

    #[test]
    fn message_that_is_sent_again_counts_as_new() {
        let (old, again) = (messages(0..20, "\n"), messages(5..6, "\n"));
        assert_eq!(new_text(&old, &format!("{old}{again}")), again);
    }

    #[test]
    fn unrelated_text_is_not_folded() {
        let (old, new) = (messages(0..20, "\n"), messages(20..40, "\n"));
        assert!(TextChanges::between(&old, &new).is_none());
        assert_eq!((similarity(&old, &new), similarity(&old, &old)), (0, SAMPLES));
    }

    #[test]
    fn text_with_many_changes_is_drawn_small_and_escaped_and_keeps_its_end() {
        let old = messages(0..5_000, "\n");
        let new = old.replace("0>", "0> changed") + &messages(6_000..7_000, "\n") + "the end";
        let html = TextChanges::between(&old, &new).unwrap().draw().into_string();
        assert!(html.len() < 100_000 && html.contains("the end") && !html.contains("<message"));
    }
}
