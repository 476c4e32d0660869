//! Turns a panic into an error, so that the user's code fails only the message that it was given.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use futures_util::FutureExt;

use crate::consumer::BoxError;

/// Calls a function, and returns its panic as an error.
pub(crate) fn catch<T>(function: impl FnOnce() -> T) -> Result<T, BoxError> {
    catch_unwind(AssertUnwindSafe(function)).map_err(into_error)
}

/// Awaits a future, and returns its panic as an error.
pub(crate) async fn catch_async<T>(future: impl Future<Output = T>) -> Result<T, BoxError> {
    AssertUnwindSafe(future)
        .catch_unwind()
        .await
        .map_err(into_error)
}

fn into_error(panic: Box<dyn Any + Send>) -> BoxError {
    let text = if let Some(text) = panic.downcast_ref::<&str>() {
        text
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.as_str()
    } else {
        // `panic_any` can pass a value of any type, which has no text.
        ""
    };
    format!("panic: {text}").into()
}
