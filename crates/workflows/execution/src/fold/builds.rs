//! Records the builds of the workers that completed a run's workflow tasks, as reset points and in the search attribute
//! `BuildIds`.

use everspan_proto::{common::Payload, enums::VersioningBehavior};
use everspan_types::Time;

use crate::{
    convert::{json_list, json_string},
    state::{ResetPoint, State},
};

/// Most reset points of a run. As in the Temporal server.
const RESET_POINTS_MAX: usize = 50;
/// Size limit of the builds in the search attribute, in bytes. No build ID is added beyond this limit. The Temporal
/// server has the same limit for a search attribute value.
const BUILD_IDS_BYTES_MAX: usize = 2 * 1024;

impl State {
    /// Records a build that completed a task. It goes into the search attribute `BuildIds`. If this is the
    /// build's first task in the chain, it also becomes a reset point.
    pub(crate) fn record_build(
        &mut self,
        id: i64,
        build_id: String,
        is_stamped: bool,
        checksum: &str,
        time: Time,
    ) {
        if self.behavior() == VersioningBehavior::Unspecified {
            self.add_to_build_ids(&build_id);
        } else {
            self.record_versioned_builds(is_stamped.then_some(&build_id));
        }
        self.add_reset_point(id, build_id, checksum, time);
    }

    fn add_reset_point(&mut self, id: i64, build_id: String, checksum: &str, time: Time) {
        let info = &mut self.info;
        let is_known = info
            .reset_points
            .iter()
            .any(|p| p.build_id == build_id && p.binary_checksum == checksum);
        if is_known || info.reset_points.len() >= RESET_POINTS_MAX {
            return;
        }
        // Most runs have one, and a vector would reserve room for four.
        info.reset_points.reserve_exact(1);
        info.reset_points.push(ResetPoint {
            run_id: info.run_id.to_string(),
            build_id,
            binary_checksum: checksum.to_owned(),
            completed_event_id: id,
            time,
            expire_time: None,
        });
    }

    /// Updates the search attribute `BuildIds`: adds the version of a pinned run, and then the build IDs of workers
    /// that use the older, build-ID-based versioning.
    pub(super) fn record_versioned_builds(&mut self, build_id: Option<&String>) {
        let pinned = self.pinned_version().map(|version| json_string(&format!("pinned:{version}")));
        let fields = &mut self.info.search_attributes.indexed_fields;
        let known = quoted_names(fields.get("BuildIds"));
        let known = known.into_iter().filter(|name| name.starts_with("\"unversioned:"));
        let mut names: Vec<String> = pinned.into_iter().chain(known).collect();
        let new = build_id.map(|build_id| json_string(&format!("unversioned:{build_id}")));
        names.extend(new.filter(|new| !names.contains(new)));
        let unquoted_bytes =
            |names: &[String]| names.iter().map(|name| name.len() - 2).sum::<usize>();
        while names.len() > 1 && unquoted_bytes(&names) > BUILD_IDS_BYTES_MAX {
            names.remove(1);
        }
        if names.is_empty() {
            fields.remove("BuildIds");
        } else {
            fields.insert("BuildIds".into(), json_list(&names));
        }
    }

    /// Updates `BuildIds` after a caller changed the versioning.
    pub(super) fn record_versioning_change(&mut self) {
        self.record_versioned_builds(None);
        if self.behavior() == VersioningBehavior::Unspecified {
            self.add_to_build_ids("");
        }
    }

    /// Adds a build to `BuildIds`, a JSON list. The attribute belongs to the run. The next run inherits only
    /// the reset points.
    fn add_to_build_ids(&mut self, build_id: &str) {
        let fields = &mut self.info.search_attributes.indexed_fields;
        // A caller may have set any value. Replace it if it is not a list.
        let mut names = quoted_names(fields.get("BuildIds"));
        let own = (!build_id.is_empty()).then(|| format!("unversioned:{build_id}"));
        let mut is_new = false;
        for name in [Some("unversioned".to_owned()), own].into_iter().flatten() {
            let quoted = json_string(&name);
            let with_commas: usize = names.iter().map(|name| name.len() + 1).sum();
            let bytes = with_commas.saturating_sub(1) + quoted.len();
            if !names.contains(&quoted) && bytes <= BUILD_IDS_BYTES_MAX {
                names.push(quoted);
                is_new = true;
            }
        }
        if is_new {
            fields.insert("BuildIds".into(), json_list(&names));
        }
    }
}

/// The strings of a JSON list, each with its quotes and escapes. A build ID may have any character.
fn quoted_names(list: Option<&Payload>) -> Vec<String> {
    let text = list.and_then(|list| std::str::from_utf8(&list.data).ok());
    let text = text.filter(|text| text.starts_with('[')).unwrap_or_default();
    let (mut names, mut start, mut bytes) = (Vec::new(), None, text.bytes().enumerate());
    while let Some((at, byte)) = bytes.next() {
        match (byte, start) {
            (b'\\', Some(_)) => drop(bytes.next()),
            (b'"', None) => start = Some(at),
            (b'"', Some(first)) => {
                names.push(text[first..=at].to_owned());
                start = None;
            }
            _ => {}
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn build_ids_after(before: Option<&'static [u8]>, builds: &[&str]) -> String {
        let mut state = State::default();
        if let Some(data) = before {
            let payload = Payload { data: Bytes::from_static(data), ..Payload::default() };
            state.info.search_attributes.indexed_fields.insert("BuildIds".into(), payload);
        }
        for build in builds {
            state.record_build(4, (*build).to_owned(), true, "", Time::ZERO);
        }
        let fields = &state.info.search_attributes.indexed_fields;
        String::from_utf8_lossy(&fields["BuildIds"].data).into_owned()
    }

    #[test]
    fn build_ids_attribute_lists_each_build_once() {
        assert_eq!(build_ids_after(None, &["", ""]), r#"["unversioned"]"#);
        let two = r#"["unversioned","unversioned:a","unversioned:b"]"#;
        assert_eq!(build_ids_after(None, &["a", "b", "a"]), two);
        assert_eq!(build_ids_after(None, &["", &"long".repeat(1_000)]), r#"["unversioned"]"#);
    }

    #[test]
    fn build_ids_with_special_characters_are_preserved() {
        let odd = ["1.0", "a:b", "say \"unversioned:x\"", "c:\\", "a,b]", "e\u{301}", "\u{1}"];
        let mut state = State::default();
        for build in odd.iter().chain(&odd) {
            state.record_build(4, (*build).to_owned(), true, "", Time::ZERO);
        }
        state.record_versioned_builds(None);
        let expected = odd.map(|build| format!("unversioned:{build}"));
        let fields = &state.info.search_attributes.indexed_fields;
        assert_eq!(fields["BuildIds"], crate::convert::keyword_list(&expected));
    }

    #[test]
    fn malformed_build_ids_attribute_is_replaced() {
        for odd in [&b""[..], b"[", b"]", "é".as_bytes(), b"\xff\xfe", b"null", b"[]"] {
            assert_eq!(build_ids_after(Some(odd), &[""]), r#"["unversioned"]"#, "{odd:?}");
        }
    }
}
