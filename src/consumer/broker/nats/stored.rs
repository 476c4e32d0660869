//! Reads a consumer's messages directly from the stream. They arrive as JSON, so one that the
//! client cannot parse does not break the connection.

use std::{ops::Range, time::Duration};

use async_nats::jetstream::{
    Context, ErrorCode, consumer::Info, message::StreamMessage, response::Response,
    stream::RawMessage,
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::headers;
use crate::consumer::broker::source::SourceError;

/// The time limit of a search for unparsable messages. The next connection continues the search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The messages of a stream that match a consumer's filters.
pub(super) struct StoredMessages {
    pub(super) context: Context,
    pub(super) stream: String,
    pub(super) filters: Vec<String>,
}

/// The request of JetStream's `STREAM.MSG.GET`.
#[derive(Serialize)]
struct GetMessageRequest<'a> {
    seq: u64,
    next_by_subj: &'a str,
}

#[derive(Deserialize)]
struct GetMessageResponse {
    message: RawMessage,
}

impl StoredMessages {
    /// Returns the first message that has a sequence number in the range and matches a filter.
    /// Fails permanently if that message cannot be parsed.
    pub(super) async fn first_in(
        &self,
        mut range: Range<u64>,
    ) -> Result<Option<StreamMessage>, SourceError> {
        let mut first = None;
        // A request takes only one filter. Each match shortens the range for the other filters.
        for filter in &self.filters {
            if range.is_empty() {
                break;
            }
            if let Some(message) = self.first_from(range.start, filter).await?
                && message.sequence < range.end
            {
                range.end = message.sequence;
                first = Some(message);
            }
        }
        first.map(|message| self.parse(message)).transpose()
    }

    /// Fails if an unacknowledged message after `checked_up_to` cannot be parsed. Other errors are
    /// ignored, because the user may lack the permission to read the stream. After a timeout, the
    /// next call continues the search.
    ///
    /// Advances `checked_up_to` to the last message that was parsed or is acknowledged.
    pub(super) async fn check_parsable(
        &self,
        consumer: &Info,
        checked_up_to: &mut u64,
    ) -> Result<(), SourceError> {
        *checked_up_to = consumer.ack_floor.stream_sequence.max(*checked_up_to);
        if consumer.num_ack_pending == 0 {
            return Ok(());
        }

        let end = consumer.delivered.stream_sequence + 1;
        let search = async {
            while let Some(message) = self.first_in(*checked_up_to + 1..end).await? {
                *checked_up_to = message.sequence;
            }
            Ok(())
        };

        match timeout(SEARCH_TIMEOUT, search).await {
            Ok(Err(error @ SourceError::Permanent(_))) => Err(error),
            Ok(Ok(()) | Err(SourceError::Transient(_))) | Err(_) => Ok(()),
        }
    }

    /// Returns the first message that matches the filter, from this sequence number on.
    async fn first_from(
        &self,
        sequence: u64,
        filter: &str,
    ) -> Result<Option<RawMessage>, SourceError> {
        let subject = format!("STREAM.MSG.GET.{}", self.stream);
        let request = GetMessageRequest {
            seq: sequence,
            next_by_subj: filter,
        };
        match self.context.request(subject, &request).await? {
            Response::Ok(GetMessageResponse { message }) => Ok(Some(message)),
            Response::Err { error } if error.error_code() == ErrorCode::NO_MESSAGE_FOUND => {
                Ok(None)
            }
            Response::Err { error } => Err(error.into()),
        }
    }

    /// Converts a stored message. The error is permanent, and names the command that removes it.
    fn parse(&self, raw: RawMessage) -> Result<StreamMessage, SourceError> {
        let sequence = raw.sequence;
        if let Some(message) = parse_like_a_delivery(raw) {
            return Ok(message);
        }

        let stream = &self.stream;
        Err(SourceError::permanent(format!(
            "the NATS client cannot parse message {sequence} of the stream {stream:?}, for example \
             because a header is not valid UTF-8, or its subject has a no-break space; remove the \
             message with `nats stream rmm {stream} {sequence}`"
        )))
    }
}

/// Returns the message as the client would deliver it, or `None` if it would drop its connection.
fn parse_like_a_delivery(raw: RawMessage) -> Option<StreamMessage> {
    // The server's JSON has the replacement character in place of bytes that are not UTF-8.
    if raw.subject.contains(char::REPLACEMENT_CHARACTER) {
        return None;
    }
    let Some(encoded) = &raw.headers else {
        return raw.try_into().ok();
    };
    // If a message has headers, the client takes any Unicode space for the end of the subject.
    if raw.subject.split_whitespace().count() != 1 {
        return None;
    }
    let headers = headers::decode_stored(encoded).ok()?;
    let message = raw.try_into().ok()?;
    Some(StreamMessage { headers, ..message })
}
