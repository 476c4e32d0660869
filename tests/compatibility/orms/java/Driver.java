package shop;

import java.sql.SQLException;
import java.time.OffsetDateTime;
import java.util.function.BiPredicate;

/** Claims each argument with a recipe. See ../../orms.rs. */
class Driver {
    static final String URL = System.getenv("JDBC_DATABASE_URL");

    /** Prints the outcome of each claim. The function runs it in a transaction. */
    static void run(String[] eventIds, BiPredicate<String, OffsetDateTime> process) {
        for (String eventId : eventIds) {
            try {
                var processedAt = eventId.equals("pending") ? null : OffsetDateTime.now();
                System.out.println(process.test(eventId, processedAt) ? "processed" : "duplicate");
            } catch (RuntimeException error) {
                System.out.println(sqlState(error));
            }
        }
    }

    private static String sqlState(Throwable error) {
        if (error instanceof SQLException sqlError) {
            return sqlError.getSQLState();
        }
        return error.getCause() == null ? error.toString() : sqlState(error.getCause());
    }
}
