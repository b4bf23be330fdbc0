//! The files in the tables of functions, at the keys that their definitions declare.

use super::SettingsFile;
use crate::extension::registry::definitions;
use std::collections::BTreeMap;
use toml::{Table, Value};

/// A file that the table of a function names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableFile {
    section: String,
    key: &'static str,
    /// The position, if the key has a list.
    index: Option<usize>,
    pub(crate) file: SettingsFile,
}

impl TableFile {
    /// Finds the files in these tables. A wrong value is left to its function, which refuses it.
    pub(crate) fn all_in(tables: &BTreeMap<String, Table>) -> Vec<Self> {
        let mut found = Vec::new();
        for (definition, key) in definitions().flat_map(|it| it.files.iter().map(move |k| (it, k)))
        {
            let section = definition.section();
            let values = match tables.get(&section).and_then(|table| table.get(*key)) {
                Some(Value::Array(list)) => (0..).map(Some).zip(list).collect(),
                other => Vec::from_iter(other.map(|value| (None, value))),
            };
            found.extend(values.into_iter().filter_map(|(index, value)| {
                let file = value.as_str()?.to_owned().try_into().ok()?;
                Some(Self { section: section.clone(), key, index, file })
            }));
        }
        found
    }

    /// Returns the path of the key below `chain`.
    pub(crate) fn path(&self) -> String {
        let index = self.index.map(|index| format!(".{index}")).unwrap_or_default();
        format!("{}.{}{index}", self.section, self.key)
    }

    /// Puts the file's present name into its table.
    pub(crate) fn write_to(&self, tables: &mut BTreeMap<String, Table>) {
        let value = tables.get_mut(&self.section).and_then(|table| table.get_mut(self.key));
        let value = match self.index {
            Some(index) => value.and_then(|list| list.get_mut(index)),
            None => value,
        };
        if let Some(value) = value {
            *value = self.file.to_string().into();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::chain::Chain;
    use crate::config::cluster_document::ClusterDocument;
    use crate::config::files::{SettingsFile, digests_in, raw_byte, with_digests};
    use crate::extension::{Definition, SettingsError, Setup, register};

    static READER: Definition = Definition::new("reader", "Reads.", build).files(&["word_file"]);

    #[derive(serde::Deserialize)]
    struct Settings {
        word_file: Vec<SettingsFile>,
    }

    /// Tells the texts of its files by an error.
    fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
        let files = setup.settings::<Settings>()?.word_file;
        let texts = files.iter().map(|file| Ok(setup.file(file)?.text()));
        let text = texts.collect::<Result<String, _>>()?;
        Err(SettingsError::new("", format!("[{}]", text.replace(|it| raw_byte(it).is_some(), "?"))))
    }

    #[test]
    fn a_function_gets_the_content_of_the_files_that_it_declares() {
        register(&READER).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let document = "[chain]\nfunctions = ['reader']\n\
                        [chain.reader]\nword-file = ['a', 'b']\nlog_file = 'other'";
        let parse = |text: &str| ClusterDocument::parse(text).unwrap().chain;
        let said = |chain: &_| Chain::new(chain, 2).unwrap_err().to_string();
        let mut chain = parse(document);
        let own = directory.path().join("settings");
        std::fs::write(directory.path().join("a"), "one").unwrap();
        assert_eq!(chain.read_files(&own).unwrap_err().key(), "reader.word_file.1");
        std::fs::write(directory.path().join("b"), b"tw\xf6").unwrap();
        chain.read_files(&own).unwrap();
        assert!(said(&chain).contains("[onetw?]"), "{}", said(&chain));

        for sent in [with_digests(document, &chain), ClusterDocument::text_of(&chain)] {
            let mut received = parse(&sent);
            assert!(received == chain && digests_in(&sent).len() == 2, "{sent}");
            assert!(said(&received).contains("the content of a is missing"));
            assert!(said(&received.with_empty_files()).contains("[]"));
            received.supply_files(&chain.file_contents());
            assert_eq!(said(&received), said(&chain));
            received.forget_digests();
            assert_eq!(received, parse(document));
        }
    }
}
