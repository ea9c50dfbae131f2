package dev.sidelock;

import java.util.List;
import java.util.Map;

/**
 * A lock as everybody can read it.
 *
 * @param name of the lock
 * @param state free, held, or closed during a lock-delay
 * @param holders only the first ones, if there are very many
 * @param queueLength how many claims wait
 */
public record LockState(String name, String state, List<Holder> holders, long queueLength) {
    static LockState of(Map<String, Object> json) {
        var holders = ((List<?>) json.get("holders")).stream().map(Json::object).map(Holder::of).toList();
        return new LockState((String) json.get("name"), (String) json.get("state"), holders, (Long) json.get("queue_length"));
    }
}
