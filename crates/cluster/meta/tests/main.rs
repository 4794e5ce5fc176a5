//! All tests of this folder in one program, which is linked once.

mod archive;
mod claims;
mod concurrency;
mod desired_nodes;
mod erasures;
mod golden;
mod registry;
mod roles;
mod subscriptions;
