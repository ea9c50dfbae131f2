/** Connections to an `https://` address. */
import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { isIP, type NetConnectOpts, type Socket } from "node:net";
import { connect, createSecureContext, type SecureContext, type TLSSocket } from "node:tls";
import { failedConnection, LockError } from "./errors.js";
import { isOutOfFiles } from "./file-limit.js";

const CERTIFICATE = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;
const CHECK_TRUST = "check the host name, the certificate, and SIDELOCK_API_CA_FILE or the option caFile";

/** Always verifies the certificate chain and the host name. */
export class TlsConnector {
  readonly #url: string;
  readonly #servername: string | undefined;
  readonly #caFile: string | undefined;
  #roots: { pem: string | undefined; context: SecureContext } | undefined;

  constructor(url: string, host: string, caFile: string | undefined) {
    this.#url = url;
    this.#servername = isIP(host) ? undefined : host;
    this.#caFile = caFile;
  }

  /** Throws LockError if the CA file is invalid. */
  connect(address: NetConnectOpts): Socket {
    // The default of `rejectUnauthorized` follows NODE_TLS_REJECT_UNAUTHORIZED.
    return connect({ ...address, servername: this.#servername, secureContext: this.#context(), rejectUnauthorized: true });
  }

  /** The error for a wrong setup, which no repeat cures. A handshake that is cut short is an outage instead. */
  refusal(error: Error, socket: Socket): LockError | undefined {
    if ((socket as TLSSocket).authorizationError) return this.#failure(`invalid certificate: ${error.message}`, CHECK_TRUST);
    if (/wrong version number|packet length too long/.test(error.message)) {
      return this.#failure("the response is not TLS", "check that this port serves https");
    }
    if (!error.message.includes("certificate required")) return undefined;
    return this.#failure("certificate required", "let the proxy accept an API token in place of a client certificate");
  }

  /** Reads the file for each connection, so that it can be replaced. */
  #context(): SecureContext {
    try {
      const pem = this.#caFile ? readFileSync(this.#caFile, "latin1") : undefined;
      if (!this.#roots || this.#roots.pem !== pem) {
        this.#roots = { pem, context: createSecureContext(pem === undefined ? {} : { ca: certificatesOf(pem) }) };
      }
      return this.#roots.context;
    } catch (error) {
      if (isOutOfFiles(error)) throw failedConnection(this.#url, error as Error);
      throw this.#failure(`invalid CA file ${this.#caFile}: ${(error as Error).message}`, CHECK_TRUST);
    }
  }

  #failure(cause: string, advice: string): LockError {
    return new LockError("sidecar-unreachable", `cannot use TLS with ${this.#url} (${cause}): ${advice}`);
  }
}

/** Node would ignore a damaged certificate, and trust its own roots in place of an empty file. */
function certificatesOf(pem: string): string[] {
  const found = pem.match(CERTIFICATE);
  if (!found) throw new Error("it has no PEM certificate");
  return found.map((text) => new X509Certificate(text).toString());
}
