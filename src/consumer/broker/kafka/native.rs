//! The facts that librdkafka has, but rust-rdkafka does not expose: leader epochs and topic ids.
//! This is the only module of the crate with unsafe code.

#![expect(unsafe_code, reason = "rust-rdkafka has no wrappers for these calls")]

use std::{
    collections::{BTreeSet, HashMap},
    ffi::CString,
    ptr,
    time::Duration,
};

use rdkafka::{
    ClientContext, TopicPartitionList, bindings as c,
    client::Client,
    error::{IsError, KafkaError, KafkaResult},
    message::BorrowedMessage,
};
use uuid::Uuid;

/// The epoch of the leader that wrote this record, if the broker keeps epochs.
pub(super) fn epoch_of(message: &BorrowedMessage<'_>) -> Option<i32> {
    // SAFETY: the pointer is valid for as long as the message is borrowed.
    let epoch = unsafe { c::rd_kafka_message_leader_epoch(message.ptr()) };
    (epoch >= 0).then_some(epoch)
}

/// The epoch of each element of a list, in their order.
pub(super) fn epochs(list: &TopicPartitionList) -> impl Iterator<Item = Option<i32>> {
    (0..list.count()).map(|index| {
        // SAFETY: the index is within the list, which cannot shrink while it is borrowed.
        let epoch =
            unsafe { c::rd_kafka_topic_partition_get_leader_epoch((*list.ptr()).elems.add(index)) };
        (epoch >= 0).then_some(epoch)
    })
}

/// Sets the epoch of a list's last element.
pub(super) fn set_last_epoch(list: &mut TopicPartitionList, epoch: i32) {
    if let Some(index) = list.count().checked_sub(1) {
        // SAFETY: the index is within the list, and nothing else borrows the list.
        unsafe {
            c::rd_kafka_topic_partition_set_leader_epoch((*list.ptr()).elems.add(index), epoch);
        }
    }
}

/// Asks one broker for the ids of topics. The result lacks each topic that the broker has not
/// described, and an id is nil if the broker has no ids.
pub(super) fn topic_ids(
    client: &Client<impl ClientContext>,
    broker: i32,
    topics: &BTreeSet<String>,
    timeout: Duration,
) -> KafkaResult<HashMap<String, Uuid>> {
    // Neither conversion fails: `topics.rs` has checked the names, and the timeout is a constant.
    let names: Vec<CString> = topics.iter().flat_map(|it| CString::new(&**it)).collect();
    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    let mut names: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    let client = client.native_ptr();

    // SAFETY: the client and the names outlive this block, and librdkafka copies the names and the
    // options. Each object is destroyed once, after its last use.
    let event = unsafe {
        let collection =
            c::rd_kafka_TopicCollection_of_topic_names(names.as_mut_ptr(), names.len());
        let kind = c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
        let options = c::rd_kafka_AdminOptions_new(client, kind);
        c::rd_kafka_AdminOptions_set_request_timeout(options, timeout_ms, ptr::null_mut(), 0);
        c::rd_kafka_AdminOptions_set_broker(options, broker, ptr::null_mut(), 0);
        let queue = c::rd_kafka_queue_new(client);
        c::rd_kafka_DescribeTopics(client, collection, options, queue);
        // The request always ends with an event, at the latest after its timeout.
        let event = c::rd_kafka_queue_poll(queue, -1);
        c::rd_kafka_queue_destroy(queue);
        c::rd_kafka_AdminOptions_destroy(options);
        c::rd_kafka_TopicCollection_destroy(collection);
        event
    };

    let mut ids = HashMap::new();
    // SAFETY: a wait without a limit returns an event. It owns its result, and is destroyed last.
    // The result has `count` descriptions, in the order of the request.
    let error = unsafe {
        let error = c::rd_kafka_event_error(event);
        let result = c::rd_kafka_event_DescribeTopics_result(event);
        if !error.is_error() && !result.is_null() {
            let mut count = 0;
            let descriptions = c::rd_kafka_DescribeTopics_result_topics(result, &mut count);
            for (index, topic) in topics.iter().enumerate().take(count) {
                let found = *descriptions.add(index);
                if !found.is_null() && c::rd_kafka_TopicDescription_error(found).is_null() {
                    let id = c::rd_kafka_TopicDescription_topic_id(found);
                    let high = c::rd_kafka_Uuid_most_significant_bits(id).cast_unsigned();
                    let low = c::rd_kafka_Uuid_least_significant_bits(id).cast_unsigned();
                    ids.insert(topic.clone(), Uuid::from_u64_pair(high, low));
                }
            }
        }
        c::rd_kafka_event_destroy(event);
        error
    };
    if error.is_error() {
        return Err(KafkaError::AdminOp(error.into()));
    }
    Ok(ids)
}
