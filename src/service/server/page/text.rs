//! Formats values for the HTML templates. Arguments are references because askama passes them so.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::service::format;

/// Returns the SVG points of a 110 by 22 chart of messages per minute, oldest at the left.
pub(super) fn polyline(minutes: &[u64]) -> String {
    let highest = minutes.iter().max().copied().unwrap_or_default().max(1);
    let point = |(index, minute): (usize, &u64)| {
        let x = 110.0 * index as f64 / (minutes.len().max(2) - 1) as f64;
        let y = 20.0 - 18.0 * *minute as f64 / highest as f64;
        format!("{x:.1},{y:.1}")
    };
    Vec::from_iter(minutes.iter().enumerate().map(point)).join(" ")
}

/// Formats a count with thousands separators, such as `3,410`, or as a dash if it is unknown.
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

/// Percent-encodes a value for use in a URL. The templates do the HTML escaping themselves.
pub(super) fn url_encode(text: &impl ToString) -> String {
    utf8_percent_encode(&text.to_string(), NON_ALPHANUMERIC).to_string()
}

/// Formats a JSON value for display, without the quotes of strings or the brackets of arrays.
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
