//! Scaling groups of a compute configuration: which workers the server starts, and where. Each names a compute
//! provider. There is none, as in the Temporal server by default, so every group is refused with that server's
//! errors.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use everspan_proto::{
    enums::TaskQueueType,
    temporal::api::compute::v1::{
        ComputeConfigScalingGroup as Group, ComputeConfigScalingGroupUpdate,
    },
};
use everspan_types::{Error, Result};

/// Providers that the Temporal server supports when the feature is enabled.
const PROVIDERS: [&str; 6] =
    ["aws-lambda", "aws-agentcore", "aws-ecs", "gcp-cloud-run", "k8s", "subprocess"];
const SCALERS: [&str; 2] = ["no-sync", "rate-based"];

/// Refuses scaling groups, either for invalid fields or because no provider exists.
///
/// # Errors
/// `INVALID_ARGUMENT` unless `groups` is empty.
pub(super) fn check(groups: &HashMap<String, Group>) -> Result<()> {
    let groups: BTreeMap<&String, &Group> = groups.iter().collect();
    let refuse = |why: String| Err(Error::InvalidArgument(why));
    let (mut seen, mut has_rest) = (BTreeSet::new(), false);
    for (id, group) in &groups {
        if id.is_empty() {
            return refuse("scaling groups without an ID are not supported".into());
        }
        if group.task_queue_types.is_empty() && std::mem::replace(&mut has_rest, true) {
            return refuse(format!(
                "entry {id}: only one scaling group can have no task types defined"
            ));
        }
        for kind in &group.task_queue_types {
            let name = match TaskQueueType::try_from(*kind) {
                Ok(TaskQueueType::Unspecified) | Err(_) => {
                    return refuse(format!(
                        "entry {id}: task type undefined not allowed in compute spec"
                    ));
                }
                Ok(kind) => format!("{kind:?}"),
            };
            if !seen.insert(*kind) {
                return refuse(format!(
                    "entry {id}: task type {name} appears in more than one entry"
                ));
            }
        }
        let provider = group.provider.as_ref().map_or("", |provider| &provider.r#type);
        if !PROVIDERS.contains(&provider) {
            return refuse(format!("entry {id}: invalid compute provider type '{provider}'"));
        }
        if let Some(scaler) = &group.scaler
            && !SCALERS.contains(&scaler.r#type.as_str())
        {
            let scaler = &scaler.r#type;
            return refuse(format!("entry {id}: invalid scaling algorithm type '{scaler}'"));
        }
    }
    let Some((id, group)) = groups.first_key_value() else { return Ok(()) };
    let provider = group.provider.as_ref().map_or("", |provider| &provider.r#type);
    refuse(format!("{id}: Could not instantiate compute provider with type '{provider}'"))
}

/// The groups after an update. No version has any, so each one is new.
pub(super) fn new(
    groups: HashMap<String, ComputeConfigScalingGroupUpdate>,
) -> HashMap<String, Group> {
    groups.into_iter().map(|(id, new)| (id, new.scaling_group.unwrap_or_default())).collect()
}

#[cfg(test)]
mod tests {
    use everspan_proto::temporal::api::compute::v1::{ComputeProvider, ComputeScaler};

    use super::*;

    fn group(kinds: &[TaskQueueType], provider: &str, scaler: &str) -> Group {
        let scaler = ComputeScaler { r#type: scaler.into(), ..ComputeScaler::default() };
        Group {
            task_queue_types: kinds.iter().map(|kind| *kind as i32).collect(),
            region_ids: Vec::new(),
            provider: Some(ComputeProvider {
                r#type: provider.into(),
                ..ComputeProvider::default()
            }),
            scaler: (!scaler.r#type.is_empty()).then_some(scaler),
        }
    }

    #[test]
    fn invalid_scaling_groups_are_refused_with_first_error() {
        use TaskQueueType::{Activity, Unspecified, Workflow};
        let lambda = || group(&[], "aws-lambda", "no-sync");
        for (groups, expected) in [
            (vec![("", lambda())], "without an ID"),
            (vec![("a", lambda()), ("b", lambda())], "entry b: only one scaling group"),
            (vec![("a", group(&[Unspecified], "k8s", ""))], "task type undefined"),
            (
                vec![
                    ("a", group(&[Workflow], "k8s", "")),
                    ("b", group(&[Activity, Workflow], "k8s", "")),
                ],
                "entry b: task type Workflow appears",
            ),
            (vec![("a", group(&[], "abacus", ""))], "invalid compute provider type 'abacus'"),
            (vec![("a", group(&[], "k8s", "guess"))], "invalid scaling algorithm type 'guess'"),
            (
                vec![("a", lambda())],
                "a: Could not instantiate compute provider with type 'aws-lambda'",
            ),
        ] {
            let groups = groups.into_iter().map(|(id, group)| (id.to_owned(), group)).collect();
            match check(&groups) {
                Err(Error::InvalidArgument(why)) => assert!(why.contains(expected), "{why}"),
                other => panic!("{expected}: {other:?}"),
            }
        }
        assert_eq!(check(&HashMap::new()), Ok(()));
    }
}
