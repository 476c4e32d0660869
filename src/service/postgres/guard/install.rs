//! The statements that install the guard of an inbox. `init`, `adopt` and the repair share them.

use super::Guard;
use crate::service::{
    inbox::{Day, GuardState, MARKER},
    inspect::{Function, Inbox, KEEP_KEY},
    postgres::{Sql, ddl::grants, key_sql, sql, sql_file},
};

/// Creates a temporary default for `inbox_day`, used until the guard is installed. It is a function
/// from the start, because an ORM would cache a constant default and keep sending it.
pub(crate) fn create_day_function(inbox: &Inbox, day: Day) -> Sql {
    sql!(
        "create or replace function {function}() returns date language sql stable return {day};
grant execute on function {function}() to public",
        function = inbox.object_names().day_function(),
        day,
    )
}

/// Creates the guard's functions and sequence, with only `day` open. The inbox need not exist yet.
pub(crate) fn create(inbox: &Inbox, day: Day) -> Vec<Sql> {
    Guard::new(inbox, GuardState::new(fastrand::i64(0..), day)).create()
}

pub(crate) fn triggers(inbox: &Inbox) -> Sql {
    let names = inbox.object_names();
    sql!(
        sql_file!("guard/triggers"),
        inbox = inbox.name(),
        guard = names.guard(),
        keep_key = names.keep_key(),
        key = inbox.key.names(),
        old_key = key_sql::fields(&inbox.key, "old"),
        new_key = key_sql::fields(&inbox.key, "new"),
    )
}

impl Guard {
    pub(crate) fn create(&mut self) -> Vec<Sql> {
        let [guard, day, keep_key, ..] = self.names.functions();
        let mut statements = [self.create_sequence(), self.save()].concat();
        statements.extend([
            sql!(KEEP_KEY, function = keep_key),
            grants::revoke_all_on_function(&guard, ""),
            grants::revoke_all_on_function(&keep_key, ""),
            sql!("grant execute on function {day}() to public", day),
        ]);
        let revoked = self.parent.functions().filter(|one| !one.owner_may_execute);
        for Function { name, owner, .. } in revoked {
            statements.push(sql!(
                "grant execute on function {name}() to {owner}",
                name,
                owner
            ));
        }
        statements
    }

    fn create_sequence(&self) -> Vec<Sql> {
        let sequence = self.names.sequence();
        let comment = format!("{MARKER}: the latest day with messages");
        let create = vec![
            sql!("create sequence if not exists {sequence}", sequence),
            sql!(
                "comment on sequence {sequence} is {comment}",
                sequence,
                comment
            ),
        ];
        [create, grants::restrict(&self.parent, vec![&sequence])].concat()
    }
}
