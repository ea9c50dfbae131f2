import dev.sidelock.Client;
import dev.sidelock.Holder;

/** Prints who leads, now and after each change. */
class Watch {
    public static void main(String[] arguments) throws Exception {
        new Client().election("leader/scheduler")
            .observe(leader -> System.out.println("leader: " + leader.map(Holder::value).orElse("nobody")));
    }
}
