//! Values as the templates show them. A template passes its arguments by reference.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::format;

/// The points of a line, 110 by 22, with the oldest minute at the left.
pub(super) fn polyline(minutes: &[u64]) -> String {
    let highest = minutes.iter().max().copied().unwrap_or_default().max(1);
    let point = |(index, minute): (usize, &u64)| {
        let x = 110.0 * index as f64 / (minutes.len().max(2) - 1) as f64;
        let y = 20.0 - 18.0 * *minute as f64 / highest as f64;
        format!("{x:.1},{y:.1}")
    };
    Vec::from_iter(minutes.iter().enumerate().map(point)).join(" ")
}

/// `3,410`
pub(super) fn number(count: &Option<impl ToString>) -> String {
    let Some(count) = count else {
        return "–".into();
    };
    let digits = count.to_string();
    let groups = digits.as_bytes().rchunks(3).rev();
    Vec::from_iter(groups.map(String::from_utf8_lossy)).join(",")
}

pub(super) fn size(bytes: &Option<i64>) -> String {
    bytes.map_or("–".into(), format::bytes)
}

/// Encodes a part of a URL. HTML is escaped by the templates.
pub(super) fn url_encode(text: &impl ToString) -> String {
    utf8_percent_encode(&text.to_string(), NON_ALPHANUMERIC).to_string()
}

/// A value without the quotes and brackets of JSON.
pub(super) fn unquoted(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) if !items.is_empty() => {
            Vec::from_iter(items.iter().map(unquoted)).join(", ")
        }
        Value::Array(_) | Value::Null => "–".into(),
        other => other.to_string(),
    }
}
