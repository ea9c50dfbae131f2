import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.Client;
import dev.sidelock.Lock;
import dev.sidelock.Request;
import dev.sidelock.TestServer;
import dev.sidelock.junit.SidelockExtension;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** An app that starts once, before its tests, and takes a lock then. */
@ExtendWith(SidelockExtension.class)
class SharedAppTest {
    private static final Request AT_START = Request.of("app").durable().ttl(Duration.ofHours(1)).waitFor(Duration.ofMinutes(2));
    private static Lock ofApp;

    @BeforeAll static void startApp() throws Exception {
        TestServer.shared();
        ofApp = new Client().lock(AT_START);
    }

    @AfterAll static void stopServer() { TestServer.shared().close(); }

    @RepeatedTest(2) void only_the_holds_and_the_outage_end_with_a_test(TestServer server) throws Exception {
        ofApp.check();
        assertTrue(server.client().verify("app", ofApp.token()));
        assertEquals("shipped", Shop.checkout("42", () -> {}, () -> {}));
        server.hold(Request.of("orders/42"));
        assertEquals("busy", Shop.checkout("42", () -> {}, () -> {}));
        server.beginOutage();
    }

    @Test void an_app_that_starts_before_the_server_gets_advice(@TempDir Path folder) throws Exception {
        var command = new ProcessBuilder(Path.of(System.getProperty("java.home"), "bin", "java").toString(),
            "-cp", System.getProperty("java.class.path"), EarlyApp.class.getName()).redirectErrorStream(true);
        command.environment().put("SIDELOCK_URL", "unix:" + folder.resolve("none"));
        var output = new String(command.start().getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertTrue(output.contains("TestServer.shared()"), output);
    }

    static final class EarlyApp {
        public static void main(String[] arguments) throws Exception {
            new SidelockExtension();
            new Client().lock(AT_START);
        }
    }
}
