import dev.sidelock.Client;
import dev.sidelock.Request;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;

class Migration {
    public static void main(String[] arguments) throws Exception {
        var store = System.getenv("STORE");
        var claim = Request.of("migrations/shop").waitFor(Duration.ofMinutes(10));
        try (var held = new Client().lock(claim)) {
            var read = HttpRequest.newBuilder(URI.create(store + "/schema?token=" + held.token()));
            if (Integer.parseInt(ask(read)) >= 3) {
                System.out.println("already at 3");
                return;
            }
            held.check(); // throws if the lock may be lost
            var write = BodyPublishers.ofString("schema " + held.token() + " 3");
            ask(HttpRequest.newBuilder(URI.create(store)).POST(write)); // the migration
            System.out.println("migrated to 3");
        }
    }

    private static String ask(HttpRequest.Builder request) throws Exception {
        var answer = HttpClient.newHttpClient().send(request.build(), BodyHandlers.ofString());
        if (answer.statusCode() != 200) throw new IllegalStateException("refused: " + answer.body());
        return answer.body();
    }
}
