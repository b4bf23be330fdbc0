//! Refuses changes that a page of another site makes a browser send.
//!
//! `SameSite` alone is not enough: it treats other ports and sibling hosts as the same site.

use crate::problem::{Problem, ProblemKind};
use axum::http::HeaderMap;
use axum::http::header::{HOST, ORIGIN};

/// Checks the origin of a request that may change something. Programs name none, and pass.
pub(crate) fn check(headers: &HeaderMap) -> Result<(), Problem> {
    // The browser's own verdict also holds behind a proxy that changes `Host`.
    let is_own = match (headers.get("sec-fetch-site"), headers.get(ORIGIN)) {
        (Some(site), _) => site == "same-origin" || site == "none",
        (None, Some(origin)) => {
            let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
            authority.zip(headers.get(HOST)).is_some_and(|((_, authority), host)| host == authority)
        }
        (None, None) => true,
    };
    if is_own {
        return Ok(());
    }
    let detail = "a page of another origin has sent this request, so nothing has changed: use \
                  the pages of this server";
    Err(Problem::new(ProblemKind::OtherOrigin, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_programs_and_own_pages_pass() {
        for (header, passes) in [
            ("accept: */*", true),
            ("origin: https://n1:8443", true),
            ("origin: https://n1:8444", false),
            ("origin: https://n1:8443.example.com", false),
            ("origin: null", false),
            ("sec-fetch-site: same-origin", true),
            ("sec-fetch-site: same-site", false),
            ("sec-fetch-site: cross-site", false),
        ] {
            let (name, value) = header.split_once(": ").unwrap();
            let mut headers = HeaderMap::new();
            headers.insert(HOST, "n1:8443".parse().unwrap());
            headers.insert(name, value.parse().unwrap());
            assert_eq!(check(&headers).is_ok(), passes, "{header}");
        }
    }
}
