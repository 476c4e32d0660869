package com.example.billing;

import java.time.Instant;
import org.springframework.data.jpa.repository.Modifying;
import org.springframework.data.jpa.repository.Query;
import org.springframework.data.repository.Repository;

/** The inbox. It has no {@code save()}, which would update a stored event without any error. */
interface ProcessedEvents extends Repository<ProcessedEvent, String> {

    /** Records an event, and returns whether it is new. */
    default boolean claim(String eventId, Instant processedAt) {
        return insert(eventId, processedAt) == 1;
    }

    @Modifying
    @Query("""
            insert into ProcessedEvent (eventId, processedAt) values (:eventId, :processedAt)
            on conflict do nothing""")
    int insert(String eventId, Instant processedAt);
}
