package dev.sidelock;

import java.nio.file.Path;

/** The address of a sidecar, and the credentials for it. All components but the URL may be null. */
record Endpoint(String url, Path tokenFile, String apiToken, Path caFile) {
    // Drops the settings that have no effect, because equal endpoints share their connections.
    Endpoint {
        if (tokenFile != null) apiToken = null;
        if (!url.startsWith("https://")) caFile = null;
    }

    static String defaultUrl() { return Client.variable("SIDELOCK_URL").orElse("http://127.0.0.1:5625"); }

    /** Takes the other settings from the environment. */
    static Endpoint of(String url) { return of(url, path("SIDELOCK_API_TOKEN_FILE")); }

    static Endpoint of(String url, Path tokenFile) {
        return new Endpoint(url, tokenFile, Client.variable("SIDELOCK_API_TOKEN").orElse(null), path("SIDELOCK_API_CA_FILE"));
    }

    private static Path path(String variable) { return Client.variable(variable).map(Path::of).orElse(null); }

    Endpoint withApiToken(String token) { return new Endpoint(url, null, token, caFile); }

    Endpoint withCaFile(Path file) { return new Endpoint(url, tokenFile, apiToken, file); }

    /** Hides the API token. */
    @Override public String toString() { return url; }
}
