//! Reads the files of an import, and those that they include.

use nearstate_import::{Host, Source};
use std::collections::HashMap;
use std::io::Read;
use std::path::Path;

const FILE_BYTES_MAX: u64 = 64 << 20;

pub(super) fn read(path: &Path) -> Result<Source, String> {
    let name = path.to_string_lossy();
    let mut bytes = Vec::new();
    let mut fill = |from: &mut dyn Read| from.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    let read = if name == "-" {
        fill(&mut std::io::stdin())
    } else {
        std::fs::File::open(path).and_then(|mut it| fill(&mut it))
    };
    if read.map_err(|it| format!("{name} cannot be read: {it}"))? as u64 > FILE_BYTES_MAX {
        return Err(format!("{name} has more than {} MiB: divide it", FILE_BYTES_MAX >> 20));
    }
    Ok(Source::new(&name, &bytes))
}

pub(super) struct ThisHost {
    ports: HashMap<String, u16>,
}

impl ThisHost {
    pub(super) fn new() -> Self {
        let mut ports = HashMap::new();
        for line in std::fs::read_to_string("/etc/services").unwrap_or_default().lines() {
            let names = line.split('#').take(1).flat_map(str::split_whitespace);
            let port = names.clone().find_map(|it| it.split_once('/')?.0.parse::<u16>().ok());
            ports.extend(names.filter_map(|name| Some((name.to_owned(), port?))));
        }
        Self { ports }
    }
}

impl Host for ThisHost {
    fn included(&self, from: &str, pattern: &str) -> Result<Vec<Source>, String> {
        // nft also looks in /etc.
        let places = [Path::new(from).with_file_name(pattern), Path::new("/etc").join(pattern)];
        if !pattern.contains(['*', '?', '[']) {
            return Ok(vec![read(places.iter().find(|it| it.exists()).unwrap_or(&places[0]))?]);
        }
        let options =
            glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
        let found =
            glob::glob_with(&places[0].to_string_lossy(), options).map_err(|it| it.to_string())?;
        let found: Vec<_> = found.collect::<Result<_, _>>().map_err(|it| it.to_string())?;
        found.iter().filter(|it| it.is_file()).map(|it| read(it)).collect()
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn port(&self, name: &str) -> Option<u16> {
        self.ports.get(name).copied()
    }
}
