//! Collects the alerts that the nodes of a run have written.

use serde::Deserialize;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The end of the names of the nodes' alert files.
pub(crate) const FILE_ENDING: &str = ".eve.json";

/// An alert as a node has written it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeAlert {
    pub(crate) id: u64,
    pub(crate) line: String,
}

#[derive(Deserialize)]
struct Keys {
    alert_id: String,
}

/// Returns the alerts in a run's directory, each id once. A kill may have cut off a last line. Its
/// packet has not left, so another node has that alert.
pub(crate) fn collect(directory: &Path) -> io::Result<Vec<NodeAlert>> {
    let mut lines = BTreeMap::new();
    for file in std::fs::read_dir(directory)? {
        let path = file?.path();
        if !path.to_string_lossy().ends_with(FILE_ENDING) {
            continue;
        }
        for line in String::from_utf8_lossy(&std::fs::read(path)?).lines() {
            let keys = serde_json::from_str::<Keys>(line).ok();
            if let Some(id) = keys.and_then(|it| u64::from_str_radix(&it.alert_id, 16).ok()) {
                lines.entry(id).or_insert_with(|| line.to_owned());
            }
        }
    }
    Ok(lines.into_iter().map(|(id, line)| NodeAlert { id, line }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_alerts_count_once_and_cut_lines_not_at_all() {
        let directory = tempfile::tempdir().unwrap();
        let line = |id| format!("{{\"alert_id\":\"{id:016x}\"}}\n");
        let write = |name, text: String| std::fs::write(directory.path().join(name), text).unwrap();
        write("n1.1.eve.json", line(1) + &line(26) + &line(3)[..20]);
        write("n2.1.eve.json", line(26));
        write("lock", line(4));
        let ids: Vec<_> = collect(directory.path()).unwrap().iter().map(|it| it.id).collect();
        assert_eq!(ids, [1, 26]);
    }
}
