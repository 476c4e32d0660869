//! The settings of a consumer. `Consumer` builds them, and the parts of a run read them.

use std::time::Duration;

use sqlx::PgPool;
use tracing::Span;

use super::{delivery::Delivery, id_source::IdSource, retry_limits::RetryPolicy, source::Demand};
use crate::consumer::{BoxError, Inbox};

// The methods of `Consumer` document these defaults.
const MAX_DEFAULT_CONCURRENCY: usize = 10;
const DEFAULT_PAUSE_THRESHOLD: usize = 10;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const DEFAULT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

type FindKey = dyn Fn(&Delivery) -> Option<String> + Send + Sync;
type FindValue = dyn Fn(&Delivery) -> Result<Option<Vec<u8>>, BoxError> + Send + Sync;
pub(super) type SpanHook = dyn Fn(&Span, &Delivery) + Send + Sync;

/// The settings of a consumer. The method of `Consumer` that sets one describes it.
pub(super) struct Settings {
    pub(super) name: String,
    /// The column that stores the name. The check at the start finds the default one.
    pub(super) name_column: Option<String>,
    /// Whether the inbox's key has the name. The check at the start finds that out.
    pub(super) is_name_in_key: bool,
    pub(super) inbox: Inbox,
    pub(super) pool: PgPool,
    pub(super) id_source: IdSource,
    pub(super) find_key: Option<Box<FindKey>>,
    pub(super) columns: Vec<(String, Box<FindValue>)>,
    pub(super) span_hook: Option<Box<SpanHook>>,
    pub(super) concurrency: usize,
    pub(super) demand: Demand,
    pub(super) batch_size: usize,
    pub(super) batch_wait: Duration,
    pub(super) retry: RetryPolicy,
    pub(super) pause_threshold: Option<usize>,
    pub(super) timeout: Duration,
    pub(super) shutdown_timeout: Duration,
}

impl Settings {
    pub(super) fn new(name: String, inbox: Inbox, pool: PgPool, id_source: IdSource) -> Self {
        let connections = pool.options().get_max_connections() as usize;
        Self {
            name,
            name_column: None,
            is_name_in_key: false,
            inbox,
            pool,
            id_source,
            find_key: None,
            columns: Vec::new(),
            span_hook: None,
            // Half of the pool leaves a second connection for each handler.
            concurrency: (connections / 2).clamp(1, MAX_DEFAULT_CONCURRENCY),
            demand: Demand::default(),
            batch_size: 1,
            batch_wait: Duration::ZERO,
            retry: RetryPolicy::default(),
            pause_threshold: Some(DEFAULT_PAUSE_THRESHOLD),
            timeout: DEFAULT_TIMEOUT,
            shutdown_timeout: DEFAULT_SHUTDOWN_TIMEOUT,
        }
    }
}
