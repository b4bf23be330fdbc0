//! The pages: one file for each, and for what several of them show.

pub(super) mod alerts;
pub(super) mod backends;
pub(super) mod capacity;
pub(super) mod decisions;
pub(super) mod drops;
pub(super) mod edge;
mod filters;
pub(super) mod flows;
pub(super) mod functions;
pub(super) mod items;
pub(super) mod map;
pub(super) mod meter;
mod nodes;
pub(super) mod overview;
pub(super) mod placement;
pub(super) mod routing;
pub(super) mod rules;
pub(super) mod settings;
pub(super) mod tenants;
pub(super) mod timeline;
pub(super) mod tokens;
pub(super) mod why;
