package com.example.billing;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import java.time.Instant;

/** A row of the inbox. The column inbox_day, which an adoption adds, must stay unmapped. */
@Entity
@Table(name = "processed_events")
class ProcessedEvent {

    @Id
    private String eventId;

    private Instant processedAt;

    protected ProcessedEvent() {}
}
