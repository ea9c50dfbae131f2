package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Cluster;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.util.Base64;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.Stream;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** The client behind a TLS tunnel, whose certificate names only 127.0.0.1. */
@Timeout(120)
class HttpsTest {
    private static final String PASSWORD = "for-this-test";
    @TempDir static Path folder;
    private static Path caFile;
    private static SSLContext server;

    private final String name = "https/" + UUID.randomUUID();
    private final Request request = Request.of(name).waitForever();
    private final List<String> sent = new CopyOnWriteArrayList<>();
    private Relay tunnel;

    @BeforeAll static void makeCertificate() throws Exception {
        var file = folder.resolve("keys.p12").toFile();
        assertEquals(0, new ProcessBuilder(Path.of(System.getProperty("java.home"), "bin", "keytool").toString(), "-genkeypair",
            "-keyalg", "EC", "-alias", "proxy", "-dname", "CN=proxy", "-ext", "SAN=ip:127.0.0.1", "-keystore", file.toString(),
            "-storepass", PASSWORD).start().waitFor());
        var store = KeyStore.getInstance(file, PASSWORD.toCharArray());
        var keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        keys.init(store, PASSWORD.toCharArray());
        server = SSLContext.getInstance("TLS");
        server.init(keys.getKeyManagers(), null, null);
        caFile = Files.writeString(folder.resolve("ca.pem"), "\uFEFF# a comment\r\n-----BEGIN CERTIFICATE-----\r\n"
            + Base64.getMimeEncoder().encodeToString(store.getCertificate("proxy").getEncoded()) + "\r\n-----END CERTIFICATE-----\r\n");
    }

    @BeforeEach void startTunnel() throws Exception {
        tunnel = new Relay(server.getServerSocketFactory(), text -> {
            sent.add(text);
            return text;
        }, answer -> answer);
    }

    @AfterEach void stopTunnel() throws Exception { tunnel.close(); }

    /** With a thread for each, these waiters would leave no worker for the release. */
    @Test void waiters_need_no_threads() throws Exception {
        var client = tunnel.client().caFile(caFile);
        var held = client.lock(request);
        var waiters = Stream.generate(() -> client.withLockAsync(request, CompletableFuture::completedFuture)).limit(20).toList();
        Cluster.awaitQueue(client, name, waiters.size());
        held.releaseAsync().get();
        for (var waiter : waiters) assertTrue(waiter.get().token() > held.token());
    }

    @Test void a_cut_stream_frees_no_lock() throws Exception {
        try (var lock = tunnel.client().caFile(caFile).lock(request)) {
            sent.clear();
            tunnel.cut();
            while (sent.stream().noneMatch(text -> text.contains("/events"))) Thread.sleep(10);
            for (long first = lock.deadline(); lock.deadline() == first; Thread.sleep(20)) lock.check();
            assertTrue(new Client().verify(name, lock.token()));
        }
    }

    @Test void a_wrong_certificate_or_ca_file_ends_a_wait_and_an_observer() throws Exception {
        assertRefused("TLS handshake", tunnel.client());
        assertRefused("matching localhost", new Client(tunnel.url().replace("127.0.0.1", "localhost")).caFile(caFile));
        assertRefused("missing.pem", tunnel.client().caFile(folder.resolve("missing.pem")));
        assertRefused("no PEM certificate", tunnel.client().caFile(Files.writeString(folder.resolve("text.pem"), "text")));
        assertEquals(List.of(), sent);
    }

    private void assertRefused(String cause, Client client) {
        for (var call : List.<Executable>of(() -> client.lock(request), () -> client.election(name).observe(leader -> {}))) {
            var error = assertThrows(LockException.class, call);
            assertEquals("sidecar-unreachable", error.code);
            assertTrue(!error.retryable && error.detail.contains(cause), error.detail);
        }
    }

    @Test void the_api_token_is_trimmed_and_checked_and_a_file_takes_precedence() throws Exception {
        var client = tunnel.client().caFile(caFile);
        client.apiToken(" secret\n").read(name);
        new Client(tunnel.url(), Files.writeString(folder.resolve("token"), "of-file")).caFile(caFile).apiToken("other").read(name);
        assertEquals(List.of("Authorization: Bearer secret", "Authorization: Bearer of-file"),
            sent.stream().flatMap(String::lines).filter(line -> line.startsWith("Authorization")).distinct().toList());
        var error = assertThrows(LockException.class, () -> client.apiToken("secret\r\nVia: x").lock(request));
        assertEquals("unauthorized", error.code);
        assertFalse(error.getMessage().contains("secret"));
    }
}
