//! The cluster pages: the map of nodes and shards, and the operator's actions.

mod add_node;
mod backup;
mod compare;
mod continuous;
mod draw;
mod drill;
mod map;
mod memory;
mod order;

use actix_web::web;

/// The path segment of the cluster pages, after the namespace.
const SEGMENT: &str = "cluster";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    map::mount(config);
    add_node::mount(config);
    backup::mount(config);
    compare::mount(config);
    drill::mount(config);
    order::mount(config);
}
