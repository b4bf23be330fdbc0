//! Reads the query, the path and the body of a request. Each failure is a [`Problem`].
//!
//! Status 400 says that a request does not fit the OpenAPI document. Status 422 says that it fits,
//! but a text in it is not what it should be, such as an address.

use crate::limits::{Limit, NESTING_MAX};
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use axum::body::Bytes;
use axum::extract::{self, FromRequest, FromRequestParts, Request};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use core::fmt::Display;
use core::str::FromStr;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Items of a list in one response.
const PAGE_MAX: usize = 1000;
/// The same, unless the client gives a number.
const PAGE_DEFAULT: usize = 100;
/// Bytes of a body that is read without its type. That takes many times the memory of its text.
const UNTYPED_BYTES_MAX: usize = 256 << 10;

fn malformed(detail: impl Display) -> Problem {
    Problem::new(ProblemKind::Malformed, detail)
}

/// Parses the text of a parameter or a key.
pub(super) fn parse<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<T, Problem> {
    let invalid = |error| Problem::new(ProblemKind::Refused, format_args!("`{name}`: {error}"));
    text.parse().map_err(invalid)
}

/// Does [`parse`] for a text that may be missing.
pub(super) fn parse_optional<T: FromStr<Err: Display>>(
    name: &str,
    text: Option<&str>,
) -> Result<Option<T>, Problem> {
    text.map(|text| parse(name, text)).transpose()
}

/// Checks the parameter `limit`.
pub(super) fn page_size(limit: Option<usize>) -> Result<usize, Problem> {
    let size = Some(limit.unwrap_or(PAGE_DEFAULT)).filter(|size| (1..=PAGE_MAX).contains(size));
    size.ok_or_else(|| malformed(format_args!("`limit`: give a number from 1 to {PAGE_MAX}")))
}

/// The parameters in the query.
pub(super) struct Query<T>(pub(super) T);

impl<T: DeserializeOwned> FromRequestParts<Api> for Query<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Self, Problem> {
        let query = extract::Query::try_from_uri(&parts.uri);
        query.map(|query| Self(query.0)).map_err(|error| malformed(error.body_text()))
    }
}

/// The parameters in the path.
pub(super) struct Path<T>(pub(super) T);

impl<T: DeserializeOwned + Send> FromRequestParts<Api> for Path<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Problem> {
        let path = extract::Path::from_request_parts(parts, api).await;
        path.map(|path| Self(path.0)).map_err(|error| malformed(error.body_text()))
    }
}

/// A body with a JSON object.
pub(super) struct Object<T>(pub(super) T);

impl<T: DeserializeOwned> FromRequest<Api> for Object<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, api: &Api) -> Result<Self, Problem> {
        let media_type = request.headers().get(CONTENT_TYPE).and_then(|it| it.to_str().ok());
        let media_type = media_type.and_then(|it| it.split(';').next()).unwrap_or_default();
        if !media_type.trim().eq_ignore_ascii_case("application/json") {
            let detail = "send JSON, with the header `Content-Type: application/json`";
            return Err(Problem::new(ProblemKind::MediaType, detail));
        }
        let body = Bytes::from_request(request, api).await.map_err(malformed)?;
        if nesting(&body) > NESTING_MAX {
            api.limits().reached(Limit::Nesting);
            return Err(malformed(format_args!("nest at most {NESTING_MAX} arrays and objects")));
        }
        // Serde would also take an array for a struct.
        if !body.trim_ascii_start().starts_with(b"{") {
            return Err(malformed("send a JSON object"));
        }
        let object =
            serde_json::from_slice(&body).or_else(|error| with_integers(&body).ok_or(error));
        object.map(Self).map_err(malformed)
    }
}

/// Reads a text in which integers look like `2.0`. JSON Schema allows that, and serde does not.
fn with_integers<T: DeserializeOwned>(text: &[u8]) -> Option<T> {
    fn convert(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(convert),
            Value::Object(members) => members.values_mut().for_each(convert),
            Value::Number(number) if number.is_f64() => {
                let whole = number.as_f64().filter(|it| (*it as u64) as f64 == *it);
                *number = whole.map_or(number.clone(), |whole| (whole as u64).into());
            }
            _ => {}
        }
    }
    let text = Some(text).filter(|text| text.len() <= UNTYPED_BYTES_MAX)?;
    let mut value = serde_json::from_slice(text).ok()?;
    convert(&mut value);
    serde_json::from_value(value).ok()
}

/// Returns how deeply the arrays and objects of a JSON text are nested.
fn nesting(text: &[u8]) -> usize {
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut is_string = false;
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_string = !is_string,
            b'\\' if is_string => drop(bytes.next()),
            b'[' | b'{' if !is_string => depth += 1,
            b']' | b'}' if !is_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_numbers_become_integers() {
        assert_eq!(with_integers(b"[2.0, 1e2, -0.0, 7]"), Some(vec![2_u16, 100, 0, 7]));
        for text in ["2.5", "-1.0", "65536.0", "1e30"] {
            assert_eq!(with_integers::<u16>(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn brackets_in_strings_are_no_nesting() {
        for (text, depth) in
            [("1", 0), (r#"{"a":[[]],"b":[]}"#, 3), (r#"{"[\"[":"\\"}"#, 1), ("]][[", 2)]
        {
            assert_eq!(nesting(text.as_bytes()), depth, "{text}");
        }
    }
}
