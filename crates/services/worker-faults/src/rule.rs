//! Rules: which faults fire for which workflows, and how often.
//!
//! ```text
//! rule   = [ scope { "," scope } ":" ] faults
//! scope  = ( "namespace" | "queue" | "workflow" ) "=" name
//! faults = "none" | fault { "," fault }
//! fault  = ( "all" | name ) [ "=" percent "%" ]
//! ```
//!
//! A fault fires at every opportunity, or at the given percentage of them. `all` is 20% of each fault that a correct
//! program survives, in a brief form. Later faults override earlier ones: `all=50%, no-cache=0%`.

use std::{fmt, str::FromStr};

use crate::InjectedFault;

/// How often each fault of `all` fires, in percent.
const RATE_OF_ALL: u8 = 20;
/// Longest name in a scope, in bytes.
const NAME_MAX: usize = 1_000;

/// Why a text is no rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// A fault is not known.
    #[error("there is no fault {0:?}; valid values are all, none, {names}", names = names())]
    Fault(String),
    /// A rate is not a percentage.
    #[error(
        "{0:?} has the probability {1:?}, which must be a percentage from 0% to 100%, such as 20%"
    )]
    Rate(String, String),
    /// The part before the colon is no scope.
    #[error(
        "{0:?} before the colon must be namespace=NAME, queue=NAME or workflow=TYPE, each once"
    )]
    Scope(String),
}

fn names() -> String {
    let names: Vec<&str> = InjectedFault::ALL.iter().map(|fault| fault.name()).collect();
    names.join(", ")
}

/// The workflows that a rule selects. Without any part, it selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultScope {
    pub namespace: Option<String>,
    /// The task queue of the workflow.
    pub task_queue: Option<String>,
    pub workflow_type: Option<String>,
}

impl FaultScope {
    /// True if the rule selects this workflow.
    pub(crate) fn has(&self, namespace: &str, task_queue: &str, workflow_type: &str) -> bool {
        let is =
            |desired: &Option<String>, given: &str| desired.as_ref().is_none_or(|w| w == given);
        is(&self.namespace, namespace)
            && is(&self.task_queue, task_queue)
            && is(&self.workflow_type, workflow_type)
    }

    /// Order of scopes: one with a workflow type is narrower than one with a task queue.
    pub(crate) fn narrowness(&self) -> (bool, bool, bool) {
        (self.workflow_type.is_some(), self.task_queue.is_some(), self.namespace.is_some())
    }

    fn parts(&mut self) -> [(&'static str, &mut Option<String>); 3] {
        [
            ("namespace", &mut self.namespace),
            ("queue", &mut self.task_queue),
            ("workflow", &mut self.workflow_type),
        ]
    }
}

/// How often each fault fires, in percent of its opportunities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultRates {
    all: u8,
    /// The rates of the faults that the rule names. They override `all`.
    named: [Option<u8>; InjectedFault::ALL.len()],
}

impl FaultRates {
    /// The rate of a fault, in percent.
    #[must_use]
    pub fn of(self, fault: InjectedFault) -> u8 {
        self.named[fault as usize].unwrap_or(if fault.is_in_all() { self.all } else { 0 })
    }

    /// True if a fault fires only as a part of `all`. It must cost next to no time then.
    #[must_use]
    pub fn is_brief(self, fault: InjectedFault) -> bool {
        self.named[fault as usize].is_none()
    }

    /// True if no fault ever fires.
    #[must_use]
    pub fn is_none(self) -> bool {
        InjectedFault::ALL.iter().all(|fault| self.of(*fault) == 0)
    }
}

impl FromStr for FaultRates {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let mut rates = Self::default();
        if text.trim() == "none" {
            return Ok(rates);
        }
        for part in text.split(',').map(str::trim) {
            let (name, rate) =
                part.split_once('=').map_or((part, None), |(n, s)| (n.trim(), Some(s)));
            let rate = rate.map(|rate| percentage(rate).ok_or_else(|| bad(part, rate)));
            let rate = rate.transpose()?;
            if name == "all" {
                let all = InjectedFault::ALL.iter().filter(|fault| fault.is_in_all());
                all.for_each(|fault| rates.named[*fault as usize] = None);
                rates.all = rate.unwrap_or(RATE_OF_ALL);
                continue;
            }
            let fault = InjectedFault::ALL.iter().find(|fault| fault.name() == name);
            let fault = fault.ok_or_else(|| RuleError::Fault(name.to_owned()))?;
            let has_effect = |rate: &u8| *rate > 0 || (rates.all > 0 && fault.is_in_all());
            rates.named[*fault as usize] = Some(rate.unwrap_or(100)).filter(has_effect);
        }
        Ok(rates)
    }
}

fn bad(part: &str, rate: &str) -> RuleError {
    RuleError::Rate(part.to_owned(), rate.to_owned())
}

fn percentage(text: &str) -> Option<u8> {
    text.trim().strip_suffix('%')?.parse().ok().filter(|rate| *rate <= 100)
}

impl fmt::Display for FaultRates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = (self.all > 0).then(|| format!("all={}%", self.all));
        let named = InjectedFault::ALL.iter().zip(self.named);
        let named = named.filter_map(|(fault, rate)| Some(format!("{fault}={}%", rate?)));
        let rates: Vec<String> = all.into_iter().chain(named).collect();
        f.write_str(if rates.is_empty() { "none" } else { "" })?;
        f.write_str(&rates.join(", "))
    }
}

/// Which faults fire for which workflows, and how often.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultRule {
    pub scope: FaultScope,
    pub rates: FaultRates,
}

impl FromStr for FaultRule {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        // Names of task queues may contain colons, names of faults do not.
        let (scopes, faults) = text.rsplit_once(':').map_or((None, text), |(s, f)| (Some(s), f));
        let mut scope = FaultScope::default();
        for part in scopes.into_iter().flat_map(|scopes| scopes.split(',')).map(str::trim) {
            let (key, name) = part.split_once('=').unwrap_or_default();
            let mut parts = scope.parts().into_iter();
            let field = parts.find(|(known, field)| *known == key.trim() && field.is_none());
            let (Some((_, field)), 1..=NAME_MAX) = (field, name.trim().len()) else {
                return Err(RuleError::Scope(part.to_owned()));
            };
            *field = Some(name.trim().to_owned());
        }
        Ok(Self { scope, rates: faults.parse()? })
    }
}

impl fmt::Display for FaultRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut scope = self.scope.clone();
        let parts = scope.parts().into_iter();
        let parts = parts.filter_map(|(key, name)| Some(format!("{key}={}", name.as_ref()?)));
        let parts: Vec<String> = parts.collect();
        if !parts.is_empty() {
            write!(f, "{}: ", parts.join(", "))?;
        }
        self.rates.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(text: &str) -> FaultRule {
        text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn fault_rules_round_trip_through_text() {
        for (text, written) in [
            ("none", "none"),
            ("lost-answer", "lost-answer=100%"),
            ("no-cache, lost-answer=7%", "no-cache=100%, lost-answer=7%"),
            ("no-cache, all, slow-call=0%, unavailable=0%", "all=20%, unavailable=0%"),
            ("queue=a: reset = 5%", "queue=a: reset=5%"),
            ("workflow=Order, namespace=n:reset", "namespace=n, workflow=Order: reset=100%"),
            ("queue=host:7233: reset=0%", "queue=host:7233: none"),
        ] {
            assert_eq!(rule(text).to_string(), written);
            assert_eq!(rule(written), rule(text));
        }
    }

    #[test]
    fn all_keyword_enables_default_faults_and_allows_overrides() {
        let rates = rule("all, slow-call=0%, no-cache").rates;
        assert_eq!(rates.of(InjectedFault::SlowCall), 0);
        assert_eq!(rates.of(InjectedFault::Reset), 0);
        assert_eq!(rates.of(InjectedFault::NoCache), 100);
        assert_eq!(rates.of(InjectedFault::Disconnect), 0);
        let others = InjectedFault::ALL.iter().filter(|fault| rates.of(**fault) == RATE_OF_ALL);
        assert_eq!(others.count(), 7);
        assert!(
            rates.is_brief(InjectedFault::LostAnswer) && !rates.is_brief(InjectedFault::NoCache)
        );
        assert!(rule("all=0%").rates.is_none());
    }

    #[test]
    fn invalid_fault_rule_error_names_the_mistake() {
        for (text, named) in [
            ("", "there is no fault \"\""),
            (
                "lost-anser",
                "there is no fault \"lost-anser\"; valid values are all, none, no-cache, ",
            ),
            ("reset, none", "there is no fault \"none\""),
            ("reset=2", "\"reset=2\" has the probability \"2\""),
            ("reset=101%", "from 0% to 100%"),
            ("reset=-1%", "from 0% to 100%"),
            ("que=x: reset", "\"que=x\" before the colon must be namespace=NAME, queue=NAME"),
            ("queue=: reset", "\"queue=\" before the colon"),
            ("queue=a, queue=b: reset", "\"queue=b\" before the colon"),
            (": reset", "\"\" before the colon"),
        ] {
            let error = text.parse::<FaultRule>().unwrap_err().to_string();
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
