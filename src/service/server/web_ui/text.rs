//! Formats values for the HTML templates. Arguments are references because askama passes them so.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::value::RawValue;

use crate::service::format;

/// Stands for a figure that is unknown, or a setting that is not set.
pub(super) const DASH: &str = "–";

/// The area for the line of a chart, within the `viewBox` of 110 by 22 in `parts.html`.
const CHART_WIDTH: f64 = 110.0;
const CHART_HEIGHT: f64 = 18.0;
const CHART_BASELINE: f64 = 20.0;

/// Returns the SVG points of a chart of messages per minute, the oldest at the left.
pub(super) fn polyline(per_minute: &[u64]) -> String {
    // Both are divisors, so neither may be 0.
    let highest = per_minute.iter().max().copied().unwrap_or_default().max(1);
    let segments = per_minute.len().saturating_sub(1).max(1);

    let mut points = Vec::new();
    for (index, &messages) in per_minute.iter().enumerate() {
        let x = CHART_WIDTH * index as f64 / segments as f64;
        let y = CHART_BASELINE - CHART_HEIGHT * messages as f64 / highest as f64;
        points.push(format!("{x:.1},{y:.1}"));
    }
    points.join(" ")
}

/// Formats a count with thousands separators, such as `3,410`, or as a dash if it is unknown.
pub(super) fn number(count: &Option<impl ToString>) -> String {
    let Some(count) = count else {
        return DASH.into();
    };

    let digits = count.to_string();
    let groups: Vec<_> = digits
        .as_bytes()
        .rchunks(3)
        .rev()
        .map(String::from_utf8_lossy)
        .collect();
    groups.join(",")
}

/// Formats a number of bytes with its unit, or as a dash if it is unknown.
pub(super) fn size(bytes: &Option<i64>) -> String {
    match bytes {
        Some(bytes) => format::bytes(*bytes),
        None => DASH.into(),
    }
}

/// Percent-encodes a value for use in a URL. The templates do the HTML escaping themselves.
pub(super) fn url_encode(text: &impl ToString) -> String {
    utf8_percent_encode(&text.to_string(), NON_ALPHANUMERIC).to_string()
}

/// Formats a JSON value for display, without the quotes of a string.
pub(super) fn unquoted(value: &RawValue) -> String {
    match serde_json::from_str(value.get()) {
        Ok(Some(text)) => text,
        Ok(None) => DASH.into(),
        Err(_) => value.to_string(),
    }
}
