package shop;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import java.time.Instant;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.data.jpa.repository.Modifying;
import org.springframework.data.jpa.repository.Query;
import org.springframework.data.repository.Repository;
import org.springframework.transaction.support.TransactionTemplate;

@SpringBootApplication
class Jpa {
    public static void main(String[] eventIds) {
        var application = new SpringApplicationBuilder(Jpa.class).properties(
                "spring.datasource.url=" + Driver.URL,
                "spring.jpa.hibernate.ddl-auto=validate",
                "spring.main.banner-mode=off",
                "logging.level.root=error");
        try (var context = application.run()) {
            var events = context.getBean(ProcessedEvents.class);
            var transactions = context.getBean(TransactionTemplate.class);
            Driver.run(eventIds, (id, at) -> transactions.execute(
                    status -> events.claim(id, at == null ? null : at.toInstant())));
        }
    }
}

// RECIPE
