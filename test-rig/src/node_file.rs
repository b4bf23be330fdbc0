//! Writes the configuration file of a node.

use std::fmt;
use std::path::Path;

/// Returns the value of `start` for a node that forms a cluster with this many flow shards.
pub fn form(shards: u16) -> String {
    format!("{{ form = {{ slots = 64, shards = {shards} }} }}")
}

/// Returns the value of `start` for a node that joins.
pub fn join(seed: &str) -> String {
    format!("{{ join = {{ seeds = [\"{seed}\"] }} }}")
}

/// The configuration of a node. `Display` gives its text.
#[derive(Clone, Debug)]
pub struct NodeFile<'a> {
    /// Name of the cluster.
    pub cluster: &'a str,
    /// Name of the node.
    pub name: &'a str,
    /// The address on which it listens.
    pub listen: String,
    /// The directory of all its files, so that it leaves none elsewhere.
    pub directory: &'a Path,
    /// Number of entries in each table.
    pub table_capacity: u32,
    /// See [`form`] and [`join`].
    pub start: &'a str,
    /// The value of `port`.
    pub port: String,
    /// Further keys, and the tables with the chain.
    pub rest: &'a str,
}

impl<'a> NodeFile<'a> {
    /// Describes a small node on any port of loopback, with a ring in its directory and no chain.
    pub fn new(cluster: &'a str, name: &'a str, directory: &'a Path, start: &'a str) -> Self {
        let ring = directory.join(format!("{name}.ring"));
        Self {
            cluster,
            name,
            listen: "127.0.0.1:0".to_owned(),
            directory,
            table_capacity: 1024,
            start,
            port: format!("{{ kind = \"shm\", path = \"{}\", ring = 64 }}", ring.display()),
            rest: "",
        }
    }
}

impl fmt::Display for NodeFile<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, name, listen, directory, table_capacity, start, port, rest } = self;
        let directory = directory.display();
        write!(
            f,
            r#"
        cluster = "{cluster}"
        name = "{name}"
        listen = "{listen}"
        directory = "{directory}"
        state-directory = "{directory}"
        table-capacity = {table_capacity}
        start = {start}
        port = {port}
        {}"#,
            rest.trim_start()
        )
    }
}
