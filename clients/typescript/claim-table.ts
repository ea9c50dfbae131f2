/**
 * The claims to renew, in memory that the app's thread writes and the renewer's thread reads. A message for each claim would
 * wake that thread several times for each short lock.
 *
 * Each row is a seqlock: its version is odd during a write, and the reader skips a row that has changed under it.
 */

/** Word 0 of the table is 1 while a scan is pending. The rows follow. */
const SCAN_PENDING = 0;
const [VERSION, LEASE_MS, SAFE_FOR_MS, ID] = [0, 1, 2, 3];
/** The 32 hexadecimal digits of `newId`. */
const ID_WORDS = 4;
const ROW_WORDS = ID + ID_WORDS;
const FIRST_ROWS = 64;

/** One claim. Its times only plan the renewals: no deadline of a lock rests on them. */
export interface Row {
  id: string;
  /** Above 0. */
  leaseMs: number;
  /** At the time of the write; 0 or `AWAITS_OUTCOME` while the claim waits. */
  safeForMs: number;
}

/** The grant will come on the stream, where the renewer sees it first. Until then, the claim needs no renewal. */
export const AWAITS_OUTCOME = -1;

const startOf = (row: number): number => 1 + row * ROW_WORDS;
const rowsOf = (words: Int32Array): number => (words.length - 1) / ROW_WORDS;
const toWord = (ms: number): number => Math.min(Math.ceil(ms), 2 ** 31 - 1);

function allocate(rows: number): Int32Array {
  const Memory = globalThis.SharedArrayBuffer ?? ArrayBuffer;
  return new Int32Array(new Memory(startOf(rows) * Int32Array.BYTES_PER_ELEMENT));
}

export class TableWriter {
  readonly #requestScan: (words: Int32Array) => void;
  readonly #rows = new Map<string, number>();
  readonly #free: number[] = [];
  #words = allocate(FIRST_ROWS);

  /** `requestScan` is called after a change, unless a scan is pending. */
  constructor(requestScan: (words: Int32Array) => void) {
    this.#requestScan = requestScan;
  }

  get words(): Int32Array {
    return this.#words;
  }

  set({ id, leaseMs, safeForMs }: Row): void {
    const start = startOf(this.#rows.get(id) ?? this.#add(id));
    const words = this.#words;
    Atomics.add(words, start + VERSION, 1);
    Atomics.store(words, start + LEASE_MS, toWord(leaseMs));
    Atomics.store(words, start + SAFE_FOR_MS, toWord(safeForMs));
    for (let word = 0; word < ID_WORDS; word += 1) Atomics.store(words, start + ID + word, parseInt(id.slice(8 * word, 8 * word + 8), 16));
    Atomics.add(words, start + VERSION, 1);
    if (!Atomics.exchange(words, SCAN_PENDING, 1)) this.#requestScan(words);
  }

  /** Requests no scan, because the renewer scans before each renewal. */
  delete(id: string): void {
    const row = this.#rows.get(id);
    if (row === undefined) return;
    this.#rows.delete(id);
    this.#free.push(row);
    Atomics.store(this.#words, startOf(row) + LEASE_MS, 0);
    Atomics.add(this.#words, startOf(row) + VERSION, 2);
  }

  #add(id: string): number {
    const row = this.#free.pop() ?? this.#rows.size;
    if (row === rowsOf(this.#words)) {
      const larger = allocate(2 * row);
      larger.set(this.#words);
      larger[SCAN_PENDING] = 0; // the request for a scan hands the new memory over
      this.#words = larger;
    }
    this.#rows.set(id, row);
    return row;
  }
}

export class TableReader {
  words: Int32Array = allocate(0);
  readonly #versions: number[] = [];

  /** Call this before the requested scan, so that a write during it requests another one. */
  acknowledge(): void {
    Atomics.store(this.words, SCAN_PENDING, 0);
  }

  /** The rows that have changed since the last call, by their number. A free row is undefined. */
  *changes(): Generator<[number, Row | undefined]> {
    for (let row = 0; row < rowsOf(this.words); row += 1) {
      const start = startOf(row);
      const version = Atomics.load(this.words, start + VERSION);
      if (version === (this.#versions[row] ?? 0) || version & 1) continue;
      const content = this.#read(start);
      if (version !== Atomics.load(this.words, start + VERSION)) continue;
      this.#versions[row] = version;
      yield [row, content.leaseMs ? content : undefined];
    }
  }

  #read(start: number): Row {
    const load = (word: number) => Atomics.load(this.words, start + word);
    let id = "";
    for (let word = 0; word < ID_WORDS; word += 1) id += (load(ID + word) >>> 0).toString(16).padStart(8, "0");
    return { id, leaseMs: load(LEASE_MS), safeForMs: load(SAFE_FOR_MS) };
  }
}
