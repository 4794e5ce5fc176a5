//! Writes closed runs to the archive, and reads them there.
