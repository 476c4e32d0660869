package com.example.billing;

import java.util.Map;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.core.KafkaOperations;
import org.springframework.kafka.listener.DeadLetterPublishingRecoverer;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.util.backoff.FixedBackOff;

/** An idempotent Kafka consumer. The first lines of pom.xml say how to run it. */
@SpringBootApplication
public class BillingApplication {

    private static final Logger log = LoggerFactory.getLogger(BillingApplication.class);

    public static void main(String[] args) {
        SpringApplication.run(BillingApplication.class, args);
    }

    /**
     * Sends a malformed record to the dead-letter topic, and retries after any other error without
     * a limit. Spring's default handler skips a record after ten attempts, which loses it. With a
     * UUIDv7 inbox, an id that it rejects would be retried for ever.
     */
    @Bean
    DefaultErrorHandler errorHandler(KafkaOperations<?, ?> kafka) {
        var handler = new DefaultErrorHandler(
                new DeadLetterPublishingRecoverer(kafka),
                new FixedBackOff(1_000, FixedBackOff.UNLIMITED_ATTEMPTS));
        handler.setClassifications(Map.of(MalformedRecordException.class, false), true);
        handler.setRetryListeners((record, error, attempt) ->
                log.warn("Attempt {} failed at offset {}", attempt, record.offset(), error));
        return handler;
    }
}
