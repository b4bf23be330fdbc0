//! Changes one named set in a document. Comments stay.

use super::{Editor, insert, not_found, remove, set, table_at};
use crate::problem::{Problem, ProblemKind};
use nearstate_control::{ClusterClient, SettingsError};
use nearstate_nf_node::config::chain::{ChainConfig, SetConfig};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::files::{FileContent, SettingsFile};
use nearstate_nf_node::config::tenant::{Tenant, TenantFile};
use nearstate_nf_node::service::TenantChange;
use std::collections::BTreeSet;
use toml_edit::{Array, Item, TableLike};

/// A change of one set.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SetChange {
    /// Elements that the set loses.
    pub remove: Vec<String>,
    /// Elements that it gets after that.
    pub add: Vec<String>,
    /// Its new file.
    pub file: Option<SettingsFile>,
}

/// A change of a set that has exchanged its files with the cluster.
#[derive(Clone, Debug)]
pub struct SetEdit {
    name: String,
    change: SetChange,
    /// The set's present file, in which removed elements may be.
    present: Option<FileContent>,
}

impl SetChange {
    /// Sends the new file to the cluster, or fetches the present one.
    ///
    /// # Errors
    /// If there is no such set, or no node answers.
    #[expect(clippy::result_large_err, reason = "releases have these variants")]
    pub async fn prepare(
        self,
        client: &ClusterClient,
        name: &str,
    ) -> Result<SetEdit, SettingsError> {
        let mut present = None;
        match self.file.as_ref().and_then(SettingsFile::content) {
            Some(content) => client.send_file(content).await?,
            None => {
                let file = client.named_set(name).await?.config.file;
                present = file.and_then(|file| file.content().cloned());
            }
        }
        Ok(SetEdit { name: name.to_owned(), change: self, present })
    }

    /// Returns the change of a tenant's present version that does this to one of its sets.
    ///
    /// # Errors
    /// If the tenant lacks the set, or an element is wrong.
    #[doc(hidden)]
    pub fn in_tenant(self, tenant: &Tenant, name: &str) -> Result<TenantChange, String> {
        let Tenant { record, file, .. } = tenant;
        // A rollback keeps the change, unless its file lacks the set.
        let earlier = record.rollback.as_ref().and_then(|pending| {
            let mut file = TenantFile::parse(&pending.document).ok()?;
            file.supply(&record.files.clone().into_iter().chain(pending.files.clone()).collect());
            self.clone().in_file(&pending.document, file.chain, name).ok()
        });
        let mut change = self.in_file(&record.version.document, file.chain.clone(), name)?;
        let has_files = |it: &TenantChange| it.files == change.files;
        change.rollback_document = earlier.filter(has_files).map(|it| it.document);
        change.is_of_set = true;
        change.after = Some(record.version.number);
        Ok(change)
    }

    /// Returns the text and the new files of a tenant that has this document and this chain.
    fn in_file(
        mut self,
        document: &str,
        chain: ChainConfig,
        name: &str,
    ) -> Result<TenantChange, String> {
        let at = chain.sets.iter().position(|it| it.is_named(name));
        let at = at.ok_or_else(|| SettingsError::NoSet(name.to_owned()).to_string())?;
        let text = document.parse().map_err(|it| format!("{it}"))?;
        let mut editor = Editor { text, chain };
        let mut change = TenantChange::default();
        let detail = |problem: Problem| problem.detail().to_owned();
        if let Some(content) = self.file.take().as_ref().and_then(SettingsFile::content) {
            let path = own_path(&editor.chain, at);
            let table = table_at(&mut editor.text["chain"]["set"], at).map_err(detail)?;
            set(table, "file", path.as_str().into());
            change.files.insert(path, content.text().to_owned());
        }
        let edit = SetEdit { name: name.to_owned(), change: self, present: None };
        editor.change_set(&edit).map_err(detail)?;
        change.document = editor.text.to_string();
        Ok(change)
    }
}

/// Returns a path for the file of a set. A tenant's files go by their paths, so it shares none.
fn own_path(chain: &ChainConfig, at: usize) -> String {
    let SetConfig { name, file, .. } = &chain.sets[at];
    let uses = |path: &str| chain.files().filter(|it| it.path() == path).count();
    let kept = file.as_ref().map(|it| it.path().to_owned()).filter(|path| uses(path) == 1);
    let numbered = (2..u32::MAX).map(|number| format!("{name}-{number}.txt"));
    let mut new = core::iter::once(format!("{name}.txt")).chain(numbered);
    kept.or_else(|| new.find(|path| uses(path) == 0)).expect("a chain names few files")
}

impl SetEdit {
    /// Returns a document with the change.
    ///
    /// # Errors
    /// If the document lacks the set, or an element is wrong.
    pub fn apply_to(&self, document: &str) -> Result<String, String> {
        Editor::edit(document, |it| it.change_set(self)).map_err(|it| it.detail().to_owned())
    }
}

impl Editor {
    pub(crate) fn change_set(&mut self, edit: &SetEdit) -> Result<(), Problem> {
        let SetEdit { name, change, present } = edit;
        self.chain.supply_files(present.as_slice());
        let at = self.chain.sets.iter().position(|it| it.is_named(name));
        let at = at.ok_or_else(|| not_found("set"))?;
        let old = &self.chain.sets[at];
        let mut new = old.clone();
        new.file = change.file.clone().or(new.file);
        let changed = new.remove(&change.remove).and_then(|()| new.add(&change.add));
        changed.map_err(|why| Problem::new(ProblemKind::Refused, why))?;
        let table = table_at(&mut self.text["chain"]["set"], at)?;
        if let Some(file) = &change.file {
            set(table, "file", file.to_string().into());
        }
        update(table, "elements", &old.elements, &new.elements);
        update(table, "except", &old.except, &new.except);
        Ok(())
    }
}

/// Repeats in `earlier` what has changed from `old` to `new`, if that is only what sets contain.
pub(in crate::settings) fn with_changes_of_sets(
    earlier: &str,
    old: &str,
    new: &str,
) -> Option<String> {
    if without_contents_of_sets(old)? != without_contents_of_sets(new)? {
        return None;
    }
    let [mut old, mut new] =
        [ClusterDocument::parse(old).ok()?.chain, ClusterDocument::parse(new).ok()?.chain];
    let [before, after] = [&mut old.sets, &mut new.sets].map(core::mem::take);
    if old != new || !before.iter().map(|it| &it.name).eq(after.iter().map(|it| &it.name)) {
        return None;
    }
    let repeat = |editor: &mut Editor| {
        for (old, new) in before.iter().zip(&after) {
            let mut sets = editor.chain.sets.iter().enumerate();
            let Some((at, own)) = sets.find(|(_, it)| it.is_named(&new.name)) else { continue };
            let table = table_at(&mut editor.text["chain"]["set"], at)?;
            match &new.file {
                _ if new.file == old.file => {}
                Some(file) => set(table, "file", file.to_string().into()),
                None => drop(table.remove("file")),
            }
            let elements = merged(&own.elements, &old.elements, &new.elements);
            update(table, "elements", &own.elements, &elements);
            update(table, "except", &own.except, &merged(&own.except, &old.except, &new.except));
        }
        Ok(())
    };
    Editor::edit(earlier, repeat).ok()
}

/// Returns the rest of a document, with its comments and without its spaces.
fn without_contents_of_sets(document: &str) -> Option<String> {
    let strip = |editor: &mut Editor| {
        for at in 0..editor.chain.sets.len() {
            let table = table_at(&mut editor.text["chain"]["set"], at)?;
            for key in ["elements", "except", "file"] {
                table.remove(key);
            }
        }
        Ok(())
    };
    let rest = Editor::edit(&ClusterDocument::clean(document), strip).ok()?;
    Some(rest.split_whitespace().collect())
}

/// Returns a list with the entries that came from `old` to `new`, and without those that went.
fn merged(list: &[String], old: &[String], new: &[String]) -> Vec<String> {
    let [own, before, after] = [list, old, new].map(BTreeSet::from_iter);
    let kept = list.iter().filter(|text| after.contains(text) || !before.contains(text));
    let came = new.iter().filter(|text| !before.contains(text));
    // A removal splits an entry. If the list lacks that entry, it does not get the rest of it.
    let is_split = |text: &&String| !own.contains(text) && !after.contains(text);
    let split = Vec::from_iter(old.iter().filter(is_split).cloned());
    kept.chain(came.filter(|text| !covers(&split, text))).cloned().collect()
}

/// Whether some entries have all elements of another one.
fn covers(entries: &[String], other: &str) -> bool {
    let mut set = SetConfig::default();
    set.elements = entries.to_vec();
    set.add(&[other.to_owned()]).is_ok() && set.elements == entries
}

/// Removes the entries that a list has lost, and appends its new ones.
fn update(table: &mut dyn TableLike, key: &str, old: &[String], new: &[String]) {
    if old != new && !table.contains_key(key) {
        table.insert(key, toml_edit::value(Array::new()));
    }
    let Some(list) = table.get_mut(key).and_then(Item::as_array_mut) else { return };
    let [before, after] = [old, new].map(BTreeSet::from_iter);
    let mut added = Vec::from_iter(new.iter().filter(|text| !before.contains(text)));
    for (at, _) in old.iter().enumerate().rev().filter(|(_, text)| !after.contains(text)) {
        // The first part of a split entry takes its place, and so its comments.
        let has_comment = [at, at + 1].iter().any(|at| super::gap(list, *at).contains('#'));
        let find_part = || added.iter().position(|text| covers(&old[at..=at], text));
        match has_comment.then(find_part).flatten() {
            Some(part) => drop(list.replace(at, added.remove(part))),
            None => remove(list, at),
        }
    }
    let mut added = added.into_iter();
    let Some(first) = added.next() else { return };
    insert(list, list.len(), first.into());
    // `insert` examines the whole list, so the others copy the layout of the first one.
    let gap = super::gap(list, list.len() - 1);
    let gap = gap.rfind('\n').map_or(" ", |line_end| &gap[line_end..]);
    added.for_each(|text| list.push_formatted(toml_edit::Value::from(text).decorated(gap, "")));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_comments_of_a_prefix_stay_while_a_part_of_it_does() {
        let document = "[chain]\nfunctions = ['firewall']\n[[chain.set]]\nname = 'a'\n\
                        elements = [\n  # above\n  '192.0.2.0/30', # behind\n]\n";
        let without = |element: &str| {
            let change = SetChange { remove: vec![element.to_owned()], ..SetChange::default() };
            SetEdit { name: "a".to_owned(), change, present: None }.apply_to(document).unwrap()
        };
        let rest = "[\n  # above\n  \"192.0.2.0\", # behind\n  \"192.0.2.2/31\",\n]\n";
        assert!(without("192.0.2.1").ends_with(rest), "{}", without("192.0.2.1"));
        assert!(!without("192.0.2.0/30").contains('#'));
    }
}
