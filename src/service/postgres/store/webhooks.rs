//! `inboxd.webhooks`: the health verdict that was last posted to each webhook.

use crate::service::{
    error::Result,
    postgres::{Sql, Store, sql},
};

impl Store<'_> {
    pub(crate) async fn posted_verdict(&mut self, id: i32) -> Result<Option<String>> {
        let query = sql!("select verdict from inboxd.webhooks where id = {id}", id);
        self.session.fetch_value(&self.role, query).await
    }
}

pub(crate) fn save(id: i32, verdict: &str) -> Sql {
    sql!(
        "insert into inboxd.webhooks (id, verdict) values ({id}, {verdict})
         on conflict (id) do update set verdict = excluded.verdict",
        id,
        verdict
    )
}
