//! Combines streams: the union of one condition's values, and the intersection of several conditions.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, binary_heap::PeekMut},
    mem,
};

use bytes::Bytes;
use everspan_types::Result;

use crate::{
    order::ScanOrder,
    plan::Span,
    rows::{self, Sort},
    starts,
    stream::Stream,
};

/// The rows of several streams, in their order.
pub(crate) struct Merged<'a> {
    streams: Vec<Stream<'a>>,
    /// The first row of each stream that has one left.
    heads: BinaryHeap<Reverse<(Sort, usize)>>,
    is_begun: bool,
    /// The start times that still matter, for the index of start times.
    pub(crate) started: Option<Span>,
}

impl<'a> Merged<'a> {
    pub(crate) fn new(streams: Vec<Stream<'a>>, order: ScanOrder) -> Self {
        let streams = streams.into_iter().map(|stream| stream.in_order(order)).collect();
        Self { streams, heads: BinaryHeap::new(), is_begun: false, started: None }
    }

    /// The position of the first row at `from` or later.
    fn seek(&mut self, from: &Sort) -> Result<Option<Sort>> {
        if !mem::replace(&mut self.is_begun, true) {
            for (i, stream) in self.streams.iter_mut().enumerate() {
                self.heads.extend(stream.seek(from)?.map(|sort| Reverse((sort, i))));
            }
        }
        while let Some(mut head) = self.heads.peek_mut() {
            let Reverse((sort, i)) = *head;
            let order = self.streams[i].order;
            if self.started.is_some_and(|started| has_passed(order, sort, started)) {
                PeekMut::pop(head);
                continue;
            }
            if sort >= *from {
                return Ok(Some(sort));
            }
            match self.streams[i].seek(from)? {
                Some(next) => *head = Reverse((next, i)),
                None => drop(PeekMut::pop(head)),
            }
        }
        Ok(None)
    }

    /// The value of the first row.
    pub(crate) fn value(&self) -> Bytes {
        self.heads.peek().map(|Reverse((_, i))| self.streams[*i].value()).unwrap_or_default()
    }
}

/// True if the run at a position, and all later ones in its stream of the index of start times, started outside a span.
fn has_passed(order: ScanOrder, position: Sort, started: Span) -> bool {
    let sort = order.convert(position);
    let start = rows::start_in(&sort);
    let (earliest, latest) = rows::close_in(&sort).map_or((start, start), |close| {
        let class = starts::class_of(close.saturating_sub(start));
        (close - starts::longest(class), close - starts::shortest(class))
    });
    if order.is_reversed { earliest > started.1 } else { latest < started.0 }
}

/// The next position that all sets have.
pub(crate) enum Meeting {
    At(Sort),
    /// None before this position, and the search has scanned enough rows.
    NotBefore(Sort),
    End,
}

/// Finds the next position that all sets have, from `from` on. The set that is behind skips to the position of the
/// others, so the cost depends on the rarest condition.
pub(crate) fn meet(sets: &mut [Merged<'_>], mut from: Sort, steps: &mut usize) -> Result<Meeting> {
    let (count, mut agreed) = (sets.len(), 0);
    for i in (0..count).cycle() {
        let Some(sort) = sets[i].seek(&from)? else { return Ok(Meeting::End) };
        if sort > from {
            (from, agreed) = (sort, 0);
        }
        agreed += 1;
        if agreed == count {
            return Ok(Meeting::At(from));
        }
        *steps = steps.saturating_sub(1);
        if *steps == 0 {
            return Ok(Meeting::NotBefore(from));
        }
    }
    Ok(Meeting::End)
}
