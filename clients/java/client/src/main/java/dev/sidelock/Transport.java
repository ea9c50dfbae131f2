package dev.sidelock;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.UnixDomainSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.regex.Pattern;

/** Sends HTTP requests to one sidecar, over a pool of connections. */
final class Transport {
    /** What an {@link Answer} has in place of an HTTP status. */
    static final int NOT_SENT = -1, NO_ANSWER = 0;

    /** Keeps the reader of a stream from spinning while the heap is full. */
    private static final long FAILURE_PAUSE_NANOS = 50_000_000;
    private static final String UNIX = "unix:";
    private static final Pattern HTTP = Pattern.compile("http://([^/:]+|\\[[^]/]+])(?::(\\d{1,5}))?/?");

    private final String url, host;
    private final Path tokenFile;
    private final IdleConnections idle = new IdleConnections();

    /** Has either a body or an error. */
    record Answer(int status, Map<String, Object> body, LockException error) {
        Map<String, Object> orThrow() {
            if (error != null) throw error;
            return body;
        }
    }

    Transport(String url, Path tokenFile) {
        this.url = url;
        this.tokenFile = tokenFile;
        host = url.startsWith(UNIX) ? "localhost" : url.replaceAll("^http://|/$", "");
        if (url.startsWith(UNIX) || HTTP.matcher(url).matches()) return;
        var detail = "the sidecar's address must be http://HOST:PORT or unix:PATH, not '" + url + "'";
        throw new LockException("invalid-request", detail, false);
    }

    private SocketAddress address() {
        if (url.startsWith(UNIX)) return UnixDomainSocketAddress.of(url.substring(UNIX.length()));
        var http = HTTP.matcher(url);
        http.matches();
        return new InetSocketAddress(http.group(1), http.group(2) == null ? 80 : Integer.parseInt(http.group(2)));
    }

    /** A connection outside the pool, not yet connected. Close it in any case. */
    Connection open() {
        try {
            return new Connection(address());
        } catch (IOException | IllegalArgumentException error) {
            throw unreachable(error);
        }
    }

    private Connection take() {
        var connection = idle.take();
        return connection == null ? open() : connection;
    }

    /** If one connection has broken, the sidecar has probably closed all. */
    void closeIdle() { idle.closeAll(); }

    /** Sends a request once. Each of the headers ends with CRLF. */
    Answer exchange(String method, String path, String headers, String body, long patienceNanos) throws InterruptedException {
        return send(method, path, headers, body, patienceNanos).answer();
    }

    /** The first half of {@link #exchange}. Read the answer, or abort. */
    Exchange send(String method, String path, String headers, String body, long patienceNanos) {
        return new Exchange(method + " " + path + " HTTP/1.1\r\n" + commonHeaders("application/json") + headers, body, patienceNanos);
    }

    /** A request whose answer is still to be read. */
    final class Exchange {
        private final Connection connection = take();
        private final Future<?> hangUp;
        private Exception sendFailure;

        private Exchange(String head, String body, long patienceNanos) {
            hangUp = Threads.TIMER.schedule(connection::close, patienceNanos, TimeUnit.NANOSECONDS);
            try {
                connection.send(head, body);
            } catch (IOException | RuntimeException error) { // an unknown host is a RuntimeException
                sendFailure = error;
            }
        }

        /** Completes when {@link #answer} need not wait any more. */
        CompletableFuture<Void> whenAnswered() {
            return sendFailure == null ? connection.whenReadable() : CompletableFuture.completedFuture(null);
        }

        Answer answer() throws InterruptedException {
            Answer answer = null;
            try {
                if (sendFailure != null) return failed(sendFailure);
                answer = readAnswer(connection, connection.status());
                return answer;
            } catch (IOException | RuntimeException error) { // bad JSON is a RuntimeException
                return failed(error);
            } finally {
                boolean isKept = hangUp.cancel(false) && answer != null && connection.isReusable() && idle.offer(connection);
                if (!isKept) connection.close();
            }
        }

        private Answer failed(Exception error) throws InterruptedException {
            Threads.throwIfInterrupted();
            closeIdle();
            return new Answer(connection.wasConnected() ? NO_ANSWER : NOT_SENT, null, unreachable(error));
        }

        void abort() {
            hangUp.cancel(false);
            connection.close();
        }
    }

    private Answer readAnswer(Connection connection, int status) throws IOException {
        var text = connection.body();
        if (status < 300) return new Answer(status, text.isEmpty() ? Map.of() : Json.read(text), null);
        var problem = text.startsWith("{") ? Json.read(text) : Map.<String, Object>of();
        if (problem.get("code") instanceof String) return new Answer(status, null, LockException.of(problem));
        var error = unreachable("it answered with status " + status + ", but without a problem");
        return new Answer(status, null, new LockException(error.code, error.detail, status >= 500));
    }

    /** Returns as soon as a stream of Server-Sent Events begins. Has no time limit: a close would end the bound claims. */
    void openEvents(Connection connection, String path) throws InterruptedException { openEvents(connection, path, ""); }

    /** Each of the headers ends with CRLF. */
    void openEvents(Connection connection, String path, String headers) throws InterruptedException {
        var head = "GET " + path + " HTTP/1.1\r\n" + commonHeaders("text/event-stream") + headers;
        try {
            connection.send(head, "");
            int status = connection.status();
            if (status >= 300) throw readAnswer(connection, status).error();
        } catch (IOException | RuntimeException error) {
            Threads.throwIfInterrupted();
            throw error instanceof LockException refusal ? refusal : unreachable(error);
        }
    }

    /** Handles the data of each event that is an object, until the stream ends. */
    static void readEvents(Connection connection, Consumer<Map<String, Object>> handle) throws InterruptedException {
        try {
            while (true) {
                var line = connection.bodyLine();
                var data = line.startsWith("data:") ? line.substring("data:".length()).strip() : "";
                if (data.startsWith("{")) handle.accept(Json.read(data));
            }
        } catch (IOException ended) {
            Threads.throwIfInterrupted();
        }
    }

    /**
     * Reads a stream to which claims are bound, and returns only when it has ended: an earlier close would free their locks. A
     * failure, such as a full heap, can skip an event. The next renewal then reports that loss.
     */
    static void readUntilEnd(Connection connection, Consumer<Map<String, Object>> handle) {
        while (!connection.hasEnded()) {
            try {
                readEvents(connection, handle);
            } catch (InterruptedException | RuntimeException | Error failure) {
                LockSupport.parkNanos(FAILURE_PAUSE_NANOS);
            }
        }
    }

    private String commonHeaders(String accept) {
        var headers = "Host: " + host + "\r\nAccept: " + accept + "\r\nContent-Type: application/json\r\n";
        if (tokenFile == null) return headers;
        try {
            var token = Files.readString(tokenFile).strip();
            if (token.chars().anyMatch(Character::isISOControl)) throw new IOException("it must have one line of text");
            return headers + "Authorization: Bearer " + token + "\r\n";
        } catch (IOException error) {
            throw new LockException("unauthorized", "cannot read the token file: " + error, false);
        }
    }

    private LockException unreachable(Object why) {
        return LockException.unreachable("no answer from a sidecar at " + url + " (" + why + "): start it, or set SIDELOCK_URL");
    }
}
