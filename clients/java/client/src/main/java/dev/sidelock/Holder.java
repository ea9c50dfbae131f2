package dev.sidelock;

import java.util.Map;
import java.util.stream.Collectors;

/**
 * A claim that holds a lock.
 *
 * @param token its fencing token
 * @param mode exclusive, shared or semaphore
 * @param value what it publishes, such as the address of a leader; empty if nothing
 * @param owner the party that it belongs to
 * @param identity of its sidecar: a host or pod name
 * @param metadata text for people
 * @param app the code that made it, as far as that is known: service, program, pid, thread and call_site
 */
public record Holder(long token, String mode, String value, String owner, String identity, Map<String, String> metadata,
                     Map<String, String> app) {
    static Holder of(Map<String, Object> json) {
        return new Holder((Long) json.get("token"), (String) json.get("mode"), (String) json.getOrDefault("value", ""),
            (String) json.get("owner"), (String) json.get("identity"), texts(json.get("metadata")), texts(json.get("app")));
    }

    private static Map<String, String> texts(Object json) {
        return Json.object(json).entrySet().stream()
            .collect(Collectors.toUnmodifiableMap(Map.Entry::getKey, entry -> String.valueOf(entry.getValue())));
    }
}
