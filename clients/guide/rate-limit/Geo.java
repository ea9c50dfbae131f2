import dev.sidelock.Client;
import dev.sidelock.Request;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;

class Geo {
    public static void main(String[] arguments) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(System.getenv("GEO_URL"))).timeout(Duration.ofSeconds(15)).build();
        var claim = Request.of("calls/geo").limit(3).minHold(Duration.ofSeconds(1)).waitFor(Duration.ofMinutes(1));
        try (var permit = new Client().lock(claim)) {
            permit.check(); // throws if the permit may be lost
            System.out.println(HttpClient.newHttpClient().send(request, BodyHandlers.discarding()).statusCode());
        }
    }
}
