package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.net.httpserver.HttpServer;
import java.io.File;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.URI;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** A service that has OpenTelemetry's agent but not its API, as when an operator injects the agent. */
@Timeout(value = 300, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class AgentTest {
    /** Prints its port, and runs until its input ends. Each request takes the lock, and keeps it. */
    static final class Service {
        public static void main(String[] arguments) throws IOException {
            var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
            server.createContext("/", exchange -> {
                new Client().lockAsync(Request.of(arguments[0])).join();
                exchange.sendResponseHeaders(200, -1);
                exchange.close();
            });
            server.start();
            System.out.println(server.getAddress().getPort());
            System.in.read();
            System.exit(0);
        }
    }

    private static Path location(Class<?> type) throws Exception {
        return Path.of(type.getProtectionDomain().getCodeSource().getLocation().toURI());
    }

    private static Process startService(String lock) throws Exception {
        var command = new ProcessBuilder(Path.of(System.getProperty("java.home"), "bin", "java").toString(), "-XX:TieredStopAtLevel=1",
            "-javaagent:" + location(Class.forName("io.opentelemetry.javaagent.OpenTelemetryAgent")),
            "-Dotel.traces.exporter=none", "-Dotel.metrics.exporter=none", "-Dotel.logs.exporter=none",
            "-Dotel.java.enabled.resource.providers=none", // some of them ask a cloud's metadata service
            "-cp", location(Client.class) + File.pathSeparator + location(Service.class), Service.class.getName(), lock);
        command.environment().keySet().removeIf(name -> name.startsWith("OTEL_"));
        return command.redirectError(ProcessBuilder.Redirect.INHERIT).start();
    }

    @Test void a_claim_joins_the_trace_of_the_request() throws Exception {
        String traceId = Sidecar.newId(), lock = "agent/" + Sidecar.newId();
        var service = startService(lock);
        try {
            var request = URI.create("http://127.0.0.1:" + service.inputReader().readLine()).toURL().openConnection(Proxy.NO_PROXY);
            request.setRequestProperty("traceparent", "00-" + traceId + "-0123456789abcdef-01");
            request.getInputStream().close();
            assertEquals(traceId, assertThrows(LockException.class, () -> new Client().lock(Request.of(lock))).holder.traceId());
        } finally {
            service.destroyForcibly();
        }
    }
}
