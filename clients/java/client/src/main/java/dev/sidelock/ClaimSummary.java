package dev.sidelock;

import java.io.Serializable;
import java.util.Map;

/**
 * A claim and the code that has made it. A component is null if it is unknown, or if access rules hide it.
 *
 * @param claimId identifies the claim at its sidecar
 * @param owner the party that it belongs to
 * @param identity of its sidecar: a host or pod name
 * @param traceId of the request that has made the claim
 * @param service the name of the service
 * @param program the name of the program
 * @param pid the process id
 * @param thread the thread or task
 * @param callSite the place in the source code
 */
public record ClaimSummary(String claimId, String owner, String identity, String traceId, String service, String program, Long pid,
                           String thread, String callSite) implements Serializable {
    static ClaimSummary of(Map<String, Object> json) {
        var app = Json.object(json.get("app"));
        return new ClaimSummary((String) json.get("claim_id"), (String) json.get("owner"), (String) json.get("identity"),
            (String) json.get("trace_id"), (String) app.get("service"), (String) app.get("program"),
            app.get("pid") instanceof Long pid ? pid : null, (String) app.get("thread"), (String) app.get("call_site"));
    }
}
