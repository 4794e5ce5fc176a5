//! Where a workflow or a schedule went, as the old server records it.

use std::fmt;

const CLUSTER: &str = " (cluster ";

/// The new server of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    /// As the user named it.
    pub(crate) address: String,
    /// None in records that release 0.3 wrote.
    pub(crate) cluster_id: Option<String>,
}

impl Destination {
    pub(crate) fn parse(text: &str) -> Self {
        match text.strip_suffix(')').and_then(|text| text.split_once(CLUSTER)) {
            Some((address, id)) => Self { address: address.into(), cluster_id: Some(id.into()) },
            None => Self { address: text.into(), cluster_id: None },
        }
    }

    /// True if both are certainly the same server. The address cannot decide: a cluster has many addresses, and a
    /// restore keeps the address.
    pub(crate) fn is(&self, other: &Self) -> bool {
        self.address == other.address
            || self.cluster_id.is_some() && self.cluster_id == other.cluster_id
    }

    /// True if they are certainly different servers.
    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        self.cluster_id.is_some() && other.cluster_id.is_some() && !self.is(other)
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cluster_id {
            Some(id) => write!(f, "{}{CLUSTER}{id})", self.address),
            None => f.write_str(&self.address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_match_by_cluster_id_or_address() {
        let this_server = Destination::parse("one:7233 (cluster a)");
        for (text, is_same, differs) in [
            ("one:7233 (cluster a)", true, false),
            ("two:7233 (cluster a)", true, false),
            ("one:7233 (cluster b)", true, false),
            ("two:7233 (cluster b)", false, true),
            ("one:7233", true, false),
            ("two:7233", false, false),
        ] {
            let other = Destination::parse(text);
            assert_eq!(other.to_string(), text);
            assert_eq!(
                (other.is(&this_server), other.differs_from(&this_server)),
                (is_same, differs),
                "{text}"
            );
        }
    }
}
