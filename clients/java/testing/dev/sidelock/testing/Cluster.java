package dev.sidelock.testing;

import dev.sidelock.Client;
import dev.sidelock.LockException;
import dev.sidelock.Request;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.UUID;

/** A node of the binary in SIDELOCK_BIN, for the tests of all modules that kill sidecars or set policies. */
public final class Cluster implements AutoCloseable {
    private final String grpc = freeAddress(), http = freeAddress();
    private final List<Process> processes = new ArrayList<>();
    private final Path folder;

    public Cluster(Path folder) throws IOException {
        this.folder = folder;
        start("core", "--node-id", "1", "--data-dir", folder.resolve("node").toString(), "--peers", "1=" + grpc,
            "--grpc", grpc, "--http", http);
    }

    public record Sidecar(String url, Process process) {
        public Client client() { return new Client(url); }

        /** Kills this sidecar, and returns when the cluster has ended its session and so its ordinary claims. */
        public void killAndExpire(Sidecar other) throws InterruptedException {
            var witness = Request.of("witness/" + UUID.randomUUID());
            client().lock(witness);
            process.destroyForcibly().waitFor();
            other.client().lock(witness.waitForever()).release();
        }
    }

    /** Starts a sidecar, and returns when it grants locks. */
    public Sidecar sidecar() throws IOException, InterruptedException { return sidecarAt(freeAddress()); }

    /** Kills a sidecar, and starts it again with its address and its state. */
    public Sidecar restart(Sidecar sidecar) throws IOException, InterruptedException {
        sidecar.process().destroyForcibly().waitFor();
        return sidecarAt(URI.create(sidecar.url()).getAuthority());
    }

    private Sidecar sidecarAt(String address) throws IOException, InterruptedException {
        var identity = address.replace(':', '-');
        var sidecar = new Sidecar("http://" + address, start("sidecar", "--core", grpc, "--http", address, "--identity", identity,
            "--state-dir", folder.resolve(identity).toString()));
        while (true) {
            try {
                sidecar.client().lock(Request.of("ready/" + UUID.randomUUID())).release();
                return sidecar;
            } catch (LockException error) {
                if (!processes.get(0).isAlive() || !sidecar.process().isAlive()) throw error;
                Thread.sleep(50);
            }
        }
    }

    /** Returns when this sidecar knows the policy. */
    public void setPolicy(String prefix, String json, Sidecar at) throws IOException, InterruptedException {
        var path = "/v1/policies/" + encode(prefix);
        require(send("PUT", "http://" + http + path, json));
        while (send("GET", at.url() + path, "").statusCode() != 200) Thread.sleep(20);
    }

    /** Does what {@code sidelock locks break} does, at the sidecar in SIDELOCK_URL. */
    public static void breakLock(String name, boolean isForced) throws IOException, InterruptedException {
        var body = "{\"reason\": \"test\", \"force\": " + isForced + "}";
        require(send("POST", sharedUrl() + "/v1/locks/" + encode(name) + "/break", body));
    }

    public static String sharedUrl() { return System.getenv().getOrDefault("SIDELOCK_URL", "http://127.0.0.1:5625"); }

    public static void awaitQueue(Client client, String name, long length) throws InterruptedException {
        while (client.read(name).queueLength() != length) Thread.sleep(10);
    }

    private static String encode(String name) { return URLEncoder.encode(name, StandardCharsets.UTF_8).replace("+", "%20"); }

    private static HttpResponse<String> send(String method, String url, String body) throws IOException, InterruptedException {
        var request = HttpRequest.newBuilder(URI.create(url)).header("Content-Type", "application/json").timeout(Duration.ofMinutes(1))
            .version(HttpClient.Version.HTTP_1_1).method(method, HttpRequest.BodyPublishers.ofString(body)).build();
        return HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofString());
    }

    private static void require(HttpResponse<String> answer) {
        if (answer.statusCode() >= 300) throw new AssertionError(answer.body());
    }

    private Process start(String... arguments) throws IOException {
        var command = new ArrayList<>(List.of(Objects.requireNonNull(System.getenv("SIDELOCK_BIN"), "set SIDELOCK_BIN")));
        command.addAll(List.of(arguments));
        var builder = new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.DISCARD);
        builder.environment().keySet().removeIf(name -> name.startsWith("SIDELOCK_"));
        builder.environment().put("SIDELOCK_THROWAWAY_CLUSTER", "1");
        var process = builder.start();
        processes.add(process);
        return process;
    }

    private static String freeAddress() throws IOException {
        try (var socket = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            return "127.0.0.1:" + socket.getLocalPort();
        }
    }

    @Override public void close() { processes.forEach(process -> process.destroyForcibly().onExit().join()); }
}
