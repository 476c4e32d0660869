//! `inboxd.leases`: the explicit settings of each replica. `inbox/replica.rs` has the rules.

use crate::{
    inbox::{Lease, Policy, Replica, Settings},
    inspect::Inbox,
    postgres::{DbError, Role, Session, Sql, Store, advisory_locks::REPLICA_LOCKS, sql},
};

impl Store<'_> {
    /// The leases that are in force.
    pub(crate) async fn leases(&mut self) -> Result<Vec<Lease>, DbError> {
        let query = sql!(
            "select inbox, replica, settings, is_stored, {is_connected} as is_connected
             from inboxd.leases where until > now() or {is_connected}",
            is_connected = is_connected(),
        );
        let mut leases: Vec<Lease> = self.read(query).await?;
        leases.retain(|lease| {
            Policy::default()
                .with(&lease.settings)
                .out_of_range()
                .is_empty()
        });
        Ok(leases)
    }
}

/// Keeps the leases of a replica in force while this session lasts, whatever the clock does.
pub(crate) async fn keep_alive(session: &mut Session, replica: &Replica) -> Result<(), DbError> {
    let lock = sql!(
        "select pg_try_advisory_lock_shared({REPLICA_LOCKS}, uuid_hash({id}))",
        REPLICA_LOCKS,
        id = replica.id
    );
    session
        .fetch_value::<bool>(&Role::Login, lock)
        .await
        .map(drop)
}

/// `None` if the replica has no settings for the inbox.
pub(crate) fn renew(replica: &Replica, inbox: &Inbox) -> Option<Sql> {
    let settings =
        Some(replica.settings(inbox.name())).filter(|set| *set != Settings::default())?;
    Some(sql!(
        "insert into inboxd.leases as old (inbox, replica, settings, is_stored, until)
         values ({inbox}, {replica}, {settings}, {is_stored}, now() + {ms} * interval '1 ms')
         on conflict (inbox, replica) do update
         set is_stored = old.is_stored or excluded.is_stored, until = excluded.until",
        inbox = inbox.stored.id,
        replica = replica.id,
        settings = Sql::json(&settings),
        is_stored = inbox.is_policy_stored(),
        ms = replica.lease_time(&inbox.policy().with(&settings)),
    ))
}

pub(crate) fn delete_ended() -> Sql {
    sql!(
        "delete from inboxd.leases where until <= now() and not {is_connected}",
        is_connected = is_connected()
    )
}

fn is_connected() -> Sql {
    sql!(
        "uuid_hash(replica)::oid in (
           select objid from pg_locks where locktype = 'advisory' and classid = {REPLICA_LOCKS}
         )",
        REPLICA_LOCKS
    )
}
