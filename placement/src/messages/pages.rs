//! Questions about the pages of a cluster ([`crate::system::pages`]), as JSON text.
//!
//! An answer has a limited size. It brings the oldest changes first, so a reader that asks again
//! and again ends with the pages of one moment.

use crate::system::pages::{Page, Pages};
use crate::system::usage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Bytes of text after which an answer ends with the present revision.
const TEXT_BYTES: usize = 256 << 10;
/// The same for the bytes that are searched for the usage of one tenant. The thread that renews
/// leases does that.
const SEARCHED_BYTES: usize = 2 << 20;

/// Asks for the pages below a prefix that have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct PageQuestion {
    /// The beginning of the keys.
    pub prefix: String,
    /// The revision up to which the reader has them.
    pub after: u64,
    /// Longest wait for such a change.
    pub wait_ms: u32,
    /// Leaves out the usage of all other tenants.
    pub tenant: Option<String>,
    /// Leaves out the usage before this time, in seconds since 1970.
    pub from_s: u64,
}

impl PageQuestion {
    /// Whether some pages have a change that the reader lacks.
    #[must_use]
    pub fn has_news(&self, pages: &Pages) -> bool {
        pages.under(&self.prefix).any(|(_, page)| page.revision > self.after)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Changed {
    key: String,
    revision: u64,
    text: String,
}

/// The answer to a [`PageQuestion`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct PageAnswer {
    /// The revision up to which the answer has all changes.
    until: u64,
    /// The revision of all pages.
    revision: u64,
    /// The rests of all keys below the prefix. Left out if no page has changed.
    keys: Option<BTreeSet<String>>,
    changed: Vec<Changed>,
}

impl PageAnswer {
    /// Answers a question.
    #[must_use]
    pub fn of(pages: &Pages, question: &PageQuestion) -> Self {
        let PageQuestion { prefix, after, tenant, from_s, .. } = question;
        let is_wanted =
            |(key, _): &(&str, &Page)| usage::is_from(&[prefix, *key].concat(), *from_s);
        let all = pages.under(prefix).filter(is_wanted);
        let mut news: Vec<_> = all.clone().filter(|(_, page)| page.revision > *after).collect();
        news.sort_by_key(|(_, page)| page.revision);
        let keys = (!news.is_empty()).then(|| all.map(|(key, _)| key.to_owned()).collect());
        let revision = pages.revision();
        let mut answer = Self { until: revision, revision, keys, changed: Vec::new() };
        let mut bytes = 0;
        let mut searched = 0;
        for (key, page) in news {
            let last = answer.changed.last().map(|last| last.revision);
            let is_full = bytes >= TEXT_BYTES || searched >= SEARCHED_BYTES;
            if let Some(last) = last.filter(|last| is_full && *last < page.revision) {
                answer.until = last;
                break;
            }
            let key = [prefix, key].concat();
            let text = match tenant {
                Some(tenant) => usage::of_tenant(&key, &page.text, tenant),
                None => (*page.text).to_owned(),
            };
            bytes += key.len() + text.len();
            searched += page.text.len();
            answer.changed.push(Changed { key, revision: page.revision, text });
        }
        answer
    }
}

/// A reader's copy of the pages below a prefix. A removal reaches it with the next change there.
#[derive(Clone, Debug)]
pub struct PageCopy {
    question: PageQuestion,
    pages: Pages,
}

impl PageCopy {
    /// Makes an empty copy.
    #[must_use]
    pub fn new(prefix: &str) -> Self {
        let question = PageQuestion { prefix: prefix.to_owned(), ..PageQuestion::default() };
        Self { question, pages: Pages::default() }
    }

    /// Makes an empty copy of the usage from a time on, of one tenant or of all.
    #[must_use]
    pub fn of_usage(tenant: Option<&str>, from_s: u64) -> Self {
        let mut copy = Self::new(usage::USAGE);
        (copy.question.tenant, copy.question.from_s) = (tenant.map(str::to_owned), from_s);
        copy
    }

    /// Returns the question for what the copy lacks.
    #[must_use]
    pub fn question(&self) -> PageQuestion {
        PageQuestion { after: self.pages.revision, ..self.question.clone() }
    }

    /// Takes the answer to [`PageCopy::question`]. Returns whether the copy is complete.
    pub fn absorb(&mut self, answer: PageAnswer) -> bool {
        let PageAnswer { until, revision, keys, changed } = answer;
        if until < self.pages.revision {
            return false;
        }
        let pages = &mut self.pages.pages;
        if let Some(keys) = keys {
            let prefix = self.question.prefix.as_str();
            pages.retain(|key, _| key.strip_prefix(prefix).is_some_and(|it| keys.contains(it)));
        }
        let page = |it: Changed| (it.key, Page { revision: it.revision, text: it.text.into() });
        pages.extend(changed.into_iter().map(page));
        self.pages.revision = until;
        until == revision
    }

    /// The pages so far.
    #[must_use]
    pub const fn pages(&self) -> &Pages {
        &self.pages
    }
}
