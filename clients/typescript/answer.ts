/** Parses HTTP/1.1 answers (RFC 9112), without I/O. */

/** What the sidecar has answered, on a connection or on the stream. */
export interface Reply {
  status: number;
  text: string;
}

/** A whole answer. */
export interface Answer extends Reply {
  /** Whether the connection can carry another request. */
  keepsConnection: boolean;
}

interface Head {
  status: number;
  keepsConnection: boolean;
  bodyEnd: number | "last chunk" | "close";
}

/** A lock with many holders and a full queue is far below. */
const BYTES_MAX = 16 << 20;
const NOTHING: Buffer = Buffer.alloc(0);

/** Collects the bytes of one answer. */
export class AnswerReader {
  #unread = NOTHING;
  #received = 0;
  #head: Head | undefined;
  readonly #chunks: Buffer[] = [];

  get hasBegun(): boolean {
    return this.#received > 0;
  }

  /** Returns the answer once it is complete. Throws if the bytes are not an answer. */
  push(bytes: Buffer): Answer | undefined {
    this.#received += bytes.length;
    if (this.#received > BYTES_MAX) throw new Error("the answer is too long");
    this.#unread = this.#unread.length ? Buffer.concat([this.#unread, bytes]) : bytes;
    const head = (this.#head ??= this.#takeHead());
    if (!head || head.bodyEnd === "close") return undefined;
    const body = head.bodyEnd === "last chunk" ? this.#takeChunks() : this.#take(head.bodyEnd);
    return body && { status: head.status, text: body.toString(), keepsConnection: head.keepsConnection && !this.#unread.length };
  }

  /** Returns the answer if the end of the connection completes it. */
  end(): Answer | undefined {
    if (this.#head?.bodyEnd !== "close") return undefined;
    return { status: this.#head.status, text: this.#unread.toString(), keepsConnection: false };
  }

  #take(length: number): Buffer | undefined {
    const unread = this.#unread;
    if (unread.length < length) return undefined;
    this.#unread = unread.length === length ? NOTHING : unread.subarray(length);
    return unread.length === length ? unread : unread.subarray(0, length);
  }

  #takeHead(): Head | undefined {
    const end = this.#unread.indexOf("\r\n\r\n");
    const bytes = end < 0 ? undefined : this.#take(end + 4);
    return bytes && parseHead(bytes.toString("latin1"));
  }

  #takeChunks(): Buffer | undefined {
    for (let lineEnd; (lineEnd = this.#unread.indexOf("\r\n")) >= 0; ) {
      const size = parseInt(this.#unread.toString("latin1", 0, lineEnd), 16);
      if (!(size >= 0)) throw new Error("a chunk of the answer has no size");
      const chunk = this.#take(size ? lineEnd + size + 4 : this.#lastChunkLength());
      if (!chunk) break;
      if (!size) return Buffer.concat(this.#chunks);
      this.#chunks.push(chunk.subarray(lineEnd + 2, -2));
    }
    return undefined;
  }

  /** With its trailers. Infinite until they are complete. */
  #lastChunkLength(): number {
    const end = this.#unread.indexOf("\r\n\r\n");
    return end < 0 ? Infinity : end + 4;
  }
}

function parseHead(head: string): Head {
  if (!/^HTTP\/1\.[01] [2-5]\d\d\b/.test(head)) throw new Error("the answer is not HTTP");
  const status = Number(head.slice(9, 12));
  const keepsConnection = head.startsWith("HTTP/1.1") && !/\r\nconnection:.*close/i.test(head);
  if (status === 204 || status === 304) return { status, keepsConnection, bodyEnd: 0 };
  if (/\r\ntransfer-encoding:/i.test(head)) return { status, keepsConnection, bodyEnd: "last chunk" };
  const length = /\r\ncontent-length:[ \t]*(\d+)/i.exec(head);
  return { status, keepsConnection, bodyEnd: length ? Number(length[1]) : "close" };
}
