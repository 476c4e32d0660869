package shop;

import java.time.OffsetDateTime;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

class Jdbc {
    public static void main(String[] eventIds) {
        var jdbc = JdbcClient.create(new DriverManagerDataSource(Driver.URL));
        Driver.run(eventIds, (id, at) -> new Jdbc().claim(jdbc, id, at));
    }

    // RECIPE
}
