//! How simulated workflows handle updates: they reject or accept them, and complete them at once or later.

use everspan_proto::{
    command::{
        Command, ProtocolMessageCommandAttributes, command::Attributes as CommandAttributes,
    },
    enums::CommandType,
    protocol::{Message, message::SequencingId},
    update::{Acceptance, Meta, Outcome, Rejection, Request, Response, outcome::Value},
    workflowservice as api,
};
use prost::Message as _;
use prost_types::Any;

use crate::{
    commands::{RunView, command, failure},
    payload,
    rng::Rng,
};

/// What a workflow task's completion does about updates.
#[derive(Debug, Default)]
pub(crate) struct UpdateDecisions {
    pub(crate) commands: Vec<Command>,
    pub(crate) messages: Vec<Message>,
    /// Accepted updates that are still open afterwards.
    pub(crate) open: usize,
}

impl UpdateDecisions {
    fn send(&mut self, update_id: &str, kind: &str, type_name: &str, body: Vec<u8>, named: bool) {
        let id = format!("{update_id}/{kind}");
        if named {
            // This command gives the message its position among the commands.
            let attributes = ProtocolMessageCommandAttributes { message_id: id.clone() };
            self.commands.extend(command(
                CommandType::ProtocolMessage,
                CommandAttributes::ProtocolMessageCommandAttributes(attributes),
            ));
        }
        self.messages.push(Message {
            id,
            protocol_instance_id: update_id.to_owned(),
            body: Some(Any {
                type_url: format!("type.googleapis.com/temporal.api.update.v1.{type_name}"),
                value: body,
            }),
            ..Message::default()
        });
    }

    fn answer(&mut self, rng: &mut Rng, update_id: &str, named: bool) {
        let value = if rng.chance(25) {
            failure(update_id, false).map(Value::Failure)
        } else {
            payload::text(&format!("{update_id} at {}", rng.below(1_000_000))).map(Value::Success)
        };
        let response = Response {
            meta: Some(Meta { update_id: update_id.to_owned(), ..Meta::default() }),
            outcome: Some(Outcome { value }),
        };
        self.send(update_id, "respond", "Response", response.encode_to_vec(), named);
    }
}

/// Handles the updates of a task, and those that the run accepted before.
pub(crate) fn decide(
    rng: &mut Rng,
    task: &api::PollWorkflowTaskQueueResponse,
    view: &RunView,
    is_winding_down: bool,
) -> UpdateDecisions {
    let mut decided = UpdateDecisions::default();
    let answers = |rng: &mut Rng| is_winding_down || rng.chance(60);
    // If the history has several pages, the worker only knows the first.
    let known = task.next_page_token.is_empty().then_some(&view.updates);
    for id in known.into_iter().flatten() {
        if answers(rng) {
            decided.answer(rng, id, true);
        } else {
            decided.open += 1;
        }
    }
    for message in &task.messages {
        let id = &message.protocol_instance_id;
        let body = message.body.as_ref().map_or(&[][..], |b| &b.value);
        let request = Request::decode(body).ok();
        let sequencing = match message.sequencing_id {
            Some(SequencingId::EventId(id)) => id,
            _ => 0,
        };
        if rng.chance(20) {
            let rejection = Rejection {
                rejected_request_message_id: message.id.clone(),
                rejected_request_sequencing_event_id: sequencing,
                rejected_request: request,
                failure: failure("refused", false),
            };
            decided.send(id, "reject", "Rejection", rejection.encode_to_vec(), false);
            continue;
        }
        let named = rng.chance(80);
        let acceptance = Acceptance {
            accepted_request_message_id: message.id.clone(),
            accepted_request_sequencing_event_id: sequencing,
            accepted_request: request,
        };
        decided.send(id, "accept", "Acceptance", acceptance.encode_to_vec(), named);
        if answers(rng) {
            decided.answer(rng, id, named);
        } else {
            decided.open += 1;
        }
    }
    decided
}
