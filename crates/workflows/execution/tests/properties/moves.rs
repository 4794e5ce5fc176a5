//! Migrations of the run to another server, where it continues like any other run.

use std::collections::BTreeMap;

use everspan_execution::{
    Ctx, State, Transaction, describe, import::ImportedRun, message::Body,
    state::import::ImportStage,
};
use everspan_proto::{enums::EventType, history::History};
use prost::Message as _;

use super::{Gates, Model, ctx};

/// Events that arrive together.
const PART: usize = 5;

impl Model {
    /// The run ends here, and begins on another server.
    pub(crate) fn move_run(&mut self) {
        if !self.state.is_running() {
            return;
        }
        let (mut old, mut events, limits) =
            (self.state.clone(), self.history.clone(), self.limits.clone());
        let mut tx = Transaction::new(&mut old, ctx(self.now, &limits));
        tx.terminate(&Default::default()).unwrap();
        events.extend(tx.finish().events);
        let ended = events.pop().unwrap();
        assert_eq!(ended.event_type(), EventType::WorkflowExecutionTerminated);

        let info = &old.info;
        let mut state = State::for_import(ImportedRun {
            namespace: info.namespace,
            namespace_name: "n".into(),
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id,
            source: "old".into(),
        });
        for part in events.chunks(PART) {
            let bytes = History { events: part.to_vec() }.encoded_len();
            state.import_events(part, bytes, &limits).unwrap();
        }
        state.complete_import(&describe(&old, self.now), None).unwrap();
        for (id, was) in old.activities.iter() {
            let is = state.activities.get(id).unwrap();
            assert_eq!((is.attempt, &is.last_failure), (was.attempt, &was.last_failure));
            assert_eq!(is.heartbeat_details, was.heartbeat_details);
            assert_eq!(is.expiration(), was.expiration());
            assert_eq!(is.paused.is_some(), was.paused.is_some());
        }
        assert!(!state.mode().rules().advances && !state.is_running());

        let unanswered = state.unanswered_requests().into_iter();
        let event = |id: i64| events[usize::try_from(id - 1).unwrap()].clone();
        let unanswered: Vec<_> = unanswered.map(event).collect();
        let mut keys = everspan_execution::import::FixedKeys::default();
        keys.record(&events);
        let (now, limits) = (self.now, self.limits.clone());
        *self = Self {
            now,
            limits: limits.clone(),
            state,
            history: events,
            rows: BTreeMap::new(),
            offers: Vec::new(),
            token: None,
            activity_tokens: BTreeMap::new(),
            messages: Vec::new(),
            gates: Gates::new(self.gates.limits.clone()),
        };
        let concurrency = &self.gates.limits.clone();
        let mut tx = Transaction::new(&mut self.state, Ctx { concurrency, ..ctx(now, &limits) });
        tx.begin_import(&unanswered, &keys).unwrap();
        let transition = tx.finish();
        assert!(self.state.is_untouched() || transition.closed);
        assert!(matches!(
            self.state.import.as_ref().map(|import| import.stage),
            Some(ImportStage::Begun { .. })
        ));
        self.keep(transition);

        if !self.state.is_running() {
            // It was canceled before it got a permit.
            return;
        }

        // It may as well go back, and nobody learns of an end.
        let mut returned = self.state.clone();
        let mut tx = Transaction::new(&mut returned, ctx(now, &limits));
        tx.return_import().unwrap();
        let mut back = tx.finish();
        self.gates.clone().take(&mut back.messages);
        back.messages.retain(|m| !matches!(m.body, Body::SharePermits { .. }));
        assert!(!back.closed && back.messages.is_empty() && back.events.is_empty());
        assert!(!returned.mode().rules().advances);
    }
}
