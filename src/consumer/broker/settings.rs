//! The settings of a consumer. `Consumer` builds them, and the parts of a run read them.

use std::time::Duration;

use sqlx::PgPool;
use tracing::Span;

use super::{
    delivery::Delivery, receiving::id_source::IdSource, retrying::retry_limits::RetryPolicy,
    source::Demand,
};
use crate::consumer::{BoxError, Inbox};

// The methods of `Consumer` document these defaults.
const MAX_DEFAULT_CONCURRENCY: usize = 10;
const DEFAULT_PAUSE_THRESHOLD: usize = 10;
const DEFAULT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

type FindKey = dyn Fn(&Delivery) -> Option<String> + Send + Sync;
type FindValue = dyn Fn(&Delivery) -> Result<Option<Vec<u8>>, BoxError> + Send + Sync;
pub(crate) type SpanHook = dyn Fn(&Span, &Delivery) + Send + Sync;

/// How often the handler is called in one transaction.
#[derive(Clone, Copy)]
pub(crate) enum HandlerKind {
    PerMessage,
    PerBatch,
}

/// The settings of a consumer. The method of `Consumer` that sets one describes it.
pub(crate) struct Settings {
    pub(crate) name: String,
    /// The column that stores the name. The check at the start finds the default one.
    pub(crate) name_column: Option<String>,
    /// Whether the inbox's key has the name. The check at the start finds that out.
    pub(crate) is_name_in_key: bool,
    pub(crate) is_only_consumer: bool,
    pub(crate) inbox: Inbox,
    pub(crate) pool: PgPool,
    pub(crate) id_source: IdSource,
    pub(crate) find_key: Option<Box<FindKey>>,
    pub(crate) columns: Vec<(String, Box<FindValue>)>,
    pub(crate) span_hook: Option<Box<SpanHook>>,
    pub(crate) concurrency: usize,
    pub(crate) demand: Demand,
    pub(crate) handler_kind: HandlerKind,
    pub(crate) batch_size: usize,
    pub(crate) batch_wait: Duration,
    pub(crate) retry: RetryPolicy,
    pub(crate) pause_threshold: Option<usize>,
    pub(crate) shutdown_timeout: Duration,
}

impl Settings {
    pub(crate) fn new(name: String, inbox: Inbox, pool: PgPool, id_source: IdSource) -> Self {
        let connections = pool.options().get_max_connections() as usize;
        Self {
            name,
            name_column: None,
            is_name_in_key: false,
            is_only_consumer: false,
            inbox,
            pool,
            id_source,
            find_key: None,
            columns: Vec::new(),
            span_hook: None,
            // Half of the pool leaves a second connection for each handler.
            concurrency: (connections / 2).clamp(1, MAX_DEFAULT_CONCURRENCY),
            demand: Demand::default(),
            handler_kind: HandlerKind::PerMessage,
            batch_size: 1,
            batch_wait: Duration::ZERO,
            retry: RetryPolicy::default(),
            pause_threshold: Some(DEFAULT_PAUSE_THRESHOLD),
            shutdown_timeout: DEFAULT_SHUTDOWN_TIMEOUT,
        }
    }
}
