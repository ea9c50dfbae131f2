import dev.sidelock.Client;
import dev.sidelock.LockException;
import dev.sidelock.Request;

class Shop {
    private static final Client CLIENT = new Client();

    static String checkout(String order, Runnable prepare, Runnable charge) throws InterruptedException {
        try (var lock = CLIENT.lock(Request.of("orders/" + order))) {
            prepare.run();
            lock.check(); // just before the step that cannot be undone
            charge.run();
            return "shipped";
        } catch (LockException error) {
            return switch (error.code) {
                case "lock-held" -> "busy";
                case "claim-lost" -> "lost";
                default -> throw error;
            };
        }
    }
}
