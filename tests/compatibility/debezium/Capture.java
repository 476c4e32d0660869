// Runs Debezium's connector without Kafka, with the settings of connector.properties. Appends one
// line of JSON for each event to the file `events`.

import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.FileOutputStream;
import java.io.FileReader;
import java.io.PrintStream;
import java.util.Properties;

public class Capture {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader("connector.properties"));
        var events = new PrintStream(new FileOutputStream("events", true));
        DebeziumEngine.create(Json.class)
            .using(settings)
            .notifying(event -> events.print(String.format(
                "{\"topic\": \"%s\", \"key\": %s, \"value\": %s}\n",
                event.destination(), event.key(), event.value())))
            .build()
            .run();
        System.exit(1);
    }
}
