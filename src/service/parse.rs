//! Deserializers for an operator's input, whose errors do not describe it in Rust's terms.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{Error, SeqAccess, Visitor, value::SeqAccessDeserializer},
};

const EXPECTED_LIST: &str = "a list in square brackets";

pub(crate) fn days<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<T, D::Error> {
    T::deserialize(input).map_err(|_| {
        Error::custom("expected a number of days, such as 7, written as a whole number")
    })
}

pub(crate) fn id<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<T, D::Error> {
    T::deserialize(input).map_err(|_| Error::custom("expected an id, which is a whole number"))
}

pub(crate) fn names<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Vec<String>>, D::Error> {
    Option::deserialize(input).map_err(|_| {
        Error::custom(format!(
            "expected {EXPECTED_LIST}, with each name in quotes"
        ))
    })
}

/// Unlike [`names`], this keeps the error of an invalid item.
pub(crate) fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<Vec<T>, D::Error> {
    input.deserialize_seq(List(PhantomData))
}

struct List<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED_LIST)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Vec<T>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(items))
    }
}
