package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Cluster;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.locks.LockSupport;
import java.util.function.UnaryOperator;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ElectionTest {
    private final Client client = new Client();
    private final String name = "election/" + UUID.randomUUID();
    private final Election one = client.election(name), two = client.election(name);

    private static LockException failure(Future<?> call) {
        return (LockException) assertThrows(ExecutionException.class, call::get).getCause();
    }

    @Test void a_leader_has_stopped_before_the_next_one_begins() throws Exception {
        var steps = new CopyOnWriteArrayList<String>();
        try (var lead = one.campaign("one")) {
            lead.lost().thenAccept(loss -> steps.add(loss.code + " " + loss.reason));
            var next = two.campaignAsync("two").thenAccept(lock -> steps.add("two leads"));
            Cluster.awaitQueue(client, name, 1);
            Threads.POOL.submit(one::resign).get();
            next.get();
            assertEquals("resigned", assertThrows(LockException.class, lead::check).reason);
        }
        assertEquals(List.of("claim-lost resigned", "two leads"), steps);
        two.resignAsync().get();
        assertTrue(one.leader().isEmpty());
    }

    @Test void a_standby_that_resigns_does_not_lead_until_it_campaigns_again() throws Exception {
        one.campaign("one");
        var standby = Threads.POOL.submit(() -> two.campaign("two"));
        Cluster.awaitQueue(client, name, 1);
        two.resign();
        assertEquals("campaign-withdrawn", failure(standby).code);
        assertFalse(failure(standby).retryable);
        Cluster.awaitQueue(client, name, 0);
        one.resign();
        assertTrue(one.leader().isEmpty());
        two.campaign("two").release();
    }

    @Test void a_second_campaign_signals_the_leader_or_withdraws_the_first() throws Exception {
        var lost = one.campaign("first").lost();
        one.campaign("second");
        assertEquals("resigned", lost.getNow(null).reason);
        var first = two.campaignAsync("first");
        var second = two.campaignAsync("second");
        assertEquals("campaign-withdrawn", failure(first).code);
        one.resign();
        second.get().close();
    }

    @Test void a_resignation_at_any_moment_withdraws_or_signals() throws Exception {
        for (long nanos = 20_000; nanos < 50_000_000; nanos += nanos / 3) {
            var campaign = one.campaignAsync("one", it -> it.ttl(Duration.ofHours(1)));
            LockSupport.parkNanos(nanos);
            one.resign();
            assertTrue(campaign.isCompletedExceptionally() || campaign.get().lost().isDone());
            two.campaign("two").release();
        }
    }

    @Test void the_candidate_with_the_higher_priority_leads_next() throws Exception {
        var lead = client.lock(Request.of(name));
        one.campaignAsync("early");
        Cluster.awaitQueue(client, name, 1);
        var preferred = Threads.POOL.submit(() -> two.campaign("preferred", it -> it.priority(9)));
        Cluster.awaitQueue(client, name, 2);
        lead.release();
        preferred.get();
        assertEquals("preferred", one.leader().orElseThrow().value());
        one.resign();
        two.resign();
    }

    @Test void options_that_allow_two_leaders_are_refused_and_leave_the_lead_alone() throws Exception {
        try (var lead = one.campaign("one")) {
            List<UnaryOperator<Request>> wrong = List.of(it -> it.mode("shared"), it -> it.limit(2), Request::durable, Request::reentrant,
                it -> Request.of("another"));
            for (var options : wrong) assertEquals("invalid-request", failure(one.campaignAsync("one", options)).code);
            lead.check();
        }
    }

    @Test void an_interrupt_withdraws_a_campaign() throws Exception {
        one.campaign("one");
        var standby = Threads.POOL.submit(() -> two.campaign("two"));
        Cluster.awaitQueue(client, name, 1);
        standby.cancel(true);
        Cluster.awaitQueue(client, name, 0);
        one.resign();
    }
}
