// A client that knows nothing of the test's locks, as that of another process: it comes from the package's CommonJS build.
import { createRequire } from "node:module";
import type { Client } from "sidelock";

export const stranger: Client = new (createRequire(import.meta.url)("sidelock").Client)();
