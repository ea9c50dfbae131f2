import dev.sidelock.Client;
import dev.sidelock.LockException;

/**
 * Leads, for as long as it has the lock, and stands by otherwise: {@code Leader ADDRESS [STEPS]}. Start it twice: the second one
 * takes over when you stop the first.
 */
class Leader {
    public static void main(String[] arguments) throws InterruptedException {
        var address = arguments.length > 0 ? arguments[0] : "localhost:8080";
        int steps = arguments.length > 1 ? Integer.parseInt(arguments[1]) : Integer.MAX_VALUE;
        // Everybody can read the leader's address, with leader() or observe().
        var election = new Client().election("leader/example");
        while (steps > 0) {
            try (var lock = election.campaign(address)) {
                System.out.println(address + " leads with token " + lock.token());
                for (; steps > 0 && !lock.lost().isDone(); steps--)
                    Thread.sleep(100); // one step of the work; send the token with all that it writes
            } catch (LockException error) {
                System.out.println(address + " does not lead: " + error.getMessage());
                Thread.sleep(1000);
            }
        }
    }
}
