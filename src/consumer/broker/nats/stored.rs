//! Reads a consumer's messages directly from the stream. They arrive as JSON, so one that the
//! client cannot parse does not break the connection.

use std::{ops::Range, time::Duration};

use async_nats::jetstream::{
    Context, ErrorCode, consumer::Info, message::StreamMessage, response::Response,
    stream::RawMessage,
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{SourceError, permanent};

/// The search continues after the next lost connection if it takes longer than this.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Stored {
    pub(super) context: Context,
    pub(super) stream: String,
    pub(super) filters: Vec<String>,
}

#[derive(Serialize)]
struct Request<'a> {
    seq: u64,
    next_by_subj: &'a str,
}

#[derive(Deserialize)]
struct Answer {
    message: RawMessage,
}

impl Stored {
    /// Returns the first message with a sequence number in the range.
    pub(super) async fn first_in(
        &self,
        mut range: Range<u64>,
    ) -> Result<Option<StreamMessage>, SourceError> {
        let (stream, seq, mut first) = (&self.stream, range.start, None);
        for next_by_subj in &self.filters {
            if range.is_empty() {
                break;
            }
            let (subject, request) = (
                format!("STREAM.MSG.GET.{stream}"),
                Request { seq, next_by_subj },
            );
            match self.context.request(subject, &request).await? {
                Response::Ok(Answer { message }) if message.sequence < range.end => {
                    range.end = message.sequence;
                    first = Some(message);
                }
                Response::Err { error } if error.error_code() != ErrorCode::NO_MESSAGE_FOUND => {
                    return Err(error.into());
                }
                _ => {}
            }
        }
        match first.map(StreamMessage::try_from).transpose() {
            // The server's JSON has this character in place of bytes that are not UTF-8.
            Ok(first)
                if first
                    .iter()
                    .all(|first| !first.subject.contains('\u{FFFD}')) =>
            {
                Ok(first)
            }
            _ => Err(permanent(format!(
                "message {0} of the stream {stream:?} cannot be parsed, as when a header is not \
                 UTF-8; remove it with `nats stream rmm {stream} {0}`",
                range.end
            ))),
        }
    }

    /// Fails if an unacknowledged message after `searched` cannot be parsed. Other errors are
    /// ignored, because the user may lack the permission to read the stream.
    pub(super) async fn search_unparsable(
        &self,
        consumer: &Info,
        searched: &mut u64,
    ) -> Result<(), SourceError> {
        *searched = consumer.ack_floor.stream_sequence.max(*searched);
        let end = consumer.delivered.stream_sequence + 1;
        let search = async {
            while consumer.num_ack_pending > 0
                && let Some(message) = self.first_in(*searched + 1..end).await?
            {
                *searched = message.sequence;
            }
            Ok(())
        };
        match timeout(SEARCH_TIMEOUT, search).await {
            Ok(Err(error @ SourceError::Permanent(_))) => Err(error),
            _ => Ok(()),
        }
    }
}
