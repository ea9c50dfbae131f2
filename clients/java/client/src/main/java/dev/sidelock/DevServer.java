package dev.sidelock;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.Closeable;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.io.Writer;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.Socket;
import java.net.URI;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;

/** A {@code sidelock dev} for a test, and the routes that it has for test kits. Closing {@code use} ends the process or the turn. */
record DevServer(String url, Closeable use) {
    private static final String READY = "Sidelock is ready on ";
    private static final Duration START_MAX = Duration.ofMinutes(1), STOP_MAX = Duration.ofSeconds(10);
    /** The server ends the wait for a turn sooner. */
    private static final int RESPONSE_MAX_MS = 360_000;

    static DevServer takeTurn(String address) {
        var url = address.replaceAll("/+$", "");
        try {
            if (!url.startsWith("http://")) throw new IOException("the address must be http://HOST:PORT");
            return new DevServer(url, open(url, "POST", "turn"));
        } catch (IOException error) {
            throw new UncheckedIOException("SIDELOCK_TEST_URL=" + url + ": " + error.getMessage(), error);
        }
    }

    static DevServer start(String program) {
        var command = new ProcessBuilder(program, "dev", "--http", "127.0.0.1:0", "--stop-with-stdin").redirectErrorStream(true);
        command.environment().keySet().removeIf(name -> name.startsWith("SIDELOCK_"));
        try {
            var process = command.start();
            return new DevServer(awaitUrl(process), () -> stop(process));
        } catch (IOException error) {
            var advice = "put sidelock 0.5.0 or later on the PATH, or set SIDELOCK_BIN or SIDELOCK_TEST_URL: ";
            throw new UncheckedIOException(advice + error.getMessage(), error);
        }
    }

    private static String awaitUrl(Process process) throws IOException {
        var tooLate = Threads.after(START_MAX.toNanos(), process::destroyForcibly);
        try {
            var output = process.inputReader();
            var log = new StringBuilder("the server did not start");
            for (String line; (line = output.readLine()) != null; log.append('\n').append(line)) {
                if (!line.startsWith(READY)) continue;
                Threads.POOL.execute(() -> discard(output));
                return line.substring(READY.length());
            }
            throw new IOException(log.toString());
        } finally {
            tooLate.cancel(false);
        }
    }

    private static void discard(BufferedReader output) {
        try (output) {
            output.transferTo(Writer.nullWriter());
        } catch (IOException error) { /* the server has ended */ }
    }

    private static void stop(Process process) throws IOException {
        process.getOutputStream().close();
        Threads.uninterruptibly(() -> process.waitFor(STOP_MAX.toNanos(), TimeUnit.NANOSECONDS));
        process.destroyForcibly();
    }

    /** Returns the text of the response. */
    String call(String method, String route) {
        try (var body = open(url, method, route)) {
            return text(body);
        } catch (IOException error) {
            throw new UncheckedIOException(error.getMessage(), error);
        }
    }

    private static BufferedReader open(String url, String method, String route) throws IOException {
        var place = URI.create(url).toURL();
        var socket = new Socket(Proxy.NO_PROXY);
        try {
            socket.connect(new InetSocketAddress(place.getHost(), place.getPort() < 0 ? 80 : place.getPort()));
            socket.setSoTimeout(RESPONSE_MAX_MS);
            var request = method + " /dev/" + route + " HTTP/1.0\r\nHost: " + place.getAuthority() + "\r\n\r\n";
            socket.getOutputStream().write(request.getBytes(UTF_8));
            var response = new BufferedReader(new InputStreamReader(socket.getInputStream(), UTF_8));
            var status = response.readLine();
            if (status == null) throw new IOException("the server has closed the connection");
            for (var header = status; header != null && !header.isEmpty(); ) header = response.readLine();
            if (status.contains(" 404 "))
                throw new IOException("the server must be a `sidelock dev` of 0.5.0 or later, with one node and one sidecar");
            if (status.contains(" 200 ")) return response;
            var problem = text(response);
            throw new IOException(problem.startsWith("{") && Json.read(problem).get("detail") instanceof String detail ? detail : status);
        } catch (IOException error) {
            socket.close();
            throw error;
        }
    }

    private static String text(BufferedReader body) { return body.lines().collect(Collectors.joining("\n")); }
}
