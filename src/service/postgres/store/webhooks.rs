//! `inboxd.webhooks`: the health status that was last posted to each webhook.

use crate::service::postgres::{Sql, sql};

pub(super) fn select_status_sql(id: i32) -> Sql {
    sql!("select verdict from inboxd.webhooks where id = {id}", id)
}

pub(crate) fn save_sql(id: i32, status: &str) -> Sql {
    sql!(
        "insert into inboxd.webhooks (id, verdict) values ({id}, {status})
         on conflict (id) do update set verdict = excluded.verdict",
        id,
        status
    )
}
