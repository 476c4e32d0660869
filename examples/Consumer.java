import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.UUID;

/**
 * An idempotent consumer that uses JDBC. Each command-line argument is a message id, and simulates
 * one delivery from a broker:
 *
 * <pre>java -cp postgresql.jar Consumer.java 0199a0c5-53c4-7d2c-9f3e-6f2f6c1b8a10</pre>
 */
public class Consumer {
    static final String CLAIM =
            "insert into inbox (message_id, topic) values (?, ?) on conflict do nothing";

    interface Work {
        void run(Connection connection) throws SQLException;
    }

    /** Does the work of a message once. Acknowledge the message unless this throws. */
    static boolean process(Connection connection, UUID messageId, String topic, Work work)
            throws SQLException {
        connection.setAutoCommit(false);
        try (var claim = connection.prepareStatement(CLAIM)) {
            claim.setObject(1, messageId);
            claim.setString(2, topic);
            boolean isNew = claim.executeUpdate() == 1;
            if (isNew) {
                work.run(connection);
            }
            connection.commit();
            return isNew;
        } catch (SQLException | RuntimeException error) {
            connection.rollback();
            throw error;
        }
    }

    public static void main(String[] messageIds) throws SQLException {
        try (var connection = DriverManager.getConnection(System.getenv("JDBC_DATABASE_URL"))) {
            for (String messageId : messageIds) {
                UUID id = UUID.fromString(messageId);
                boolean isNew = process(connection, id, "orders", transaction -> {
                    // Your statements, in the same transaction.
                });
                System.out.println(isNew ? "processed" : "duplicate");
            }
        }
    }
}
