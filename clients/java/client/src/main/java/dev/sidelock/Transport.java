package dev.sidelock;

import java.io.EOFException;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.UnixDomainSocketAddress;
import java.nio.file.Files;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.regex.Pattern;

/** Sends HTTP requests to one sidecar, over a pool of connections. */
final class Transport {
    /** What an {@link Answer} has in place of an HTTP status. */
    static final int NOT_SENT = -1, NO_ANSWER = 0;

    private static final String UNIX = "unix:";
    private static final Pattern HTTP = Pattern.compile("http(?<tls>s)?://(?<host>[^/:@?#\\s]+|\\[[^]/]+])(?::(?<port>\\d{1,5}))?/?");
    /** The connections in use are limited by each {@link ConnectionLimit}. */
    private static final int IDLE_MAX = 64;
    /** For the rest of a response that has begun. */
    private static final Duration REST_MAX = Duration.ofSeconds(5);

    private final Endpoint endpoint;
    private final String url, host, authority;
    private final int port;
    /** Null unless the address is https://. */
    private final Tls tls;
    private final IdleConnections idle = new IdleConnections(IDLE_MAX);
    /** No waiter can take this connection, so renewals need neither a new file nor room at the sidecar. */
    private final IdleConnections forRenewals = new IdleConnections(1);
    /** Not connected, so it never expires. Keeps a file for renewals, in case the process has none left when one is due. */
    private final AtomicReference<Connection> spare = new AtomicReference<>();
    /** Null if there is none, or its file was never read. */
    private volatile String apiToken;
    private volatile boolean hasAnswered;
    /** Changes with each {@link #closeIdle}. */
    private volatile Object generation = new Object();

    /** Has either a body or an error. */
    record Answer(int status, Map<String, Object> body, LockException error) {
        Map<String, Object> orThrow() {
            if (error != null) throw error;
            return body;
        }

        /** Whether the response is the sidecar's or a proxy's, and not just a failure of the connection. */
        boolean isResponse() { return status > NO_ANSWER; }
    }

    Transport(Endpoint endpoint) {
        this.endpoint = endpoint;
        url = endpoint.url();
        apiToken = endpoint.apiToken();
        var http = HTTP.matcher(url.startsWith(UNIX) ? "http://localhost" : url);
        if (!http.matches())
            throw LockException.invalid("the sidecar's address must be http://HOST:PORT, https://HOST[:PORT] or unix:PATH, not '" + url + "'");
        boolean hasTls = http.group("tls") != null, hasPort = http.group("port") != null;
        host = http.group("host");
        port = hasPort ? Integer.parseInt(http.group("port")) : hasTls ? 443 : 80;
        authority = hasPort ? host + ":" + port : host;
        tls = hasTls ? new Tls(host, port, endpoint.caFile()) : null;
    }

    private SocketAddress address() {
        return url.startsWith(UNIX) ? UnixDomainSocketAddress.of(url.substring(UNIX.length())) : new InetSocketAddress(host, port);
    }

    /** Whether any request has ever got a response. */
    boolean hasAnswered() { return hasAnswered; }

    /** A connection outside the pool, not yet connected. Close it in any case. */
    Connection open() {
        try {
            return new Connection(this::address, url.startsWith(UNIX), tls == null ? null : tls.newEngine());
        } catch (IOException | IllegalArgumentException error) {
            throw unreachable(error);
        }
    }

    private Connection take(IdleConnections preferred) {
        var connection = preferred.take();
        if (connection == null) connection = idle.take();
        try {
            return connection == null ? open() : connection;
        } catch (LockException noFile) {
            connection = preferred == forRenewals ? spare.getAndSet(null) : null;
            if (connection == null) throw noFile;
            return connection;
        }
    }

    /** Keeps a file for renewals until {@link #closeSpare}, if the process has one. */
    void openSpare() {
        try {
            var fresh = spare.get() == null ? open() : null;
            if (fresh != null && !spare.compareAndSet(null, fresh)) fresh.close();
        } catch (LockException noFile) { /* the next round of renewals tries again */ }
    }

    void closeSpare() {
        var unused = spare.getAndSet(null);
        if (unused != null) unused.close();
    }

    /** A connection in use is closed after its response, because it may lead to a sidecar that the address has left. */
    void closeIdle() {
        generation = new Object();
        idle.closeAll();
        forRenewals.closeAll();
    }

    /** Sends a request once. Each of the headers ends with CRLF. */
    Answer exchange(String method, String path, String headers, String body, long patienceNanos) throws InterruptedException {
        var answer = send(method, path, headers, body, patienceNanos).answer();
        if (!answer.isResponse()) Threads.throwIfInterrupted();
        return answer;
    }

    /** The first half of {@link #exchange}. Read the answer, or abort. */
    Exchange send(String method, String path, String headers, String body, long patienceNanos) {
        var head = method + " " + path + " HTTP/1.1\r\n" + commonHeaders("application/json") + headers;
        return new Exchange(path.startsWith("/v1/clients/") ? forRenewals : idle, head, body, patienceNanos);
    }

    /** A request whose answer is still to be read. */
    final class Exchange {
        private final Object beganIn = generation;
        private final IdleConnections pool;
        private final Connection connection;
        private volatile TimeLimit hangUp;
        /** Whether the time limit has stopped, because the response has begun. */
        private volatile boolean isPaused;
        private Exception sendFailure;

        private Exchange(IdleConnections pool, String head, String body, long patienceNanos) {
            this.pool = pool;
            connection = take(pool);
            hangUp = TimeLimit.after(patienceNanos, connection::close);
            try {
                connection.send(head, body);
            } catch (IOException | RuntimeException error) { // an unknown host is a RuntimeException
                sendFailure = error;
            }
        }

        /** Completes when {@link #answer} need not wait any more. From then on, the response can lie unread for any time. */
        CompletableFuture<Void> whenAnswered() {
            try {
                if (sendFailure == null) return connection.whenReadable().thenRun(() -> isPaused = hangUp.cancel());
            } catch (UncheckedIOException noPoller) {
                sendFailure = noPoller;
            }
            return CompletableFuture.completedFuture(null);
        }

        /** An interrupt closes the connection, and leaves the thread interrupted. */
        Answer answer() {
            Answer answer = null;
            if (isPaused) hangUp = TimeLimit.after(REST_MAX.toNanos(), connection::close);
            try {
                if (sendFailure != null) return failed(sendFailure);
                answer = readAnswer(connection, connection.status());
                return answer;
            } catch (IOException | RuntimeException error) { // bad JSON is a RuntimeException
                return failed(error);
            } finally {
                // A full sidecar would refuse every further claim on a connection on which it has refused one.
                boolean isUsable = answer != null && (answer.error() == null || !answer.error().isOverloaded());
                boolean isKept = hangUp.cancel() && isUsable && connection.isReusable() && beganIn == generation
                    && (pool.offer(connection) || idle.offer(connection));
                if (!isKept) connection.close();
            }
        }

        private Answer failed(Exception error) {
            // If one connection has broken, the sidecar has probably closed all.
            if (!Thread.currentThread().isInterrupted()) idle.closeAll();
            return new Answer(connection.wasConnected() ? NO_ANSWER : NOT_SENT, null, unreachable(error));
        }

        void abort() {
            hangUp.cancel();
            connection.close();
        }
    }

    private Answer readAnswer(Connection connection, int status) throws IOException {
        var text = connection.body();
        hasAnswered = true;
        if (status < 300) return new Answer(status, text.isEmpty() ? Map.of() : Json.read(text), null);
        var problem = text.startsWith("{") ? Json.read(text) : Map.<String, Object>of();
        // The JSON of a gateway can have a code, too.
        if (problem.get("code") instanceof String && problem.containsKey("retryable")) return new Answer(status, null, LockException.of(problem));
        var error = unreachable("it answered with status " + status + ", but without a problem");
        return new Answer(status, null, new LockException(error.code, error.detail, status == 429 || status >= 500));
    }

    /**
     * Returns true as soon as a stream of Server-Sent Events begins. If that takes too long, closes the connection and returns false.
     * Each of the headers ends with CRLF.
     */
    boolean openEvents(Connection connection, String path, String headers, Duration patience) throws InterruptedException {
        var head = "GET " + path + " HTTP/1.1\r\n" + commonHeaders("text/event-stream") + headers;
        var hangUp = TimeLimit.after(patience.toNanos(), connection::close);
        try {
            connection.send(head, "");
            int status = connection.status();
            if (status >= 300) throw readAnswer(connection, status).error();
        } catch (IOException | RuntimeException error) {
            boolean isInTime = hangUp.cancel();
            Threads.throwIfInterrupted();
            if (isInTime) throw unreachable(error);
        }
        return hangUp.cancel();
    }

    /** Handles the data of each event that is an object, until a read fails. Returns that failure. */
    static IOException readEvents(Connection connection, Consumer<Map<String, Object>> handle) throws InterruptedException {
        try {
            while (true) {
                var line = connection.bodyLine();
                var data = line.startsWith("data:") ? line.substring("data:".length()).strip() : "";
                if (data.startsWith("{")) handle.accept(Json.read(data));
            }
        } catch (IOException ended) {
            Threads.throwIfInterrupted();
            return ended;
        }
    }

    /** Silent if the sidecar has closed the stream, as at each restart and after each test. */
    void warnOfBrokenStream(IOException cause) {
        if (!(cause instanceof EOFException)) Warning.STREAM_BROKEN.logRarely(url + " (" + cause + ")");
    }

    private String commonHeaders(String accept) {
        var headers = "Host: " + authority + "\r\nAccept: " + accept + "\r\nContent-Type: application/json\r\n";
        // A TLS tunnel adds no header. Without one, the sidecar would take a cut stream for the death of this process.
        if (tls != null) headers += "X-Forwarded-Proto: https\r\n";
        if (endpoint.tokenFile() != null) readTokenFile();
        if (apiToken == null) return headers;
        var token = apiToken.strip();
        if (token.chars().anyMatch(Character::isISOControl))
            throw new LockException("unauthorized", "the API token must be one line of text, without control characters", false);
        return headers + "Authorization: Bearer " + token + "\r\n";
    }

    /** If no file can be opened, the last token stays. */
    private void readTokenFile() {
        try {
            apiToken = Files.readString(endpoint.tokenFile());
        } catch (IOException error) {
            if (!OpenFiles.areExhausted(error)) throw new LockException("unauthorized", "cannot read the token file: " + error, false);
            if (apiToken == null) throw OpenFiles.exhausted(error);
        }
    }

    private LockException unreachable(Object why) {
        if (why instanceof LockException known) return known;
        if (OpenFiles.areExhausted(why)) return OpenFiles.exhausted(why);
        return LockException.unreachable("no answer from a sidecar at " + url + " (" + why + "): start it, or set SIDELOCK_URL");
    }
}
