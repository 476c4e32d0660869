//! Each message is processed once over many days, also if inboxd is away or a person interferes.

mod absence;
mod attachments;
mod by_hand;
mod differential;
mod forty_days;
mod model;
mod uuid_keys;
