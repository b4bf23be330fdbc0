//! Finds the name and the tenant of a JSON question, so that only its own decoder reads it.
//!
//! A question is an object with one key, which is its name. `of-tenant` wraps a question about
//! another tenant than `default`.

use nearstate_store::TenantId;
use serde::de::value::Error;
use serde::de::{DeserializeOwned, Error as _, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::value::RawValue;

/// A question that is not decoded yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Envelope<'a> {
    pub(crate) name: &'a str,
    pub(crate) tenant: Option<TenantId>,
    /// The question, without `of-tenant`.
    pub(crate) text: &'a str,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Wrapper<'a> {
    OfTenant {
        id: u16,
        #[serde(borrow)]
        question: &'a RawValue,
    },
}

impl<'a> Envelope<'a> {
    /// Returns `None` if the message does not begin like a question.
    pub(crate) fn open(message: &'a [u8]) -> Option<Self> {
        let text = message.starts_with(b"{").then(|| str::from_utf8(message).ok())??;
        match first_key(text)? {
            "of-tenant" => {
                let Wrapper::OfTenant { id, question } = serde_json::from_str(text).ok()?;
                let text = question.get();
                Some(Self { name: first_key(text)?, tenant: Some(TenantId(id)), text })
            }
            name => Some(Self { name, tenant: None, text }),
        }
    }
}

fn first_key(text: &str) -> Option<&str> {
    let (key, _) = text.strip_prefix('{')?.trim_start().strip_prefix('"')?.split_once('"')?;
    Some(key)
}

/// Returns the names of the questions in an enum.
pub(crate) fn names_of<Q: DeserializeOwned>() -> &'static [&'static str] {
    let mut names: &[&str] = &[];
    drop(Q::deserialize(VariantNames(&mut names)));
    names
}

/// A deserializer without input. A derived enum tells it the names of its variants.
struct VariantNames<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for VariantNames<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(""))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = variants;
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::messages::detours::DetourQuestion;
    use crate::service::messages::live::LiveQuestion;

    #[test]
    fn a_question_has_the_same_name_and_text_for_each_tenant() {
        let question = LiveQuestion::BackendCensus {};
        let wrapped = LiveQuestion::OfTenant { id: 7, question: question.clone().into() }.encode();
        for (bytes, tenant) in [(&question.encode(), None), (&wrapped, Some(TenantId(7)))] {
            let text = r#"{"backend-census":{}}"#;
            assert_eq!(
                Envelope::open(bytes),
                Some(Envelope { name: "backend-census", tenant, text })
            );
        }
        assert!((0..wrapped.len()).all(|end| Envelope::open(&wrapped[..end]).is_none()));
        assert_eq!(Envelope::open(br#"{"of-tenant":{"id":7,"question":1}}"#), None);
        assert_eq!(Envelope::open(b"{\"\xff\":{}}"), None);
    }

    #[test]
    fn an_enum_has_the_names_of_the_wire() {
        assert_eq!(names_of::<DetourQuestion>(), ["own-addresses", "detours"]);
    }
}
