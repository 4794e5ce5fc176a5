//! Savepoints make the commands of a workflow task atomic: they apply one by one, and all are undone if one is invalid.
//! The maps of a state record only their changes, so the cost of a savepoint does not depend on the number of pending
//! items.

use super::State;

/// A point to which [`State::roll_back`] returns.
#[derive(Debug)]
pub(crate) struct Savepoint {
    /// Everything except the maps.
    rest: Box<State>,
}

macro_rules! savepoints {
    (maps: $($map:ident)*; rest: $($field:ident)*;) => {
        impl State {
            /// Sets a savepoint. There can only be one at a time.
            pub(crate) fn set_savepoint(&mut self) -> Savepoint {
                let Self { $($map,)* $($field,)* } = self;
                $($map.set_savepoint();)*
                let rest = State { $($field: $field.clone(),)* $($map: Default::default(),)* };
                Savepoint { rest: Box::new(rest) }
            }

            /// Keeps the changes since the savepoint.
            pub(crate) fn release_savepoint(&mut self) {
                $(self.$map.release_savepoint();)*
            }

            /// Undoes the changes since the savepoint.
            pub(crate) fn roll_back(&mut self, savepoint: Savepoint) {
                let changed = std::mem::replace(self, *savepoint.rest);
                $(
                    self.$map = changed.$map;
                    self.$map.roll_back();
                )*
            }
        }
    };
}

savepoints! {
    maps: activities timers signal_requests attached_requests buffered children external_signals external_cancels nexus callbacks
        control_queues deliveries foreign updates streaks nexus_contexts permits standalone_activity;
    rest: info schedule worker_sdk activity_workers standalone_operation versioning external_payloads time_skipping import
        ancestry debounce_gates registry last_review;
}
