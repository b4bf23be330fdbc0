//! The elements of a set that expire.
//!
//! A hash spreads them over pages, so that a change writes little. A page has a line for each, such
//! as `192.0.2.1 #1798761600`, with the earliest end first. Sets read the end as a comment.

use super::{FeedId, PAGE_BYTES_MAX, hash};
use crate::frame::Mark;
use crate::nf::rules::{Element, Kind, SetBuilder, elements_of};
use nearstate_placement::system::pages::{PageChange, Pages};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The pages of one set: of `default`, and of a further tenant.
const PAGES: u64 = 32;
const TENANT_PAGES: u64 = 2;

/// The end of each element, in seconds since 1970.
type Ends<'a> = BTreeMap<&'a str, u64>;

fn lines(text: &str) -> impl Iterator<Item = (&str, u64)> {
    let split = text.lines().filter_map(|line| line.split_once(" #"));
    split.filter_map(|(element, end)| Some((element, end.parse().ok()?)))
}

/// Returns all elements with their ends, the earliest first.
pub fn elements<'a>(id: &'a FeedId, pages: &'a Pages) -> Vec<(&'a str, u64)> {
    let mut all = Vec::from_iter(pages.under(&id.prefix).flat_map(|(_, page)| lines(&page.text)));
    all.sort_by_key(|&(element, end_s)| (end_s, element));
    all
}

pub fn count(id: &FeedId, pages: &Pages) -> usize {
    pages.under(&id.prefix).map(|(_, it)| it.text.bytes().filter(|it| *it == b'\n').count()).sum()
}

/// Returns the earliest end.
pub fn next_end_s(id: &FeedId, pages: &Pages) -> Option<u64> {
    pages.under(&id.prefix).filter_map(|(_, page)| Some(lines(&page.text).next()?.1)).min()
}

/// Returns the elements in their usual spelling. Those of one page stand together.
pub fn parse(texts: &[String]) -> Result<Vec<String>, String> {
    let all = texts.iter().flat_map(|text| text.lines()).flat_map(elements_of);
    let spelled = all.map(|element| match element? {
        port if port.kind() == Kind::Ports => Err(format!("'{port}' is no address or prefix")),
        element => Ok(element.to_string()),
    });
    let mut all: Vec<_> = spelled.collect::<Result<_, _>>()?;
    all.sort_by_cached_key(|element| hash(element) % PAGES);
    Ok(all)
}

/// A change of timed elements. Each also removes those that have expired.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TimedChange {
    /// A prefix also removes the elements in it, and an address leaves the rest of its prefix.
    pub remove: Vec<String>,
    pub add: Vec<String>,
    /// The time that the added elements have from now on.
    pub timeout_s: u32,
}

impl TimedChange {
    /// Returns the changes of the pages that differ. A small set takes one, and so has no gap.
    pub fn changes(
        &self,
        id: &FeedId,
        pages: &Pages,
        now_ms: u64,
    ) -> Result<Vec<PageChange>, String> {
        let count = if id.tenant == Mark::CLUSTER { PAGES } else { TENANT_PAGES };
        let mut cut = SetBuilder::of_addresses();
        parse(&self.remove)?.iter().try_for_each(|element| cut.include(element))?;
        let cut = cut.finish();
        let added = parse(&self.add)?;
        let end_s = now_ms.div_ceil(1000) + u64::from(self.timeout_s);
        let mut changes = Vec::new();
        let mut growth = 0;
        let mut room = 0;
        for number in 0..count {
            let page = number.to_string();
            let old = pages.get(&id.key(&page)).map_or("", |it| &it.text);
            let lives = |(_, end_s): &(&str, u64)| *end_s > now_ms / 1000;
            let own = Vec::from_iter(added.iter().filter(|it| hash(it) % count == number));
            if own.is_empty() && self.remove.is_empty() && lines(old).take(1).all(|it| lives(&it)) {
                continue;
            }
            let mut ends: Ends<'_> = lines(old).filter(lives).collect();
            let mut rests = Vec::new();
            ends.retain(|text, end_s| {
                let hit = text.parse().ok().filter(|it: &Element| cut.overlaps(*it));
                rests.extend(
                    hit.iter().flat_map(|it| cut.rest_of(*it)).map(|it| (it.to_string(), *end_s)),
                );
                hit.is_none()
            });
            for (rest, end_s) in &rests {
                let known = ends.entry(rest).or_default();
                *known = *end_s.max(known);
            }
            ends.extend(own.into_iter().map(|element| (element.as_str(), end_s)));
            let new = text_of(ends)?;
            growth += new.len() as isize - old.len() as isize;
            if new != old {
                let begun: Option<PageChange> = changes.pop_if(|_| new.len() <= room);
                room = if begun.is_some() { room } else { PAGE_BYTES_MAX } - new.len();
                let key = id.key(&page);
                changes.push(
                    begun.unwrap_or_default().expect(&key, pages.revision_of(&key)).put(key, new),
                );
            }
        }
        id.check_growth(pages, growth.try_into().unwrap_or(0)).map(|()| changes)
    }
}

fn text_of(ends: Ends<'_>) -> Result<String, String> {
    let mut all = Vec::from_iter(ends);
    all.sort_by_key(|(_, end_s)| *end_s);
    let text: String = all.iter().map(|(element, end_s)| format!("{element} #{end_s}\n")).collect();
    if text.len() > PAGE_BYTES_MAX {
        return Err("the set has no room for more timed elements: use wider prefixes".to_owned());
    }
    Ok(text)
}
