package shop;

import static org.jooq.generated.Tables.PROCESSED_EVENTS;

import java.time.OffsetDateTime;
import org.jooq.DSLContext;
import org.jooq.generated.tables.records.ProcessedEventsRecord;
import org.jooq.impl.DSL;
import org.slf4j.LoggerFactory;

class Jooq {
    public static void main(String[] eventIds) {
        var log = (ch.qos.logback.classic.Logger) LoggerFactory.getLogger("org.jooq");
        log.setLevel(ch.qos.logback.classic.Level.OFF);
        try (var dsl = DSL.using(Driver.URL)) {
            Driver.run(eventIds, (id, at) -> {
                boolean isNew = new Jooq().claim(dsl, id, at);
                // This needs the primary key.
                dsl.fetchSingle(PROCESSED_EVENTS, PROCESSED_EVENTS.EVENT_ID.eq(id)).refresh();
                return isNew;
            });
        }
    }

    // RECIPE
}
