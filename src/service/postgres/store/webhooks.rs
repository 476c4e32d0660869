//! `inboxd.webhooks`: the health status that was last posted to each webhook.

use crate::service::postgres::{Sql, sql};

pub(super) fn select_status_sql(id: i32) -> Sql {
    sql!("select verdict from inboxd.webhooks where id = {id}", id)
}

/// Stores a status. With `only_over`, any other status that is already stored stays.
pub(crate) fn save_sql(id: i32, status: &str, only_over: Option<&str>) -> Sql {
    sql!(
        "insert into inboxd.webhooks as old (id, verdict) values ({id}, {status})
         on conflict (id) do update set verdict = excluded.verdict
         where (old.verdict = {only_over}) is not false",
        id,
        status,
        only_over
    )
}
