import static java.nio.file.StandardOpenOption.APPEND;
import static java.nio.file.StandardOpenOption.CREATE;

import dev.sidelock.Client;
import dev.sidelock.LockException;
import dev.sidelock.Request;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;

class Report {
    public static void main(String[] arguments) throws Exception {
        var claim = Request.of("cron/report").minHold(Duration.ofSeconds(30));
        try (var held = new Client().lock(claim)) {
            held.check(); // throws if the lock may be lost
            Files.writeString(Path.of("report.txt"), "report, token " + held.token() + "\n", CREATE, APPEND);
            System.out.println("ran");
        } catch (LockException error) {
            if (!error.code.equals("lock-held")) throw error;
            System.out.println("skipped");
        }
    }
}
