//! The builds of the workers that completed a run's workflow tasks. They provide reset points and a search
//! attribute.

use bytes::Bytes;
use everspan_proto::{common::Payload, enums::VersioningBehavior};
use everspan_types::Time;

use crate::{
    convert::keyword_list,
    state::{ResetPoint, State},
};

/// Most reset points of a run. As in the Temporal server.
const RESET_POINTS_MAX: usize = 50;
/// Size limit of the builds in the search attribute, in bytes. Beyond it none is added. The Temporal server
/// has the same limit for a search attribute value.
const BUILD_IDS_BYTES_MAX: usize = 2 * 1024;

impl State {
    /// Records a build that completed a task. It goes into the search attribute `BuildIds`. If this is the
    /// build's first task in the chain, it also becomes a reset point.
    pub(crate) fn note_build(
        &mut self,
        id: i64,
        build_id: String,
        is_stamped: bool,
        checksum: &str,
        time: Time,
    ) {
        if self.behavior() == VersioningBehavior::Unspecified {
            self.note_build_attribute(&build_id);
        } else {
            self.note_versioned_builds(is_stamped.then_some(&build_id));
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

    /// Adds the version of a pinned run to `BuildIds`, then the builds from workers that use the older
    /// versioning.
    pub(super) fn note_versioned_builds(&mut self, build_id: Option<&String>) {
        let pinned = self.pinned().map(|version| format!("pinned:{version}"));
        let fields = &mut self.info.search_attributes.indexed_fields;
        let known = fields.get("BuildIds").and_then(|p| std::str::from_utf8(&p.data).ok());
        let known = known.unwrap_or_default().split('"').filter(|n| n.starts_with("unversioned:"));
        let mut names: Vec<String> = pinned.into_iter().chain(known.map(str::to_owned)).collect();
        let new = build_id.map(|build_id| format!("unversioned:{build_id}"));
        names.extend(new.filter(|new| !names.contains(new)));
        while names.len() > 1 && names.iter().map(String::len).sum::<usize>() > BUILD_IDS_BYTES_MAX
        {
            names.remove(1);
        }
        if names.is_empty() {
            fields.remove("BuildIds");
        } else {
            fields.insert("BuildIds".into(), keyword_list(&names));
        }
    }

    /// Updates `BuildIds` after a caller changed the versioning.
    pub(super) fn note_changed_versioning(&mut self) {
        self.note_versioned_builds(None);
        if self.behavior() == VersioningBehavior::Unspecified {
            self.note_build_attribute("");
        }
    }

    /// Adds a build to `BuildIds`, a JSON list. The attribute belongs to the run. The next run inherits only
    /// the reset points.
    fn note_build_attribute(&mut self, build_id: &str) {
        let fields = &mut self.info.search_attributes.indexed_fields;
        // A caller may have set any value. Replace it if it is not a list.
        let known = fields.get("BuildIds").and_then(|p| std::str::from_utf8(&p.data).ok());
        let known = known.and_then(|text| text.strip_prefix('[')?.strip_suffix(']'));
        let mut names = known.unwrap_or_default().to_owned();
        let own = (!build_id.is_empty()).then(|| format!("unversioned:{build_id}"));
        let mut is_new = false;
        for name in [Some("unversioned".to_owned()), own].into_iter().flatten() {
            let quoted = format!("{name:?}");
            if names.contains(&quoted) || names.len() + quoted.len() > BUILD_IDS_BYTES_MAX {
                continue;
            }
            is_new = true;
            if !names.is_empty() {
                names.push(',');
            }
            names.push_str(&quoted);
        }
        if !is_new {
            return;
        }
        let payload = Payload {
            metadata: [
                ("encoding".to_owned(), Bytes::from_static(b"json/plain")),
                ("type".to_owned(), Bytes::from_static(b"KeywordList")),
            ]
            .into(),
            data: format!("[{names}]").into(),
            ..Payload::default()
        };
        fields.insert("BuildIds".into(), payload);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted(before: Option<&'static [u8]>, builds: &[&str]) -> String {
        let mut state = State::default();
        if let Some(data) = before {
            let payload = Payload { data: Bytes::from_static(data), ..Payload::default() };
            state.info.search_attributes.indexed_fields.insert("BuildIds".into(), payload);
        }
        for build in builds {
            state.note_build(4, (*build).to_owned(), true, "", Time::ZERO);
        }
        let fields = &state.info.search_attributes.indexed_fields;
        String::from_utf8_lossy(&fields["BuildIds"].data).into_owned()
    }

    #[test]
    fn builds_are_added_once() {
        assert_eq!(noted(None, &["", ""]), r#"["unversioned"]"#);
        let two = r#"["unversioned","unversioned:a","unversioned:b"]"#;
        assert_eq!(noted(None, &["a", "b", "a"]), two);
        assert_eq!(noted(None, &["", &"long".repeat(1_000)]), r#"["unversioned"]"#);
    }

    #[test]
    fn whatever_stands_there_is_no_trouble() {
        for odd in [&b""[..], b"[", b"]", "é".as_bytes(), b"\xff\xfe", b"null", b"[]"] {
            assert_eq!(noted(Some(odd), &[""]), r#"["unversioned"]"#, "{odd:?}");
        }
    }
}
