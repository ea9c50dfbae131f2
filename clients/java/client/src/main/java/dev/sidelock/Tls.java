package dev.sidelock;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.Base64;
import java.util.List;
import java.util.regex.Pattern;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.TrustManagerFactory;

/** The TLS settings for one address. Not the JVM's default context, in which an app may have turned verification off. */
final class Tls {
    private static final Pattern PEM = Pattern.compile("-----BEGIN CERTIFICATE-----([^-]*)-----END CERTIFICATE-----");
    private static final Pattern NAME_WITHOUT_DOT = Pattern.compile("\\p{Alpha}([\\p{Alnum}-]*\\p{Alnum})?");

    private final String host;
    private final int port;
    /** Null for the JVM's roots. */
    private final Path caFile;
    private SSLContext context;
    private FileTime caFileChangedAt;

    Tls(String host, int port, Path caFile) {
        this.host = host.replaceAll("^\\[|[].]$", "");
        this.port = port;
        this.caFile = caFile;
    }

    SSLEngine newEngine() {
        var engine = context().createSSLEngine(host, port);
        engine.setUseClientMode(true);
        var parameters = engine.getSSLParameters();
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        // The JDK sends all other names by itself.
        if (NAME_WITHOUT_DOT.matcher(host).matches()) parameters.setServerNames(List.of(new SNIHostName(host)));
        engine.setSSLParameters(parameters);
        return engine;
    }

    /** Follows changes of the CA file. While the file is unusable, its last roots stay, so that holders can renew. */
    private synchronized SSLContext context() {
        try {
            var changedAt = caFile == null ? FileTime.fromMillis(0) : Files.getLastModifiedTime(caFile);
            if (!changedAt.equals(caFileChangedAt)) context = newContext();
            caFileChangedAt = changedAt;
        } catch (IOException | GeneralSecurityException | IllegalArgumentException error) {
            if (context != null) return context;
            if (OpenFiles.areExhausted(error)) throw OpenFiles.exhausted(error);
            throw LockException.tlsFailure("cannot use " + (caFile == null ? "the JVM's trust store" : "the CA file " + caFile) + ": " + error);
        }
        return context;
    }

    private SSLContext newContext() throws IOException, GeneralSecurityException {
        var trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(caFile == null ? null : readCaFile());
        var fresh = SSLContext.getInstance("TLS");
        fresh.init(null, trust.getTrustManagers(), null);
        return fresh;
    }

    private KeyStore readCaFile() throws IOException, GeneralSecurityException {
        var roots = KeyStore.getInstance(KeyStore.getDefaultType());
        roots.load(null, null);
        var factory = CertificateFactory.getInstance("X.509");
        for (var pem = PEM.matcher(Files.readString(caFile, StandardCharsets.ISO_8859_1)); pem.find();) {
            var der = new ByteArrayInputStream(Base64.getMimeDecoder().decode(pem.group(1)));
            roots.setCertificateEntry("root-" + roots.size(), factory.generateCertificate(der));
        }
        if (roots.size() == 0) throw new IOException("it has no PEM certificate");
        return roots;
    }
}
