//! Gives the functions of a chain their tables.

use nearstate_nf_node::config::chain::ChainConfig;
use toml::Table;

/// Returns the chain with these tables. A table that it has already stays as it is.
pub(crate) fn with_tables<const N: usize>(
    chain: &ChainConfig,
    tables: [(&str, Table); N],
) -> ChainConfig {
    let mut all = Table::try_from(chain).expect("a chain is a table");
    for (name, table) in tables {
        all.entry(name).or_insert(table.into());
    }
    let mut changed: ChainConfig = all.try_into().expect("a chain reads what it has written");
    changed.supply_files(&chain.file_contents());
    changed
}
