package dev.sidelock;

import java.io.ByteArrayOutputStream;
import java.io.Closeable;
import java.io.EOFException;
import java.io.IOException;
import java.net.SocketAddress;
import java.net.SocketOption;
import java.net.StandardProtocolFamily;
import java.net.StandardSocketOptions;
import java.nio.ByteBuffer;
import java.nio.channels.ByteChannel;
import java.nio.channels.SocketChannel;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLException;

/**
 * An HTTP connection, over TCP, TLS or a Unix socket, which the JDK's HTTP client cannot use. An interrupt or a close by another
 * thread ends whatever it waits for.
 */
final class Connection implements Closeable {
    /** Of a body or a line. A lock with many holders and a full queue is far below. */
    private static final int BYTES_MAX = 16 << 20;
    /** An endless wait has no time limit of its own. A cold JVM can need seconds for its first handshake. */
    private static final Duration HANDSHAKE_MAX = Duration.ofSeconds(10);
    /**
     * A dead peer shows after 10 s + 3 x 5 s. These are names of {@code jdk.net.ExtendedSocketOptions}, because a runtime may lack
     * that module, and a system those options. The system's own times then apply.
     */
    private static final Map<String, Integer> KEEP_ALIVE = Map.of("TCP_KEEPIDLE", 10, "TCP_KEEPINTERVAL", 5, "TCP_KEEPCOUNT", 3);

    /** Is asked only when connecting, because a spare connection can be days old by then. */
    private final Supplier<SocketAddress> address;
    private final SocketChannel socket;
    /** Null without TLS. */
    private final SSLEngine engine;
    /** The socket, or TLS on it; null until that is connected. */
    private ByteChannel channel;
    private final ByteBuffer received = ByteBuffer.allocate(4096).flip();
    /** Of the present answer; -1 if its head has none. */
    private int length;
    private boolean isChunked, isLast, hasEnded;
    /** The header {@code Preference-Applied} of the present answer, in lower case. */
    private String applied;
    private long answeredAt;
    /** The unread bytes of the present chunk. */
    private int chunkLeft;
    /** Null unless the {@link Poller} watches the socket. */
    private volatile CompletableFuture<Void> readable;

    Connection(Supplier<SocketAddress> address, boolean isUnix, SSLEngine engine) throws IOException {
        this.address = address;
        this.engine = engine;
        socket = isUnix ? SocketChannel.open(StandardProtocolFamily.UNIX) : SocketChannel.open();
        if (!isUnix) setTcpOptions();
    }

    @SuppressWarnings("unchecked") // the options of KEEP_ALIVE take integers
    private void setTcpOptions() throws IOException {
        socket.setOption(StandardSocketOptions.TCP_NODELAY, true).setOption(StandardSocketOptions.SO_KEEPALIVE, true);
        for (var option : socket.supportedOptions()) {
            try {
                if (KEEP_ALIVE.containsKey(option.name())) socket.setOption((SocketOption<Integer>) option, KEEP_ALIVE.get(option.name()));
            } catch (IOException | UnsupportedOperationException refused) { /* as if the system lacked the option */ }
        }
    }

    <T> T option(SocketOption<T> name) throws IOException { return socket.getOption(name); }

    void send(String head, String body) throws IOException {
        if (channel == null) {
            socket.connect(address.get());
            channel = engine == null ? socket : handshake();
        }
        var text = head + "Content-Length: " + body.getBytes(StandardCharsets.UTF_8).length + "\r\n\r\n" + body;
        for (var bytes = ByteBuffer.wrap(text.getBytes(StandardCharsets.UTF_8)); bytes.hasRemaining();) channel.write(bytes);
    }

    private ByteChannel handshake() throws IOException {
        var hangUp = TimeLimit.after(HANDSHAKE_MAX.toNanos(), this::close);
        try {
            return TlsChannel.open(socket, engine);
        } catch (SSLException | RuntimeException refusal) { // an empty trust store is a RuntimeException
            throw LockException.tlsFailure("the TLS handshake with " + engine.getPeerHost() + " failed (" + refusal.getMessage()
                + "): check the address, the server's certificate and SIDELOCK_API_CA_FILE");
        } finally {
            hangUp.cancel();
        }
    }

    /** Completes when the answer begins, or the connection is closed. No thread waits meanwhile. */
    CompletableFuture<Void> whenReadable() {
        var event = new CompletableFuture<Void>();
        readable = event;
        Poller.watch(socket, event);
        return engine == null ? event : event.thenCompose(ready -> hasAnswerBegun() ? event : whenReadable());
    }

    /** Does not block. With TLS, a session ticket also makes the socket readable. */
    private boolean hasAnswerBegun() {
        try {
            return isClosed() || fill() || hasEnded;
        } catch (IOException broken) {
            return true; // the next read reports it
        }
    }

    /** Reads the head of the answer, and returns its status. The body is still to be read. */
    int status() throws IOException {
        if (readable != null) {
            readable = null;
            socket.configureBlocking(true);
        }
        var first = line();
        if (!first.startsWith("HTTP/1.") || first.length() < 12) throw new IOException("it answered " + first);
        int status = Integer.parseInt(first.substring(9, 12));
        length = status == 204 ? 0 : -1;
        isChunked = false;
        applied = "";
        isLast = first.startsWith("HTTP/1.0");
        for (var line = line(); !line.isEmpty(); line = line()) {
            var header = line.toLowerCase(Locale.ROOT);
            if (header.startsWith("content-length:")) length = Integer.parseInt(header.substring(header.indexOf(':') + 1).strip());
            if (header.startsWith("preference-applied:")) applied += header;
            isChunked |= header.startsWith("transfer-encoding:");
            isLast |= header.startsWith("connection:") && header.contains("close");
        }
        return status;
    }

    boolean hasApplied(String preference) { return applied.contains(preference); }

    /** The whole body of the answer. */
    String body() throws IOException {
        var body = new ByteArrayOutputStream();
        if (isChunked) {
            for (int size = -1; size != 0; line()) copy(size = nextChunkSize(), body);
        } else if (length >= 0) {
            copy(length, body);
        } else {
            isLast = true;
            while (fill()) copy(received.remaining(), body);
        }
        answeredAt = System.nanoTime();
        return body.toString(StandardCharsets.UTF_8);
    }

    /** The next line of a streamed body, which a proxy may cut into chunks anywhere. Throws at the end of the body. */
    String bodyLine() throws IOException {
        if (!isChunked) return line();
        var line = new ByteArrayOutputStream();
        while (true) {
            if (chunkLeft == 0) chunkLeft = nextChunkSize();
            hasEnded |= chunkLeft == 0;
            if (chunkLeft == 0 || !fill()) throw new EOFException("the stream has ended");
            int part = Math.min(chunkLeft, bytesBeforeLineEnd());
            copy(part, line);
            chunkLeft -= part;
            if (chunkLeft > 0 && received.hasRemaining()) break;
        }
        received.get();
        chunkLeft--;
        return line.toString(StandardCharsets.UTF_8).stripTrailing();
    }

    private int nextChunkSize() throws IOException {
        var line = line();
        if (line.isEmpty()) line = line(); // the end of the previous chunk
        try {
            return Integer.parseInt(line.split(";", 2)[0].strip(), 16);
        } catch (NumberFormatException error) {
            throw new IOException("a chunk begins with " + line);
        }
    }

    /** The next line. Throws at the end of the connection. */
    private String line() throws IOException {
        var line = new ByteArrayOutputStream();
        while (fill()) {
            copy(bytesBeforeLineEnd(), line);
            if (!received.hasRemaining()) continue;
            received.get();
            return line.toString(StandardCharsets.UTF_8).stripTrailing();
        }
        throw new EOFException("the connection was closed");
    }

    private int bytesBeforeLineEnd() {
        int end = received.position();
        while (end < received.limit() && received.get(end) != '\n') end++;
        return end - received.position();
    }

    private void copy(int count, ByteArrayOutputStream to) throws IOException {
        if (count > BYTES_MAX - to.size()) throw new IOException("the answer has more than " + BYTES_MAX + " bytes");
        for (int left = count, part; left > 0; left -= part) {
            if (!fill()) throw new EOFException("the answer is incomplete");
            part = Math.min(left, received.remaining());
            to.write(received.array(), received.position(), part);
            received.position(received.position() + part);
        }
    }

    private boolean fill() throws IOException {
        if (!received.hasRemaining()) {
            try {
                hasEnded |= channel.read(received.clear()) < 0;
            } catch (IOException broken) {
                hasEnded = true;
                throw broken;
            } finally {
                received.flip();
            }
        }
        return received.hasRemaining();
    }

    /** If not, no request has reached the sidecar. */
    boolean wasConnected() { return channel != null; }

    /** Whether a read has found the end of the connection, or of a streamed body. */
    boolean hasEnded() { return hasEnded || isClosed(); }

    boolean isClosed() { return !socket.isOpen(); }

    boolean isReusable() { return !isLast && socket.isOpen(); }

    long idleNanos() { return System.nanoTime() - answeredAt; }

    @Override public void close() {
        try {
            socket.close();
        } catch (IOException closed) { /* as it should be */ }
        var event = readable;
        if (event != null) Poller.closed(event);
    }
}
