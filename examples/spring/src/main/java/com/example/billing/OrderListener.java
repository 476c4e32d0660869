package com.example.billing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Instant;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.header.Header;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Transactional;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.json.JsonMapper;

@Component
class OrderListener {

    record Order(String customer, Long cents) {}

    private static final int MAX_TEXT_LENGTH = 200;

    private final ProcessedEvents processedEvents;
    private final Invoices invoices;
    private final JsonMapper json;

    OrderListener(ProcessedEvents processedEvents, Invoices invoices, JsonMapper json) {
        this.processedEvents = processedEvents;
        this.invoices = invoices;
        this.json = json;
    }

    /** The id and the invoice commit together. Spring commits the offset only afterwards. */
    @KafkaListener(topics = "orders")
    @Transactional
    public void bill(ConsumerRecord<byte[], byte[]> record) {
        Order order = parse(record.value());
        if (processedEvents.claim(eventId(record), Instant.now())) {
            invoices.save(new Invoice(order.customer(), order.cents()));
        }
    }

    private Order parse(byte[] value) {
        try {
            Order order = value == null ? null : json.readValue(value, Order.class);
            if (order == null || !isStorable(order.customer())) {
                throw new MalformedRecordException("The customer is missing or invalid");
            }
            if (order.cents() == null) {
                throw new MalformedRecordException("The field cents is missing");
            }
            return order;
        } catch (JacksonException error) {
            throw new MalformedRecordException(
                    "The value is not an order: " + error.getMessage(), error);
        }
    }

    private static String eventId(ConsumerRecord<?, ?> record) {
        Header header = record.headers().lastHeader("event-id");
        String id = header == null || header.value() == null
                ? null
                : new String(header.value(), UTF_8);
        // Invalid bytes all become U+FFFD, so different ids would look like duplicates.
        if (!isStorable(id) || id.contains("\uFFFD")) {
            throw new MalformedRecordException("The header event-id is missing or invalid");
        }
        return id;
    }

    /** Whether PostgreSQL accepts a text. One that it rejects would fail for ever. */
    private static boolean isStorable(String text) {
        return text != null && !text.isEmpty() && text.length() <= MAX_TEXT_LENGTH
                && !text.contains("\0");
    }
}
