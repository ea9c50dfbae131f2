package dev.sidelock;

import dev.sidelock.testing.Cluster;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketException;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.UnaryOperator;
import javax.net.ServerSocketFactory;
import javax.net.ssl.SSLServerSocket;

/** A proxy in front of the sidecar in SIDELOCK_URL, which can change what passes. */
final class Relay implements AutoCloseable {
    /** Of each connection. */
    final List<String> firstRequests = new CopyOnWriteArrayList<>();
    private final ServerSocket listener;
    private final List<Socket> sockets = new CopyOnWriteArrayList<>();

    Relay(UnaryOperator<String> requests, UnaryOperator<String> answers) throws IOException {
        this(ServerSocketFactory.getDefault(), requests, answers);
    }

    Relay(ServerSocketFactory factory, UnaryOperator<String> requests, UnaryOperator<String> answers) throws IOException {
        listener = factory.createServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        var sidecar = URI.create(Cluster.sharedUrl());
        Threads.POOL.submit(() -> {
            while (true) {
                Socket app = listener.accept(), server = new Socket(sidecar.getHost(), sidecar.getPort());
                sockets.addAll(List.of(app, server));
                var isNew = new AtomicBoolean(true);
                Threads.POOL.submit(() -> copy(app, server, text -> {
                    if (isNew.getAndSet(false)) firstRequests.add(text);
                    return requests.apply(text);
                }));
                Threads.POOL.submit(() -> copy(server, app, answers));
            }
        });
    }

    String url() { return (listener instanceof SSLServerSocket ? "https" : "http") + "://127.0.0.1:" + listener.getLocalPort(); }

    Client client() { return new Client(url()); }

    /** A response of the proxy itself. Return it in place of a request. */
    static String refusal(int status, String body) {
        return "HTTP/1.1 " + status + " Refused\r\nContent-Length: " + body.length() + "\r\n\r\n" + body;
    }

    /** If the change returns null, nothing more passes. */
    private static Void copy(Socket from, Socket to, UnaryOperator<String> change) throws IOException {
        var bytes = new byte[65536];
        boolean passes = true;
        try (from; to) {
            for (int count; (count = from.getInputStream().read(bytes)) > 0;) {
                var text = change.apply(new String(bytes, 0, count, StandardCharsets.ISO_8859_1));
                passes &= text != null;
                var target = passes && text.matches("(?s)HTTP/1.1 \\d+ Refused.*") ? from : to;
                if (passes) target.getOutputStream().write(text.getBytes(StandardCharsets.ISO_8859_1));
            }
        }
        return null;
    }

    @Override public void close() throws IOException {
        listener.close();
        cut();
    }

    /** Ends each connection with an error, as a machine does that has forgotten it. */
    void reset() throws IOException {
        for (var socket : sockets) {
            try {
                socket.setSoLinger(true, 0);
            } catch (SocketException closed) { /* has ended before */ }
        }
        cut();
    }

    void cut() throws IOException {
        for (var socket : sockets) socket.close();
    }
}
