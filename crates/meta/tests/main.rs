//! All tests of this folder in one program, which is linked once.

mod archive;
mod concurrency;
mod golden;
mod registry;
mod roles;
