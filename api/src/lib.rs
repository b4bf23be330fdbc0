//! The REST API and the dashboard of a cluster.
