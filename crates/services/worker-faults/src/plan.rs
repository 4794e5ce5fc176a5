//! All rules of a server, with the seed.

use std::fmt;

use crate::{FaultRates, FaultRule, FaultScope, InjectedFault};

/// Most rules at a time.
const RULES_MAX: usize = 1_000;

/// What a server for tests injects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultPlan {
    /// Workflows with the same IDs get the same faults if the seed is the same.
    pub seed: u64,
    /// True if a run fails as soon as its worker reports non-determinism.
    pub fails_fast: bool,
    /// The narrowest scope comes first. No two rules have the same.
    rules: Vec<FaultRule>,
}

impl FaultPlan {
    /// Creates a plan. The last rule of a scope counts.
    #[must_use]
    pub fn new(seed: u64, rules: impl IntoIterator<Item = FaultRule>) -> Self {
        let mut plan = Self { seed, ..Self::default() };
        for rule in rules {
            plan.set(rule);
        }
        plan
    }

    /// Adds a rule in place of the one with the same scope. Returns false if there are too many.
    pub fn set(&mut self, rule: FaultRule) -> bool {
        self.rules.retain(|other| other.scope != rule.scope);
        let has_room = self.rules.len() < RULES_MAX;
        if has_room {
            self.rules.push(rule);
            self.rules.sort_by_key(|rule| std::cmp::Reverse(rule.scope.narrowness()));
        }
        has_room
    }

    /// Removes all rules.
    pub fn clear(&mut self) {
        self.rules.clear();
    }

    /// The rules, the narrowest scope first.
    #[must_use]
    pub fn rules(&self) -> &[FaultRule] {
        &self.rules
    }

    /// The plan without the rules of other namespaces.
    #[must_use]
    pub fn of_namespace(&self, namespace: &str) -> Self {
        let mut plan = self.clone();
        plan.rules.retain(|rule| rule.scope.namespace.as_ref().is_none_or(|own| own == namespace));
        plan
    }

    /// True if some fault may fire.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.rules.iter().any(|rule| !rule.rates.is_none())
    }

    /// True if some workflow may go to another version of its workers.
    #[must_use]
    pub fn changes_versions(&self) -> bool {
        let has = |fault| self.rules.iter().any(|rule| rule.rates.of(fault) > 0);
        InjectedFault::OF_VERSIONS.into_iter().any(has)
    }

    /// The rates for a workflow: those of the narrowest rule that selects it.
    pub(crate) fn rates(&self, namespace: &str, queue: &str, workflow_type: &str) -> FaultRates {
        let is_about = |scope: &FaultScope| scope.has(namespace, queue, workflow_type);
        let rule = self.rules.iter().find(|rule| is_about(&rule.scope));
        rule.map(|rule| rule.rates).unwrap_or_default()
    }
}

impl fmt::Display for FaultPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules: Vec<String> = self.rules.iter().map(ToString::to_string).collect();
        let rules = if rules.is_empty() { "none".to_owned() } else { rules.join("; ") };
        write!(f, "{rules} (seed {})", self.seed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(rules: &[&str]) -> FaultPlan {
        FaultPlan::new(1, rules.iter().map(|rule| rule.parse().unwrap()))
    }

    #[test]
    fn only_most_specific_fault_rule_applies() {
        let plan = plan(&[
            "reset=1%",
            "namespace=n: reset=2%",
            "workflow=W: reset=4%",
            "queue=q: reset=3%",
        ]);
        let rate = |n, q, w| plan.rates(n, q, w).of(InjectedFault::Reset);
        let rates = [rate("", "", ""), rate("n", "", ""), rate("n", "q", ""), rate("n", "q", "W")];
        assert_eq!(rates, [1, 2, 3, 4]);
        assert_eq!(plan.rates("n", "q", "W").of(InjectedFault::NoCache), 0);
    }

    #[test]
    fn namespace_does_not_see_fault_rules_of_other_namespaces() {
        let plan = plan(&["namespace=a, queue=secret: reset", "none"]);
        assert_eq!(plan.of_namespace("a"), plan);
        assert_eq!(plan.of_namespace("b").to_string(), "none (seed 1)");
        assert!(plan.is_on() && !plan.of_namespace("b").is_on());
    }

    #[test]
    fn fault_rule_replaces_rule_with_same_scope() {
        let mut plan = plan(&["reset", "queue=q: reset", "no-cache"]);
        assert_eq!(plan.to_string(), "queue=q: reset=100%; no-cache=100% (seed 1)");
        plan.clear();
        assert_eq!(plan.to_string(), "none (seed 1)");
        for n in 0..RULES_MAX {
            assert!(plan.set(format!("queue={n}: reset").parse().unwrap()));
        }
        assert!(!plan.set("reset".parse().unwrap()));
        assert!(plan.set("queue=0: no-cache".parse().unwrap()));
    }
}
