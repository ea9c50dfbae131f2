import static java.nio.file.StandardOpenOption.APPEND;
import static java.nio.file.StandardOpenOption.CREATE;

import dev.sidelock.Client;
import dev.sidelock.Lock;
import dev.sidelock.LockException;
import dev.sidelock.Request;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;

class Hourly {
    public static void main(String[] arguments) throws Exception {
        Lock hour;
        try {
            hour = new Client().lock(Request.of("hourly/report").durable().ttl(Duration.ofHours(1)));
        } catch (LockException error) {
            if (!error.code.equals("lock-held")) throw error;
            System.out.println("skipped");
            return;
        }
        try {
            Files.writeString(Path.of("report.txt"), "report\n", CREATE, APPEND);
        } catch (IOException error) {
            hour.release(); // another machine can try now
            throw error;
        }
        System.out.println("ran");
    }
}
