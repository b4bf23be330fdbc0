//! Reads the download of a set, and stores it in parts.
//!
//! **Invariant:** Readers see the old list or the new one, because the head names the parts only
//! when all exist. Test: `a_download_takes_effect_as_a_whole`.

use super::{FeedId, HEAD, JsonPath, PAGE_BYTES_MAX, PART, bytes_under};
use crate::config::files::FileContent;
use crate::nf::rules::SetBuilder;
use core::fmt::Write as _;
use nearstate_placement::system::pages::{PageChange, Pages};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::sync::Arc;

/// The page that names the parts in force.
#[derive(Debug, Serialize, Deserialize)]
struct Head {
    digest: String,
    parts: usize,
    changed_s: u64,
}

impl Head {
    fn pages(&self) -> impl Iterator<Item = String> {
        (0..self.parts).map(|at| format!("{PART}{}-{at}", self.digest))
    }
}

pub(super) fn parts(id: &FeedId, pages: &Pages) -> Vec<Arc<str>> {
    let Some(head) = id.head::<Head>(pages) else { return Vec::new() };
    head.pages().map_while(|page| Some(pages.get(&id.key(&page))?.text.clone())).collect()
}

/// Returns when the list has last changed, in seconds since 1970.
pub fn changed_s(id: &FeedId, pages: &Pages) -> Option<u64> {
    id.head::<Head>(pages).map(|head| head.changed_s)
}

/// A valid list. Comments and order leave no trace in it, so they change no chain.
#[derive(Debug)]
pub struct Download {
    digest: String,
    parts: Vec<String>,
}

impl Download {
    /// Reads a body as text, or by paths as one or more values of JSON.
    pub fn read(body: &[u8], paths: &[JsonPath]) -> Result<Self, String> {
        // Comments may have any encoding.
        let text = String::from_utf8_lossy(body);
        let text = text.trim_start_matches('\u{feff}');
        let mut set = SetBuilder::of_addresses();
        match text.trim_start().chars().next() {
            _ if body.contains(&0) => {
                return Err(
                    "the answer is compressed or binary: use the URL of plain text".to_owned()
                );
            }
            Some('<') => return Err("the answer is a web page, and no list".to_owned()),
            _ if !paths.is_empty() => include_json(&mut set, text, paths)?,
            Some('{' | '[') => return Err("the answer is JSON: set `json_path`".to_owned()),
            _ => (1..).zip(text.lines()).try_for_each(|(number, line): (usize, _)| {
                let added = line.split('\r').try_for_each(|part| set.include(part));
                added.map_err(|why| format!("line {number}: {why}"))
            })?,
        }
        let mut all = String::new();
        set.finish().elements().for_each(|it| writeln!(all, "{it}").expect("a string has room"));
        if all.is_empty() {
            let cause = if paths.is_empty() { "the answer has" } else { "`json_path` selects" };
            return Err(format!("{cause} no element"));
        }
        let mut parts = Vec::new();
        let mut rest = &all[..];
        while let Some(end) = rest[..rest.len().min(PAGE_BYTES_MAX)].rfind('\n') {
            parts.push(rest[..=end].to_owned());
            rest = &rest[end + 1..];
        }
        Ok(Self { digest: FileContent::new(&all).digest().to_string()[..16].to_owned(), parts })
    }

    /// Returns the next change that stores the list, or `None` once it is in force.
    pub fn next_change(
        &self,
        id: &FeedId,
        pages: &Pages,
        now_s: u64,
    ) -> Result<Option<PageChange>, String> {
        let old = id.head::<Head>(pages).map(|head| head.digest);
        if old.as_ref() == Some(&self.digest) {
            return Ok(None);
        }
        let bytes: usize = self.parts.iter().map(String::len).sum();
        id.check_growth(pages, bytes.saturating_sub(bytes_under(pages, &id.prefix)))?;
        let head = Head { digest: self.digest.clone(), parts: self.parts.len(), changed_s: now_s };
        let missing = head.pages().zip(&self.parts).find(|it| pages.get(&id.key(&it.0)).is_none());
        let kept = old.filter(|_| missing.is_some());
        let mut change = match missing {
            Some((page, text)) => id.writing(pages, &page, text.clone()),
            None => id.writing(pages, HEAD, serde_json::to_string(&head).expect("plain values")),
        };
        // Another node may have begun to store another list.
        for (page, stored) in pages.under(&id.prefix) {
            change = change.expect(id.key(page), stored.revision);
            let is_used = kept.iter().chain([&self.digest]).any(|digest| page.contains(digest));
            if page.starts_with(PART) && !is_used {
                change = change.delete(id.key(page));
            }
        }
        Ok(Some(change.expect(id.key(HEAD), pages.revision_of(&id.key(HEAD)))))
    }
}

fn include_json(set: &mut SetBuilder, text: &str, paths: &[JsonPath]) -> Result<(), String> {
    let mut include = |value: &RawValue| match serde_json::from_str::<Option<String>>(value.get()) {
        Ok(text) => text.iter().flat_map(|it| it.lines()).try_for_each(|line| set.include(line)),
        Err(_) => Err("`json_path` selects a value that is no text".to_owned()),
    };
    let mut selects = vec![false; paths.len()];
    for root in serde_json::Deserializer::from_str(text).into_iter::<&RawValue>() {
        let root = root.map_err(|error| format!("the answer is no JSON: {error}"))?;
        let mut fault = None;
        for (path, selects) in paths.iter().zip(&mut selects) {
            path.select(root, &mut |value| {
                *selects = true;
                fault = fault.take().or_else(|| include(value).err());
            });
        }
        fault.map_or(Ok(()), Err)?;
    }
    // The publisher may have renamed a field, and the rest alone would be a wrong list.
    let idle = selects.iter().position(|it| !it).filter(|_| paths.len() > 1);
    idle.map_or(Ok(()), |at| Err(format!("path {} of `json_path` selects no element", at + 1)))
}
