package dev.sidelock; // for Json: the JDK has no parser

import java.net.HttpURLConnection;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.Callable;

/** Takes and releases one lock in a loop, and prints the pairs per second: {@code pairs WAY SECONDS LOCK}. */
final class Pairs {
    private static Callable<?> withPackage(String lock) {
        var client = new Client();
        var request = Request.of(lock).waitFor(Duration.ofSeconds(5));
        return () -> client.withLock(request, Lock::token);
    }

    private static Callable<?> withRequests(String lock) {
        var claims = System.getenv("SIDELOCK_URL") + "/v1/claims";
        var body = Json.write(Map.of("lock", lock, "wait_ms", 5000));
        return () -> send("DELETE", claims + "/" + Json.read(send("POST", claims, body)).get("claim_id"), null);
    }

    /** HttpURLConnection keeps its connection, and unlike HttpClient hands nothing to other threads. */
    private static String send(String method, String url, String body) throws Exception {
        var connection = (HttpURLConnection) URI.create(url).toURL().openConnection();
        connection.setRequestMethod(method);
        connection.setRequestProperty("Accept", "application/json");
        if (body != null) {
            connection.setRequestProperty("Content-Type", "application/json");
            connection.setDoOutput(true);
            connection.getOutputStream().write(body.getBytes(StandardCharsets.UTF_8));
        }
        try (var answer = connection.getInputStream()) { // throws after a refusal
            return new String(answer.readAllBytes(), StandardCharsets.UTF_8);
        }
    }

    private static double rate(Callable<?> pair, double seconds) throws Exception {
        long pairs = 0, began = System.nanoTime();
        for (; System.nanoTime() - began < seconds * 1e9; pairs++) pair.call();
        return pairs * 1e9 / (System.nanoTime() - began);
    }

    public static void main(String[] arguments) throws Exception {
        var pair = switch (arguments.length == 3 ? arguments[0] : "") {
            case "package" -> withPackage(arguments[2]);
            case "plain" -> withRequests(arguments[2]);
            default -> throw new IllegalArgumentException("usage: pairs package|plain SECONDS LOCK");
        };
        double seconds = Double.parseDouble(arguments[1]);
        rate(pair, seconds / 2); // warms up
        System.out.println(rate(pair, seconds));
    }
}
