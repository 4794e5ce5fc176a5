//! HTML components that all pages share. They are pure: the caller passes the time.

pub(crate) mod changes;
pub(crate) mod encoded;
pub(crate) mod form;
pub(crate) mod line;
pub(crate) mod mark;
pub(crate) mod markdown;
pub(crate) mod pane;
pub(crate) mod payload;
pub(crate) mod text;
pub(crate) mod time;
pub(crate) mod typed;
