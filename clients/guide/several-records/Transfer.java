import dev.sidelock.Client;
import dev.sidelock.Request;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;

/** Moves an amount from one account to another: transfer FROM TO AMOUNT */
class Transfer {
    private static final HttpClient HTTP = HttpClient.newHttpClient();
    private static final String STORE = System.getenv("STORE");

    public static void main(String[] arguments) throws Exception {
        String from = arguments[0], to = arguments[1];
        int amount = Integer.parseInt(arguments[2]);
        try (var held = new Client().lock(Request.of(from, to).waitFor(Duration.ofSeconds(30)))) {
            var tokens = held.tokens();
            int rest = read(from, tokens.get(from)) - amount, sum = read(to, tokens.get(to)) + amount;
            var lines = "%s %d %d%n%s %d %d".formatted(from, tokens.get(from), rest, to, tokens.get(to), sum);
            held.check(); // throws if the lock may be lost
            ask(HttpRequest.newBuilder(URI.create(STORE)).POST(BodyPublishers.ofString(lines))); // both, or none
            System.out.println("moved " + amount);
        }
    }

    private static int read(String name, long token) throws Exception {
        return Integer.parseInt(ask(HttpRequest.newBuilder(URI.create(STORE + "/" + name + "?token=" + token))));
    }

    private static String ask(HttpRequest.Builder request) throws Exception {
        var answer = HTTP.send(request.build(), BodyHandlers.ofString());
        if (answer.statusCode() != 200) throw new IllegalStateException("refused: " + answer.body());
        return answer.body();
    }
}
